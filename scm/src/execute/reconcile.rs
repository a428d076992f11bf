//! Sends merge commands to replicas that differ from others ([`crate::plan::compare`]).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::backoff::Doubling;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{ReplicateContainer, node_command};

use super::packer::AcceptedLoss;
use crate::core::{Command, Hint};
use crate::executor::address;
use crate::leadership::LeaderTerm;
use crate::observe::replica_map::ReportedReplica;
use crate::plan::compare::{Comparison, ReplicaSummary};
use crate::plan::packing::{can_rebuild_column, remaining_columns};
use crate::scm::{ObservedState, Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::{node, packing};

/// LIMIT: maximum number of replicas whose merges are tracked. Further replicas wait until a slot is free.
const TRACKED_MAX: usize = 20_000;
/// LIMIT: a datanode that has this many replication tasks and merges is sent no further merge.
const PER_NODE_MAX: usize = 64;
/// The pauses before repeating a merge that changed nothing.
const BACKOFF: Doubling = Doubling::from_ms(2000, 300_000);

/// Returns the reported replicas of a container.
pub(crate) fn observed_replicas(
    seen: &ObservedState,
    id: ContainerId,
    stale: &BTreeSet<DatanodeId>,
) -> Vec<ReplicaSummary> {
    let to_observed = |(node, replica): (DatanodeId, &ReportedReplica)| {
        let process = seen.nodes.get(node);
        let merged = seen.replicas.merge_status(id, replica);
        ReplicaSummary {
            node,
            incarnation: process.map(|process| process.incarnation).unwrap_or_default(),
            is_current: process.is_some_and(|process| process.is_report_current) && !stale.contains(&node),
            state: replica.state(),
            digest: replica.digest().copied(),
            position: replica.position(),
            blocks: replica.blocks() as u32,
            deleted: replica.deleted(),
            block_ids: replica.block_ids(),
            merge_token: merged.token,
            revision: merged.revision,
        }
    };
    seen.replicas.get(id).map(to_observed).collect()
}

/// A replica that must merge the blocks and deletes of other replicas.
pub(super) struct MergeTask {
    pub container: Container,
    pub node: DatanodeId,
    /// The other replicas, each with its shard.
    sources: Vec<(DatanodeId, u32)>,
    token: u32,
}

impl MergeTask {
    /// Returns the task that merges all other replicas into the replica on `node`, or `None` if there is nothing to
    /// merge.
    pub fn for_replica(comparison: Comparison<'_>, node: DatanodeId) -> Option<Self> {
        let container = comparison.container;
        let shard = |replica: &ReplicaSummary| match (container.replication.redundancy, replica.position) {
            (Redundancy::Ec(_), 0) => container.replica_index(replica.node),
            (Redundancy::Ec(_), place) => place,
            _ => 0,
        };
        let others = comparison.sources().filter(|replica| replica.node != node);
        let sources: Vec<_> = others.map(|replica| (replica.node, shard(replica))).collect();
        let can_merge = !sources.is_empty() && !matches!(container.replication.redundancy, Redundancy::EcPacked(_));
        can_merge.then(|| Self { container: container.clone(), node, sources, token: comparison.token() })
    }

    /// Sends the command, and returns false if the datanode's queue is full. With `skips_lost` the merge gives up on
    /// blocks that no replica can read.
    fn send(&self, scm: &Scm, leading: LeaderTerm, skips_lost: bool) -> Result<bool> {
        let view = scm.log.view();
        let container = &self.container;
        let mut sources = Vec::with_capacity(self.sources.len());
        for (source, _) in &self.sources {
            // The token vouches for all sources, so none may be left out.
            let record = node::get(&view, *source).map_err(storage_error)?;
            sources.push(address(
                &record.ok_or_else(|| Error::internal(format!("the record of datanode {source} was not found")))?,
            ));
        }
        let mut members = container.members.clone();
        if !container.has_member(self.node) {
            // A shard that is being moved takes the position for which it was created.
            let seen = scm.observed.lock();
            let place =
                seen.replicas.get(container.id).find(|(node, _)| *node == self.node).map(|(_, it)| it.position());
            let index =
                place.and_then(|place| place.checked_sub(1)).filter(|_| container.replication.scheme().is_some());
            match index.and_then(|at| members.get_mut(at as usize)) {
                Some(member) => *member = self.node,
                None => members.push(self.node),
            }
        }
        let command = ReplicateContainer {
            container: container.id.get(),
            epoch: container.epoch,
            sources,
            shards: self.sources.iter().map(|(_, shard)| *shard).collect(),
            members: members.iter().map(|member| Bytes::copy_from_slice(member.as_bytes())).collect(),
            scheme: container.replication.scheme().map(|scheme| scheme.to_string()).unwrap_or_default(),
            only_deletes: true,
            merge: self.token,
            partial: skips_lost,
            ..ReplicateContainer::default()
        };
        Ok(scm.queues.send(self.node, leading.term, node_command::Command::Replicate(command)))
    }
}

/// The progress of one replica's merges.
#[derive(Clone, Copy)]
struct Progress {
    token: u32,
    /// When the next command may be sent, in boot time.
    due: Duration,
    backoff: Duration,
    is_counted: bool,
}

/// The merges that the leader is waiting for.
#[derive(Default)]
pub(super) struct Merges(BTreeMap<(ContainerId, DatanodeId), Progress>);

impl Merges {
    /// Returns the containers that have a pending merge. The replication manager checks them in every iteration.
    pub fn containers(&self) -> BTreeSet<ContainerId> {
        self.0.keys().map(|(id, _)| *id).collect()
    }

    /// Replaces the tracked merges with the `tasks` of the latest check. If `leading` is given, also sends the commands
    /// that are due.
    ///
    /// A merge is sent only after two checks have seen the difference, because in-flight deletes resolve most
    /// differences.
    pub fn drive(&mut self, scm: &Scm, leading: Option<LeaderTerm>, now: Duration, tasks: &[MergeTask]) -> Result<()> {
        let before = std::mem::take(&mut self.0);
        let key = |task: &MergeTask| (task.container.id, task.node);
        let (tracked, new): (Vec<&MergeTask>, Vec<&MergeTask>) =
            tasks.iter().partition(|it| before.contains_key(&key(it)));
        let mut sent = HashMap::<DatanodeId, usize>::new();
        for task in tracked {
            let progress = self.0.entry(key(task)).or_insert(before[&key(task)]);
            if progress.token != task.token {
                *progress = Progress { token: task.token, due: now, backoff: BACKOFF.initial, ..*progress };
            }
            let Some(leading) = leading.filter(|_| now >= progress.due) else { continue };
            let sent = sent.entry(task.node).or_default();
            let is_busy = scm.observed.lock().nodes.get(task.node).is_none_or(|node| {
                node.replicating.contains(&task.container.id) || node.replicating.len() + *sent >= PER_NODE_MAX
            });
            if is_busy || !task.send(scm, leading, false)? {
                continue;
            }
            *sent += 1;
            if !progress.is_counted {
                scm.metrics.catch_ups.increment(1);
                tracing::info!(
                    container = %task.container.id, datanode = %task.node,
                    address = %scm.datanode_address(task.node), "merging replicas that differ"
                );
            }
            let backoff = BACKOFF.next(progress.backoff);
            *progress = Progress { due: now + progress.backoff, backoff, is_counted: true, ..*progress };
        }
        for task in new.into_iter().take(TRACKED_MAX.saturating_sub(self.0.len())) {
            self.0.insert(
                key(task),
                Progress { token: task.token, due: now, backoff: BACKOFF.initial, is_counted: false },
            );
        }
        Ok(())
    }
}

fn get_as_leader(scm: &Scm, id: ContainerId) -> Result<(LeaderTerm, Container)> {
    let found = container::get(&scm.log.view(), id).map_err(storage_error)?;
    let not_yet = || Error::new(ErrorCode::Unavailable, "this SCM has only just become the leader; try again");
    scm.leadership.current().zip(found).ok_or_else(not_yet)
}

/// Tells every member with a readable replica to merge all other replicas.
fn merge_now(scm: &Scm, leading: LeaderTerm, container: &Container, skips_lost: bool) -> Result<()> {
    let stale = scm.stale_datanodes(scm.env.clock.boot())?;
    let replicas = observed_replicas(&scm.observed.lock(), container.id, &stale);
    let comparison = Comparison { container, replicas: &replicas };
    for task in comparison.healthy_members().filter_map(|member| MergeTask::for_replica(comparison, member.node)) {
        if !task.send(scm, leading, skips_lost)? {
            let node = task.node;
            let address = scm.datanode_address(task.node);
            let text = format!("the command queue of datanode {node} at {address} is full; try again later");
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
    }
    Ok(())
}

/// Merges the replicas of a container at an admin's request, whether they differ or not.
pub(crate) fn reconcile(scm: &Scm, id: ContainerId) -> Result<()> {
    let (leading, container) = get_as_leader(scm, id)?;
    if container.state != ContainerState::Closed || matches!(container.replication.redundancy, Redundancy::EcPacked(_))
    {
        let text = format!(
            "cannot reconcile container {id} ({}, {}): it must be CLOSED and not packed",
            container.state, container.replication
        );
        return Err(Error::invalid(text));
    }
    merge_now(scm, leading, &container, false)
}

/// Returns whether a member may have a replica that it has not reported.
fn has_silent_member(scm: &Scm, container: &Container, removed: &BTreeSet<DatanodeId>) -> bool {
    let seen = scm.observed.lock();
    let has_reported = |member: &DatanodeId| {
        let node = seen.nodes.get(*member);
        node.is_some_and(|node| node.is_report_current && node.volumes.iter().all(|volume| !volume.failed))
    };
    !container.members.iter().all(|member| removed.contains(member) || has_reported(member))
}

const SILENT_MEMBER: &str = "one of its datanodes is down or has a failed disk; bring that back or remove it";

/// Deletes containers that no key needs. Refuses all of them if a datanode has, or may have, a block of one.
pub(crate) async fn delete_unreferenced(scm: &Scm, containers: Vec<ContainerId>) -> Result<()> {
    if containers.is_empty() {
        return Ok(());
    }
    let removed = scm.removed_datanodes()?;
    for id in &containers {
        let (_, container) = get_as_leader(scm, *id)?;
        let has_blocks = scm.observed.lock().replicas.get(*id).any(|(_, replica)| replica.blocks() != 0);
        let problem = match () {
            () if has_blocks => "a replica has blocks",
            () if has_silent_member(scm, &container, &removed) => SILENT_MEMBER,
            () => continue,
        };
        return Err(Error::invalid(format!("cannot delete container {id}: {problem}")));
    }
    tracing::warn!(?containers, "an admin deletes containers that no key needs");
    scm.log.propose(None, Command::DeleteUnreferenced { containers }).await.map(drop)
}

/// Resets a container's mark at an admin's request, and lets merges give up on blocks that no replica can read.
pub(crate) async fn accept_loss(scm: &Scm, id: ContainerId) -> Result<()> {
    let (leading, container) = get_as_leader(scm, id)?;
    if matches!(container.replication.redundancy, Redundancy::EcPacked(_)) {
        return accept_packed_loss(scm, leading, &container).await;
    }
    tracing::warn!(container = %id, mark = ?container.mark, "an admin accepted the loss of blocks");
    let containers = vec![(id, container.mark.clone(), Mark::default())];
    scm.log.propose(None, Command::SetContainerMarks { containers }).await?;
    scm.wakeups.mark_changed(vec![id]);
    match container.state {
        ContainerState::Closed => merge_now(scm, leading, &container, true),
        _ => Ok(()),
    }
}

/// Has the remaining blocks of a lost packed container repacked, or deletes it if none remain. Its mark must stay,
/// or a shard that was rolled back would be used to compute wrong parity.
async fn accept_packed_loss(scm: &Scm, leading: LeaderTerm, packed: &Container) -> Result<()> {
    let id = packed.id;
    let refuse = |reason: &str| Err(Error::invalid(format!("cannot accept the loss of container {id}: {reason}")));
    let packing = packing::of_packed(&scm.log.view(), id).map_err(storage_error)?;
    let Some(packing) = packing.filter(|packing| packing.packed == Some(id)) else {
        return refuse("no key is read from it");
    };
    let replicas = observed_replicas(&scm.observed.lock(), id, &BTreeSet::new());
    let comparison = Comparison { container: packed, replicas: &replicas };
    let Some(columns) = remaining_columns(comparison) else {
        return refuse("enough of its shards are intact to rebuild the others");
    };
    // The repacking reads no parity, so it would drop blocks that readers can still get.
    if can_rebuild_column(comparison) {
        return refuse("a lost shard can be rebuilt from the others; start repair or add a datanode, and wait for it");
    }
    if has_silent_member(scm, packed, &scm.removed_datanodes()?) {
        return refuse(SILENT_MEMBER);
    }
    if columns.is_empty() && packing.next.is_some() {
        return refuse("it is being repacked; try again later");
    }
    tracing::warn!(container = %id, columns = columns.len(), "an admin accepted the loss of packed blocks");
    if columns.is_empty() {
        return scm.log.propose(None, Command::DeleteUnreferenced { containers: vec![id] }).await.map(drop);
    }
    let columns = columns.into_iter().map(|(column, _)| column).collect();
    scm.accepted_losses.lock().insert(id, AcceptedLoss { term: leading.term, columns });
    scm.wakeups.apply_hint(Hint::Packings(vec![packing.container]));
    Ok(())
}
