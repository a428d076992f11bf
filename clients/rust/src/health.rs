//! The HTTP status server of a gateway. It reports the gateway as ready while the OM responds.

use std::sync::Arc;
use std::time::Duration;

use ozone_rpc::status_http;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::proto::om::v1::Status;
use crate::{CallContext, Client};

/// Interval and timeout of the OM health probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves metrics and health checks on `listener` until `shutdown` is cancelled.
pub async fn serve(listener: TcpListener, client: Client, shutdown: CancellationToken) {
    serve_draining(listener, client, CancellationToken::new(), shutdown).await;
}

/// Like [`serve`], and reports the gateway as not ready once `draining` is cancelled.
pub async fn serve_draining(
    listener: TcpListener,
    client: Client,
    draining: CancellationToken,
    shutdown: CancellationToken,
) {
    let reasons = Arc::new(Mutex::new(vec!["waiting for the first response from the OM".to_owned()]));
    let shared_reasons = reasons.clone();
    let readiness = move || match draining.is_cancelled() {
        true => vec!["the gateway is shutting down".to_owned()],
        false => shared_reasons.lock().clone(),
    };
    let status = status_http::serve(listener, Arc::new(readiness), shutdown.clone());
    let probe = shutdown.run_until_cancelled(async {
        loop {
            let ctx = CallContext::new("probe", None, PROBE_TIMEOUT);
            *reasons.lock() = match client.om_status(&ctx, Status {}).await {
                Ok(_) => Vec::new(),
                Err(error) => vec![format!("the OM health probe failed: {error}")],
            };
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    });
    if let (Err(error), _) = tokio::join!(status, probe) {
        tracing::error!(%error, "the gateway's HTTP status server failed; metrics and health checks are unavailable");
    }
}
