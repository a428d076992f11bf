//! The phases in which a gateway shuts down.
//!
//! ```text
//!   serving ──requested──▶ not ready, still serving ──closing──▶ finishing its requests ──finished──▶ stopped
//! ```

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The signals of a gateway's shutdown. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    /// Cancelled when the shutdown begins. The gateway is then not ready, and ends keep-alive with each response.
    pub requested: CancellationToken,
    /// Cancelled when the listeners and the idle connections must close.
    pub closing: CancellationToken,
    /// Cancelled when all connections have ended. The status server and the background tasks run until then.
    pub finished: CancellationToken,
    /// The tasks that accept and serve the clients' connections.
    pub servers: TaskTracker,
}

impl Drain {
    /// Waits for `shutdown`, then goes through the phases. `delay` is the time in which load balancers notice that the
    /// gateway is not ready.
    pub async fn run(self, shutdown: CancellationToken, delay: Duration) {
        shutdown.cancelled().await;
        self.requested.cancel();
        tracing::info!(?delay, "draining: the gateway is no longer ready, and closes its ports after the delay");
        tokio::time::sleep(delay).await;
        self.closing.cancel();
        self.servers.close();
        self.servers.wait().await;
        self.finished.cancel();
    }
}
