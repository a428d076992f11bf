//! Datanode startup and orderly shutdown: the directories, the store, the listeners and the heartbeats.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use ozone_common::config::{ByteSize, Updates};
use ozone_common::env::Env;
use ozone_common::id::DatanodeId;
use ozone_common::{Error, Result};
use ozone_rpc::Credentials;
use ozone_rpc::data::{DataServerConfig, serve};
use ozone_rpc::startup::{Listeners, track_status_server, wait_for_shutdown};
use ozone_rpc::status_http;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::disks::Disks;
use crate::heartbeat::{CommandExecutor, MarkFile, NodeInstance, ReportHub, Reporter, Targets, TermGuard};
use crate::identity::Identity;
use crate::metrics::HeartbeatMetrics;
use crate::replication::{DegradedReader, Replicator};
use crate::service::access::Authorizer;
use crate::service::data::DataService;
use crate::store::{Options, Owner, Store};
use crate::throttle::{BandwidthLimiter, Direction};
use crate::volume::IoTracker;
use crate::volume::identity::is_volume;

/// The reason why a datanode without a working disk is not ready.
pub const ALL_VOLUMES_FAILED: &str = "all disk volumes have failed";

/// A running datanode.
pub struct Handle {
    data_address: SocketAddr,
    http_address: SocketAddr,
    datanode: DatanodeId,
    store: Arc<Store>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Handle {
    /// Returns the address on which clients read and write blocks.
    pub const fn data_address(&self) -> SocketAddr {
        self.data_address
    }

    /// Returns the address of the metrics and health endpoints.
    pub const fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Returns the datanode's ID, which is generated when its data directory is first used.
    pub const fn id(&self) -> DatanodeId {
        self.datanode
    }

    /// Waits until the datanode has stopped. It stops when the token passed to [`start`] is cancelled or one of its
    /// servers fails.
    ///
    /// # Errors
    /// Fails if the store could not be closed cleanly. No acknowledged write is lost in that case.
    pub async fn join(self) -> Result<()> {
        // ORDER: in-flight requests and commands get their responses before the store stops.
        wait_for_shutdown(&self.shutdown, &self.tasks).await;
        let closing = tokio::task::spawn_blocking(move || self.store.close());
        closing.await.map_err(|error| Error::internal(format!("failed to close the store: {error}")))
    }
}

/// Starts a datanode on its configured directories.
///
/// # Errors
/// Fails with a one-line message if a setting is invalid, an address cannot be bound, a directory belongs to another
/// cluster, datanode or role, or no disk volume is usable.
pub fn start(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Handle>> {
    // Boxing compiles the future's code in this crate, and not again in each caller.
    Box::pin(start_services(config, credentials, env, shutdown))
}

async fn start_services(
    config: Config,
    credentials: Credentials,
    env: Env,
    shutdown: CancellationToken,
) -> Result<Handle> {
    config.validate()?;
    ozone_common::telemetry::install_metrics();
    // ORDER: bind the ports first, so that a second process with the same settings fails before it touches a directory.
    let listeners = Listeners::bind(&config.data_bind, &config.http_bind, config.security_enabled).await?;
    let (data_address, http_address) = listeners.addresses()?;
    let host = ozone_rpc::address::advertised_host(&config.host, data_address, &config.scm_addresses).await?;
    let state_io = Arc::new(IoTracker::new(env.clock.clone()));
    let opening = {
        let config = config.clone();
        let env = env.clone();
        let state_io = state_io.clone();
        tokio::task::spawn_blocking(move || {
            open_storage(&config, credentials.cluster, &env, &state_io).map(|opened| (opened, credentials))
        })
    };
    let ((datanode, disks, term, marks), credentials) =
        opening.await.map_err(|error| Error::internal(format!("failed to open the store: {error}")))??;
    let store = disks.store.clone();
    let disks = Arc::new(disks);

    let tasks = TaskTracker::new();
    let foreground = store.shared().client_load.clone();
    let copy_bandwidth = store.shared().copy_bandwidth.clone();
    let shared = store.shared().clone();
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(config.updates.clone().for_each(move |config| {
        shared.options.copy_bandwidth.store(config.copy_bandwidth.map_or(0, ByteSize::get), Ordering::Relaxed);
        shared.options.balancer_bandwidth.store(config.balancer_bandwidth.get(), Ordering::Relaxed);
        shared.update_copy_bandwidth();
    })));
    let volume_settings = follow_volume_settings(disks.clone(), config.updates.clone());
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(volume_settings));
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(disks.clone().watch()));
    let managers = disks.clone().watch_managers(config.manager_directories.clone());
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(managers));
    let new_limiter =
        |direction| BandwidthLimiter::following(copy_bandwidth.clone()).yielding_to(foreground.clone(), direction);
    let copier = Replicator::new(&disks, &credentials, datanode, env.clone(), new_limiter(Direction::Inbound));
    let copier = Arc::new(copier);
    let decoder = DegradedReader::new(copier.clone(), config.scm_addresses.clone(), credentials.clone(), env.clone())?;
    let access = Authorizer::new(credentials.token_key(), env.clock.clone(), datanode);
    let outbound = new_limiter(Direction::Outbound);
    let service = DataService::new(store.clone(), access, decoder, (outbound, foreground), &config, tasks.clone());
    let mut transport = DataServerConfig::new(credentials.cluster, datanode);
    transport.connections_max = config.connections;
    transport.handling_bytes_max = config.in_flight_per_connection.as_usize();
    transport.queued_bytes_max = config.queued_per_connection.as_usize();
    transport.idle_timeout = config.idle_timeout.duration();
    transport.local = config.local;
    transport.tls = credentials.tls().cloned();
    tasks.spawn(serve(listeners.service, transport, Arc::new(service), shutdown.clone()));

    let mut incarnation = [0; 16];
    env.rng.fill(&mut incarnation);
    let presence =
        NodeInstance { datanode, incarnation, host, data_port: data_address.port(), http_port: http_address.port() };
    let metrics = Arc::new(HeartbeatMetrics::new());
    let hub = ReportHub::new(disks.clone(), copier.clone());
    let command_handler =
        CommandExecutor::new(disks, copier, term, marks, env.clock.clone(), metrics.clone(), tasks.clone());
    let reporter = Reporter::new(presence, credentials.clone(), env, hub.clone(), command_handler, metrics);
    tasks.spawn(hub.run(shutdown.clone()));
    let targets = Targets { seeds: config.scm_addresses, members: credentials.membership().scm.clone() };
    tasks.spawn(targets.run(reporter.clone(), tasks.clone(), shutdown.clone()));
    let ready = readiness_check(reporter, store.clone());
    let warnings = warnings(store.clone(), state_io);
    let status = status_http::serve_with_warnings(listeners.status, ready, warnings, shutdown.clone());
    track_status_server("datanode", &tasks, status);
    tracing::info!(%data_address, %http_address, %datanode, cluster = %credentials.cluster, "datanode started");
    Ok(Handle { data_address, http_address, datanode, store, tasks, shutdown })
}

/// Loads the datanode's persistent state and opens the store. Blocks on disk I/O. `state_io` tracks the
/// writes of the term and the marks.
fn open_storage(
    config: &Config,
    cluster: ozone_common::id::ClusterId,
    env: &Env,
    state_io: &Arc<IoTracker>,
) -> Result<(DatanodeId, Disks, TermGuard, MarkFile)> {
    let mut paths: Vec<_> = config.volume_folders().into_iter().map(|dir| dir.path).collect();
    // The default volume stays in use when the settings list others.
    paths.extend(Some(config.default_volume()).filter(|path| !paths.contains(path) && is_volume(&*env.disk, path)));
    let identity = Identity::load_or_create(env, &config.data, &paths, cluster)?;
    ozone_common::spare::keep(&*env.disk, &config.data);
    let state_env = Env { disk: state_io.wrap(env.disk.clone()), ..env.clone() };
    let term = TermGuard::load(&state_env, &config.data)?;
    let marks = MarkFile::load(&state_env, &config.data)?;
    let owner = Owner { cluster, datanode: identity.datanode };
    // Make the queue large enough that a writer with flow-control credit always finds space, alongside small blocks and
    // replication traffic.
    let options = Options {
        write_queue_bytes: 2 * config.open_blocks_memory.as_usize(),
        index_bytes: config.index_memory.as_usize(),
        disk_timeout: config.disk_timeout.duration(),
        scan_bandwidth: config.scan_bandwidth.map(ByteSize::get),
        scan_interval_ms: config.scan_interval.as_millis(),
        metadata_scan_interval_ms: config.metadata_scan_interval.as_millis(),
        balancer_bandwidth: Arc::new(AtomicU64::new(config.balancer_bandwidth.get())),
        balancer_threshold: config.balancer_threshold,
        copy_bandwidth: Arc::new(AtomicU64::new(config.copy_bandwidth.map_or(0, ByteSize::get))),
        compact_after_ms: config.compact_after.as_millis(),
        datanodes_per_host: config.datanodes_per_host,
        tasks: config.tasks.clone(),
        ..Options::default()
    };
    Ok((owner.datanode, Disks::open(config, identity, owner, options, env)?, term, marks))
}

/// Adds the new disk volumes of each reload of the settings.
async fn follow_volume_settings(disks: Arc<Disks>, mut updates: Updates<Config>) {
    while let Some(config) = updates.next().await {
        let disks = disks.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || disks.reload(&config)).await {
            tracing::error!(%error, "failed to add the disk volumes of the reloaded settings");
        }
    }
}

/// Returns the readiness check. The datanode is ready if it is registered with an SCM and has a working disk volume.
fn readiness_check(reporter: Arc<Reporter>, store: Arc<Store>) -> status_http::ReadinessCheck {
    Arc::new(move || {
        let mut reasons = Vec::new();
        if !reporter.is_registered() {
            let cause = reporter.refusal().map(|cause| format!(": {cause}")).unwrap_or_default();
            reasons.push(format!("not registered with an SCM{cause}"));
        }
        if store.usage().iter().all(|volume| volume.failed.is_some()) {
            reasons.push(ALL_VOLUMES_FAILED.to_owned());
        }
        reasons
    })
}

/// Returns the check that names each failed disk volume, and a data directory that hangs.
fn warnings(store: Arc<Store>, state_io: Arc<IoTracker>) -> status_http::ReadinessCheck {
    Arc::new(move || {
        let failed = store.usage().into_iter().filter_map(|volume| volume.failed.map(|reason| (volume.path, reason)));
        let failed = failed.map(|(path, reason)| format!("disk volume `{}` has failed: {reason}", path.display()));
        let hang = Some(state_io.longest_in_progress()).filter(|time| *time >= store.shared().options.disk_timeout);
        let describe = |time: Duration| format!("a write to `datanode.data` has been hanging for {} s", time.as_secs());
        failed.chain(hang.map(describe)).collect()
    })
}
