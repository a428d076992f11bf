//! The metrics that several roles serve.

use super::{Metric, counter, gauge, histogram};

pub(super) const CONSENSUS: &[Metric] = &[
    gauge("ozone_consensus_leader", "1 while this member is the leader.").by(&["group"]),
    gauge("ozone_consensus_has_leader", "1 while this member knows a leader.").by(&["group"]),
    gauge("ozone_consensus_term", "The current Raft term.").by(&["group"]),
    gauge("ozone_consensus_applied_index", "Index of the last applied log entry.").by(&["group"]),
    gauge("ozone_consensus_unreachable_members", "Members that do not respond to this member.").by(&["group"]),
    gauge("ozone_consensus_member_reachable", "1 while the member responds to this member.").by(&["group", "member"]),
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
    gauge("ozone_consensus_disk_capacity_bytes", "Size of the file system of the data directory.").by(&["group"]),
    gauge("ozone_consensus_disk_available_bytes", "Free space on the file system of the data directory.")
        .by(&["group"]),
    gauge("ozone_consensus_disk_full", "1 while the disk is so full that only changes that free space are accepted.")
        .by(&["group"]),
    counter("ozone_consensus_changes_total", "Executed commands that changed rows.").by(&["group"]),
    counter("ozone_consensus_unchanged_total", "Executed commands that changed no row, including rejected commands.")
        .by(&["group"]),
    counter("ozone_consensus_repeats_total", "Retried calls that received the stored response of their first attempt.")
        .by(&["group"]),
    gauge("ozone_consensus_sessions", "Client sessions with stored responses; 0 on followers.").by(&["group"]),
    gauge("ozone_consensus_time_confirmed", "0 while a clock or the group's time needs a correction, else 1.")
        .by(&["group"]),
    gauge("ozone_consensus_clock_offset_seconds", "This member's clock minus the group's date.").by(&["group"]),
];

pub(super) const STORE: &[Metric] =
    &[counter("ozone_store_gets_total", "Point lookups, by the number of data blocks read: `0`, `1`, `2` or `more`.")
        .by(&["blocks_read"])];

pub(super) const RPC: &[Metric] = &[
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
    counter("ozone_rpc_login_failures_total", "Logins with a wrong secret.").by(&["server"]),
    counter("ozone_rpc_logins_throttled_total", "Logins refused after too many failures.").by(&["server"]),
    counter("ozone_rpc_connections_evicted_total", "Idle or unauthenticated connections closed to make room.")
        .by(&["server"]),
    counter("ozone_rpc_descriptor_refusals_total", "Connections closed because few file descriptors were left."),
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

pub(super) const NODE: &[Metric] = &[
    gauge("ozone_node_certificate_expiry_timestamp_seconds", "Unix time at which the role's certificate expires.")
        .by(&["role", "id"]),
    gauge("ozone_node_certificate_lifetime_seconds", "Length of the validity period of the role's certificate.")
        .by(&["role", "id"]),
    gauge(
        "ozone_node_root_expiry_timestamp_seconds",
        "Unix time at which the root, or an intermediate certificate, above the role's certificate expires.",
    )
    .by(&["role", "id"]),
    gauge(
        "ozone_https_certificate_expiry_timestamp_seconds",
        "Unix time at which the HTTPS certificate in use expires.",
    )
    .by(&["section"]),
    gauge(
        "ozone_node_trust_sync_timestamp_seconds",
        "Unix time at which the role last confirmed its certificate, keys and revocations with the SCM.",
    )
    .by(&["role", "id"]),
];

pub(super) const TASKS: &[Metric] = &[
    counter("ozone_task_steps_total", "Steps of a background task that have succeeded.").by(&["role", "task"]),
    counter("ozone_task_failures_total", "Steps of a background task that have failed.").by(&["role", "task"]),
    gauge("ozone_task_stuck", "Tasks of this name that have failed for five minutes without a success.")
        .by(&["role", "task"]),
    gauge("ozone_task_last_success_timestamp_seconds", "Unix time of a task's last successful step, or 0.")
        .by(&["role", "task"]),
];

pub(super) const PROCESS: &[Metric] = &[
    gauge("ozone_build_info", "Always 1; the label has the version and the commit.").by(&["version"]),
    gauge("process_start_time_seconds", "Unix time at which the process started its first role."),
    counter("ozone_trace_exports_total", "Attempts to send a batch of spans to the collector.").by(&["result"]),
    counter("ozone_log_write_failures_total", "Writes to the log that failed, for example on a full disk."),
    counter("process_cpu_seconds_total", "CPU time used by the process."),
    gauge("process_resident_memory_bytes", "Resident memory of the process."),
    gauge("process_threads", "Threads of the process."),
    gauge("process_open_fds", "Open file descriptors of the process."),
    gauge("process_max_fds", "Limit on the open file descriptors of the process."),
];
