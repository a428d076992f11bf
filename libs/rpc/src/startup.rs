//! The startup and shutdown steps that the roles share.

use std::net::SocketAddr;

use futures::future::BoxFuture;
use ozone_common::Error;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;

use crate::tls::Tls;
use crate::{grpc, listener};

/// A future that completes when a started role has stopped.
pub type RoleFuture = BoxFuture<'static, Result<(), Error>>;

/// The listeners of a role that has one service port. A role binds them before it touches its data directory, so that
/// a second start with the same settings fails without changing any file.
pub struct Listeners {
    /// The listener for the role's own protocol.
    pub service: TcpListener,
    /// The listener for metrics and health checks.
    pub status: TcpListener,
}

impl Listeners {
    /// Binds the service address and then the status address.
    ///
    /// # Errors
    /// See [`listener::bind`].
    pub async fn bind(service: &str, status: &str, security_enabled: bool) -> Result<Self, Error> {
        Ok(Self {
            service: listener::bind(service, security_enabled).await?,
            status: listener::bind(status, security_enabled).await?,
        })
    }

    /// Returns the bound service address and status address.
    ///
    /// # Errors
    /// See [`listener::local_address`].
    pub fn addresses(&self) -> Result<(SocketAddr, SocketAddr), Error> {
        Ok((listener::local_address(&self.service)?, listener::local_address(&self.status)?))
    }
}

/// Runs a gRPC server as one of `tasks`. If the server fails, this cancels `shutdown` to stop the whole role.
pub fn spawn_grpc_server(
    role: &'static str,
    tasks: &TaskTracker,
    listener: TcpListener,
    server: Server,
    routes: grpc::Routes,
    tls: Option<Tls>,
    shutdown: CancellationToken,
) {
    tasks.spawn(async move {
        if let Err(error) = grpc::serve(listener, server, routes, grpc::Limits::default(), tls, shutdown.clone()).await
        {
            tracing::error!(%error, "the {role}'s gRPC server failed; shutting down");
            shutdown.cancel();
        }
    });
}

/// Adds a running status server to `tasks`. If the server fails, the failure is logged and the role keeps running.
pub fn track_status_server(role: &'static str, tasks: &TaskTracker, server: JoinHandle<()>) {
    tasks.spawn(async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "the {role}'s HTTP status server failed; metrics and health checks are down");
        }
    });
}

/// Waits until `shutdown` is cancelled and all `tasks` have finished.
pub async fn wait_for_shutdown(shutdown: &CancellationToken, tasks: &TaskTracker) {
    shutdown.cancelled().await;
    tasks.close();
    tasks.wait().await;
}

/// A running OM or SCM.
pub struct ManagerHandle {
    rpc_address: SocketAddr,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    close: Option<BoxFuture<'static, Result<(), Error>>>,
}

impl ManagerHandle {
    /// Creates the handle. `close` closes the manager's state and runs after all `tasks` have finished.
    pub fn new(
        rpc_address: SocketAddr,
        tasks: TaskTracker,
        shutdown: CancellationToken,
        close: Option<BoxFuture<'static, Result<(), Error>>>,
    ) -> Self {
        Self { rpc_address, tasks, shutdown, close }
    }

    /// Returns the address of the gRPC server.
    pub const fn rpc_address(&self) -> SocketAddr {
        self.rpc_address
    }

    /// Waits until the manager has stopped, because its shutdown token was cancelled or its gRPC server failed.
    ///
    /// # Errors
    /// Fails if the state could not be closed cleanly. No acknowledged write is lost in that case.
    pub async fn join(self) -> Result<(), Error> {
        wait_for_shutdown(&self.shutdown, &self.tasks).await;
        match self.close {
            Some(close) => close.await,
            None => Ok(()),
        }
    }
}
