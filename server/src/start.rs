//! Starts a role in this process.

use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_rpc::Credentials;
use ozone_rpc::background::TaskList;
use ozone_rpc::startup::RoleFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::activity::report_activity;
use crate::backup::Schedule;
use crate::certificates::{Agent, run_until_revoked};
use crate::known_managers::KnownManagers;
use crate::permissions::{data_directories, restrict_or_warn};
use crate::{Error, Role, Settings, TokenSource};

/// Loads the credentials of a role for an operation that does not start it. A role without a valid certificate first
/// joins the cluster with `token`.
///
/// # Errors
/// Returns [`Error::Role`] if the certificate or the secret is missing or invalid, or if the join fails.
pub async fn load_credentials(
    role: Role,
    settings: &Settings,
    token: Option<&TokenSource>,
    env: &Env,
) -> Result<Credentials, Error> {
    Ok(load(role, settings, token, env).await?.0)
}

/// Returns a role's credentials, and the agent that updates them if they include a certificate.
pub(crate) async fn load(
    role: Role,
    settings: &Settings,
    token: Option<&TokenSource>,
    env: &Env,
) -> Result<(Credentials, Option<Agent>), Error> {
    if let Some(directory) = settings.certificate_directory(role) {
        let settings = KnownManagers::load(role, settings, env).with_stored_scms(role, settings);
        let agent = Agent::start(role, &settings, &directory, token, env).await;
        let agent = agent.map_err(|error| Error::role(role.to_string(), error.message))?;
        crate::copy_state_to_certificates(role, &settings, agent.credentials.cluster, env)?;
        return Ok((agent.credentials.clone(), Some(agent)));
    }
    settings.check_security_mode()?;
    let secret = load_secret(&settings.cluster.secret_file).map_err(|error| {
        let advice = "copy it from another machine of the cluster, join a cluster that has certificates with \
                      --join-token, or create a new cluster with `ozone init`";
        Error::role(role.to_string(), format_args!("failed to load the cluster secret ({advice}): {error}"))
    })?;
    Ok((secret.into(), None))
}

/// Starts one role on the current runtime, with its section of the settings. A role without a valid certificate first
/// joins the cluster with `token`. The returned future completes when the role has stopped.
///
/// # Errors
/// Returns [`Error::Role`] if the role fails to start.
pub fn start_role(
    role: Role,
    settings: Settings,
    token: Option<TokenSource>,
    env: Env,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<RoleFuture, Error>> {
    // Boxing compiles the future's code in this crate, and not again in each caller.
    Box::pin(load_and_start(role, settings, token, env, stop))
}

async fn load_and_start(
    role: Role,
    mut settings: Settings,
    token: Option<TokenSource>,
    env: Env,
    stop: CancellationToken,
) -> Result<RoleFuture, Error> {
    crate::metric_catalog::register(role, &env);
    for warning in settings.warnings.iter().chain(&settings.plaintext_warnings(&[role])) {
        tracing::warn!(%role, "{warning}");
    }
    let Some(loaded) = stop.run_until_cancelled(load(role, &settings, token.as_ref(), &env)).await else {
        return Ok(Box::pin(std::future::ready(Ok(()))));
    };
    let (credentials, agent) = loaded?;
    let Some(mut agent) = agent else {
        return start_with(role, settings, credentials, env, stop).await;
    };
    settings.scm.seed = agent.trust().seed.clone();
    settings.scm.https_names = settings.shared_https_names();
    if let Some(names) = settings.https_names(role)
        && stop.run_until_cancelled(agent.serve_https(names)).await.is_none()
    {
        return Ok(Box::pin(std::future::ready(Ok(()))));
    }
    run_until_revoked(agent, role, settings, stop, |settings, stop| start_with(role, settings, credentials, env, stop))
        .await
}

impl Settings {
    /// Gives the sections an empty list of tasks, because the roles of one process start from the same settings.
    fn share_new_task_list(&mut self) -> TaskList {
        let tasks = TaskList::default();
        let Self { om, scm, datanode, s3, fs, .. } = self;
        for own in [&mut om.tasks, &mut scm.tasks, &mut datanode.tasks, &mut s3.tasks, &mut fs.tasks] {
            own.clone_from(&tasks);
        }
        tasks
    }
}

async fn start_with(
    role: Role,
    settings: Settings,
    credentials: Credentials,
    env: Env,
    stop: CancellationToken,
) -> Result<RoleFuture, Error> {
    let role_error = |error: ozone_common::Error| Error::role(role.to_string(), error.message);
    let directories = data_directories(role, &settings);
    let known_managers = KnownManagers::load(role, &settings, &env);
    known_managers.share(&credentials);
    let scms = credentials.membership().scm.with_seeds(&settings.scm_addresses(role));
    let (mut settings, link, following) = crate::stored::follow(role, settings, scms, &credentials, &env).await?;
    settings.share_local_trust()?;
    settings.share_updates();
    let tasks = settings.share_new_task_list();
    let task_metrics = crate::task_metrics::register(role.command(), tasks.clone());
    let reporting = report_activity(role, &settings, link, tasks, &credentials, &env).map_err(role_error)?;
    let discovery = futures::future::join3(reporting, following, known_managers.save_changes(credentials.clone()));
    if role.is_manager() {
        crate::known_managers::add_learned_members(role, &mut settings, &env);
        crate::retirement::let_first_pair_rejoin(role, &mut settings);
    }
    let running: RoleFuture = match role {
        Role::Om(_) => {
            let handle = ozone_om::start(settings.om, credentials, env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::Scm(_) => match Schedule::new(&settings, &credentials, &env).map_err(role_error)? {
            Some(schedule) => schedule.start_with_scm(settings.scm, stop).await.map_err(role_error)?,
            None => Schedule::start_scm_alone(settings, credentials, env, stop).await.map_err(role_error)?,
        },
        Role::Datanode(_) => {
            let handle = ozone_datanode::start(settings.datanode, credentials, env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::S3g => ozone_s3_gateway::start(settings.s3, credentials, env, stop).await.map_err(role_error)?,
        Role::Httpfs => {
            let directory = settings.certificate_directory(role).unwrap_or_else(|| settings.data_directory().into());
            let config = ozone_fs_gateway::Config { state_directory: Some(directory), ..settings.fs };
            ozone_fs_gateway::start(config, credentials, env, stop).await.map_err(role_error)?
        }
        Role::Console => {
            ozone_console::start(settings.console_config(), credentials, env, stop).await.map_err(role_error)?
        }
    };
    // ORDER: permissions change only after the role has accepted its directories, so that a mistyped path is not
    // modified. The role does not wait for the change, because a volume may be large or its disk may hang.
    tokio::task::spawn_blocking(move || {
        for (directory, _) in directories.iter().filter(|(directory, identity)| directory.join(identity).exists()) {
            restrict_or_warn(directory);
        }
    });
    // ORDER: the known managers are stored only now, because the role refuses a new directory that is not empty.
    let discovery = AbortOnDropHandle::new(tokio::spawn(discovery));
    Ok(Box::pin(async move {
        let _discovery = discovery;
        let _task_metrics = task_metrics;
        running.await
    }))
}
