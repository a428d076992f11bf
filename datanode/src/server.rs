//! Puts a datanode together: folders, store, listeners, heartbeats; and takes it down in order.

use std::net::SocketAddr;
use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::id::DatanodeId;
use ozone_common::peer::ClusterSecret;
use ozone_common::{Error, Result};
use ozone_rpc::data::{DataServerConfig, serve};
use ozone_rpc::startup::{Listeners, track_status_server, wait_for_shutdown};
use ozone_rpc::status_http;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::heartbeat::{Hub, MarkFile, Orders, Presence, Reporter, TermGuard};
use crate::identity::Identity;
use crate::metrics::ReportMetrics;
use crate::replication::{Copier, Decoder};
use crate::service::access::Access;
use crate::service::data::DataService;
use crate::store::{Options, Owner, Store, VolumeConfig};
use crate::throttle::{BandwidthLimiter, Foreground};
use crate::together;
use crate::volume::VolumeFolder;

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
    /// Where clients read and write blocks.
    pub const fn data_address(&self) -> SocketAddr {
        self.data_address
    }

    /// Where metrics and health are.
    pub const fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Who it is; made at the first start of its data folder.
    pub const fn id(&self) -> DatanodeId {
        self.datanode
    }

    /// Returns when all has ended: after the token given to the start was cancelled, or when a server failed.
    ///
    /// # Errors
    /// Where the store could not be closed in order. Nothing acknowledged is lost by that.
    pub async fn join(self) -> Result<()> {
        // ORDER: requests and commands in progress have their answers before the store stops.
        wait_for_shutdown(&self.shutdown, &self.tasks).await;
        let closing = tokio::task::spawn_blocking(move || self.store.close());
        closing.await.map_err(|error| Error::internal(format!("closing the store: {error}")))
    }
}

/// Starts a datanode on its folders.
///
/// # Errors
/// One line each: a setting that is wrong, an address that cannot be bound, a folder of another cluster, datanode or role, no disk volume that can be used.
pub async fn start(config: Config, secret: ClusterSecret, env: Env, shutdown: CancellationToken) -> Result<Handle> {
    config.validate()?;
    ozone_common::telemetry::install_metrics();
    // ORDER: ports first, so that a second start on the same settings touches no folder.
    let listeners = Listeners::bind(&config.data_bind, &config.http_bind, config.security_enabled).await?;
    let (data_address, http_address) = listeners.addresses()?;
    let opening = {
        let (config, env) = (config.clone(), env.clone());
        tokio::task::spawn_blocking(move || open(&config, secret.cluster, &env).map(|opened| (opened, secret)))
    };
    let ((identity, store, term, marks), secret) =
        opening.await.map_err(|error| Error::internal(format!("opening the store: {error}")))??;
    let (datanode, store) = (identity.datanode, Arc::new(store));

    let tasks = TaskTracker::new();
    let foreground = Arc::new(Foreground::new(Instant::now()));
    let pace = || BandwidthLimiter::new(config.copy_bandwidth.get()).yielding_to(foreground.clone());
    let copier = Copier::new(store.clone(), (secret.cluster, datanode), secret.token_key(), env.clone(), pace());
    let copier = Arc::new(copier);
    let decoder = Decoder::new(copier.clone(), config.scm_addresses.clone(), secret.clone(), env.clone())?;
    let access = Access::new(secret.token_key(), env.clock.clone(), datanode);
    let service = DataService::new(store.clone(), access, decoder, (pace(), foreground), &config, tasks.clone());
    let mut transport = DataServerConfig::new(secret.cluster, datanode);
    transport.connections_max = config.connections;
    transport.handling_bytes_max = config.in_flight_per_connection.as_usize();
    transport.queued_bytes_max = config.queued_per_connection.as_usize();
    transport.idle_timeout = config.idle_timeout.duration();
    transport.local = config.local;
    tasks.spawn(serve(listeners.service, transport, Arc::new(service), shutdown.clone()));

    let host = if config.host.is_empty() { data_address.ip().to_string() } else { config.host.clone() };
    let mut incarnation = [0; 16];
    env.rng.fill(&mut incarnation);
    let presence =
        Presence { datanode, incarnation, host, data_port: data_address.port(), http_port: http_address.port() };
    let metrics = Arc::new(ReportMetrics::new());
    let hub = Hub::new(store.clone(), copier.clone());
    let orders = Orders::new(store.clone(), copier, term, marks, env.clock.clone(), metrics.clone(), tasks.clone());
    let reporter = Reporter::new(presence, secret.clone(), env, hub.clone(), orders, metrics);
    tasks.spawn(hub.run(shutdown.clone()));
    for address in config.scm_addresses {
        tasks.spawn(reporter.clone().run(address, shutdown.clone()));
    }
    let status = status_http::serve(listeners.status, ready(reporter, store.clone()), shutdown.clone());
    track_status_server("datanode", &tasks, status);
    tracing::info!(%data_address, %http_address, %datanode, cluster = %secret.cluster, "datanode serves");
    Ok(Handle { data_address, http_address, datanode, store, tasks, shutdown })
}

/// Waits for the disk.
fn open(
    config: &Config,
    cluster: ozone_common::id::ClusterId,
    env: &Env,
) -> Result<(Identity, Store, TermGuard, MarkFile)> {
    let folders = config.volume_folders();
    let paths: Vec<_> = folders.iter().map(|folder| folder.path.clone()).collect();
    let mut identity = Identity::load_or_create(env, &config.data, &paths, cluster)?;
    let term = TermGuard::load(env, &config.data)?;
    let marks = MarkFile::load(env, &config.data)?;
    let reserved_bytes = config.reserved.get();
    let volume = |VolumeFolder { path, media }| VolumeConfig { path, media, reserved_bytes };
    let volumes = folders.into_iter().map(volume).collect();
    let owner = Owner { cluster, datanode: identity.datanode };
    // Whoever has credit finds room in the queue, beside small blocks and copies.
    let options = Options {
        lane_queue_bytes: 2 * config.open_blocks_memory.as_usize(),
        disk_timeout: config.disk_timeout.duration(),
        scan_bandwidth: config.scan_bandwidth.get(),
        scan_interval_ms: config.scan_interval.as_millis(),
        metadata_scan_interval_ms: config.metadata_scan_interval.as_millis(),
        balancer_bandwidth: config.balancer_bandwidth.get(),
        balancer_threshold: config.balancer_threshold,
        ..Options::default()
    };
    let store = Store::open(volumes, owner, options, env.clone())?;
    store.complete_since(together::since(env, &config.data, &store.usage(), identity.is_new())?);
    let used = store.usage().into_iter().filter(|volume| volume.failed.is_none()).map(|volume| volume.path);
    identity.remember(env, &config.data, used)?;
    Ok((identity, store, term, marks))
}

/// Ready: an SCM hears from it, and all its disk volumes are in use.
fn ready(reporter: Arc<Reporter>, store: Arc<Store>) -> status_http::Ready {
    Arc::new(move || {
        let mut reasons = Vec::new();
        if !reporter.is_registered() {
            reasons.push("not registered with an SCM".to_owned());
        }
        let failed = store.usage().into_iter().filter_map(|volume| volume.failed.map(|why| (volume.path, why)));
        reasons.extend(failed.map(|(path, why)| format!("disk volume `{}` is out of use: {why}", path.display())));
        reasons
    })
}
