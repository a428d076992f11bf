//! Operations that run while the role is stopped: creating the cluster secret, and initializing, recovering or
//! bulk-loading a manager's data directory.

use std::time::Duration;

use ozone_client::proto::om::v1 as om;
use ozone_client::proto::scm::v1::RollbackStatus;
use ozone_client::{Authentication, CallContext, Client, Config, Credentials, Identity};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::peer::ClusterSecret;
use ozone_consensus::network::FoundingPolicy;
use ozone_om::bulk::FillOptions;

use crate::{Error, Role, Settings};

/// The maximum time to wait for the other manager to report whether a group already exists.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Generates the random ID and secret of a new cluster.
pub fn new_secret(env: &Env) -> ClusterSecret {
    let mut bytes = [0; 32];
    env.rng.fill(&mut bytes);
    ClusterSecret::new(ClusterId::random(&*env.rng), bytes)
}

/// Creates a manager's data directory as the first member of a new group. An existing directory is not changed.
///
/// # Errors
/// Returns [`Error::Role`] if the role is not an OM or an SCM, or if the directory cannot be initialized.
pub fn found_group(role: Role, settings: &Settings, credentials: &Credentials, env: &Env) -> Result<(), Error> {
    let result = match role {
        Role::Om(_) => ozone_om::init(&settings.om, credentials, env),
        Role::Scm(_) => ozone_scm::init(&settings.scm, credentials, env),
        Role::Datanode(_) | Role::S3g | Role::Httpfs | Role::Console => {
            Err(ozone_common::Error::invalid("only an OM or an SCM has a Raft group to initialize"))
        }
    };
    result.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Initializes a manager's empty data directory without creating a second group. Returns a message for the admin.
///
/// # Errors
/// Returns [`Error::Role`] if the role is not an OM or an SCM, or if the initialization fails.
pub async fn init_member(
    role: Role,
    settings: &Settings,
    credentials: &Credentials,
    env: &Env,
    force: bool,
) -> Result<String, Error> {
    let founding = match force {
        true => FoundingPolicy::Forced,
        false if other_manager_knows_group(role, settings, credentials, env).await? => FoundingPolicy::Forbidden,
        false => FoundingPolicy::Allowed,
    };
    let result = match role {
        Role::Om(_) => ozone_om::init_member(&settings.om, credentials, env, founding).await,
        Role::Scm(_) => ozone_scm::init_member(&settings.scm, credentials, env, founding).await,
        _ => Err(ozone_common::Error::invalid("only an OM or an SCM has a Raft group to initialize")),
    };
    result.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Makes a stopped manager the only voter of its group. Returns a message for the admin.
///
/// # Errors
/// Returns [`Error::Role`] if the role is not an OM or an SCM, or if the recovery fails.
pub async fn recover_group(
    role: Role,
    settings: &Settings,
    credentials: &Credentials,
    env: &Env,
) -> Result<String, Error> {
    let result = match role {
        Role::Om(_) => ozone_om::recover(&settings.om, credentials, env).await,
        Role::Scm(_) => ozone_scm::recover(&settings.scm, credentials, env).await,
        _ => Err(ozone_common::Error::invalid("only an OM or an SCM has a Raft group to recover")),
    };
    result.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Bulk-loads keys into the OM that `settings` describes. The OM must be stopped.
///
/// # Errors
/// Returns [`Error::Role`] if the load fails. The OM's state is then unchanged.
pub async fn fill_om(
    settings: &Settings,
    credentials: &Credentials,
    env: &Env,
    fill: FillOptions<'_>,
) -> Result<(), Error> {
    let result = ozone_om::bulk::fill(&settings.om, credentials, env, fill).await;
    result.map_err(|error| Error::role(Role::Om(1).to_string(), error.message))
}

/// Returns whether the other manager (the SCM for an OM, and the OM for an SCM) stores a high-water mark of this
/// manager's group. Returns false if the other manager does not respond.
async fn other_manager_knows_group(
    role: Role,
    settings: &Settings,
    credentials: &Credentials,
    env: &Env,
) -> Result<bool, Error> {
    let oms = if settings.om.members.is_empty() { &settings.client.om_addresses } else { &settings.om.members };
    let config = Config::new(oms.clone(), Identity::User(String::new()));
    let config = Config { scm_addresses: settings.om.scm_addresses.clone(), ..config };
    // Authenticating ensures that a manager of another cluster at one of these addresses is ignored.
    let client = Client::connect_with(config, Authentication::Role(credentials.clone()), env.clone());
    let client = client.map_err(|error| Error::role("client", error))?;
    let context = CallContext::new("ozone-init", None, PROBE_TIMEOUT);
    let has_mark = match (role, client.scm()) {
        (Role::Om(_), Ok(scm)) => scm.rollback_status(&context, RollbackStatus {}).await.map(|scm| scm.knows_om),
        (Role::Scm(_), _) => client.rollback_status(&context, om::RollbackStatus {}).await.map(|om| om.knows_scm),
        _ => Ok(false),
    };
    client.shutdown().await;
    Ok(has_mark.unwrap_or(false))
}
