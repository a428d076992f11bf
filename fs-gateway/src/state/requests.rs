//! Counts the calls of Hadoop RPC and the requests of WebHDFS by their result.

use metrics::{Counter, counter};

use crate::error::{Exception, HdfsResult};

/// The request counters of one protocol.
pub(crate) struct Requests {
    succeeded: Counter,
    unavailable: Counter,
    failed: Counter,
}

impl Requests {
    /// Registers the counters of `protocol`.
    pub fn new(protocol: &'static str) -> Self {
        let [succeeded, unavailable, failed] = ["success", "unavailable", "failure"]
            .map(|result| counter!("ozone_fs_requests_total", "protocol" => protocol, "result" => result));
        Self { succeeded, unavailable, failed }
    }

    /// Counts one request.
    pub fn record<T>(&self, result: &HdfsResult<T>) {
        let counter = match result {
            Ok(_) => &self.succeeded,
            Err(error) if matches!(error.exception, Exception::Retriable | Exception::SafeMode) => &self.unavailable,
            Err(_) => &self.failed,
        };
        counter.increment(1);
    }
}
