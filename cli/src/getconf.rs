//! `ozone getconf`: prints settings for scripts, with Apache Ozone's command names. It does not contact the cluster.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_common::config::Sources;
use ozone_common::{Error, ErrorCode};
use ozone_server::Settings;
use serde_json::Value;

use crate::address::split_port;
use crate::apache::errors::Refusal;
use crate::config::show::effective_values;
use crate::connect::ClusterArgs;

/// The keys of Apache Ozone that have an equivalent setting.
const OZONE_KEYS: [(&str, &str); 8] = [
    ("ozone.om.address", "client.om_addresses"),
    ("ozone.scm.client.address", "client.scm_addresses"),
    ("ozone.scm.names", "client.scm_addresses"),
    ("ozone.om.service.ids", "client.service_ids"),
    ("ozone.scm.service.ids", "client.service_ids"),
    ("ozone.security.enabled", "security.enabled"),
    ("ozone.acl.enabled", "om.acl_enabled"),
    ("ozone.administrators", "om.admins"),
];

/// The arguments of `ozone getconf`.
#[derive(Args, Debug)]
pub struct Getconf {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print the effective value of a setting; tokens and passwords are hidden
    #[command(name = "confKey")]
    ConfKey {
        /// Name of the setting, such as om.replication
        key: String,
    },
    /// Print the host of each OM
    Ozonemanagers,
    /// Print the host of each SCM
    Storagecontainermanagers,
}

impl Getconf {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let config = self.cluster.config()?;
        let hosts = |addresses: &[String]| addresses.iter().map(|one| split_port(one).0).collect::<Vec<_>>().join("\n");
        let text = match self.command {
            Command::Ozonemanagers => hosts(&config.om_addresses),
            Command::Storagecontainermanagers => hosts(&config.scm_addresses),
            Command::ConfKey { key } => {
                let own = Settings::load(&Sources::of_process(self.cluster.settings_file()))?;
                let mut settings = crate::config::show::with_stored(own).settings;
                settings.client.om_addresses = config.om_addresses;
                settings.client.scm_addresses = config.scm_addresses;
                // A site's file may contain passwords.
                let given = self.cluster.properties.get(&key).filter(|_| crate::properties::is_supported(&key));
                given.map_or_else(|| find(&settings, &key), |value| Ok(value.to_owned()))?
            }
        };
        writeln!(io::stdout(), "{text}")?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the text of a setting. The items of a list are separated by commas.
fn find(settings: &Settings, key: &str) -> Result<String> {
    let name = OZONE_KEYS.iter().find(|(ozone, _)| *ozone == key).map_or(key, |(_, name)| name);
    let all = effective_values(settings)?;
    // The name may continue into a setting that is a table, as in `om.groups.dev`.
    let found = all.iter().find_map(|(setting, value)| match name.strip_prefix(setting.as_str())? {
        "" => Some(value),
        rest => rest.strip_prefix('.')?.split('.').try_fold(value, |table, part| table.get(part)),
    });
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match found {
        Some(Value::Array(items)) => Ok(items.iter().map(text).collect::<Vec<_>>().join(",")),
        None | Some(Value::Null | Value::Object(_)) => {
            let message = format!("setting `{key}` does not exist or is not set; `ozone config show --all` lists all");
            Err(Refusal::NoSetting(key.to_owned()).or(Error::new(ErrorCode::EntityNotFound, message)))
        }
        Some(value) => Ok(text(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_settings_by_their_own_and_by_apache_ozones_names() {
        let mut settings = Settings::default();
        settings.client.om_addresses = vec!["a:1".into(), "b:2".into()];
        let webhook = "om.webhooks.a = { url = 'http://hooks/', token = 'secret' }";
        settings.om = ozone_common::config::parse::<Settings>("x".as_ref(), webhook).unwrap().om;
        for (key, expected) in [
            ("om.webhooks.a.token", Some("<hidden>")),
            ("ozone.om.address", Some("a:1,b:2")),
            ("om.replication", Some("RATIS/THREE")),
            ("ozone.security.enabled", Some("false")),
            ("om", None),
            ("om.none", None),
        ] {
            assert_eq!(find(&settings, key).ok().as_deref(), expected, "{key}");
        }
        for (key, _) in OZONE_KEYS {
            assert!(find(&settings, key).is_ok(), "{key}");
        }
    }
}
