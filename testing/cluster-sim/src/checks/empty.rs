//! Finds the rows, blocks and disk space that remain after all keys have been deleted (I8).

use std::collections::BTreeSet;
use std::ops::Bound;

use anyhow::Context;
use ozone_client::proto::scm::v1::CloseContainers;
use ozone_common::id::ContainerId;
use ozone_kvstore::{Read, Table};
use ozone_om::tables as om;
use ozone_scm::tables::container::{self, ContainerState};
use ozone_scm::tables::{deleted_block, packing};

use super::volumes::{self, BLOCKS, block_name, leading_id};
use super::{CALL_TIMEOUT, members};
use crate::cluster::{Cluster, Group};

/// The tables of the OM that have rows only for keys, uploads, snapshots, restores and their pending deletes.
const OM_TABLES: &[Table] = &[
    om::key::TABLE,
    om::value::TABLE,
    om::version::TABLE,
    om::past::TABLE,
    om::upload::TABLE,
    om::part::TABLE,
    om::part::RUNS,
    om::snapshot::MOVES,
    om::snapshot::SCOPES,
    om::snapshot::HELD,
    om::version::FOREIGN,
    om::snapshot::RETAINED,
    om::deleted::TABLE,
    om::deleted::PARTS,
    om::deleted::DIRECTORIES,
    om::pinned::TABLE,
    om::shared::TABLE,
    om::copied::TABLE,
    om::snapshot_restore::TABLE,
    om::snapshot_restore::PROGRESS,
    om::snapshot_restore::SKIPPED,
    om::snapshot::DELETED,
    om::work::TABLE,
    om::work::QUEUE,
    om::work::STATES,
];
/// The tables of the SCM that have rows only for pending deletes and packed blocks.
const SCM_TABLES: &[Table] = &[deleted_block::DELETED_BLOCKS, packing::PACKINGS];

fn remaining_rows(group: Group, tables: &[Table]) -> anyhow::Result<Vec<String>> {
    let (rows, mut found) = (members::current(group)?, Vec::new());
    for &table in tables {
        let remaining = rows.scan_prefix(table, b"", Bound::Unbounded)?.collect::<Result<Vec<_>, _>>()?;
        if let Some((key, _)) = remaining.first() {
            found.push(format!("the {group:?} table `{}` has {} rows, such as {key:?}", table.0, remaining.len()));
        }
    }
    Ok(found)
}

/// Returns the recorded deletes of packed blocks. Deletes of a container whose record was lost in a rollback are in the
/// same table. They stay by design, because a datanode may still report that container.
fn remaining_packed_deletes() -> anyhow::Result<Vec<String>> {
    let (scm, mut found) = (members::current(Group::Scm)?, BTreeSet::new());
    for row in scm.scan_prefix(packing::PACKED_DELETES, b"", Bound::Unbounded)? {
        let id = ContainerId::new(leading_id(&row?.0)?).context("invalid container ID")?;
        if !members::allows_rollback(Group::Scm) || container::get(&scm, id)?.is_some() {
            found.insert(format!("the SCM has recorded deletes of packed blocks of container {id}"));
        }
    }
    Ok(found.into_iter().collect())
}

/// Returns the deletes that are on their way from the OM to the datanodes.
pub(super) fn queued_deletes() -> anyhow::Result<Vec<String>> {
    let queues = [om::deleted::TABLE, om::deleted::PARTS, om::deleted::DIRECTORIES, om::snapshot::DELETED];
    let mut found = remaining_rows(Group::Om, &queues)?;
    let ended = om::pinned::first_ended(&members::current(Group::Om)?)?;
    found.extend(ended.map(|(owner, _)| format!("the ended pin of command {owner} still has blocks")));
    found.extend(remaining_rows(Group::Scm, &[deleted_block::DELETED_BLOCKS])?);
    Ok(found)
}

/// Returns the rows and blocks that have yet to be deleted.
pub(super) fn remaining_blocks(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut found = [remaining_rows(Group::Om, OM_TABLES)?, remaining_rows(Group::Scm, SCM_TABLES)?].concat();
    found.extend(remaining_packed_deletes()?);
    let saved = om::meta::get(&members::current(Group::Om)?, om::meta::GlobalCounter::CopiedBytes)?;
    found.extend((saved != 0).then(|| format!("the OM counts {saved} bytes that copies save")));
    for volume in volumes::in_use(cluster) {
        let blocks = volume.ids(BLOCKS)?;
        if let Some(first) = blocks.first() {
            found.push(format!("{volume} has {} blocks, such as {}", blocks.len(), block_name(*first)));
        }
    }
    Ok(found)
}

/// Closes the open containers that have replicas, and returns what still takes space on the disk volumes.
pub(super) async fn close_and_find_replicas(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (scm, mut found, mut open) = (members::current(Group::Scm)?, Vec::new(), BTreeSet::new());
    for volume in volumes::in_use(cluster) {
        let files = volume.replica_files();
        let directories: BTreeSet<_> = files.iter().filter_map(|file| file.iter().next()?.to_str()).collect();
        for name in &directories {
            let id = u64::from_str_radix(name, 16).ok().and_then(ContainerId::new);
            match id.map(|id| container::get(&scm, id)).transpose()?.flatten() {
                Some(record) => {
                    found.push(format!("{volume} has a replica of the {} container {}", record.state, record.id));
                    open.extend((record.state == ContainerState::Open).then_some(record.id.get()));
                }
                None => found.push(format!("{volume} has the directory `{name}`, which is of no known container")),
            }
        }
        for &table in volume.tables.iter().filter(|_| directories.is_empty()) {
            if let Some(id) = volume.ids(table)?.first() {
                found.push(format!("{volume} has no replica, but its table `{}` has a row for {id:#x}", table.0));
            }
        }
        let unlinked = volume.device().unlinked_bytes();
        found.extend((unlinked > 0).then(|| format!("{volume} has {unlinked} bytes in removed files that are open")));
    }
    if !open.is_empty() {
        let request = CloseContainers { containers: open.into_iter().collect() };
        cluster.admin().scm()?.close_containers(&cluster.context(CALL_TIMEOUT), request).await?;
    }
    Ok(found)
}
