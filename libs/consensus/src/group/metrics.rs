//! The metrics of a group's member.

use std::path::PathBuf;
use std::sync::Arc;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use ozone_common::env::Disk;
use ozone_common::telemetry::Collector;
use parking_lot::Mutex;

/// The metric handles, which are created once per member.
pub(super) struct Metrics {
    /// The number of commands per entry.
    pub batch_commands: Histogram,
    /// The size of an entry in bytes.
    pub batch_bytes: Histogram,
    /// The time to execute the commands of one entry.
    pub execute_seconds: Histogram,
    /// The time of one log append, including its fdatasync.
    pub append_seconds: Histogram,
    /// The time to write committed entries to the store.
    pub apply_seconds: Histogram,
    /// The time to take a snapshot.
    pub snapshot_seconds: Histogram,
    /// The number of commands left in the queue for a later iteration.
    pub queue: Gauge,
    /// Executed commands that changed rows.
    pub changes: Counter,
    /// Commands that changed no rows, because they were rejected or their change already existed.
    pub unchanged: Counter,
    /// Retried calls that received their stored reply.
    pub repeats: Counter,
    /// The number of sessions with stored replies.
    pub sessions: Gauge,
    /// The total size of the log's files in bytes.
    pub log_bytes: Gauge,
    /// The index of the last applied entry.
    pub applied: Gauge,
    /// The current term.
    pub term: Gauge,
    /// 1 while this member is the leader.
    pub leader: Gauge,
    /// 1 while this member knows a leader.
    pub has_leader: Gauge,
    /// The number of members that do not respond to this one.
    pub unreachable: Gauge,
    /// The number of members, including this one, that respond but have not applied committed entries.
    pub lagging: Gauge,
    /// 1 while the clocks and the log's time agree.
    pub time_confirmed: Gauge,
    /// How far this member's clock is ahead of the group's date, in seconds.
    pub clock_offset: Gauge,
    /// 1 while the disk is so full that only commands that free space are accepted.
    pub disk_full: Gauge,
    /// The name of each current member, and whether it responds to this one.
    pub reachable: Arc<Mutex<Vec<(String, bool)>>>,
    _collector: Collector,
}

impl Metrics {
    /// Creates the metrics of a member whose state is in `directory`.
    pub fn new(group: &'static str, disk: Arc<dyn Disk>, directory: PathBuf) -> Self {
        let reachable = Arc::new(Mutex::new(Vec::<(String, bool)>::new()));
        let members = reachable.clone();
        let collector = Collector::register(move || {
            for (member, is_reachable) in members.lock().clone() {
                gauge!("ozone_consensus_member_reachable", "group" => group, "member" => member)
                    .set(u8::from(is_reachable));
            }
            match disk.space(&directory) {
                Ok(space) => {
                    gauge!("ozone_consensus_disk_capacity_bytes", "group" => group).set(space.capacity as f64);
                    gauge!("ozone_consensus_disk_available_bytes", "group" => group).set(space.available as f64);
                }
                Err(error) => tracing::warn!(path = %directory.display(), %error, "failed to query free disk space"),
            }
        });
        Self {
            batch_commands: histogram!("ozone_consensus_batch_commands", "group" => group),
            batch_bytes: histogram!("ozone_consensus_batch_bytes", "group" => group),
            execute_seconds: histogram!("ozone_consensus_execute_seconds", "group" => group),
            append_seconds: histogram!("ozone_consensus_append_seconds", "group" => group),
            apply_seconds: histogram!("ozone_consensus_apply_seconds", "group" => group),
            snapshot_seconds: histogram!("ozone_consensus_snapshot_seconds", "group" => group),
            queue: gauge!("ozone_consensus_queue_commands", "group" => group),
            changes: counter!("ozone_consensus_changes_total", "group" => group),
            unchanged: counter!("ozone_consensus_unchanged_total", "group" => group),
            repeats: counter!("ozone_consensus_repeats_total", "group" => group),
            sessions: gauge!("ozone_consensus_sessions", "group" => group),
            log_bytes: gauge!("ozone_consensus_log_bytes", "group" => group),
            applied: gauge!("ozone_consensus_applied_index", "group" => group),
            term: gauge!("ozone_consensus_term", "group" => group),
            leader: gauge!("ozone_consensus_leader", "group" => group),
            has_leader: gauge!("ozone_consensus_has_leader", "group" => group),
            unreachable: gauge!("ozone_consensus_unreachable_members", "group" => group),
            lagging: gauge!("ozone_consensus_lagging_members", "group" => group),
            time_confirmed: gauge!("ozone_consensus_time_confirmed", "group" => group),
            clock_offset: gauge!("ozone_consensus_clock_offset_seconds", "group" => group),
            disk_full: gauge!("ozone_consensus_disk_full", "group" => group),
            reachable,
            _collector: collector,
        }
    }
}
