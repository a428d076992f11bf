//! Scenarios that make a backup under load. The run restores it after the usual phases, as its plan says.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{sleep, timeout};

use super::steps::{elect_among, members, restart, wait, within};
use crate::checks::needed;
use crate::checks::pins::packed_containers;
use crate::checks::sharing::{copies, is_restoring, shared_blocks};
use crate::cluster::Group;
use crate::faults::Context;
use crate::faults::backup::take_for_restore;
use crate::plan::{Loss, Plan, Restore};
use crate::{report, workload};

const BOTH: Restore = Restore {
    groups: &[Group::Om, Group::Scm],
    loss: Loss::DataDisks,
    is_pinned: true,
    follows_deletion: true,
    is_interrupted: false,
};
/// The time in which a packed container with deleted blocks is repacked.
const REPACK_TIME: Duration = Duration::from_secs(30);
/// The time within which the workload must have reached a situation.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The number of a backup's blocks that get a later copy, and the time for that. The client may still delete one.
const LATER_COPIES: usize = 3;
const COPY_TIME: Duration = Duration::from_secs(20);
/// A restore of a few keys takes only milliseconds.
const RESTORE_POLL: Duration = Duration::from_millis(2);

fn plan(plan: &mut Plan, restore: Restore) {
    super::basic(plan);
    (plan.has_faults, plan.restore) = (false, Some(restore));
    plan.set("scm.pack_after", "5s");
    plan.set("scm.repack_after", "5s");
}

/// All keys are deleted, and the disks of all managers are lost. The pin has kept everything.
pub fn plan_pinned(run: &mut Plan) {
    plan(run, BOTH);
}

/// The same without a pin, so that the restored managers refer to containers that no longer exist.
pub fn plan_unpinned(run: &mut Plan) {
    plan(run, Restore { is_pinned: false, ..BOTH });
    (run.oms, run.scms) = (1, 1);
}

/// Only the OM goes back, at the second attempt, and the release frees everything that was written since.
pub fn plan_om(run: &mut Plan) {
    let groups = &[Group::Om];
    plan(run, Restore { groups, loss: Loss::Nothing, follows_deletion: false, is_interrupted: true, ..BOTH });
    run.scms = 1;
}

/// The hosts of all SCMs are lost, with the key of the root certificate. No key is lost.
pub fn plan_scm(run: &mut Plan) {
    plan(run, Restore { groups: &[Group::Scm], loss: Loss::Hosts, follows_deletion: false, ..BOTH });
    run.oms = 1;
}

/// A client restores snapshots, in several pages each. The pin must keep the shared blocks when all keys are deleted.
pub fn plan_sharing(run: &mut Plan) {
    plan(run, BOTH);
    (run.has_faults, run.has_restorer, run.has_small_limits, run.scms) = (true, true, true, 1);
}

/// A client copies keys between buckets. The backup is restored after each source and then its copies were deleted.
pub fn plan_copies(run: &mut Plan) {
    plan(run, BOTH);
    (run.has_faults, run.has_copier, run.scms) = (true, true, 1);
}

pub fn workload(workload: &mut workload::Plan) {
    workload.focus_on_backups();
}

/// Makes a backup whose containers are packed afterwards.
pub async fn back_up_before_packing(context: &Context) -> Result<()> {
    wait(8).await;
    take_for_restore(context).await?;
    await_packing().await
}

/// Makes such a backup, and rotates the keys that encrypt the later objects.
pub async fn back_up_before_rotation(context: &Context) -> Result<()> {
    wait(8).await;
    take_for_restore(context).await?;
    context.cluster.rotate_keys().await?;
    await_packing().await
}

/// Makes a backup that has packed blocks.
pub async fn back_up_after_packing(context: &Context) -> Result<()> {
    await_packing().await?;
    take_for_restore(context).await.map(drop)
}

/// Makes such backups until the packed blocks of one have moved to another container.
pub async fn back_up_before_repacking(context: &Context) -> Result<()> {
    await_packing().await?;
    within(TIMEOUT, "repack the blocks of a backup", async || {
        let blocks = take_for_restore(context).await?.blocks.clone();
        let before = packed_containers(&blocks)?;
        within(REPACK_TIME, "repack a container", async || {
            let after = packed_containers(&blocks)?;
            ensure!(before.iter().any(|(id, packed)| after.get(id) != Some(packed)), "{before:?} have not changed");
            Ok(())
        })
        .await
    })
    .await
}

/// Kills the OM's leader during restores, and makes a backup that has shared blocks. Further restores then give the
/// backup's blocks to younger rows.
pub async fn back_up_shared_blocks(context: &Context) -> Result<()> {
    for _ in 0..3 {
        let (leader, followers) = members(context, Group::Om).await?;
        await_restore().await?;
        leader.kill();
        elect_among(&context.cluster, &followers).await?;
        restart(&context.cluster, &leader).await?;
    }
    within(TIMEOUT, "back up shared blocks", async || {
        await_restore().await?;
        let blocks = take_for_restore(context).await?.blocks.clone();
        ensure!(!blocks.is_disjoint(&shared_blocks()?), "the backup has no shared block");
        Ok(())
    })
    .await?;
    wait(20).await;
    within(TIMEOUT, "run all kinds of restores", async || {
        for kind in ["of a bucket", "of a path", "to another path", "undone"] {
            ensure!(report::counted(&format!("restores: {kind}")) > 0, "no restore was counted as `{kind}`");
        }
        Ok(())
    })
    .await
}

/// Kills the OM's leader during copies, and makes a backup that has copied blocks. It ends when some of the backup's
/// blocks have later copies, which become their last owners.
pub async fn back_up_copied_blocks(context: &Context) -> Result<()> {
    for _ in 0..3 {
        let (leader, followers) = members(context, Group::Om).await?;
        wait(4).await;
        leader.kill();
        elect_among(&context.cluster, &followers).await?;
        restart(&context.cluster, &leader).await?;
    }
    within(TIMEOUT, "share blocks in all ways", async || {
        let ways = ["by CopyObject", "by UploadPartCopy", "by CopyKey", "by CopyToFile", "between buckets"];
        for event in ways.map(|way| format!("shared {way}")).into_iter().chain(["deleted buckets".to_owned()]) {
            ensure!(report::counted(&format!("copies: {event}")) > 0, "nothing was counted as `{event}`");
        }
        Ok(())
    })
    .await?;
    within(TIMEOUT, "back up blocks that are copied before and after", async || {
        let (blocks, before) = (take_for_restore(context).await?.blocks.clone(), copies()?);
        ensure!(before.keys().any(|block| blocks.contains(block)), "the backup has no copied block");
        within(COPY_TIME, "copy the blocks of the backup", async || {
            let after = copies()?;
            let count = blocks.iter().filter(|block| after.get(block) > before.get(block)).count();
            ensure!(count >= LATER_COPIES, "only {count} of them have a later copy");
            Ok(())
        })
        .await
    })
    .await
}

/// Waits until a restore runs.
async fn await_restore() -> Result<()> {
    let started = async {
        while !is_restoring()? {
            sleep(RESTORE_POLL).await;
        }
        Ok(())
    };
    timeout(TIMEOUT, started).await.context("no restore has started")?
}

/// Waits until some keys have packed blocks, and a multipart upload has been completed.
async fn await_packing() -> Result<()> {
    within(TIMEOUT, "write all kinds of objects", async || {
        ensure!(report::counted("objects: completed uploads") > 0, "no upload is complete");
        ensure!(!packed_containers(&*needed()?)?.is_empty(), "no key has a packed block");
        Ok(())
    })
    .await
}
