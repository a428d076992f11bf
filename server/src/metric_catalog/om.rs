//! The metrics of the OM.

use super::{Metric, counter, gauge, histogram};

pub(super) const OM: &[Metric] = &[
    counter("ozone_om_calls_total", "Calls to the OM, with the result `success` or `failure`.").by(&["op", "result"]),
    histogram("ozone_om_call_seconds", "Time from the arrival of a call to its response.").by(&["op"]),
    counter("ozone_om_block_tokens_total", "Block tokens issued."),
    gauge("ozone_om_grant_pool_blocks", "Block ids that were prefetched from the SCM and are not yet granted."),
    counter(
        "ozone_om_grant_pool_misses_total",
        "Grants that had to be requested from the SCM because the pool had none.",
    ),
    counter("ozone_om_expired_grants_total", "Grants that expired because their writer did not renew them."),
    counter("ozone_om_lifecycle_checks_total", "Keys, versions and uploads that were checked because they were due."),
    gauge("ozone_om_lifecycle_pending_buckets", "Buckets that have expiries or scans to finish; 0 on a follower."),
    gauge("ozone_om_snapshots_missed", "Buckets that lack a scheduled snapshot; 0 on a follower."),
    gauge(
        "ozone_om_work_keys",
        "Objects that are `left` to rewrite, `skipped`, `failed`, `below` their bucket's replication, \
         `unencrypted` despite its default encryption, or have `fallback` blocks; 0 on a follower.",
    )
    .by(&["state"]),
    gauge("ozone_om_work_bytes", "Bytes of those objects, before replication; 0 on a follower.").by(&["state"]),
    gauge("ozone_om_work_oldest_seconds", "Age of the oldest object that is queued for a rewrite; 0 on a follower."),
    counter("ozone_om_work_copies_total", "Objects that gateways have rewritten in the background."),
    counter("ozone_om_work_copied_bytes_total", "Bytes of those objects, before replication."),
    counter("ozone_om_work_failures_total", "Failed attempts of gateways to copy an object."),
    gauge(
        "ozone_om_site_lag_seconds",
        "Age of the oldest change that a bucket has yet to send, or that a replica may lack.",
    )
    .by(&["bucket"]),
    gauge("ozone_om_site_interval_seconds", "Time between the rounds of a mirror; 0 for other buckets.")
        .by(&["bucket"]),
    gauge("ozone_om_site_keys", "Keys that are `pending`, have `failed`, or are `kept` only in this site.")
        .by(&["bucket", "state"]),
    gauge("ozone_om_site_failing", "1 if the destination is unfit or unreachable, or a key has failed.")
        .by(&["bucket"]),
    gauge("ozone_om_site_fenced", "1 if the bucket refuses writes because its replica was promoted.").by(&["bucket"]),
    counter("ozone_om_prefetched_commands_total", "Commands whose rows were read ahead because of cache misses."),
    gauge("ozone_om_inline_bytes", "Disk space of the inline values, which `om.inline_total_max` limits."),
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
    gauge("ozone_om_buckets", "Buckets, without links; leader only."),
    gauge("ozone_om_keys", "Current keys in all buckets; leader only."),
    gauge("ozone_om_key_bytes", "Size of the current keys in all buckets, before replication; leader only."),
    gauge("ozone_om_used_bytes", "Bytes of all buckets after replication, as quotas count them; leader only."),
    gauge(
        "ozone_om_space_bytes",
        "Bytes after replication by their use: `live`, `versions`, `snapshots`, `pins`, `uploads` or `deleting`; \
         leader only.",
    )
    .by(&["kind"]),
    gauge("ozone_om_saved_bytes", "Bytes after replication that copies and restores save by sharing; leader only."),
    gauge(
        "ozone_om_bucket_used_bytes",
        "Bytes of a bucket after replication, with versions, snapshots and uploads; leader only. Only the 50 largest \
         buckets by bytes, the 50 largest by keys and the 100 nearest to a quota have series. The series of \
         buckets need the token in `om.metrics_token_file`, or a trusted Unix user of an insecure cluster.",
    )
    .by(&["volume", "bucket"]),
    gauge("ozone_om_bucket_keys", "Keys and directories of a bucket, as its quota counts them.")
        .by(&["volume", "bucket"]),
    gauge("ozone_om_bucket_quota_bytes", "A bucket's space quota, if it has one.").by(&["volume", "bucket"]),
    gauge("ozone_om_bucket_quota_keys", "A bucket's quota of keys and directories, if it has one.")
        .by(&["volume", "bucket"]),
    gauge("ozone_om_state_behind", "1 if the OM started on older state than the rest of the cluster."),
];
