//! The status server of a gateway, which is ready while the OM answers it.

use std::sync::Arc;
use std::time::Duration;

use ozone_rpc::status_http;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::proto::om::v1::Status;
use crate::{CallContext, Client};

/// How often the OM is asked whether it answers, and how long that may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves metrics and health until `shutdown`.
pub async fn serve(listener: TcpListener, client: Client, shutdown: CancellationToken) {
    let reasons = Arc::new(Mutex::new(vec!["the OM has not answered yet".to_owned()]));
    let told = reasons.clone();
    let status = status_http::serve(listener, Arc::new(move || told.lock().clone()), shutdown.clone());
    let probe = shutdown.run_until_cancelled(async {
        loop {
            let ctx = CallContext::new("probe", None, PROBE_TIMEOUT);
            *reasons.lock() = match client.om_status(&ctx, Status {}).await {
                Ok(_) => Vec::new(),
                Err(error) => vec![format!("the OM does not answer: {error}")],
            };
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    });
    if let (Err(error), _) = tokio::join!(status, probe) {
        tracing::error!(%error, "the status server failed");
    }
}
