//! Runs the product's own consistency check, `ozone admin fsck`, and the commands that are based on it.

use anyhow::{Context, ensure};
use ozone_client::proto::om::v1::list_affected_keys::Blocks;
use ozone_client::proto::om::v1::{
    FsckPhase, FsckStatus, GetFsck, ListAffectedKeys, ReleaseRestore, RepairFsck, StartFsck,
};
use ozone_client::proto::scm::v1::{ReplicationStatus, RollbackStatus};
use ozone_client::prune::{self, Candidates};

use super::{CALL_TIMEOUT, pins};
use crate::cluster::Cluster;
use crate::report;
use crate::workload::LostKeys;

/// Returns the damaged blocks and wrong counters that a check finds.
pub(super) async fn problems(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let status = check(cluster, StartFsck::default()).await.context("fsck failed")?;
    let totals = status.totals.unwrap_or_default();
    let count = totals.lost_blocks + totals.unavailable_blocks + totals.suspect_blocks + totals.drifted_counters;
    Ok(Vec::from_iter((count > 0).then(|| format!("fsck finds {:?} {:?}", status.containers, status.counters))))
}

/// Frees the orphans that a check finds.
pub(super) async fn free_orphans(cluster: &Cluster) -> anyhow::Result<()> {
    repair(cluster, check(cluster, StartFsck::default()).await?).await
}

/// Runs `ozone admin restore report`, and returns the keys that it lists. Fails if a datanode is missing from it.
pub async fn restore_report(cluster: &Cluster) -> anyhow::Result<LostKeys> {
    let status = check(cluster, StartFsck::default()).await?;
    let totals = status.totals.unwrap_or_default();
    let is_complete = totals.containers_partly_listed + totals.unavailable_blocks == 0;
    ensure!(is_complete, "the report is incomplete: {totals:?} {:?}", status.containers);
    let mut request = ListAffectedKeys { blocks: Some(Blocks::Fsck(status.id)), ..Default::default() };
    let mut lost = LostKeys::new();
    loop {
        let page = cluster.admin().list_affected_keys(&cluster.context(CALL_TIMEOUT), request.clone()).await?;
        for affected in page.keys {
            let key = String::from_utf8_lossy(&affected.key).into_owned();
            lost.insert((affected.bucket.unwrap_or_default().bucket, key));
        }
        if page.cursor.is_empty() {
            tracing::info!("OPERATOR restore report: {totals:?} {:?}", status.containers);
            return Ok(lost);
        }
        request.cursor = page.cursor;
    }
}

/// Runs `ozone admin restore release`.
pub async fn release_restore(cluster: &Cluster) -> anyhow::Result<()> {
    let status = check(cluster, StartFsck::default()).await?;
    cluster.admin().release_restore(&cluster.context(CALL_TIMEOUT), ReleaseRestore {}).await?;
    tracing::info!("OPERATOR restore release: {:?}", status.totals);
    repair(cluster, status).await
}

async fn repair(cluster: &Cluster, status: FsckStatus) -> anyhow::Result<()> {
    if status.totals.unwrap_or_default().orphan_blocks > 0 {
        report::count("operator: fsck repair");
        pins::extend_to_orphans()?;
        let request = RepairFsck { id: status.id, orphans: true, counters: false };
        let started = cluster.admin().repair_fsck(&cluster.context(CALL_TIMEOUT), request).await?;
        finish(cluster, started).await?;
    }
    Ok(())
}

/// Runs `ozone admin container prune` if the container report or the rollback status asks for it.
pub async fn prune_if_asked(cluster: &Cluster) -> anyhow::Result<()> {
    let (scm, context) = (cluster.admin().scm()?, || cluster.context(CALL_TIMEOUT));
    let unused = scm.replication_status(&context(), ReplicationStatus {}).await?.unused;
    if unused == 0 && scm.rollback_status(&context(), RollbackStatus {}).await?.unadoptable.is_empty() {
        return Ok(());
    }
    prune(cluster).await
}

/// Runs `ozone admin container prune`.
pub async fn prune(cluster: &Cluster) -> anyhow::Result<()> {
    let (scm, context) = (cluster.admin().scm()?, || cluster.context(CALL_TIMEOUT));
    let candidates = Candidates::list(scm, context).await?;
    let checked = check(cluster, candidates.check_request()).await?;
    let deleted = prune::delete(scm, context, &candidates.unneeded(&checked)?).await?;
    tracing::info!("OPERATOR container prune: {deleted:?}");
    report::count("operator: container prune");
    Ok(())
}

async fn check(cluster: &Cluster, request: StartFsck) -> anyhow::Result<FsckStatus> {
    let started = cluster.admin().start_fsck(&cluster.context(CALL_TIMEOUT), request).await?;
    finish(cluster, started).await
}

async fn finish(cluster: &Cluster, mut status: FsckStatus) -> anyhow::Result<FsckStatus> {
    while status.phase() != FsckPhase::Done {
        ensure!(status.phase() != FsckPhase::Failed, "{}", status.error);
        status = cluster.admin().get_fsck(&cluster.context(CALL_TIMEOUT), GetFsck { id: status.id }).await?;
    }
    Ok(status)
}
