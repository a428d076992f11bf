//! The OM's metrics. The handles are created once, so that a request needs no lookup by metric name.

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::prepare::operations::Action;

/// The metrics of one operation.
pub(crate) struct OpMetrics {
    /// Number of calls that succeeded.
    pub succeeded: Counter,
    /// Number of calls that were rejected or failed.
    pub failed: Counter,
    /// Time from the arrival of a call to its response.
    pub seconds: Histogram,
}

/// The handles of the OM's metrics.
pub(crate) struct Metrics {
    ops: Vec<OpMetrics>,
    /// Number of block tokens issued.
    pub tokens: Counter,
    /// Number of grants that needed a request to the SCM because the pool had no suitable blocks.
    pub pool_misses: Counter,
    /// Number of block IDs in the pool.
    pub pool_blocks: Gauge,
    /// Number of lookups that had to request container locations from the SCM.
    pub location_misses: Counter,
    /// Number of containers in the location cache.
    pub locations: Gauge,
    /// Number of blocks sent to the SCM for deletion.
    pub purged_blocks: Counter,
    /// Number of grants that expired.
    pub expired_grants: Counter,
    /// Number of expiry entries that were checked against the lifecycle rules.
    pub lifecycle_checks: Counter,
    /// Number of buckets that have lifecycle work.
    pub lifecycle_buckets: Gauge,
    /// Number of buckets that lack a scheduled snapshot.
    pub snapshots_missed: Gauge,
    /// Number of objects that workers have copied.
    pub work_copies: Counter,
    /// Bytes that workers have copied, before replication.
    pub work_copied_bytes: Counter,
    /// Number of failed attempts of workers.
    pub work_failures: Counter,
    /// Number of commands whose rows were prefetched.
    pub prefetches: Counter,
    /// Space that inline values take in the store, in bytes.
    pub inline_bytes: Gauge,
}

impl Metrics {
    pub fn new() -> Self {
        let ops = Action::ALL.iter().map(|action| OpMetrics {
            succeeded: counter!("ozone_om_calls_total", "op" => action.name(), "result" => "success"),
            failed: counter!("ozone_om_calls_total", "op" => action.name(), "result" => "failure"),
            seconds: histogram!("ozone_om_call_seconds", "op" => action.name()),
        });
        Self {
            ops: ops.collect(),
            tokens: counter!("ozone_om_block_tokens_total"),
            pool_misses: counter!("ozone_om_grant_pool_misses_total"),
            pool_blocks: gauge!("ozone_om_grant_pool_blocks"),
            location_misses: counter!("ozone_om_location_misses_total"),
            locations: gauge!("ozone_om_locations_known"),
            purged_blocks: counter!("ozone_om_purged_blocks_total"),
            expired_grants: counter!("ozone_om_expired_grants_total"),
            lifecycle_checks: counter!("ozone_om_lifecycle_checks_total"),
            lifecycle_buckets: gauge!("ozone_om_lifecycle_pending_buckets"),
            snapshots_missed: gauge!("ozone_om_snapshots_missed"),
            work_copies: counter!("ozone_om_work_copies_total"),
            work_copied_bytes: counter!("ozone_om_work_copied_bytes_total"),
            work_failures: counter!("ozone_om_work_failures_total"),
            prefetches: counter!("ozone_om_prefetched_commands_total"),
            inline_bytes: gauge!("ozone_om_inline_bytes"),
        }
    }

    /// Returns the metrics of an operation.
    pub fn op(&self, action: Action) -> Option<&OpMetrics> {
        self.ops.get(action as usize)
    }
}
