//! The SCM's metric handles, which are looked up once at startup.

use metrics::{Counter, Gauge, counter, gauge};

/// The SCM's metrics.
pub struct Metrics {
    /// Number of block ids allocated.
    pub blocks_allocated: Counter,
    /// Number of allocation requests that failed.
    pub allocations_refused: Counter,
    /// Number of failed replicas that writers reported.
    pub replicas_failed: Counter,
    /// Number of containers that the SCM decided to move from OPEN to CLOSING.
    pub containers_closed: Counter,
    /// Number of corrupt blocks that datanodes reported.
    pub corrupt_blocks: Counter,
    /// Number of reported replicas whose container has no record.
    pub unknown_replicas: Counter,
    /// Number of completed delete transactions.
    pub deletes_finished: Counter,
    /// Number of delete transactions that were sent and are not acknowledged yet.
    pub deletes_in_flight: Gauge,
    /// Number of HEALTHY datanodes.
    pub nodes_healthy: Gauge,
    /// Number of STALE datanodes.
    pub nodes_stale: Gauge,
    /// Number of DEAD datanodes.
    pub nodes_dead: Gauge,
    /// Number of containers that are OPEN, CLOSING or DELETING.
    pub containers_active: Gauge,
    /// Number of containers that are UNDER_REPLICATED or worse.
    pub containers_under_replicated: Gauge,
    /// Number of MISSING containers.
    pub containers_missing: Gauge,
    /// Number of UNHEALTHY containers.
    pub containers_unhealthy: Gauge,
    /// Number of containers whose replicas hold different blocks or deletes.
    pub containers_divergent: Gauge,
    /// Number of replicas that were instructed to fetch only the blocks and deletes that their datanode missed.
    pub catch_ups: Counter,
    /// Number of replication tasks sent to datanodes.
    pub replications_started: Counter,
    /// 1 while the SCM is in safe mode, otherwise 0.
    pub safe_mode: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            blocks_allocated: counter!("ozone_scm_blocks_allocated_total"),
            allocations_refused: counter!("ozone_scm_allocations_refused_total"),
            replicas_failed: counter!("ozone_scm_replicas_failed_total"),
            containers_closed: counter!("ozone_scm_containers_closed_total"),
            corrupt_blocks: counter!("ozone_scm_corrupt_blocks_total"),
            unknown_replicas: counter!("ozone_scm_unknown_replicas_total"),
            deletes_finished: counter!("ozone_scm_delete_transactions_finished_total"),
            deletes_in_flight: gauge!("ozone_scm_delete_transactions_in_flight"),
            nodes_healthy: gauge!("ozone_scm_nodes", "health" => "HEALTHY"),
            nodes_stale: gauge!("ozone_scm_nodes", "health" => "STALE"),
            nodes_dead: gauge!("ozone_scm_nodes", "health" => "DEAD"),
            containers_active: gauge!("ozone_scm_containers_active"),
            containers_under_replicated: gauge!("ozone_scm_containers_under_replicated"),
            containers_missing: gauge!("ozone_scm_containers_missing"),
            containers_unhealthy: gauge!("ozone_scm_containers_unhealthy"),
            containers_divergent: gauge!("ozone_scm_containers_divergent"),
            catch_ups: counter!("ozone_scm_replica_catch_ups_total"),
            replications_started: counter!("ozone_scm_container_copies_total"),
            safe_mode: gauge!("ozone_scm_safe_mode"),
        }
    }
}
