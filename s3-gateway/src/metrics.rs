//! Request metrics. The handles are created once, so recording a request costs only a few additions.

use http::StatusCode;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use ozone_common::telemetry::traffic;

use crate::route::Op;

/// The values of the `result` label.
const RESULTS: [&str; 3] = ["ok", "client_error", "server_error"];

struct OpMetrics {
    results: [Counter; 3],
    seconds: Histogram,
}

/// Metrics for each operation, and for requests that were not routed to an operation.
pub(crate) struct Metrics {
    ops: Vec<OpMetrics>,
    unrouted: OpMetrics,
    /// The number of open connections.
    pub connections: Gauge,
    /// The number of requests that were rejected with `SlowDown` because `requests_max` was reached.
    pub rejected: Counter,
}

impl Metrics {
    /// Registers the metrics. Call this after the metrics recorder is installed.
    pub fn new() -> Self {
        let register = |op: &'static str| OpMetrics {
            results: RESULTS.map(|result| counter!("ozone_s3g_requests_total", "op" => op, "result" => result)),
            seconds: histogram!("ozone_s3g_request_seconds", "op" => op),
        };
        Self {
            ops: Op::ALL.iter().map(|op| register(op.name())).collect(),
            unrouted: register("none"),
            connections: gauge!("ozone_s3g_connections"),
            rejected: counter!("ozone_s3g_requests_refused_total"),
        }
    }

    /// Records a request once its status is known. `seconds` excludes the time to send the response body.
    pub fn record(&self, op: Option<Op>, status: StatusCode, seconds: f64) {
        let op_metrics = op.and_then(|op| self.ops.get(op as usize)).unwrap_or(&self.unrouted);
        let result = match status.as_u16() {
            // Any client can ask for an operation that is not implemented, which must not look like an outage.
            501 => 1,
            500.. => 2,
            400.. => 1,
            _ => 0,
        };
        op_metrics.results[result].increment(1);
        op_metrics.seconds.record(seconds);
        traffic::S3.request(seconds, status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    }
}
