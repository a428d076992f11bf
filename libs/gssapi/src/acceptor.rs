//! The server's side of Kerberos authentication.

use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use crate::config::Config;
use crate::error::Error;
use crate::ffi::{Context, Credential, Mechanism, Name, Usage, store_name};
use crate::principal::{Principal, is_simple_name};
use crate::rules::NameRules;

/// LIMIT: maximum size of a client's token in bytes. Active Directory's tickets, which list groups, take up to 48,000.
pub const TOKEN_MAX: usize = 64 << 10;
/// The first byte of a client's first token (RFC 2743, section 3.1).
const INITIAL_TOKEN_TAG: u8 = 0x60;
const NO_TICKET: &str = "the client sent no Kerberos ticket; NTLM and other mechanisms are not supported";
/// The first component of anonymous principals (RFC 8062).
const ANONYMOUS: &str = "WELLKNOWN";
/// The variables with which an admin selects the library's replay cache.
const REPLAY_CACHE_VARIABLES: [&str; 3] = ["KRB5RCACHENAME", "KRB5RCACHETYPE", "KRB5RCACHEDIR"];
/// The name of the replay cache in a fallback directory.
const REPLAY_CACHE_FILE: &str = "krb5.rcache2";

/// Verifies clients' tickets with the keys in a keytab. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<Settings>);

#[derive(Debug)]
struct Settings {
    keytab: String,
    principal: Principal,
    rules: NameRules,
    /// The file that replaces the library's default replay cache.
    replay_cache: Option<PathBuf>,
}

/// A client that has authenticated.
pub struct Accepted {
    /// The user to whom `auth_to_local` maps the client.
    pub user: String,
    /// The client's principal.
    pub client: Principal,
    /// The token with which the client authenticates the server. It is empty if the client did not ask for one.
    pub reply: Vec<u8>,
    /// The context that protects further messages.
    pub context: Context,
}

impl Acceptor {
    /// Loads the Kerberos library and checks that the keytab has a key of the server's principal.
    ///
    /// # Errors
    /// Fails if a setting is invalid, the library is missing, or the keytab is missing, unreadable, accessible to all
    /// users or without that key.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Self::with_fallback_directory(config, None)
    }

    /// Like [`Self::new`], but keeps the replay cache in the private `directory` if the library's default directory is
    /// not writable, as in a container with a read-only root. Every login would otherwise fail.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn with_fallback_directory(config: &Config, directory: Option<&Path>) -> Result<Self, Error> {
        let replay_cache = directory.filter(|_| lacks_replay_cache()).map(|path| path.join(REPLAY_CACHE_FILE));
        let (principal, rules) = config.parse()?;
        let keytab = config.keytab.clone();
        let metadata = File::open(&keytab).and_then(|file| file.metadata());
        let metadata = metadata.map_err(|error| Error::new(format!("cannot read the keytab {keytab}: {error}")))?;
        if metadata.permissions().mode() & 0o007 != 0 {
            return Err(Error::new(format!("the keytab {keytab} is accessible to all users; run `chmod o= {keytab}`")));
        }
        let acceptor = Self(Arc::new(Settings { keytab, principal, rules, replay_cache }));
        acceptor.credential(Mechanism::Kerberos)?;
        Ok(acceptor)
    }

    /// Returns the server's principal.
    pub fn principal(&self) -> &Principal {
        &self.0.principal
    }

    /// Maps a principal to its user by `auth_to_local`. A plain user name is returned unchanged. This does not block.
    ///
    /// # Errors
    /// Fails if the name is malformed or no rule matches it.
    pub fn user_name(&self, name: &str) -> Result<String, Error> {
        if is_simple_name(name) { Ok(name.to_owned()) } else { self.0.rules.user_name(&name.parse()?) }
    }

    /// Authenticates a client by its first token. The ticket must be for the server's principal or, with
    /// [`Mechanism::Spnego`], for any `HTTP` principal in the keytab. SPNEGO also accepts a plain Kerberos token.
    ///
    /// # Errors
    /// Fails if the ticket is invalid, expired, replayed or for another service, if the clocks differ too much, or if
    /// the client has no user name.
    pub fn accept(&self, mechanism: Mechanism, token: &[u8]) -> Result<Accepted, Error> {
        if token.is_empty() || token.len() > TOKEN_MAX {
            return Err(Error::new(format!("a Kerberos token must have 1 to {TOKEN_MAX} bytes, not {}", token.len())));
        }
        if token[0] != INITIAL_TOKEN_TAG {
            return Err(Error::new(NO_TICKET));
        }
        let credential = self.credential(mechanism)?;
        let mut context = Context::new()?;
        let step = context.accept(&credential, token).map_err(|error| error.context("the ticket was refused"))?;
        if !step.is_complete {
            return Err(Error::new(NO_TICKET));
        }
        let (client, server) = context.names()?;
        let client: Principal = client.parse()?;
        let server: Principal = server.parse()?;
        let user = self.check_names(&client, &server).map_err(|error| error.with_client(&client))?;
        Ok(Accepted { user, client, reply: step.token, context })
    }

    fn check_names(&self, client: &Principal, server: &Principal) -> Result<String, Error> {
        if server != self.principal() && server.name() != "HTTP" {
            return Err(Error::new(format!("the ticket is for another service, `{server}`")));
        }
        if client.name() == ANONYMOUS {
            return Err(Error::new("anonymous tickets are not accepted"));
        }
        self.0.rules.user_name(client)
    }

    fn credential(&self, mechanism: Mechanism) -> Result<Credential, Error> {
        let Settings { keytab, principal, replay_cache, .. } = &*self.0;
        // An HTTP client asks for a ticket for the host in its URL, which may be an alias or a load balancer.
        let name = (mechanism == Mechanism::Kerberos).then(|| Name::principal(&principal.to_string())).transpose()?;
        let mut store = vec![(c"keytab", store_name("FILE", keytab.as_bytes())?)];
        if let Some(path) = replay_cache {
            store.push((c"rcache", store_name("file2", path.as_os_str().as_bytes())?));
        }
        Credential::acquire(Usage::Accept, mechanism, name.as_ref(), &store)
            .map_err(|error| error.context(format_args!("cannot use the keytab {keytab}")))
    }
}

/// Returns whether the library would use its default replay cache, and could not write it.
fn lacks_replay_cache() -> bool {
    let directory = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    let is_selected = REPLAY_CACHE_VARIABLES.iter().any(|name| std::env::var_os(name).is_some());
    !is_selected && access(Path::new(&directory), Access::WRITE_OK | Access::EXEC_OK).is_err()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    #[test]
    fn refuses_a_missing_or_public_keytab() {
        let directory = tempfile::tempdir().unwrap();
        let keytab = directory.path().join("keytab").display().to_string();
        let config = Config { keytab: keytab.clone(), principal: "nn/host@A".into(), ..Config::default() };
        let error = Acceptor::new(&config).unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot read the keytab {keytab}: No such file")), "{error}");
        File::create(&keytab).unwrap().set_permissions(Permissions::from_mode(0o644)).unwrap();
        let error = Acceptor::new(&config).unwrap_err().to_string();
        assert!(error.contains("accessible to all users"), "{error}");
    }
}
