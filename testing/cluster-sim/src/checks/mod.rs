//! Checks of the invariants that clients cannot observe directly. They read the stores and disks of the roles.
//!
//! | Invariant | Checked | In |
//! | --- | --- | --- |
//! | I6: counters equal a recount, and the rows of each manager are consistent | periodically | `rows` |
//! | I6: the used and dead space of each disk volume equal a recount | after the faults and deletes | `volumes` |
//! | I7: every needed block has all its replicas in time | after the faults | `healthy` |
//! | I7: conversions and re-encoding finish | after the faults | `rewrites` |
//! | I8: no needed block is deleted | at each delete on a datanode | `deletes` |
//! | I8: a pin keeps the blocks of its backup, and no later ones | likewise, and at the end | `pins` |
//! | I8: every other block is deleted, and its space is returned | at the end | `empty` |
//! | I9: members have equal rows at an equal log index | at each applied batch | `members` |

mod deletes;
mod empty;
mod fsck;
mod healthy;
mod members;
pub mod pins;
mod rewrites;
mod rows;
pub mod sharing;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
pub use deletes::{allow_loss, needed};
pub use fsck::{prune, prune_if_asked, release_restore, restore_report};
pub use healthy::volatile_files;
use ozone_kvstore::Batch;
use parking_lot::Mutex;
pub use rewrites::{await_rewritten, has_fallback_blocks, versions};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Group};
use crate::report;
use crate::store::{self, OpenStore};

/// How long each wait may take, with the default timers and with shortened ones.
const LIMIT_WITH_DEFAULT_TIMERS: Duration = Duration::from_secs(40 * 60);
const LIMIT_WITH_SHORT_TIMERS: Duration = Duration::from_secs(6 * 60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the operator looks for space to free. A check finds an orphan only after its grant has expired.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(20);
/// LIMIT: the number of problems in one error message.
const PROBLEMS_SHOWN: usize = 12;

/// Starts the checks that run all the time.
pub fn spawn() {
    store::observe(Arc::new(|store, batch| {
        if let Err(error) = observe(store, batch) {
            report::violation("I9", format_args!("unreadable rows in `{}`: {error:#}", store.path.display()));
        }
    }));
    tokio::spawn(async {
        let (started, mut checker) = (Instant::now(), rows::Checker::default());
        loop {
            sleep(pause_after(started.elapsed()) * 6).await;
            if let Err(error) = checker.check() {
                report::violation("I6", format_args!("{error:#}"));
            }
        }
    });
}

fn observe(store: &OpenStore, batch: &Batch) -> anyhow::Result<()> {
    match members::group_of(store) {
        Some(group) => members::observe(group, store, batch),
        None => deletes::observe(store, batch),
    }
}

/// Declares that all members of a group may go back to older state, after which they can reuse log indexes.
pub fn allow_rollback(group: Group) {
    members::allow_rollback(group);
}

/// Declares that a stopped group is about to be restored from a backup.
pub fn expect_restore(group: Group) {
    members::forget(group);
    if group == Group::Scm {
        members::allow_rollback(group);
    }
}

/// Returns why the cluster is not healthy now, or nothing if it is.
pub async fn problems(cluster: &Cluster) -> Vec<String> {
    healthy::problems(cluster).await
}

/// Waits until all roles run, all needed blocks have all their replicas, and the product's own reports agree.
pub async fn await_healthy(cluster: &Cluster) -> anyhow::Result<()> {
    wait(cluster, "I7: the cluster is not healthy", async || {
        let found = problems(cluster).await;
        if found.is_empty() { listed(fsck::problems(cluster).await) } else { found }
    })
    .await?;
    await_exact_space(cluster).await?;
    // The keys still exist, so the next phase shows that pruning has deleted nothing that they need.
    if let Err(error) = prune_if_asked(cluster).await {
        tracing::info!("an action of the operator failed: {error:#}");
    }
    rows::Checker::default().check()
}

/// Waits until no block is left after all keys were deleted. Then closes the containers, because compaction ignores a
/// few MiB of deleted blocks in each segment, and waits until no replica is left.
pub async fn await_empty(cluster: &Cluster) -> anyhow::Result<()> {
    let remaining_blocks = async || empty::remaining_blocks(cluster);
    await_freed(cluster, "I8: deleted data remains", remaining_blocks).await?;
    await_exact_space(cluster).await?;
    let remaining_space = async || empty::close_and_find_replicas(cluster).await;
    await_freed(cluster, "I8: space was not returned", remaining_space).await?;
    await_exact_space(cluster).await?;
    rows::Checker::default().check()
}

/// Waits until only the blocks that a pin may hold are left after all keys were deleted.
pub async fn await_only_pinned(cluster: &Cluster) -> anyhow::Result<()> {
    await_freed(cluster, "I8: data that no backup contains remains", async || pins::unpinned_blocks(cluster)).await?;
    // A restore or the end of the pin would hide a wrong delete that has not reached a datanode yet.
    await_freed(cluster, "I8: a pin delays the deletes of other blocks", async || empty::queued_deletes()).await?;
    rows::Checker::default().check()
}

/// Waits until nothing is `remaining`, while the operator looks for space to free.
async fn await_freed(
    cluster: &Cluster,
    failure: &str,
    remaining: impl AsyncFn() -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<()> {
    let next_cleanup = Mutex::new(Instant::now());
    wait(cluster, failure, async || {
        let mut found = listed(remaining().await);
        if !found.is_empty() && *next_cleanup.lock() <= Instant::now() {
            *next_cleanup.lock() = Instant::now() + CLEANUP_INTERVAL;
            found.extend(clean_up(cluster).await.err().map(|error| format!("{error:#}")));
        }
        found
    })
    .await
}

/// Waits until the datanodes' reports agree with their files. They lag while replicas change.
async fn await_exact_space(cluster: &Cluster) -> anyhow::Result<()> {
    wait(cluster, "I6: the reported space is wrong", async || listed(volumes::misreported_space(cluster).await)).await
}

/// Frees the space that the documentation or a report leaves to the operator.
async fn clean_up(cluster: &Cluster) -> anyhow::Result<()> {
    if members::allows_rollback(Group::Scm) {
        // Deletes that only the SCM's lost state had leave orphans (docs/operations/recovery.md).
        fsck::free_orphans(cluster).await.context("failed to free the orphans of a rollback")?;
    }
    prune_if_asked(cluster).await.context("failed to prune containers")
}

/// Treats the failure of a check as one more problem.
fn listed(problems: anyhow::Result<Vec<String>>) -> Vec<String> {
    problems.unwrap_or_else(|error| vec![format!("{error:#}")])
}

/// Returns the time between two checks. It grows, so that long runs stay cheap.
fn pause_after(elapsed: Duration) -> Duration {
    (elapsed / 32).clamp(Duration::from_millis(500), Duration::from_secs(10))
}

/// Waits until `problems` returns none. Fails with the remaining ones if that takes too long.
async fn wait(cluster: &Cluster, failure: &str, problems: impl AsyncFn() -> Vec<String>) -> anyhow::Result<()> {
    let limit = if cluster.plan().has_default_timers { LIMIT_WITH_DEFAULT_TIMERS } else { LIMIT_WITH_SHORT_TIMERS };
    let (started, mut previous) = (Instant::now(), String::new());
    loop {
        let found = problems().await;
        if found.is_empty() {
            return Ok(());
        }
        let mut text = found[..found.len().min(PROBLEMS_SHOWN)].join("; ");
        if found.len() > PROBLEMS_SHOWN {
            text += &format!("; and {} more", found.len() - PROBLEMS_SHOWN);
        }
        if started.elapsed() >= limit {
            bail!("{failure} after {} s: {text}", limit.as_secs());
        }
        if text != previous {
            tracing::debug!("waiting: {text}");
            previous = text;
        }
        sleep(pause_after(started.elapsed())).await;
    }
}
