//! What happens around every request: its ID, its client, its limits, the security headers and the metrics.

use std::sync::Arc;

tokio::task_local! {
    /// The ID of the request that the task serves.
    pub(crate) static REQUEST_ID: Arc<str>;
}
