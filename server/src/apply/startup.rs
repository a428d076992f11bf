//! Applies `cluster.apply` and the root credentials when a host starts.
//!
//! Every OM's process does this in the background, so the cluster gets them whichever OMs form the quorum. An S3
//! gateway on such a host does it too, before it serves, so that a client that waits for the gateway finds its key and
//! its buckets.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ozone_client::proto::om::v1 as om;
use ozone_client::tls::Tls;
use ozone_client::{Authentication, CallContext, Client, Config, Identity};
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_common::{Error, ErrorCode, Result};

use super::file::{Variables, read};
use super::{Declarations, Target};
use crate::paths::may_exist;
use crate::{ADMIN_DIRECTORY, Role, Settings};

/// The variables that give the root credentials.
pub const ROOT_VARIABLES: [&str; 4] =
    ["OZONE_ROOT_ACCESS_KEY", "OZONE_ROOT_ACCESS_KEY_FILE", "OZONE_ROOT_SECRET_KEY", "OZONE_ROOT_SECRET_KEY_FILE"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before another attempt while the OMs are unavailable.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// LIMIT: how long an S3 gateway delays its start while the OMs are unavailable.
const GATEWAY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The declarations that a host applies when it starts.
pub struct Startup {
    /// The root access key and its secret.
    root: Option<(String, String)>,
    file: Option<Declarations>,
    storage_classes: BTreeMap<String, String>,
    has_kms: bool,
}

/// Returns the value of a variable, or the contents of the file that its `_FILE` form names. Empty means unset.
fn variable_or_file(name: &str, file_name: &str, variables: Variables<'_>) -> Result<Option<String>> {
    let [value, file] = [name, file_name].map(|name| variables(name).filter(|value| !value.is_empty()));
    let value = match (value, file) {
        (Some(_), Some(_)) => return Err(Error::invalid(format!("set only one of {name} and {file_name}"))),
        (None, Some(file)) => Some(read(Path::new(&file)).map_err(|error| error.context(file_name))?),
        (value, None) => value,
    };
    Ok(value.map(|value| value.trim().to_owned()))
}

fn root_key(user: &str, (access_key, secret_key): (String, String)) -> om::PutAccessKey {
    om::PutAccessKey { user: user.to_owned(), access_key, secret_key, is_root: true, dry_run: false }
}

fn root_credentials(variables: Variables<'_>) -> Result<Option<(String, String)>> {
    let [key, key_file, secret, secret_file] = ROOT_VARIABLES;
    match (variable_or_file(key, key_file, variables)?, variable_or_file(secret, secret_file, variables)?) {
        (None, None) => Ok(None),
        (Some(access_key), Some(secret_key)) => {
            let root = (access_key, secret_key);
            let checked = ozone_om::check_access_key(&root_key("root", root.clone()));
            checked.map(|()| Some(root)).map_err(|error| error.context(format_args!("{key} and {secret}")))
        }
        _ => Err(Error::invalid(format!("{key} and {secret} must be set together"))),
    }
}

impl Startup {
    /// Reads and validates `cluster.apply` and the root variables. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns [`crate::Error::Settings`] if either is invalid.
    pub fn load(settings: &Settings) -> std::result::Result<Self, crate::Error> {
        let invalid = |error: Error| crate::Error::Settings(error.message.to_string());
        let root = root_credentials(&|name| std::env::var(name).ok()).map_err(invalid)?;
        if root.is_some() && settings.om.admins.is_empty() {
            return Err(invalid(Error::invalid("the root credentials need a user in om.admins")));
        }
        let file = settings.cluster.apply.as_deref().map(Declarations::load).transpose();
        let file = file.map_err(|error| invalid(error.context("cluster.apply")))?;
        Ok(Self {
            root,
            file,
            storage_classes: settings.s3.storage_classes.clone(),
            has_kms: !settings.s3.kms.is_empty(),
        })
    }

    /// Applies the declarations once. `admin` gets the root credentials, and the volumes and buckets without an owner.
    ///
    /// # Errors
    /// See [`Declarations::apply`].
    pub async fn apply(&self, client: &Client, admin: &str) -> Result<()> {
        let context = || CallContext::new("apply", None, REQUEST_TIMEOUT);
        let target = Target { client, context: &context, default_owner: admin, storage_classes: &self.storage_classes };
        let report = |change: super::Change| {
            tracing::info!(%change, "applied a declaration");
            for warning in change.kms_warning().filter(|_| !self.has_kms).into_iter().chain(change.policy_warnings()) {
                tracing::warn!("{warning}");
            }
        };
        // The root credentials and the file are separate, so that each applies even if the other is refused.
        let root = self
            .root
            .clone()
            .map(|root| Declarations { access_keys: vec![root_key(admin, root)], ..Declarations::default() });
        let mut failure: Option<Error> = None;
        for (source, declarations) in [("root credentials", &root), ("cluster.apply", &self.file)] {
            let Some(declarations) = declarations else { continue };
            match declarations.apply(target, report).await.map_err(|error| error.context(source)) {
                Err(error) if is_outage(&error) => return Err(error),
                Err(error) => {
                    let earlier = failure.map(|it| format!("{}; ", it.message)).unwrap_or_default();
                    failure = Some(Error::new(error.code, format!("{earlier}{}", error.message)));
                }
                Ok(()) => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Does the part of `role` in applying the declarations. Call it before the role starts, once logging is set up.
    ///
    /// # Errors
    /// Fails like [`Self::load`]. A failure to apply valid declarations is only logged, so that the role still runs.
    pub async fn run(role: Role, settings: &Settings, env: &Env) -> std::result::Result<(), crate::Error> {
        let is_om = matches!(role, Role::Om(_));
        if !is_om && (role != Role::S3g || !settings.roles().contains(&Role::Om(1)) || !has_credentials(settings)) {
            return Ok(());
        }
        // `om.admins` may be stored. The role itself reports a copy that cannot be read.
        let settings =
            &settings.with_stored(&[role], env).map_or_else(|_| settings.clone(), |combined| combined.settings);
        let startup = Self::load(settings)?;
        if startup.root.is_none() && startup.file.is_none() {
            return Ok(());
        }
        let applying = startup.apply_when_available(role, settings.clone(), env.clone());
        let applying = async move {
            if let Err(error) = applying.await {
                tracing::error!(%error, "failed to apply the declarations; fix the cause and restart");
            }
        };
        if is_om {
            tokio::spawn(applying);
        } else if tokio::time::timeout(GATEWAY_WAIT_MAX, applying).await.is_err() {
            tracing::warn!("starting before the declarations are applied, because the OMs are unavailable");
        }
        Ok(())
    }

    async fn apply_when_available(self, role: Role, settings: Settings, env: Env) -> Result<()> {
        let admin = settings.om.admins.first().cloned().unwrap_or_default();
        let client =
            connect(role, &settings, &admin, env).map_err(|error| error.context("failed to connect as an admin"))?;
        let outcome = loop {
            match self.apply(&client, &admin).await {
                Err(error) if is_outage(&error) => {
                    tracing::info!(%error, "waiting for the OMs, to apply the declarations");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                outcome => break outcome,
            }
        };
        client.shutdown().await;
        outcome
    }
}

fn is_outage(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Unavailable | ErrorCode::DeadlineExceeded)
}

/// Returns whether this host can authenticate as an admin.
fn has_credentials(settings: &Settings) -> bool {
    settings.cluster.certificates.as_ref().is_none_or(|directory| may_exist(&directory.join(ADMIN_DIRECTORY)))
}

fn connect(role: Role, settings: &Settings, admin: &str, env: Env) -> Result<Client> {
    let addresses = match role {
        Role::Om(_) if settings.om.members.is_empty() => vec![settings.om.advertised_address()],
        Role::Om(_) => settings.om.members.clone(),
        _ => settings.s3.om_addresses.clone(),
    };
    let config = Config::new(addresses, Identity::User(admin.to_owned()));
    let Some(directory) = &settings.cluster.certificates else {
        let secret = load_secret(&settings.cluster.secret_file).map_err(|error| Error::invalid(error.to_string()))?;
        return Ok(Client::connect_with(config, Authentication::Role(secret.into()), env)?.acting_as(admin));
    };
    Client::connect_with(config, Authentication::Admin(Tls::from_directory(&directory.join(ADMIN_DIRECTORY))?), env)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_credentials_come_from_a_pair_of_variables_or_files() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("secret");
        Env::system().disk.write_atomic(&file, b"\xef\xbb\xbffrom-a-file\r\n").unwrap();
        let file = file.to_str().unwrap();
        for (values, expected) in [
            (["", "", "", ""], Ok("")),
            (["admin", "", "password", ""], Ok("admin password")),
            (["", file, "", file], Ok("from-a-file from-a-file")),
            (["admin", "", "", ""], Err("must be set together")),
            (["admin", "", "password", file], Err("set only one of OZONE_ROOT_SECRET_KEY and")),
            (["admin", "", "", "/missing"], Err("OZONE_ROOT_SECRET_KEY_FILE: failed to read")),
            (["admin", "", "passwd", ""], Err("8 to 128")),
            (["a/b", "", "password", ""], Err("invalid access key name")),
        ] {
            let variables = |name: &str| Some(values[ROOT_VARIABLES.iter().position(|own| *own == name)?].to_owned());
            match (root_credentials(&variables), expected) {
                (Ok(root), Ok(text)) => {
                    assert_eq!(root.map(|(key, secret)| format!("{key} {secret}")).unwrap_or_default(), text)
                }
                (Err(error), Err(text)) => assert!(error.message.contains(text), "{values:?}: {error}"),
                (outcome, _) => panic!("{values:?}: {outcome:?}"),
            }
        }
    }
}
