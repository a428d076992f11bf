//! Starts the SCM's listeners, services and background loops, and shuts them down in order.

use std::sync::Arc;

use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_common::{ErrorCode, Result};
use ozone_consensus::identity;
use ozone_consensus::network::{self, Member, MemberConfig, Service};
use ozone_kvstore::rocks::{MemoryBudget, RocksOptions};
use ozone_proto::consensus::v1::members_server::MembersServer;
use ozone_proto::scm::v1::heartbeats_server::HeartbeatsServer;
use ozone_rpc::Credentials;
use ozone_rpc::session::hello::PeerAuthenticator;
use ozone_rpc::session::{SessionConfig, service};
use ozone_rpc::startup::{Listeners, spawn_grpc_server, track_status_server};
use ozone_rpc::{channel, grpc, listener, status_http, typed};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::execute::{adopter, closer, deleter, labeler, packer, refill, replicator, topology};
use crate::executor::ScmExecutor;
use crate::leadership;
use crate::log::{SharedLog, Wakeups};
use crate::rollback;
use crate::scm::Scm;
use crate::security::rotation;
use crate::service::calls::RequestHandler;
use crate::service::enrollment;
use crate::service::heartbeat::{self, HeartbeatService};
use crate::status::recorder;
use crate::tables::{LAYOUT, TABLES};

pub use ozone_rpc::startup::ManagerHandle as Handle;

/// The service name that the MAC of a session handshake is bound to.
pub(crate) const SESSIONS_SERVICE: &str = "scm.Sessions";
/// The service name that the MAC of a handshake between group members is bound to.
const MEMBERS_SERVICE: &str = "scm.Members";

/// Initializes the data directory of a new group's first member. A directory that already belongs to a member is left
/// unchanged. Further members join the group instead (see [`Config::beginning`]).
///
/// # Errors
/// Fails if the directory belongs to another cluster or role, or on a disk error.
pub fn init(config: &Config, credentials: &Credentials, env: &Env) -> Result<()> {
    identity::load_or_create(env, &config.data, "SCM", credentials.cluster).map(|_| ())
}

/// Prepares an empty data directory for `--init` without ever creating a second group; see [`network::init`].
///
/// # Errors
/// See [`network::init`].
pub async fn init_member(
    config: &Config,
    credentials: &Credentials,
    env: &Env,
    founding: network::FoundingPolicy,
) -> Result<String> {
    network::init(&member_config(config, config.advertised_address()), credentials, env, founding).await
}

/// Makes this stopped member the only voter of its group; see [`network::recover`].
///
/// # Errors
/// See [`network::recover`].
pub async fn recover(config: &Config, credentials: &Credentials, env: &Env) -> Result<String> {
    network::recover(&member_config(config, config.advertised_address()), credentials, env).await
}

/// Starts an SCM on the state in its data directory. New state is created if the directory is missing or empty.
///
/// # Errors
/// Fails with a one-line message, and without changing anything, if:
/// - the settings are invalid or a port is in use;
/// - the directory is in use or belongs to another cluster or role;
/// - acknowledged state is corrupt.
pub fn start(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Handle>> {
    // Boxing compiles the future's code in this crate, and not again in each caller.
    Box::pin(async move { open(config, credentials, env, shutdown).await.map(|(handle, _)| handle) })
}

/// Starts an SCM like [`start`], and also returns its shared state.
pub(crate) async fn open(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(Handle, Arc<Scm>)> {
    config.validate()?;
    // ORDER: install the metrics recorder before any code looks up its metric handles.
    ozone_common::telemetry::install_metrics();
    let rpc_bind = config.member_address().listen(config.security_enabled).await;
    let listeners = Listeners::bind(&rpc_bind, &config.http_bind, config.security_enabled).await?;
    let wakeups = Arc::new(Wakeups::default());
    let address = config.member_address().advertised(listener::local_address(&listeners.service)?).await?;
    let member = open_member_on(
        Some(&listeners.service),
        &config,
        address,
        &credentials,
        &env,
        wakeups.clone(),
        shutdown.clone(),
    )
    .await?;
    let group = member.group.clone();
    let close = Box::pin(member.close());
    let log = Arc::new(group.clone());
    let members = Some(member.service);
    match serve(config, credentials, env, listeners, members, log, wakeups, Some(close), shutdown).await {
        Ok(served) => Ok(served),
        Err(error) => {
            if error.code == ErrorCode::Corrupt {
                group.report_corruption(&error.message);
            }
            if let Err(error) = group.close().await {
                tracing::warn!(%error, "failed to close the SCM's state after a failed startup");
            }
            Err(error)
        }
    }
}

/// Returns the RocksDB options for the SCM's tables.
pub(crate) fn store_options(config: &Config) -> RocksOptions {
    let cache = config.cache.get() as usize;
    RocksOptions { memory: MemoryBudget::new(cache, cache / 2), ..RocksOptions::default() }
}

/// Returns the consensus settings of this member, which the other members reach at `address`.
pub fn member_config(config: &Config, address: String) -> MemberConfig {
    MemberConfig {
        name: "scm",
        service: MEMBERS_SERVICE,
        role: PeerRole::Scm,
        dir: config.data.clone(),
        address,
        members: config.members.clone(),
        start_mode: config.beginning,
        tables: TABLES.to_vec(),
        layout: LAYOUT,
        reserve_bytes: config.disk_reserve.get(),
    }
}

/// Opens this SCM's Raft member and replays its log.
pub(crate) async fn open_member(
    config: &Config,
    address: String,
    credentials: &Credentials,
    env: &Env,
    wakeups: Arc<Wakeups>,
    stopped: CancellationToken,
) -> Result<Member<ScmExecutor>> {
    open_member_on(None, config, address, credentials, env, wakeups, stopped).await
}

/// Opens the Raft member, which serves requests on `listener` while the group is being created.
async fn open_member_on(
    listener: Option<&TcpListener>,
    config: &Config,
    address: String,
    credentials: &Credentials,
    env: &Env,
    wakeups: Arc<Wakeups>,
    stopped: CancellationToken,
) -> Result<Member<ScmExecutor>> {
    let on_hint = move |hint| wakeups.apply_hint(hint);
    let member = member_config(config, address);
    let store = Arc::new(store_options(config));
    Member::open_on(listener, member, credentials.clone(), env, store, ScmExecutor, on_hint, stopped).await
}

/// Starts the services and background loops on top of an open log. `close` runs after they have all stopped.
pub(crate) async fn serve(
    config: Config,
    credentials: Credentials,
    env: Env,
    listeners: Listeners,
    members: Option<MembersServer<Service<ScmExecutor>>>,
    log: SharedLog,
    wakeups: Arc<Wakeups>,
    close: Option<BoxFuture<'static, Result<()>>>,
    shutdown: CancellationToken,
) -> Result<(Handle, Arc<Scm>)> {
    let (rpc_address, http_address) = listeners.addresses()?;
    let local_trust = config.local_trust.clone();
    let scm = Scm::new(config, credentials.cluster, env.clone(), log, wakeups)?;
    leadership::refresh(&scm).await;
    let tasks = TaskTracker::new();

    let heartbeats = HeartbeatService {
        scm: scm.clone(),
        authenticator: Arc::new(PeerAuthenticator::new(heartbeat::SERVICE, credentials.clone(), None)),
        tasks: tasks.clone(),
        shutdown: shutdown.clone(),
    };
    let tls = credentials.tls().cloned();
    let mut sessions = SessionConfig::new(SESSIONS_SERVICE, PeerRole::Scm, credentials.clone(), env, shutdown.clone());
    sessions.local_trust = local_trust;
    let handler = Arc::new(RequestHandler(scm.clone()));
    let routes = grpc::Routes::new(service(sessions.clone(), handler.clone())).add_service(
        HeartbeatsServer::new(heartbeats)
            .max_decoding_message_size(ozone_common::limits::RPC_MESSAGE_MAX)
            .max_encoding_message_size(ozone_common::limits::RPC_MESSAGE_MAX),
    );
    let routes = match tls {
        Some(_) => {
            tasks.spawn(rotation::run(scm.clone(), shutdown.clone()));
            routes.add_service(enrollment::service(scm.clone()))
        }
        None => routes,
    };
    let routes = members.into_iter().fold(routes, grpc::Routes::add_service);
    let member = scm.clone();
    let manager = typed::Manager {
        api: &typed::SCM,
        config: sessions,
        handler,
        readiness: readiness(scm.clone()),
        is_leader: Box::new(move || member.log.status().leader),
        tasks: tasks.clone(),
    };
    let routes = typed::add_services(routes, manager).await?;
    spawn_grpc_server("SCM", &tasks, listeners.service, channel::high_fan_in_server(), routes, tls, shutdown.clone());
    tasks.spawn(leadership::run(scm.clone(), shutdown.clone()));
    tasks.spawn(crate::handover::run(scm.clone(), credentials, shutdown.clone()));
    tasks.spawn(rollback::monitor::run(scm.clone(), shutdown.clone()));
    tasks.spawn(adopter::run(scm.clone(), shutdown.clone()));
    tasks.spawn(labeler::run(scm.clone(), shutdown.clone()));
    tasks.spawn(closer::run(scm.clone(), shutdown.clone()));
    tasks.spawn(deleter::run(scm.clone(), shutdown.clone()));
    tasks.spawn(replicator::run(scm.clone(), shutdown.clone()));
    tasks.spawn(packer::run(scm.clone(), shutdown.clone()));
    tasks.spawn(refill::run(scm.clone(), shutdown.clone()));
    tasks.spawn(crate::metrics::export(scm.clone(), shutdown.clone()));
    tasks.spawn(topology::run(scm.clone(), shutdown.clone()));
    tasks.spawn(crate::hosts::run(scm.clone(), shutdown.clone()));
    tasks.spawn(recorder::run(scm.clone(), shutdown.clone()));
    let status = status_http::serve_with_warnings(
        listeners.status,
        readiness(scm.clone()),
        warnings(scm.clone()),
        shutdown.clone(),
    );
    track_status_server("SCM", &tasks, status);
    tracing::info!(%rpc_address, %http_address, cluster = %scm.cluster, "SCM started");
    Ok((Handle::new(rpc_address, tasks, shutdown, close), scm))
}

/// Returns the check for problems with the group or the stored data. These do not make the SCM unready, because the SCM
/// is needed to repair them.
fn warnings(scm: Arc<Scm>) -> status_http::ReadinessCheck {
    Arc::new(move || {
        let topology = Vec::from_iter(scm.topology_error.lock().clone());
        let backups = scm.observations.backups.lock().warning.clone();
        [
            scm.log.problems().warnings,
            crate::service::disks::warnings(&scm),
            scm.replication_report.lock().warnings(),
            topology,
            Vec::from_iter(Some(backups).filter(|warning| !warning.is_empty())),
        ]
        .concat()
    })
}

/// Returns the readiness check. The SCM is ready if its group has a leader, it is not behind after a rollback, and it
/// has left safe mode.
fn readiness(scm: Arc<Scm>) -> status_http::ReadinessCheck {
    Arc::new(move || {
        let mut reasons = scm.log.problems().not_ready_reasons(scm.log.status());
        reasons.extend(scm.witnesses.confirmed_behind());
        reasons.extend(scm.safe_mode_reasons().iter().map(|reason| format!("safe mode: {reason}")));
        reasons
    })
}
