//! The metrics of a datanode.

use super::{Metric, counter, gauge, histogram};

pub(super) const DATANODE: &[Metric] = &[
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
    gauge("ozone_datanode_volume_up", "1 while the disk volume is in use; 0 if it has failed or is missing.")
        .by(&["path"]),
    gauge("ozone_datanode_volume_capacity_bytes", "Size of the disk volume's file system.").by(&["path"]),
    gauge("ozone_datanode_volume_used_bytes", "Space that replicas occupy on the disk volume.").by(&["path"]),
    gauge("ozone_datanode_volume_available_bytes", "Space for new data on the disk volume, without its reserve.")
        .by(&["path"]),
    gauge(
        "ozone_datanode_volume_scan_seconds",
        "Expected duration of the disk volume's current data scan, or the duration of the last one.",
    )
    .by(&["path"]),
    gauge("ozone_datanode_volume_scan_behind", "1 if that scan takes longer than `datanode.scan_interval`.")
        .by(&["path"]),
    gauge(
        "ozone_datanode_volume_compaction_lag_seconds",
        "How long deleted bytes may have stayed on the disk volume beyond `datanode.compact_after`.",
    )
    .by(&["path"]),
    gauge("ozone_datanode_copy_bandwidth_bytes", "Bytes per second that replication may use in each direction."),
    gauge("ozone_datanode_volumes_failed", "Disk volumes that have failed or are missing."),
    counter("ozone_datanode_volume_failures_total", "Disk volumes that failed and were taken out of use."),
];
