//! Starts the OM's listeners, service and background loops, and shuts them down in order.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_common::telemetry::install_metrics;
use ozone_consensus::identity;
use ozone_consensus::network::{self, Member, MemberConfig, Service};
use ozone_kvstore::rocks::{MemoryBudget, RocksOptions};
use ozone_proto::consensus::v1::members_server::MembersServer;
use ozone_rpc::Credentials;
use ozone_rpc::session::{SessionConfig, service};
use ozone_rpc::startup::{Listeners, spawn_grpc_server, track_status_server};
use ozone_rpc::{channel, grpc, listener, status_http, typed};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::background::{
    Wakers, grant_expiry, housekeeping, inline_size, key_purge, key_use, lifecycle, migrate, notify, reclaim,
    reencrypt, time,
};
use crate::blocks::scm_client::{Scm, ScmClient};
use crate::config::Config;
use crate::core::Core;
use crate::log::Log;
use crate::rollback;
use crate::service::{Om, Shared};
use crate::tables::{LAYOUT, TABLES};

pub use ozone_rpc::startup::ManagerHandle as Handle;

/// The service name to which the credentials of RPC sessions are bound.
const SESSIONS_SERVICE: &str = "om.Sessions";
/// The service name to which the credentials of group members are bound.
const MEMBERS_SERVICE: &str = "om.Members";

/// Initializes the data directory of a new group's first member. A directory that already belongs to a member is left
/// unchanged. The other members join the group later ([`Config::beginning`]).
///
/// # Errors
/// Fails if the directory belongs to another cluster or role, or on a disk error.
pub fn init(config: &Config, credentials: &Credentials, env: &Env) -> Result<(), Error> {
    identity::load_or_create(env, &config.data, "OM", credentials.cluster).map(|_| ())
}

/// Prepares an empty data directory for `--init`, and never creates a second group. See [`network::init`].
///
/// # Errors
/// Returns the errors of [`network::init`].
pub async fn init_member(
    config: &Config,
    credentials: &Credentials,
    env: &Env,
    founding: network::FoundingPolicy,
) -> Result<String, Error> {
    network::init(&member_config(config, config.advertised_address()), credentials, env, founding).await
}

/// Makes this stopped member the only voter of its group. See [`network::recover`].
///
/// # Errors
/// Returns the errors of [`network::recover`].
pub async fn recover(config: &Config, credentials: &Credentials, env: &Env) -> Result<String, Error> {
    network::recover(&member_config(config, config.advertised_address()), credentials, env).await
}

/// Reads the files that the settings name, as [`start`] does.
///
/// # Errors
/// Fails if a file of a notification target or of the KMS cannot be used.
pub async fn check_files(config: &Config, env: &Env) -> Result<(), Error> {
    notify::check_files(config, env).await?;
    config.metrics_token_file.as_deref().map(crate::bucket_metrics::read_token).transpose()?;
    ozone_kms::find(&config.kms, env).map(drop)
}

/// Starts an OM on the state in its data directory. Creates the state if the directory is missing or empty.
///
/// # Errors
/// Fails with a one-line message, and without changing any state, if:
/// - the settings are invalid,
/// - a port or the directory is in use,
/// - the directory belongs to another cluster or role, or
/// - acknowledged data is corrupt.
pub fn start(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Handle, Error>> {
    // Boxing compiles the future's code in this crate, and not again in each caller.
    Box::pin(start_services(config, credentials, env, shutdown))
}

async fn start_services(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> Result<Handle, Error> {
    config.validate()?;
    notify::check_files(&config, &env).await?;
    if config.is_secured_without_acls() {
        tracing::warn!(
            "security is enabled but `om.acl_enabled` is false: every authenticated user can read, change and delete \
             all files, unless a policy or a file's mode denies it"
        );
    }
    // ORDER: install the recorder before any component creates its metric handles.
    install_metrics();
    let rpc_bind = config.member_address().listen(config.security_enabled).await;
    let listeners = Listeners::bind(&rpc_bind, &config.http_bind, config.security_enabled).await?;
    let scm = Arc::new(ScmClient::connect(config.scm_addresses.clone(), credentials.clone(), env.clone())?);
    let wakers = Arc::new(Wakers::default());
    let address = config.member_address().advertised(listener::local_address(&listeners.service)?).await?;
    let member = open_member_on(
        Some(&listeners.service),
        &config,
        address,
        &credentials,
        &env,
        wakers.clone(),
        shutdown.clone(),
    )
    .await?;
    let group = member.group.clone();
    let close = member.close().boxed();
    let log = group.clone();
    let members = Some(member.service);
    let started = serve(config, credentials, env, listeners, members, log, scm, wakers, Some(close), shutdown).await;
    if started.is_err()
        && let Err(error) = group.close().await
    {
        tracing::warn!(%error, "failed to close the OM's log and store after a failed start");
    }
    started
}

/// Returns the store's options. `om.store_memory` limits all of the store's memory.
pub(crate) fn store_options(config: &Config) -> RocksOptions {
    RocksOptions { memory: MemoryBudget::with_total(config.store_memory.get() as usize), ..RocksOptions::default() }
}

/// Returns the configuration of this OM as a group member that the other members reach at `address`.
pub fn member_config(config: &Config, address: String) -> MemberConfig {
    MemberConfig {
        name: "om",
        service: MEMBERS_SERVICE,
        role: PeerRole::Om,
        dir: config.data.clone(),
        address,
        members: config.members.clone(),
        start_mode: config.beginning,
        tables: TABLES.to_vec(),
        layout: LAYOUT,
        reserve_bytes: config.disk_reserve.get(),
    }
}

/// Opens this OM's member of the group and replays its log.
pub(crate) async fn open_member(
    config: &Config,
    address: String,
    credentials: &Credentials,
    env: &Env,
    wakers: Arc<Wakers>,
    stopped: CancellationToken,
) -> Result<Member<Core>, Error> {
    open_member_on(None, config, address, credentials, env, wakers, stopped).await
}

/// Opens the member like [`open_member`], and also serves requests on `listener` while the group is being created.
async fn open_member_on(
    listener: Option<&TcpListener>,
    config: &Config,
    address: String,
    credentials: &Credentials,
    env: &Env,
    wakers: Arc<Wakers>,
    stopped: CancellationToken,
) -> Result<Member<Core>, Error> {
    let on_hint = move |hint| wakers.wake(hint);
    Member::open_on(
        listener,
        member_config(config, address),
        credentials.clone(),
        env,
        Arc::new(store_options(config)),
        Core::new(config.settings()),
        on_hint,
        stopped,
    )
    .await
}

/// Starts the service and the background loops on an open log. `close` runs after all other tasks have stopped.
///
/// # Errors
/// Fails if the local address of a listener cannot be read, or if the KMS settings cannot be used.
pub(crate) async fn serve<L: Log>(
    config: Config,
    credentials: Credentials,
    env: Env,
    listeners: Listeners,
    members: Option<MembersServer<Service<Core>>>,
    log: L,
    scm: Arc<dyn Scm>,
    wakers: Arc<Wakers>,
    close: Option<BoxFuture<'static, Result<(), Error>>>,
    shutdown: CancellationToken,
) -> Result<Handle, Error> {
    let (rpc_address, http_address) = listeners.addresses()?;
    let mut sessions =
        SessionConfig::new(SESSIONS_SERVICE, PeerRole::Om, credentials.clone(), env.clone(), shutdown.clone());
    sessions.local_trust = config.local_trust.clone();
    let kms = ozone_kms::find(&config.kms, &env)?;
    let mut shared = Shared::new(log, config, credentials.cluster, env, scm);
    shared.tls = credentials.tls().cloned();
    let om = Arc::new(Om::new(shared, credentials.keys().clone(), kms.clone()));
    sessions.users = Some(om.access.clone());
    let tasks = om.shared.tasks.clone();
    let routes = grpc::Routes::new(service(sessions.clone(), om.clone()));
    let routes = members.into_iter().fold(routes, grpc::Routes::add_service);
    let member = om.shared.clone();
    let manager = typed::Manager {
        api: &typed::OM,
        config: sessions,
        handler: om.clone(),
        readiness: readiness_check(om.shared.clone()),
        is_leader: Box::new(move || member.log.state().leader),
        tasks: tasks.clone(),
    };
    let routes = typed::add_services(routes, manager).await?;
    spawn_grpc_server(
        "OM",
        &tasks,
        listeners.service,
        channel::server(),
        routes,
        credentials.tls().cloned(),
        shutdown.clone(),
    );
    tasks.spawn(rollback::run_loop(om.shared.clone(), shutdown.clone()));
    tasks.spawn(key_purge::run_loop(om.blocks.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(reclaim::run_loop(om.shared.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(grant_expiry::run_loop(om.shared.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(notify::run_loop(om.access.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(housekeeping::run_loop(om.files.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(crate::background::ldap::run_loop(om.shared.clone(), shutdown.clone()));
    if let Some(kms) = kms {
        let task = crate::background::task(&om.shared, ozone_rpc::background::watchers::KMS);
        tasks.spawn(task.watch(shutdown.clone(), move || ozone_kms::check(kms.clone())));
    }
    tasks.spawn(migrate::run_loop(om.shared.clone(), shutdown.clone()));
    tasks.spawn(crate::bucket_metrics::run(om.sites.clone(), shutdown.clone()));
    tasks.spawn(inline_size::run_loop(om.buckets.clone(), shutdown.clone()));
    tasks.spawn(key_use::run_loop(om.access.clone(), shutdown.clone()));
    tasks.spawn(crate::background::ranger::run_loop(om.shared.clone(), shutdown.clone()));
    tasks.spawn(reencrypt::run_loop(om.access.clone(), shutdown.clone()));
    tasks.spawn(crate::background::work::run_loop(om.work.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(crate::background::schedule::run_loop(om.shared.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(crate::background::restore::run_loop(om.access.clone(), wakers.clone(), shutdown.clone()));
    tasks.spawn(lifecycle::run_loop(om.access.clone(), wakers, shutdown.clone()));
    tasks.spawn(crate::fsck::run_loop(
        om.fsck.clone(),
        crate::fsck::DatanodeClient::new(&credentials, &om.shared.env),
        shutdown.clone(),
    ));
    tasks.spawn(crate::background::site::run_loop(om.sites.clone(), shutdown.clone()));
    tasks.spawn(time::run_loop(om.shared.clone(), shutdown.clone()));
    let limited = om.access.clone();
    let reload = om.shared.config.updates.clone().for_each(move |config| limited.limiter.set_limits(&config.limits));
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(reload));
    let cluster = om.shared.cluster;
    let group = om.shared.clone();
    let warnings = Arc::new(move || [group.log.problems().warnings, Vec::from_iter(group.restore_warning())].concat());
    let throttle = Arc::new(ozone_rpc::login_throttle::LoginThrottle::new("status", om.shared.env.clock.clone()));
    let token =
        om.shared.config.metrics_token_file.clone().map(|file| (crate::bucket_metrics::token_check(file), throttle));
    let local_trust = crate::bucket_metrics::trust_without_token(&om.shared.config);
    let checks = status_http::Checks { ready: readiness_check(om.shared.clone()), warnings, token, local_trust };
    let status = status_http::serve_checks(listeners.status, checks, shutdown.clone());
    track_status_server("OM", &tasks, status);
    tracing::info!(%rpc_address, %http_address, %cluster, "OM started");
    Ok(Handle::new(rpc_address, tasks, shutdown, close))
}

/// Returns the readiness check. The OM is ready if it is the leader or follows one, serves the layout version, and
/// has not detected a rollback.
fn readiness_check<L: Log>(shared: Arc<Shared<L>>) -> status_http::ReadinessCheck {
    Arc::new(move || {
        shared
            .log
            .problems()
            .not_ready_reasons(shared.log.state())
            .into_iter()
            .chain(shared.fence.behind_reason())
            .chain(shared.old_layout_reason())
            .collect()
    })
}
