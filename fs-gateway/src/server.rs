//! Puts a gateway together: listeners, status, the way to the cluster; and takes it down in order.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ozone_client::fs::FileSystem;
use ozone_client::{Client, Identity, health};
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::peer::ClusterSecret;
use ozone_common::telemetry::install_metrics;
use ozone_rpc::listener;
use ozone_rpc::startup::wait_for_shutdown;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::state::{Gateway, topology};
use crate::{data, rpc, webhdfs};

/// What block tokens' key is derived for.
const TICKET_PURPOSE: &[u8] = b"ozone hdfs block token v1";

/// A running gateway.
pub struct Handle {
    address: SocketAddr,
    rpc_address: SocketAddr,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    gateway: Arc<Gateway>,
}

impl Handle {
    /// Where WebHDFS is served.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where `hdfs://` leads.
    pub const fn rpc_address(&self) -> SocketAddr {
        self.rpc_address
    }

    /// Returns when all has ended: after the token given to the start was cancelled.
    ///
    /// # Errors
    /// None today; the form is that of every role.
    pub async fn join(self) -> Result<(), Error> {
        wait_for_shutdown(&self.shutdown, &self.tasks).await;
        self.gateway.fs.client().shutdown().await;
        Ok(())
    }
}

/// Starts a gateway of the cluster that `secret` belongs to. It needs no answer from the cluster to start.
///
/// # Errors
/// Settings that are not valid; an address that cannot be bound.
pub async fn start(
    config: Config,
    secret: ClusterSecret,
    env: Env,
    shutdown: CancellationToken,
) -> Result<Handle, Error> {
    config.validate()?;
    install_metrics();
    let secure = config.security_enabled;
    let bind = async |address: &str| listener::bind(address, secure).await;
    let (web, rpc) = (bind(&config.bind).await?, bind(&config.rpc_bind).await?);
    let (ofs, data) = (bind(&config.ofs_bind).await?, bind(&config.data_bind).await?);
    let http = bind(&config.http_bind).await?;
    let (address, rpc_address) = (listener::local_address(&web)?, listener::local_address(&rpc)?);
    let data_address = listener::local_address(&data)?;
    let (key, cluster) = (secret.derive(TICKET_PURPOSE), secret.cluster);
    let client = ozone_client::Config {
        tuning: config.client.clone(),
        cache_max: config.cache_max,
        scm_addresses: config.scm_addresses.clone(),
        ..ozone_client::Config::new(config.om_addresses.clone(), Identity::Gateway(secret))
    };
    let fs = FileSystem::new(Client::connect(client, env.clone())?, config.root()?);
    let gateway = Gateway::new(fs, env, config, key, cluster, data_address.port());

    let tasks = TaskTracker::new();
    let serving = (&tasks, &gateway, &shutdown);
    let router = webhdfs::router(gateway.clone());
    listen(serving, web, "WebHDFS", move |stream, gateway, shutdown| {
        webhdfs::serve(stream, router.clone(), gateway, shutdown)
    });
    listen(serving, rpc, "HDFS", rpc::serve);
    listen(serving, ofs, "ofs", rpc::serve_volumes);
    listen(serving, data, "HDFS data", data::serve);
    let shared = gateway.clone();
    let refresh_topology = async move { topology::follow(&shared.topology, shared.fs.client()).await };
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(refresh_topology));
    tasks.spawn(health::serve(http, gateway.fs.client().clone(), shutdown.clone()));
    tracing::info!(%address, %rpc_address, %data_address, "filesystem gateway serves");
    Ok(Handle { address, rpc_address, tasks, shutdown, gateway })
}

/// Serves what comes to one port.
fn listen<F>(
    (tasks, gateway, shutdown): (&TaskTracker, &Arc<Gateway>, &CancellationToken),
    listener: TcpListener,
    name: &'static str,
    serve: impl Fn(TcpStream, Arc<Gateway>, CancellationToken) -> F + Send + Sync + 'static,
) where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    // LIMIT: further connections wait in the listener's backlog.
    let most = gateway.config.connections_max;
    let (gateway, until) = (gateway.clone(), shutdown.clone());
    let stop = shutdown.clone();
    tasks.spawn(async move {
        let one = move |stream| {
            let serving = serve(stream, gateway.clone(), until.clone());
            async move {
                if let Err(error) = serving.await {
                    tracing::debug!(%error, server = name, "a connection ended");
                }
            }
        };
        listener::accept(listener, most, name, stop, one).await;
    });
}
