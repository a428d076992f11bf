//! Adopts the containers that datanodes report after the SCM has lost state (docs/internals/adoption.md).
//!
//! ```text
//!  requested ── the OM and datanodes have reported ─▶ adopting ── their containers have records ─▶ in service
//! ```
//! Only this loop works until the SCM is in service. It then examines each datanode that connects, and each replica
//! that appears without a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ozone_common::Result;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_proto::scm::v1::{DescribeReplicas, LabelState, ReplicaDescription, node_command};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::reconcile::observed_replicas;
use crate::core::Command;
use crate::core::marks::MarkChange;
use crate::plan::adoption::{self, Context, Found};
use crate::plan::compare::ReplicaSummary;
use crate::rollback;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::marks::TIMELINE;
use crate::tables::recovery::Recovery;

const INTERVAL: Duration = Duration::from_millis(100);
/// A requested recovery begins once no further datanode has reported for this long. A running datanode reconnects
/// within 2 s.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The time that datanodes get to store the new marks. Until they have, they reject the commands of a lower term.
const MARKS_TIME: Duration = Duration::from_millis(500);
/// LIMIT: maximum number of containers that are described and adopted together.
const BATCH_MAX: usize = 512;
/// LIMIT: how long a batch waits for the next description. Containers without one are examined again.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
const DESCRIBE_POLL: Duration = Duration::from_millis(5);

/// The state that the adopter shares with the heartbeat service and the other loops.
#[derive(Default)]
pub(crate) struct Adoptions {
    /// Containers that were reported without a record, or whose record needs another examination.
    unrecorded: Mutex<BTreeSet<ContainerId>>,
    /// The requested descriptions of the current batch, with those that have arrived.
    descriptions: Mutex<BTreeMap<(ContainerId, DatanodeId), Option<ReplicaDescription>>>,
    /// The stream of each datanode whose full report has been examined.
    examined: Mutex<BTreeMap<DatanodeId, u64>>,
    /// The containers that their last examination left without a record. All of them are in the replica map.
    inconclusive: Mutex<BTreeMap<ContainerId, Inconclusive>>,
}

/// Whether a container that an examination left without a record needs another one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inconclusive {
    /// A replica could still gain blocks that identify the container, or its description is missing.
    Pending,
    /// All replicas were closed and described.
    Closed,
}

impl Adoptions {
    /// Queues a container that was reported without a record.
    pub fn add_unrecorded(&self, id: ContainerId) {
        self.unrecorded.lock().insert(id);
    }

    /// Stores those descriptions from a datanode that were requested.
    pub fn receive(&self, node: DatanodeId, descriptions: Vec<ReplicaDescription>) {
        for description in descriptions {
            let mut requested = self.descriptions.lock();
            if let Some(slot) = ContainerId::new(description.container).and_then(|id| requested.get_mut(&(id, node))) {
                *slot = Some(description);
            }
        }
    }

    /// Returns whether the containers that a datanode reported on this stream have been adopted.
    pub fn is_examined(&self, node: DatanodeId, stream: u64) -> bool {
        self.examined.lock().get(&node) == Some(&stream)
    }

    /// Returns the containers without a record that must be closed and examined again.
    pub fn pending(&self) -> Vec<ContainerId> {
        self.inconclusive.lock().iter().filter(|(_, it)| **it == Inconclusive::Pending).map(|(id, _)| *id).collect()
    }
}

/// Returns whether a container has replicas, and none of them accepts writes.
fn has_only_closed_replicas(scm: &Scm, id: ContainerId) -> bool {
    let seen = scm.observed.lock();
    let mut replicas = seen.replicas.get(id).peekable();
    replicas.peek().is_some() && replicas.all(|(_, it)| !it.is_writable())
}

/// Queues a container for another examination if a disk has returned with a replica that confirms its sole one. Returns
/// whether it did. The caller must then leave the container alone, because a command would raise that replica's epoch.
///
/// ORDER: the caller reads the replicas that it plans with first, so that none of them is missed here.
pub(crate) fn examine_if_confirmed(scm: &Scm, container: &Container) -> bool {
    let Some(mark) = container.mark.as_ref().filter(|mark| mark.sole_replica.is_some()) else { return false };
    let mut holders = replicas_with_epochs(scm, container.id);
    holders.retain(|(replica, _)| !replica.is_placeholder());
    let is_confirmed = container.state < ContainerState::Deleting
        && holders.len() > 1
        && holders.iter().any(|(replica, epoch)| mark.is_second_replica(replica.node, *epoch));
    if is_confirmed {
        scm.adoptions.add_unrecorded(container.id);
    }
    is_confirmed
}

fn replicas_with_epochs(scm: &Scm, id: ContainerId) -> Vec<(ReplicaSummary, u32)> {
    let seen = scm.observed.lock();
    let epochs = seen.replicas.get(id).map(|(_, replica)| replica.epoch());
    observed_replicas(&seen, id, &BTreeSet::new()).into_iter().zip(epochs).collect()
}

/// Returns whether a container stays without a record unless another datanode reports it.
pub(crate) fn is_unadoptable(scm: &Scm, id: ContainerId) -> bool {
    let was_closed = scm.adoptions.inconclusive.lock().get(&id) == Some(&Inconclusive::Closed);
    was_closed && has_only_closed_replicas(scm, id)
}

/// Returns up to `limit` containers for which [`is_unadoptable`] holds.
pub(crate) fn unadoptable(scm: &Scm, limit: usize) -> Vec<ContainerId> {
    let ids: Vec<ContainerId> = scm.adoptions.inconclusive.lock().keys().copied().collect();
    ids.into_iter().filter(|id| is_unadoptable(scm, *id)).take(limit).collect()
}

/// Returns whether a connected datanode has a failed disk, or replicas that have not been examined.
pub(crate) fn may_find_replicas(scm: &Scm) -> bool {
    let seen = scm.observed.lock();
    seen.nodes.iter().filter(|(_, node)| node.stream != 0).any(|(id, node)| {
        let is_examined = node.is_report_current && scm.adoptions.is_examined(id, node.stream);
        !is_examined || node.volumes.iter().any(|volume| volume.failed)
    })
}

/// Deletes containers that have no record, at the request of an admin who has checked that no key needs them.
pub(crate) async fn discard(scm: &Scm, containers: Vec<ContainerId>) -> Result<()> {
    for id in containers {
        tracing::warn!(container = %id, "an admin deletes a container that has no record");
        let Some(holder) = scm.observed.lock().replicas.get(id).next().map(|(node, _)| node) else { continue };
        scm.log.propose(None, Command::Adopt(Box::new(adoption::discard(id, holder, scm.now_ms())))).await?;
        scm.adoptions.inconclusive.lock().remove(&id);
    }
    Ok(())
}

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("container adoption", &scm.env.clock);
    let mut adopter = Adopter { scm, reported: (0, Duration::ZERO), examined_for: (0, 0) };
    task.every(INTERVAL, shutdown, async move || adopter.tick().await).await;
}

struct Adopter {
    scm: Arc<Scm>,
    /// The number of datanodes with a current full report, and the boot time at which it last changed.
    reported: (usize, Duration),
    /// The term and the recovery for which [`Adoptions::examined`] is valid.
    examined_for: (u64, u64),
}

impl Adopter {
    async fn tick(&mut self) -> Result<()> {
        let scm = self.scm.clone();
        let Some(leading) = scm.leadership.even_if_suspended() else { return Ok(()) };
        let recovery = Recovery::read(&scm.log.view()).map_err(storage_error)?;
        if recovery == Recovery::default() {
            return Ok(());
        }
        let streams: BTreeMap<DatanodeId, u64> = {
            let seen = scm.observed.lock();
            seen.nodes.iter().filter(|(_, node)| node.is_report_current).map(|(id, node)| (id, node.stream)).collect()
        };
        if recovery.is_requested {
            return self.accept_once_settled(streams.len()).await;
        }
        let number = TIMELINE.head(&scm.log.view()).map_err(storage_error)?.recovery;
        if self.examined_for != (leading.term, number) {
            self.examined_for = (leading.term, number);
            scm.adoptions.examined.lock().clear();
            scm.adoptions.inconclusive.lock().clear();
        }
        let unrecorded = std::mem::take(&mut *scm.adoptions.unrecorded.lock());
        let mut ids = unrecorded.clone();
        for (node, _) in streams.iter().filter(|(node, stream)| !scm.adoptions.is_examined(**node, **stream)) {
            ids.extend(scm.observed.lock().replicas.up_to(*node, recovery.last_container));
        }
        let context = Context { recovery: number, reported: streams.keys().copied().collect(), now_ms: scm.now_ms() };
        let adopted = self.adopt(leading.term, ids.into_iter().collect(), &context).await;
        if adopted.is_err() {
            scm.adoptions.unrecorded.lock().extend(unrecorded);
        }
        let containers = adopted?;
        scm.adoptions.examined.lock().extend(streams);
        if containers > 0 {
            tracing::info!(containers, "adopted containers from the datanodes' reports");
        }
        if recovery.is_adopting {
            tokio::time::sleep(MARKS_TIME).await;
            scm.log.propose(None, Command::Marks(MarkChange::FinishAdoption)).await?;
            rollback::review(&scm)?;
            tracing::info!("the SCM has recovered and resumes its work");
        }
        Ok(())
    }

    /// Accepts the older state once the OM and the running datanodes have presented their marks.
    async fn accept_once_settled(&mut self, reported: usize) -> Result<()> {
        let now = self.scm.env.clock.boot();
        let is_reporting = self
            .scm
            .observed
            .lock()
            .nodes
            .iter()
            .any(|(_, node)| node.report_progress.is_in_progress() && node.stream != 0);
        if reported != self.reported.0 || is_reporting {
            self.reported = (reported, now);
        }
        if reported > 0 && now.saturating_sub(self.reported.1) >= SETTLE_TIME && self.scm.witnesses.has_heard_from_om()
        {
            rollback::accept_older_state(&self.scm).await?;
        }
        Ok(())
    }

    /// Gives each container the record that its replicas call for. Returns the number of changed records.
    async fn adopt(&self, term: u64, ids: Vec<ContainerId>, context: &Context) -> Result<usize> {
        let mut changed = 0;
        for batch in ids.chunks(BATCH_MAX) {
            self.scm.log.read_barrier().await?;
            let records = container::get_many(&self.scm.log.view(), batch).collect::<ozone_kvstore::Result<Vec<_>>>();
            let records = records.map_err(storage_error)?;
            let unrecorded: Vec<_> = records.iter().filter(|(_, record)| record.is_none()).map(|(id, _)| *id).collect();
            // ORDER: before the descriptions, so that those of closed replicas cover all their blocks.
            let closed: BTreeSet<ContainerId> =
                unrecorded.iter().copied().filter(|id| has_only_closed_replicas(&self.scm, *id)).collect();
            let mut descriptions = self.describe(term, unrecorded, context).await;
            let mut commands = Vec::new();
            for (id, record) in records {
                let found = self.replicas(id, &mut descriptions, context);
                let planned = adoption::plan(id, record.as_ref(), &found, context);
                let mut inconclusive = self.scm.adoptions.inconclusive.lock();
                if record.is_some() || planned.is_some() || found.is_empty() {
                    inconclusive.remove(&id);
                    if let Some(origin) = planned.as_ref().and_then(|planned| planned.origin) {
                        inconclusive.remove(&origin);
                    }
                } else if closed.contains(&id) && found.iter().all(Found::is_described) {
                    inconclusive.insert(id, Inconclusive::Closed);
                } else {
                    inconclusive.insert(id, Inconclusive::Pending);
                }
                commands.extend(planned.map(|it| Command::Adopt(Box::new(it))));
            }
            changed += commands.len();
            // One command per container, because adopting a packed container also changes the records of others.
            let proposals: Vec<_> = commands.into_iter().map(|command| self.scm.log.propose(None, command)).collect();
            join_all(proposals).await.into_iter().collect::<Result<Vec<_>>>()?;
        }
        Ok(changed)
    }

    fn replicas(
        &self,
        id: ContainerId,
        descriptions: &mut BTreeMap<(ContainerId, DatanodeId), Option<ReplicaDescription>>,
        context: &Context,
    ) -> Vec<Found> {
        let to_found = |(replica, epoch): (ReplicaSummary, u32)| Found {
            is_late: self.scm.witnesses.recovery_of(replica.node).is_some_and(|seen| seen < context.recovery),
            description: descriptions.remove(&(id, replica.node)).flatten().unwrap_or_default(),
            replica,
            epoch,
        };
        replicas_with_epochs(&self.scm, id).into_iter().map(to_found).collect()
    }

    /// Requests descriptions of all replicas of `ids`, and waits for them.
    async fn describe(
        &self,
        term: u64,
        ids: Vec<ContainerId>,
        context: &Context,
    ) -> BTreeMap<(ContainerId, DatanodeId), Option<ReplicaDescription>> {
        let scm = &self.scm;
        let descriptions = &self.scm.adoptions.descriptions;
        let mut requests: BTreeMap<DatanodeId, Vec<ContainerId>> = BTreeMap::new();
        for id in ids {
            for (node, replica) in scm.observed.lock().replicas.get(id) {
                if replica.label() != LabelState::Unspecified && context.reported.contains(&node) {
                    requests.entry(node).or_default().push(id);
                }
            }
        }
        for (node, ids) in requests {
            descriptions.lock().extend(ids.iter().map(|id| ((*id, node), None)));
            let containers = ids.iter().map(|id| id.get()).collect();
            // A dropped command ends in the timeout below.
            scm.queues.send(node, term, node_command::Command::Describe(DescribeReplicas { containers }));
        }
        let mut missing = usize::MAX;
        let mut deadline = Duration::ZERO;
        loop {
            let now = scm.env.clock.boot();
            let left = descriptions.lock().values().filter(|description| description.is_none()).count();
            if left < missing {
                missing = left;
                deadline = now + DESCRIBE_TIMEOUT;
            }
            if missing == 0 || now >= deadline {
                break;
            }
            tokio::time::sleep(DESCRIBE_POLL).await;
        }
        let received = std::mem::take(&mut *descriptions.lock());
        scm.adoptions.unrecorded.lock().extend(received.iter().filter(|(_, it)| it.is_none()).map(|((id, _), _)| *id));
        received
    }
}
