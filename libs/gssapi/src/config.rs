//! The Kerberos settings of a server.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::principal::Principal;
use crate::rules::NameRules;

/// Kerberos authentication. It needs MIT's GSSAPI library, and is off unless `keytab` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Path of the keytab with the keys of `principal` and, for HTTP clients, of `HTTP/HOST`. It is read for each
    /// login, so it can be replaced without a restart.
    pub keytab: String,
    /// The server's principal, such as `nn/_HOST@EXAMPLE.COM`. `_HOST` stands for the host name in lower case.
    pub principal: String,
    /// Rules that map principals to user names, in the syntax of `hadoop.security.auth_to_local`. The first rule that
    /// matches applies, and a principal without one is refused. `DEFAULT` matches the realm of `principal`.
    pub auth_to_local: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self { keytab: String::new(), principal: String::new(), auth_to_local: vec!["DEFAULT".into()] }
    }
}

impl Config {
    /// Returns whether Kerberos authentication is on.
    pub fn is_enabled(&self) -> bool {
        !self.keytab.is_empty()
    }

    /// Validates the settings, without reading the keytab.
    ///
    /// # Errors
    /// The message begins with the name of the invalid setting.
    pub fn validate(&self) -> Result<(), Error> {
        if self.is_enabled() {
            return self.parse().map(drop);
        }
        if !self.principal.is_empty() {
            return Err(Error::new("keytab: must be set together with `principal`"));
        }
        Ok(())
    }

    /// Returns the server's principal and the mapping rules.
    pub(crate) fn parse(&self) -> Result<(Principal, NameRules), Error> {
        let host = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
        let principal = self.principal.replace("/_HOST@", &format!("/{host}@"));
        let principal: Principal = principal.parse().map_err(|error: Error| error.context("principal"))?;
        if principal.instance().is_none() {
            return Err(Error::new(format!("principal: `{principal}` must have the form SERVICE/HOST@REALM")));
        }
        let rules = NameRules::parse(&self.auth_to_local.join("\n"), principal.realm());
        Ok((principal, rules.map_err(|error| error.context("auth_to_local"))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_setting() {
        Config::default().validate().unwrap();
        for (keytab, principal, rule, setting) in [
            ("", "nn/host@A", "DEFAULT", "keytab:"),
            ("k", "", "DEFAULT", "principal:"),
            ("k", "nn/host", "DEFAULT", "principal:"),
            ("k", "nn@A", "DEFAULT", "principal:"),
            ("k", "nn/host@A", "RULE", "auth_to_local:"),
            ("k", "nn/host@A", "", "auth_to_local:"),
        ] {
            let config =
                Config { keytab: keytab.into(), principal: principal.into(), auth_to_local: vec![rule.into()] };
            let error = config.validate().unwrap_err().to_string();
            assert!(error.starts_with(setting), "{error}");
        }
    }

    #[test]
    fn replaces_the_host_placeholder() {
        let config = Config { keytab: "k".into(), principal: "nn/_HOST@A".into(), ..Config::default() };
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap().trim().to_lowercase();
        assert_eq!(config.parse().unwrap().0.to_string(), format!("nn/{host}@A"));
    }
}
