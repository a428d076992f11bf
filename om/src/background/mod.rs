//! The leader's background loops, which free deleted data and expire grants, among other tasks.
//!
//! Each loop plans its work from the rows, performs one bounded step, and sleeps until there is more work. It wakes on
//! a hint from the core, at the next deadline, or for an infrequent poll that compensates for lost hints. On followers,
//! only `inline_size` and `ldap` do any work.

pub mod grant_expiry;
pub mod housekeeping;
pub mod inline_size;
pub mod key_purge;
pub mod key_use;
pub mod ldap;
pub mod lifecycle;
pub mod migrate;
pub mod notify;
pub mod ranger;
pub mod reclaim;
pub mod reencrypt;
pub mod restore;
pub mod schedule;
pub mod site;
pub mod time;
pub mod work;

use std::collections::BTreeSet;

use ozone_common::id::BucketId;
pub(crate) use ozone_rpc::background::Step;
use ozone_rpc::background::Task;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::core::Hint;
use crate::log::Log;
use crate::service::Shared;

/// Interval at which a loop that must not wait for a hint checks whether this member has become the leader.
const LEADER_POLL_MS: u64 = 1000;

/// The signals that wake the background loops.
#[derive(Debug, Default)]
pub struct Wakers {
    deleted: Notify,
    reclaim: Notify,
    grants: Notify,
    events: Notify,
    lifecycle: Notify,
    /// The buckets of the lifecycle hints that the loop has not taken yet.
    lifecycle_buckets: Mutex<BTreeSet<BucketId>>,
    work: Notify,
    /// The buckets of the work hints that the loop has not taken yet.
    work_buckets: Mutex<BTreeSet<BucketId>>,
    schedules: Notify,
    /// The buckets of the schedule hints that the loop has not taken yet.
    schedule_buckets: Mutex<BTreeSet<Option<BucketId>>>,
    restores: Notify,
    /// The buckets of the restore hints that the loop has not taken yet.
    restore_buckets: Mutex<BTreeSet<BucketId>>,
    /// Never notified, because housekeeping runs only on a timer.
    housekeeping: Notify,
}

impl Wakers {
    /// Wakes the loop that handles `hint`.
    pub fn wake(&self, hint: Hint) {
        match hint {
            Hint::DeletedBlocks => self.deleted.notify_one(),
            Hint::DeletedParts | Hint::DeletedDirectories | Hint::DeletedSnapshots | Hint::EndedPins => {
                self.reclaim.notify_one();
            }
            Hint::Grants => self.grants.notify_one(),
            Hint::Events => self.events.notify_one(),
            Hint::Lifecycle(bucket) => {
                self.lifecycle_buckets.lock().insert(bucket);
                self.lifecycle.notify_one();
            }
            Hint::Work(bucket) => {
                self.work_buckets.lock().insert(bucket);
                self.work.notify_one();
            }
            Hint::Schedules(bucket) => {
                self.schedule_buckets.lock().insert(bucket);
                self.schedules.notify_one();
            }
            Hint::Restores(bucket) => {
                self.restore_buckets.lock().insert(bucket);
                self.restores.notify_one();
            }
            Hint::EventsDropped { bucket, count, reason } => notify::report_dropped(bucket, None, count, reason),
        }
    }
}

/// Adds a task to the OM's list.
pub(crate) fn task<L: Log>(shared: &Shared<L>, name: &'static str) -> Task {
    shared.config.tasks.add(name, &shared.env.clock)
}

/// Returns the progress of a task that visits buckets.
fn buckets_left(count: usize) -> String {
    if count == 0 { String::new() } else { format!("buckets left: {count}") }
}
