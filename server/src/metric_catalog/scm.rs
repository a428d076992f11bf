//! The metrics of the SCM.

use super::{Metric, counter, gauge};

pub(super) const SCM: &[Metric] = &[
    gauge(
        "ozone_scm_backup_last_success_timestamp_seconds",
        "Unix time of the newest complete backup in `backup.target`; 0 on followers.",
    ),
    gauge(
        "ozone_scm_backup_overdue",
        "1 on the leader if it has no backup from the last two `backup.interval`s, or lacks the schedule's target.",
    ),
    counter("ozone_scm_backup_failures_total", "Failed attempts of the backup schedule."),
    gauge("ozone_scm_safe_mode", "1 while the SCM is in safe mode."),
    gauge("ozone_scm_nodes", "Datanodes that are `HEALTHY`, `STALE` or `DEAD`.").by(&["health"]),
    gauge("ozone_scm_datanode_up", "1 if the datanode is `HEALTHY`, otherwise 0; only on the leader.")
        .by(&["id", "address", "state"]),
    gauge(
        "ozone_scm_capacity_bytes",
        "Size of the working disk volumes, without dead or decommissioning datanodes; only on the leader.",
    ),
    gauge("ozone_scm_used_bytes", "The part of the capacity that replicas occupy; only on the leader."),
    gauge("ozone_scm_dead_bytes", "The part of the used bytes that waits for compaction; only on the leader."),
    gauge("ozone_scm_available_bytes", "The part of the capacity that is free for new data; only on the leader."),
    counter("ozone_scm_node_commands_dropped_total", "Commands dropped because a datanode's command queue was full."),
    counter("ozone_scm_handovers_total", "Leadership transfers to a member that reaches more datanodes, or the OM."),
    counter("ozone_scm_blocks_allocated_total", "Block ids allocated."),
    counter("ozone_scm_allocations_refused_total", "Block allocation requests that were rejected."),
    counter("ozone_scm_replicas_failed_total", "Replica failures that writers reported."),
    gauge(
        "ozone_scm_containers",
        "Containers by health, without healthy ones that are not closed yet; only on the leader.",
    )
    .by(&["health"]),
    gauge(
        "ozone_scm_containers_misplaced",
        "Containers with too many replicas in one rack or machine; only on the leader.",
    ),
    gauge(
        "ozone_scm_containers_unchecked",
        "Containers that changed since their last health check; only on the leader.",
    ),
    gauge("ozone_scm_under_replicated_bytes", "Size of the containers that wait for repair; only on the leader."),
    gauge(
        "ozone_scm_datanodes_in_offline_racks",
        "Datanodes whose replicas are not replaced yet because their rack is offline; only on the leader.",
    ),
    gauge(
        "ozone_scm_repack_lag_seconds",
        "How long deleted bytes have stayed in a packed container beyond `scm.repack_after`; 0 on followers.",
    ),
    gauge("ozone_scm_replication_tasks", "Replication tasks in flight; only on the leader."),
    gauge(
        "ozone_scm_drain_remaining_bytes",
        "Size of the containers that keep datanodes from leaving service; only on the leader.",
    ),
    gauge("ozone_scm_containers_active", "Containers that are `OPEN`, `CLOSING` or `DELETING`; 0 on followers."),
    counter("ozone_scm_containers_closed_total", "Open containers that the SCM started to close."),
    gauge(
        "ozone_scm_containers_under_replicated",
        "Containers that are `UNDER_REPLICATED`, `UNHEALTHY` or `MISSING`; 0 on followers.",
    ),
    gauge("ozone_scm_containers_unhealthy", "Containers whose remaining replicas are all corrupt; 0 on followers."),
    gauge("ozone_scm_containers_missing", "Containers with too few available replicas to be read; 0 on followers."),
    gauge(
        "ozone_scm_containers_divergent",
        "Containers whose replicas have different blocks or deletes; 0 on followers.",
    ),
    counter(
        "ozone_scm_container_copies_total",
        "Replication tasks started to copy a whole container, excluding catch-ups.",
    ),
    counter(
        "ozone_scm_replica_catch_ups_total",
        "Tasks started to transfer only the blocks and deletes that a datanode missed.",
    ),
    counter("ozone_scm_corrupt_blocks_total", "Corrupt blocks that datanodes reported."),
    counter("ozone_scm_unknown_replicas_total", "Reported replicas whose container the SCM has no record of."),
    gauge(
        "ozone_scm_delete_transactions_in_flight",
        "Delete transactions that were sent and are not yet acknowledged; 0 on followers.",
    ),
    counter("ozone_scm_delete_transactions_finished_total", "Delete transactions completed."),
    counter(
        "ozone_scm_unrecorded_deletes_total",
        "Deleted blocks that had to wait for the SCM to adopt their container.",
    ),
    gauge("ozone_scm_state_behind", "1 if the SCM started on older state than the rest of the cluster."),
    gauge("ozone_scm_datanodes_rolled_back", "Datanodes that started on older state; 0 on followers."),
    gauge(
        "ozone_scm_containers_rolled_back",
        "Containers that may have lost data because too many of their datanodes started on older state; 0 on followers.",
    ),
];
