//! Puts an SCM together: listeners, services, loops; and takes it down in order.

use std::net::SocketAddr;
use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::{ErrorCode, Result};
use ozone_consensus::identity;
use ozone_consensus::network::{self, Member, MemberConfig, Service};
use ozone_kvstore::rocks::{Memory, RocksOptions};
use ozone_proto::consensus::v1::members_server::MembersServer;
use ozone_proto::scm::v1::heartbeats_server::HeartbeatsServer;
use ozone_rpc::session::hello::Doorkeeper;
use ozone_rpc::session::{SessionConfig, service};
use ozone_rpc::{channel, grpc, listener, status_http};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::execute::{closer, deleter, packer, refill, replicator, topology};
use crate::executor::ScmExecutor;
use crate::leading;
use crate::log::{SharedLog, Wakeups};
use crate::rollback;
use crate::scm::Scm;
use crate::service::calls::Calls;
use crate::service::heartbeat::{self, HeartbeatService};
use crate::tables::{LAYOUT, TABLES};

/// What sessions' proofs are bound to.
const SESSIONS: &str = "scm.Sessions";
/// What proofs of members of the group are bound to.
const MEMBERS: &str = "scm.Members";

/// A running SCM.
pub struct Handle {
    rpc_address: SocketAddr,
    http_address: SocketAddr,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    close: Option<futures::future::BoxFuture<'static, Result<()>>>,
}

impl Handle {
    /// Where the OM, datanodes and admins reach it.
    pub const fn rpc_address(&self) -> SocketAddr {
        self.rpc_address
    }

    /// Where metrics and health are.
    pub const fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Returns when all has ended: after the token given to the start was cancelled, or when a server failed.
    ///
    /// # Errors
    /// Where the state could not be closed in order. Nothing acknowledged is lost by that.
    pub async fn join(mut self) -> Result<()> {
        self.shutdown.cancelled().await;
        self.tasks.close();
        self.tasks.wait().await;
        match self.close.take() {
            Some(close) => close.await,
            None => Ok(()),
        }
    }
}

/// The ports, taken before anything on disk is touched.
pub(crate) struct Listeners {
    rpc: TcpListener,
    http: TcpListener,
}

impl Listeners {
    /// # Errors
    /// An address that cannot be bound.
    pub async fn bind(config: &Config) -> Result<Self> {
        Ok(Self {
            rpc: listener::bind(&config.rpc_bind, config.security_enabled).await?,
            http: listener::bind(&config.http_bind, config.security_enabled).await?,
        })
    }
}

/// Makes the folder of a new group's first member; leaves one that is a member's already as it is. Others join it ([`Config::beginning`]).
///
/// # Errors
/// A folder of another cluster or role, or the disk's.
pub fn init(config: &Config, secret: &ClusterSecret, env: &Env) -> Result<()> {
    identity::found(env, &config.data, "SCM", secret.cluster).map(|_| ())
}

/// Prepares an empty folder for `--init` without ever founding a second group; see [`network::init`].
///
/// # Errors
/// As [`network::init`].
pub async fn init_member(
    config: &Config,
    secret: &ClusterSecret,
    env: &Env,
    founding: network::Founding,
) -> Result<String> {
    network::init(&member_config(config, config.rpc_bind.clone()), secret, env, founding).await
}

/// Makes this stopped member the only voter of its group; see [`network::recover`].
///
/// # Errors
/// As [`network::recover`].
pub async fn recover(config: &Config, secret: &ClusterSecret, env: &Env) -> Result<String> {
    network::recover(&member_config(config, config.rpc_bind.clone()), secret, env).await
}

/// Starts an SCM on the state in its folder, made where that is absent or empty.
///
/// # Errors
/// Settings that cannot work, ports in use, a folder of another cluster or role or in use, damage to what was acknowledged: one line each, and nothing
/// was changed.
pub async fn start(config: Config, secret: ClusterSecret, env: Env, shutdown: CancellationToken) -> Result<Handle> {
    open(config, secret, env, shutdown).await.map(|(handle, _)| handle)
}

/// The same, with what is inside.
pub(crate) async fn open(
    config: Config,
    secret: ClusterSecret,
    env: Env,
    shutdown: CancellationToken,
) -> Result<(Handle, Arc<Scm>)> {
    config.validate()?;
    // ORDER: before anything that counts takes its handles.
    ozone_common::telemetry::install_metrics();
    let listeners = Listeners::bind(&config).await?;
    let wakeups = Arc::new(Wakeups::default());
    let address = listener::local_address(&listeners.rpc)?.to_string();
    let member =
        open_member_on(Some(&listeners.rpc), &config, address, &secret, &env, wakeups.clone(), shutdown.clone())
            .await?;
    let (group, close) = (member.group.clone(), Box::pin(member.close()));
    let (log, members) = (Arc::new(group.clone()), Some(member.service));
    match serve(config, secret, env, listeners, members, log, wakeups, Some(close), shutdown).await {
        Ok(served) => Ok(served),
        Err(error) => {
            if error.code == ErrorCode::Corrupt {
                group.report_damage(&error.message);
            }
            if let Err(error) = group.close().await {
                tracing::warn!(%error, "the SCM's state was not closed in order");
            }
            Err(error)
        }
    }
}

/// How the tables are opened.
pub(crate) fn store_options(config: &Config) -> RocksOptions {
    let cache = config.cache.get() as usize;
    RocksOptions { memory: Memory::new(cache, cache / 2), ..RocksOptions::default() }
}

/// The SCM's member, which others reach at `address`.
pub(crate) fn member_config(config: &Config, address: String) -> MemberConfig {
    MemberConfig {
        name: "scm",
        service: MEMBERS,
        role: PeerRole::Scm,
        folder: config.data.clone(),
        address,
        members: config.members.clone(),
        beginning: config.beginning,
        tables: TABLES.to_vec(),
        layout: LAYOUT,
        reserve_bytes: config.disk_reserve.get(),
    }
}

/// Opens the SCM's member of its group, replaying its log.
pub(crate) async fn open_member(
    config: &Config,
    address: String,
    secret: &ClusterSecret,
    env: &Env,
    wakeups: Arc<Wakeups>,
    stopped: CancellationToken,
) -> Result<Member<ScmExecutor>> {
    open_member_on(None, config, address, secret, env, wakeups, stopped).await
}

/// Opens the member, which answers on `listener` while the group is being founded.
async fn open_member_on(
    listener: Option<&TcpListener>,
    config: &Config,
    address: String,
    secret: &ClusterSecret,
    env: &Env,
    wakeups: Arc<Wakeups>,
    stopped: CancellationToken,
) -> Result<Member<ScmExecutor>> {
    let on_hint = move |hint| wakeups.hint(hint);
    let (member, store) = (member_config(config, address), Arc::new(store_options(config)));
    Member::open_on(listener, member, secret.clone(), env, store, ScmExecutor, on_hint, stopped).await
}

/// Serves on top of an open log. `close` runs after everything else has ended.
pub(crate) async fn serve(
    config: Config,
    secret: ClusterSecret,
    env: Env,
    listeners: Listeners,
    members: Option<MembersServer<Service<ScmExecutor>>>,
    log: SharedLog,
    wakeups: Arc<Wakeups>,
    close: Option<futures::future::BoxFuture<'static, Result<()>>>,
    shutdown: CancellationToken,
) -> Result<(Handle, Arc<Scm>)> {
    let Listeners { rpc, http } = listeners;
    let (rpc_address, http_address) = (listener::local_address(&rpc)?, listener::local_address(&http)?);
    let scm = Scm::new(config, secret.cluster, env.clone(), log, wakeups)?;
    leading::look(&scm).await;
    let tasks = TaskTracker::new();

    let heartbeats = HeartbeatService {
        scm: scm.clone(),
        door: Arc::new(Doorkeeper::new(heartbeat::SERVICE, secret.clone(), false)),
        tasks: tasks.clone(),
        shutdown: shutdown.clone(),
    };
    let mut sessions = SessionConfig::new(SESSIONS, PeerRole::Scm, secret, env, shutdown.clone());
    sessions.allow_clients = !scm.config.security_enabled;
    let routes = grpc::Routes::new(service(sessions, Arc::new(Calls(scm.clone())))).add_service(
        HeartbeatsServer::new(heartbeats)
            .max_decoding_message_size(ozone_common::limits::RPC_MESSAGE_MAX)
            .max_encoding_message_size(ozone_common::limits::RPC_MESSAGE_MAX),
    );
    let routes = members.into_iter().fold(routes, grpc::Routes::add_service);
    let stop = shutdown.clone();
    tasks.spawn(async move {
        if let Err(error) =
            grpc::serve(rpc, channel::server_of_many(), routes, grpc::Limits::default(), stop.clone()).await
        {
            tracing::error!(%error, "the SCM's server failed; stopping");
            stop.cancel();
        }
    });
    tasks.spawn(leading::run(scm.clone(), shutdown.clone()));
    tasks.spawn(rollback::monitor::run(scm.clone(), shutdown.clone()));
    tasks.spawn(closer::run(scm.clone(), shutdown.clone()));
    tasks.spawn(deleter::run(scm.clone(), shutdown.clone()));
    tasks.spawn(replicator::run(scm.clone(), shutdown.clone()));
    tasks.spawn(packer::run(scm.clone(), shutdown.clone()));
    tasks.spawn(refill::run(scm.clone(), shutdown.clone()));
    tasks.spawn(topology::run(scm.clone(), shutdown.clone()));
    let status = status_http::serve_with_warnings(http, ready(scm.clone()), warnings(scm.clone()), shutdown.clone());
    tasks.spawn(async move {
        if let Err(error) = status.await {
            tracing::error!(%error, "the SCM's status server failed");
        }
    });
    tracing::info!(%rpc_address, %http_address, cluster = %scm.cluster, "SCM serves");
    Ok((Handle { rpc_address, http_address, tasks, shutdown, close }, scm))
}

/// Problems with the group or stored data. They do not make the SCM unready, because it is needed to repair them.
fn warnings(scm: Arc<Scm>) -> status_http::Ready {
    Arc::new(move || [scm.log.problems().warnings, scm.replication.lock().warnings()].concat())
}

/// Ready: leads (or follows a leader) and is out of safe mode.
fn ready(scm: Arc<Scm>) -> status_http::Ready {
    Arc::new(move || {
        let mut reasons = scm.log.problems().reasons(scm.log.status());
        reasons.extend(scm.witnesses.confirmed_behind());
        let seen = scm.seen.lock();
        if seen.safe_mode.is_on() {
            let rules = seen.safe_mode.rules(seen.nodes.iter().count());
            let waiting = rules.into_iter().filter(|rule| !rule.satisfied);
            reasons.extend(waiting.map(|rule| format!("safe mode: {}: {}", rule.name, rule.status)));
        }
        reasons
    })
}
