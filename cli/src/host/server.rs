//! `ozone server`: sets up this host if it is asked to, and runs its roles.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ozone_client::pki::{JoinSecret, JoinToken};
use ozone_common::ErrorCode;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_common::telemetry::DefaultAudit;
use ozone_server::apply::Startup;
use ozone_server::{
    DISK_WAIT_MAX, Founding, Hangups, HostCertificates, HostLock, Origins, Role, Settings, become_owner, bootstrap,
    check_set_up, create_disk_directories, load_bootstrap_secret, load_join_secret, restrict_or_warn, take_over_disks,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::disks::{self, DisksArgs};
use super::join::NO_AUTHORITY;
use super::keeper::Plan;
use super::service_manager::wait_for_other_hosts;
use super::supervisor::Supervisor;
use super::{SettingsArgs, TokenArgs};
use crate::connect::block_on;
use crate::runtime;

/// The pause after no SCM has responded to a join.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The service's status during a join.
const JOIN_STATUS: &str = "waiting for an SCM, to join the cluster";
/// The interval between two checks of the host's certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The arguments of `ozone server`.
#[derive(Args)]
pub struct ServerArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Run a cluster of this host alone, and create it if the data directory is empty
    ///
    /// `cluster.managers` defaults to localhost. Without --disks, new buckets store only one replica.
    #[arg(long, conflicts_with_all = ["bootstrap_secret_file", "join_token_file"])]
    standalone: bool,
    #[command(flatten)]
    disks: DisksArgs,
    /// Derive the certificate authority from this private file, which has the same random text on every host
    ///
    /// Replaces `ozone init` and `ozone join`. The cluster is created once all managers are running without data.
    #[arg(long, value_name = "FILE", env = "OZONE_BOOTSTRAP_SECRET_FILE")]
    bootstrap_secret_file: Option<PathBuf>,
    /// Join with the secret in this private file, which the managers have in `scm.join_secrets`
    ///
    /// Unlike a join token, the secret can be chosen before the cluster exists, and does not expire.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["standalone", "bootstrap_secret_file"])]
    join_secret_file: Option<PathBuf>,
    /// Exit once the roles have their certificates, so that the process that runs them needs no secret or token
    #[arg(long)]
    set_up_only: bool,
    #[command(flatten)]
    token: TokenArgs,
}

/// Runs the command until SIGTERM or SIGINT.
pub fn run(args: &ServerArgs) -> Result<ExitCode> {
    runtime::survive_hangups()?;
    let mut sources = args.disks.apply(&args.settings.sources())?;
    if args.standalone && !Origins::load(&sources)?.is_set("cluster.managers") {
        sources = super::with_managers(&sources, &["localhost".to_owned()]);
    }
    let mut settings = super::load(&sources)?;
    settings.check_security_mode()?;
    let env = settings.with_disk_timeout(DISK_WAIT_MAX, &Env::system());
    ensure!(
        settings.cluster.ca_file.is_none() || settings.roles().len() == 1,
        "with `cluster.ca_file`, each role needs its own `cluster.certificate_file`; run each with its own command"
    );
    ensure!(
        !args.standalone || settings.cluster.managers.len() == 1,
        "--standalone needs this host as the only one in `cluster.managers`; use --bootstrap-secret-file for several"
    );
    // ORDER: the files may be readable only for root. A token that is not needed may be missing.
    let secret = args.bootstrap_secret_file.as_deref().map(load_bootstrap_secret).transpose()?;
    let join_secret = args.join_secret_file.as_deref().map(load_join_secret).transpose()?;
    let token = args.token.source().map(|source| source.read());
    let mut warnings = Vec::new();
    if args.standalone && (settings.has_recovered_disks() || settings.has_stored_disks()) {
        block_on(async { Ok(settings.require_unused_disks(&env).await?) })?;
        warnings = take_over_disks(&settings, &env).warnings;
    }
    create_disk_directories(&settings, &env)?;
    become_owner(&settings)?;
    if settings.roles().contains(&Role::Om(1)) {
        // The OM would otherwise fail on invalid declarations at every restart.
        Startup::load(&settings)?;
    }
    let _lock = HostLock::exclusive(&settings, &env)?;
    runtime::init_logging(&settings.telemetry, DefaultAudit::Log)?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let runtime = runtime::build()?;
    let outcome = runtime.block_on(async {
        let shutdown = CancellationToken::new();
        runtime::stop_on_signal(&shutdown)?;
        // This reloads the supervisor's own logging. It forwards the signal to the roles.
        let reloaded = sources.clone();
        Hangups::listen()?.reload(&mut settings, Vec::new(), move || Settings::load(&reloaded))?;
        let located = settings.clone().with_located_disks(&env);
        let setup = set_up(&located, args.standalone, secret.as_deref(), join_secret.as_ref(), token, &env);
        match shutdown.run_until_cancelled(setup).await {
            Some(Ok(())) if args.set_up_only => return Ok(ExitCode::SUCCESS),
            Some(outcome) => outcome?,
            None => return Ok(ExitCode::SUCCESS),
        }
        // A new cluster has stored its layout in the meantime.
        let stored = if settings.has_disks() { settings.with_disks_of(&Settings::load(&sources)?) } else { settings };
        let settings = disks::set_up(&stored, &env)?;
        settings.require_only_copy(&env).await?;
        disks::describe(&settings);
        settings.describe_https().iter().for_each(|line| tracing::info!("{line}"));
        serve(&sources, &settings, secret, &Env::system(), &shutdown).await.map(|()| ExitCode::SUCCESS)
    });
    runtime::shutdown(runtime);
    outcome
}

/// Creates or joins the cluster if the options say so, and checks that every role has credentials.
async fn set_up(
    settings: &Settings,
    standalone: bool,
    secret: Option<&[u8]>,
    join_secret: Option<&JoinSecret>,
    token: Option<ozone_common::Result<JoinToken>>,
    env: &Env,
) -> Result<()> {
    // Kubernetes may have opened the files of a volume to a group.
    settings.cluster.certificates.iter().filter(|base| base.exists()).for_each(|base| restrict_or_warn(base));
    settings.require_unused_disks(env).await?;
    let founding = Founding { settings, admin: None, env };
    if standalone && settings.has_recovered_disks() {
        tracing::info!(cluster = %founding.resume().await?.0, "took this host's certificates from its disks");
    } else if standalone && founding.existing()?.is_none() {
        ensure!(
            token.is_none(),
            "--standalone would create a new cluster; to join one with the token, omit the option"
        );
        founding.check().await?;
        let cluster = founding.create()?.cluster;
        tracing::info!(%cluster, "created a new cluster");
        settings.describe_replication().iter().for_each(|line| tracing::info!("{line}"));
    }
    if let Some(join_secret) = join_secret {
        let certificates = HostCertificates::new(settings, env).context(NO_AUTHORITY)?;
        if certificates.needs_join()? {
            wait_for_other_hosts(JOIN_STATUS, join(|| certificates.join_with_secret(join_secret))).await?;
        }
    } else if let Some(token) = token {
        // A token comes before the bootstrap secret, because the cluster may have replaced the root that it yields.
        let certificates = HostCertificates::new(settings, env).context(NO_AUTHORITY)?;
        if certificates.needs_join()? {
            if certificates.renews_itself()? {
                wait_for_other_hosts(JOIN_STATUS, join_if_root_is_unknown(&certificates, token)).await;
            } else {
                let token = token?;
                wait_for_other_hosts(JOIN_STATUS, join(|| certificates.join(&[], &token))).await?;
            }
        }
    } else if let Some(secret) = secret {
        bootstrap(settings, secret, env)?;
    }
    check_set_up(settings, env)?;
    // A cluster from release 0.1 has no stored default yet. The host's own value applies only as long as it is set.
    if standalone {
        settings.propose_default("om.replication", settings.replication_for_disks(), settings.cluster_id(env)?, env)?;
    }
    Ok(())
}

/// Joins the cluster, and waits for its SCMs for as long as necessary.
async fn join<F: Future<Output = ozone_common::Result<Vec<Role>>>>(attempt: impl Fn() -> F) -> Result<()> {
    loop {
        match attempt().await {
            Ok(_) => break,
            Err(error) if error.code != ErrorCode::Unavailable => {
                return Err(error).context("failed to join the cluster");
            }
            Err(error) => tracing::warn!(%error, "failed to join the cluster; retrying"),
        }
        tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
    }
    tracing::info!("joined the cluster");
    Ok(())
}

/// Joins a manager again if the cluster may have replaced its root while it was off. The manager starts in any case,
/// because the token may be left over from its first start, and the other SCMs may need its vote.
async fn join_if_root_is_unknown(certificates: &HostCertificates<'_>, token: ozone_common::Result<JoinToken>) {
    let joined = match token {
        Ok(token) if certificates.trusts_root_of(&token) => return,
        Ok(token) => certificates.join(&[], &token).await,
        Err(error) => Err(error),
    };
    if let Err(error) = joined {
        tracing::warn!(%error, "failed to join the cluster again; the roles issue their own certificates");
    }
}

/// Runs the roles until `shutdown` is cancelled and all have stopped.
async fn serve(
    sources: &Sources,
    settings: &Settings,
    secret: Option<Vec<u8>>,
    env: &Env,
    shutdown: &CancellationToken,
) -> Result<()> {
    let supervisor = Supervisor::new(sources, settings, shutdown)?;
    // Settings without managers describe a cluster whose admins keep their own certificates.
    if !settings.cluster.managers.is_empty() {
        let task = maintain_certificates(supervisor.plans(), secret, env.clone());
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(task));
        let plans = supervisor.plans();
        let task = ozone_server::retire_extra_pairs(move || plans.borrow().settings.clone(), env.clone());
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(task));
    }
    supervisor.run().await
}

/// Keeps the certificate with which commands on a manager authenticate valid. With a bootstrap secret, also replaces
/// the roles' certificates if a step of the clock has made them invalid.
async fn maintain_certificates(plans: watch::Receiver<Plan>, secret: Option<Vec<u8>>, env: Env) {
    let refresh = || {
        let settings = plans.borrow().settings.clone();
        let env = settings.with_disk_timeout(DISK_WAIT_MAX, &env);
        let Some(certificates) = HostCertificates::new(&settings, &env) else { return Ok(()) };
        let renewed = secret.as_deref().map_or(Ok(()), |secret| certificates.renew_from_secret(secret));
        certificates.refresh_admin().and(renewed)
    };
    let mut has_failed = false;
    loop {
        let outcome = tokio::task::block_in_place(refresh);
        if let Some(error) = outcome.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to renew a certificate of this host; retrying");
        }
        has_failed = outcome.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
