//! Describes every metric. When you add a metric to the code, add it here too; a test compares the two.

/// The description of a metric.
pub struct Metric {
    /// The name in the Prometheus output.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: &'static str,
    /// The label names, in the order that the code gives them.
    pub labels: &'static [&'static str],
    /// One sentence that explains the value.
    pub help: &'static str,
}

impl Metric {
    const fn by(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "counter", labels: &[], help }
}

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "gauge", labels: &[], help }
}

const fn histogram(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "histogram", labels: &[], help }
}

/// All metrics, grouped under the title of their component.
pub const CATALOG: &[(&str, &[Metric])] = &[
    ("S3 gateway", S3_GATEWAY),
    ("Filesystem gateway", FILESYSTEM_GATEWAY),
    ("Client library (in both gateways)", CLIENT),
    ("Ozone Manager (OM)", OM),
    ("Storage Container Manager (SCM)", SCM),
    ("Datanode", DATANODE),
    ("Raft (in the OM and the SCM)", CONSENSUS),
    ("Metadata store", STORE),
    ("RPC", RPC),
    ("Certificates (in every role)", NODE),
    ("Process", PROCESS),
];

const S3_GATEWAY: &[Metric] = &[
    counter("ozone_s3g_requests_total", "S3 requests, with the result `ok`, `client_error` or `server_error`.")
        .by(&["op", "result"]),
    histogram("ozone_s3g_request_seconds", "Duration of S3 requests.").by(&["op"]),
    counter("ozone_s3g_requests_refused_total", "Requests rejected with `SlowDown` because too many were in progress."),
    gauge("ozone_s3g_connections", "Open client connections."),
    counter("ozone_s3g_memory_waits_total", "Times that a request had to wait for buffer memory (`s3.memory_max`)."),
    gauge("ozone_s3g_certificate_broken", "1 if the TLS certificate files cannot be reloaded."),
    counter(
        "ozone_s3g_access_log_lines_dropped_total",
        "Lines of bucket access logs that were dropped instead of delivered.",
    ),
];

const FILESYSTEM_GATEWAY: &[Metric] = &[
    histogram("ozone_fs_rpc_seconds", "Duration of Hadoop RPC calls.").by(&["method"]),
    gauge("ozone_fs_certificate_broken", "1 if the TLS certificate files cannot be reloaded."),
    counter("ozone_fs_memory_waits_total", "Times that a transfer had to wait for buffer memory (`fs.memory_max`)."),
    counter("ozone_fs_message_memory_waits_total", "Times that a large RPC message had to wait for memory."),
    counter(
        "ozone_fs_standby_memory_waits_total",
        "Times that standby data had to wait for memory (`fs.standby_memory_max`).",
    ),
    counter("ozone_fs_standbys_lost_total", "Block writes that continued after their standby gateway failed."),
    counter("ozone_fs_pipeline_recoveries_total", "Block writes that a client resumed through HDFS pipeline recovery."),
];

const CLIENT: &[Metric] = &[
    gauge("ozone_client_slow_transfers", "Open transfers that are classified as slow."),
    counter(
        "ozone_client_hedged_reads_total",
        "Reads that were also sent to another datanode because the first was slow.",
    ),
    counter("ozone_client_corrupt_replicas_total", "Checksum mismatches that readers reported to datanodes."),
    gauge("ozone_client_cache_bytes", "Size of the data in the read cache."),
    counter("ozone_client_cache_hit_bytes_total", "Bytes served from the read cache."),
    counter("ozone_client_cache_missed_bytes_total", "Bytes that were not found in the read cache."),
    counter(
        "ozone_client_ec_fallback_blocks_total",
        "Blocks written as full replicas because too few datanodes were available for erasure coding.",
    ),
    counter(
        "ozone_client_blocks_moved_total",
        "Erasure-coded blocks that lost shards during the write and were rewritten elsewhere.",
    ),
];

const OM: &[Metric] = &[
    counter("ozone_om_calls_total", "Calls to the OM, with the result `success` or `failure`.").by(&["op", "result"]),
    histogram("ozone_om_call_seconds", "Time from the arrival of a call to its response.").by(&["op"]),
    counter("ozone_om_block_tokens_total", "Block tokens issued."),
    gauge("ozone_om_grant_pool_blocks", "Block ids that were prefetched from the SCM and are not yet granted."),
    counter(
        "ozone_om_grant_pool_misses_total",
        "Grants that had to be requested from the SCM because the pool had none.",
    ),
    counter("ozone_om_expired_grants_total", "Grants that expired because their writer did not renew them."),
    gauge("ozone_om_locations_known", "Containers whose locations are cached."),
    counter("ozone_om_location_misses_total", "Lookups that had to request container locations from the SCM."),
    gauge("ozone_om_read_lease_blocks", "Blocks that read leases protect from deletion."),
    counter("ozone_om_purged_blocks_total", "Blocks passed to the SCM for deletion."),
    gauge("ozone_om_events_queued", "Bucket notifications that wait for delivery; 0 on a follower.").by(&["target"]),
    counter("ozone_om_events_delivered_total", "Bucket notifications that the target accepted.").by(&["target"]),
    counter("ozone_om_event_failures_total", "Failed attempts to deliver a bucket notification.").by(&["target"]),
    counter(
        "ozone_om_events_dropped_total",
        "Bucket notifications that will never be delivered; the log has the cause.",
    ),
    gauge("ozone_om_state_behind", "1 if the OM started on older state than the rest of the cluster."),
];

const SCM: &[Metric] = &[
    gauge(
        "ozone_scm_backup_last_success_timestamp_seconds",
        "Unix time of the newest complete backup in `backup.target`; 0 on followers.",
    ),
    gauge("ozone_scm_backup_overdue", "1 on the leader if there is no backup from the last two `backup.interval`s."),
    counter("ozone_scm_backup_failures_total", "Failed attempts of the backup schedule."),
    gauge("ozone_scm_safe_mode", "1 while the SCM is in safe mode."),
    gauge("ozone_scm_nodes", "Datanodes that are `HEALTHY`, `STALE` or `DEAD`.").by(&["health"]),
    counter("ozone_scm_node_commands_dropped_total", "Commands dropped because a datanode's command queue was full."),
    counter("ozone_scm_blocks_allocated_total", "Block ids allocated."),
    counter("ozone_scm_allocations_refused_total", "Block allocation requests that were rejected."),
    counter("ozone_scm_replicas_failed_total", "Replica failures that writers reported."),
    gauge("ozone_scm_containers_active", "Containers that are `OPEN`, `CLOSING` or `DELETING`."),
    counter("ozone_scm_containers_closed_total", "Open containers that the SCM started to close."),
    gauge("ozone_scm_containers_under_replicated", "Containers that are `UNDER_REPLICATED`, `UNHEALTHY` or `MISSING`."),
    gauge("ozone_scm_containers_unhealthy", "Containers whose remaining replicas are all corrupt."),
    gauge("ozone_scm_containers_missing", "Containers with too few available replicas to be read."),
    gauge("ozone_scm_containers_divergent", "Containers whose replicas have different blocks or deletes."),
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
        "Delete transactions that were sent and are not yet acknowledged.",
    ),
    counter("ozone_scm_delete_transactions_finished_total", "Delete transactions completed."),
    counter(
        "ozone_scm_unrecorded_deletes_total",
        "Deleted blocks that had to wait for the SCM to adopt their container.",
    ),
    gauge("ozone_scm_state_behind", "1 if the SCM started on older state than the rest of the cluster."),
    gauge("ozone_scm_datanodes_rolled_back", "Datanodes that started on older state."),
    gauge(
        "ozone_scm_containers_rolled_back",
        "Containers that may have lost data because too many of their datanodes started on older state.",
    ),
];

const DATANODE: &[Metric] = &[
    counter("ozone_datanode_requests_total", "Block requests, with the result `success` or `failure`.")
        .by(&["op", "result"]),
    histogram("ozone_datanode_request_seconds", "Time from the arrival of a block request to its last response.")
        .by(&["op"]),
    counter("ozone_datanode_received_bytes_total", "Payload bytes received."),
    counter("ozone_datanode_sent_bytes_total", "Payload bytes sent."),
    counter("ozone_datanode_written_bytes_total", "Bytes that writes added to segment files."),
    gauge("ozone_datanode_open_blocks", "Blocks that are open for writing."),
    histogram("ozone_datanode_segment_sync_seconds", "Duration of syncing segment files to disk."),
    counter("ozone_datanode_uncached_reads_total", "Reads that had to wait for the disk."),
    counter("ozone_datanode_overloaded_total", "Requests rejected because a disk volume's queue was full."),
    counter(
        "ozone_datanode_write_memory_waits_total",
        "Times that a connection had to wait for write memory (`datanode.open_blocks_memory`).",
    ),
    counter("ozone_datanode_tokens_refused_total", "Block tokens rejected."),
    counter("ozone_datanode_damaged_payloads_total", "Received payloads that did not match their checksums."),
    gauge("ozone_datanode_scm_registered", "SCMs with which the datanode is registered."),
    counter("ozone_datanode_scm_streams_total", "Attempts to open a heartbeat stream to an SCM."),
    counter("ozone_datanode_reports_total", "Reports sent to SCMs."),
    counter("ozone_datanode_close_commands_total", "Commands to close a container."),
    counter("ozone_datanode_delete_transactions_total", "Delete transactions applied."),
    counter("ozone_datanode_commands_failed_total", "SCM commands that failed."),
    counter(
        "ozone_datanode_commands_stale_total",
        "Commands rejected because they came from an SCM leader of an earlier term.",
    ),
    counter("ozone_datanode_scanned_bytes_total", "Bytes read by the background scanner."),
    counter("ozone_datanode_corrupt_blocks_total", "Blocks found to be corrupt."),
    counter("ozone_datanode_replicas_quarantined_total", "Replicas quarantined because of corruption."),
    counter("ozone_datanode_replicas_removed_total", "Replicas deleted."),
    counter("ozone_datanode_replicas_moved_total", "Replicas moved to another disk volume of the datanode."),
    counter("ozone_datanode_moved_bytes_total", "Bytes of the replicas moved to another disk volume of the datanode."),
    counter("ozone_datanode_merged_blocks_total", "Missing blocks that were fetched and added to an existing replica."),
    counter("ozone_datanode_decoded_reads_total", "Reads served by reconstructing a block from erasure-coded shards."),
    counter("ozone_datanode_segments_compacted_total", "Segment files rewritten to free the space of deleted blocks."),
    counter("ozone_datanode_segments_removed_total", "Segment files deleted."),
    gauge("ozone_datanode_volumes_failed", "Disk volumes that have failed or are missing."),
    counter("ozone_datanode_volume_failures_total", "Disk volumes that failed and were taken out of use."),
];

const CONSENSUS: &[Metric] = &[
    gauge("ozone_consensus_leader", "1 while this member is the leader.").by(&["group"]),
    gauge("ozone_consensus_has_leader", "1 while this member knows a leader.").by(&["group"]),
    gauge("ozone_consensus_term", "The current Raft term.").by(&["group"]),
    gauge("ozone_consensus_applied_index", "Index of the last applied log entry.").by(&["group"]),
    gauge("ozone_consensus_unreachable_members", "Members that do not respond to this member.").by(&["group"]),
    gauge("ozone_consensus_lagging_members", "Reachable members that lack committed entries, including this member.")
        .by(&["group"]),
    counter(
        "ozone_consensus_messages_dropped_total",
        "Raft messages dropped because the send queue for a member was full.",
    ),
    gauge("ozone_consensus_queue_commands", "Commands that are waiting for a later batch.").by(&["group"]),
    histogram("ozone_consensus_batch_commands", "Commands per log entry.").by(&["group"]),
    histogram("ozone_consensus_batch_bytes", "Size of a log entry.").by(&["group"]),
    histogram("ozone_consensus_execute_seconds", "Time to execute the commands of one log entry.").by(&["group"]),
    histogram("ozone_consensus_append_seconds", "Duration of one log append, including the sync to disk.")
        .by(&["group"]),
    histogram("ozone_consensus_apply_seconds", "Time to write applied entries to the metadata store.").by(&["group"]),
    histogram("ozone_consensus_snapshot_seconds", "Time to take a snapshot.").by(&["group"]),
    gauge("ozone_consensus_log_bytes", "Size of the log files.").by(&["group"]),
    counter("ozone_consensus_changes_total", "Executed commands that changed rows.").by(&["group"]),
    counter("ozone_consensus_unchanged_total", "Executed commands that changed no row, including rejected commands.")
        .by(&["group"]),
    counter("ozone_consensus_repeats_total", "Retried calls that received the stored response of their first attempt.")
        .by(&["group"]),
    gauge("ozone_consensus_sessions", "Client sessions with stored responses.").by(&["group"]),
    gauge("ozone_consensus_time_confirmed", "1 while the members' clocks agree with the time in the log.")
        .by(&["group"]),
    gauge("ozone_consensus_clock_offset_seconds", "This member's clock minus the group's date.").by(&["group"]),
];

const STORE: &[Metric] =
    &[counter("ozone_store_gets_total", "Point lookups, by the number of data blocks read: `0`, `1`, `2` or `more`.")
        .by(&["blocks_read"])];

const RPC: &[Metric] = &[
    gauge("ozone_rpc_sessions_open", "Open RPC sessions.").by(&["service"]),
    counter("ozone_rpc_session_calls_total", "Calls received on sessions.").by(&["service"]),
    counter("ozone_rpc_session_call_batches_total", "Batches of calls received on sessions.").by(&["service"]),
    counter("ozone_rpc_session_calls_refused_total", "Calls rejected before they started.").by(&["service"]),
    counter("ozone_rpc_session_calls_late_total", "Calls that exceeded their deadline.").by(&["service"]),
    counter("ozone_rpc_grpc_refused_total", "gRPC connections and requests rejected because they exceeded a limit.")
        .by(&["limit"]),
    counter(
        "ozone_rpc_rate_limited_total",
        "Requests `refused` or `delayed`, and transfer pauses (`paced`), by a `user` or `bucket` limit.",
    )
    .by(&["scope", "action"]),
    gauge("ozone_rpc_data_connections_open", "Open connections to a datanode's data port and local socket."),
    counter(
        "ozone_rpc_data_connections_refused_total",
        "Data connections rejected at the connection limit or after a failed handshake.",
    ),
    counter(
        "ozone_rpc_data_local_connections_total",
        "Data connections opened over a Unix socket to a datanode on the same host.",
    ),
    counter("ozone_rpc_data_requests_total", "Requests received on data connections."),
];

const NODE: &[Metric] = &[
    gauge("ozone_node_certificate_expiry_timestamp_seconds", "Unix time at which the role's certificate expires.")
        .by(&["role", "id"]),
    gauge(
        "ozone_node_trust_sync_timestamp_seconds",
        "Unix time at which the role last confirmed its certificate, keys and revocations with the SCM.",
    )
    .by(&["role", "id"]),
];

const PROCESS: &[Metric] = &[
    counter("process_cpu_seconds_total", "CPU time used by the process."),
    gauge("process_resident_memory_bytes", "Resident memory of the process."),
    gauge("process_threads", "Threads of the process."),
    gauge("process_open_fds", "Open file descriptors of the process."),
];
