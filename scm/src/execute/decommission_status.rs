//! Explains to admins why a repair has not finished, or why a datanode has not finished decommissioning or entering
//! maintenance. The explanation is based on a sample of the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::{Error, Result};

use super::health_check::{ClusterView, HealthReport, has_only_placeholders, holders};
use super::reconcile::observed_replicas;
use crate::leadership::LeaderTerm;
use crate::plan::compare::Comparison;
use crate::plan::decommission::{WaitContext, WaitReason, wait_reason};
use crate::plan::placement::Candidate;
use crate::plan::replication::{ContainerHealth, ReplicaStatus};
use crate::scm::{RepairSettings, Scm, storage_error};
use crate::tables::container;
use crate::tables::operational_state::{self, OperationalState};

/// LIMIT: maximum number of containers, and of datanodes, to list for each reason.
const LISTED_MAX: usize = 10;

/// The containers that block a datanode for the same reason.
#[derive(Clone, Default, Debug)]
pub(crate) struct BlockerGroup {
    /// Number of such containers in the sample. Zero if the reason applies to all containers.
    pub containers: u32,
    pub bytes: u64,
    /// A few of the containers, as examples.
    pub examples: Vec<ContainerId>,
    /// A few of the datanodes that must report first.
    pub awaited_nodes: BTreeSet<DatanodeId>,
}

/// The blockers of one datanode by reason, the most severe first.
pub(crate) type Blockers = BTreeMap<WaitReason, BlockerGroup>;

/// Returns the blockers of every datanode that is decommissioning or entering maintenance.
pub(crate) async fn blockers(scm: &Arc<Scm>) -> Result<BTreeMap<DatanodeId, Blockers>> {
    let Some(leading) = scm.leadership.current() else { return Ok(BTreeMap::new()) };
    let settings = scm.repair_settings().await?;
    let scm = scm.clone();
    let task = tokio::task::spawn_blocking(move || {
        let report = scm.replication_report.lock().clone();
        find_blockers(&scm, leading, settings, &report)
    });
    task.await.map_err(|error| Error::internal(format!("failed to compute the decommission status: {error}")))?
}

/// Returns what the repair of the least healthy under-replicated containers is waiting for.
pub(crate) async fn repair_blockers(scm: &Arc<Scm>) -> Result<Blockers> {
    let Some(leading) = scm.leadership.current() else { return Ok(Blockers::new()) };
    let settings = scm.repair_settings().await?;
    let scm = scm.clone();
    let task = tokio::task::spawn_blocking(move || -> Result<Blockers> {
        let report = scm.replication_report.lock().clone();
        let degraded = report.worst.iter().filter(|(_, health, ..)| *health == ContainerHealth::UnderReplicated);
        let degraded = degraded.map(|(id, ..)| *id).collect::<Vec<_>>();
        let mut blockers = Blockers::new();
        Explainer::new(&scm, leading, settings, &report)?.explain(&degraded, None, &mut blockers)?;
        Ok(blockers)
    });
    task.await.map_err(|error| Error::internal(format!("failed to compute the repair status: {error}")))?
}

fn find_blockers(
    scm: &Scm,
    leading: LeaderTerm,
    settings: RepairSettings,
    report: &HealthReport,
) -> Result<BTreeMap<DatanodeId, Blockers>> {
    let explainer = Explainer::new(scm, leading, settings, report)?;
    let in_safe_mode = scm.observed.lock().safe_mode.is_on();
    let mut by_node = BTreeMap::new();
    for (node, operation) in operational_state::all(&scm.log.view()).map_err(storage_error)? {
        if !matches!(operation, OperationalState::Decommissioning | OperationalState::EnteringMaintenance(_)) {
            continue;
        }
        let mut blockers = Blockers::new();
        let blocking = report.blocking.get(&node);
        if in_safe_mode {
            blockers.insert(WaitReason::SafeMode, BlockerGroup::default());
        } else if blocking.is_none() || !report.is_complete {
            blockers.insert(WaitReason::Counting, BlockerGroup::default());
        }
        explainer.explain(blocking.map_or(&[][..], |blocking| &blocking.examples[..]), Some(node), &mut blockers)?;
        by_node.insert(node, blockers);
    }
    Ok(by_node)
}

/// The cluster state from which the wait of a container is explained.
struct Explainer<'a> {
    scm: &'a Scm,
    report: &'a HealthReport,
    repair_enabled: bool,
    candidates: Vec<Candidate>,
    cluster: ClusterView,
    dead: BTreeSet<DatanodeId>,
}

impl<'a> Explainer<'a> {
    fn new(scm: &'a Scm, leading: LeaderTerm, settings: RepairSettings, report: &'a HealthReport) -> Result<Self> {
        let candidates = scm.candidates(&[])?;
        let cluster = ClusterView::new(scm, leading, scm.env.clock.boot(), settings, &candidates)?;
        let dead = scm.dead_datanodes(leading, scm.env.clock.boot())?;
        Ok(Self { scm, report, repair_enabled: settings.repair_enabled, candidates, cluster, dead })
    }

    /// Adds `containers` to `blockers`, each under its reason. `leaving` is the datanode that they block, if any.
    fn explain(&self, containers: &[ContainerId], leaving: Option<DatanodeId>, blockers: &mut Blockers) -> Result<()> {
        let scm = self.scm;
        let Self { report, repair_enabled, candidates, cluster, dead, .. } = self;
        for id in containers {
            let Some(container) = container::get(&scm.log.view(), *id).map_err(storage_error)? else { continue };
            let (mut holders, used) = holders(scm, &container, cluster);
            if has_only_placeholders(scm, &container) {
                // Placeholder replicas hold no data, but a datanode that has not reported yet may have it.
                let reported =
                    holders.iter_mut().filter(|holder| matches!(holder.replica, ReplicaStatus::Reported(..)));
                reported.for_each(|holder| holder.replica = ReplicaStatus::Lost);
            }
            let copying = scm.observed.lock().nodes.iter().any(|(_, node)| node.replicating.contains(id));
            let required_space = used.saturating_add(scm.config.min_free_space.get());
            let usable = candidates.iter().filter(|other| other.healthy && other.capacity > 0);
            let others: Vec<_> = usable.map(|other| (other.id, other.free_space(None) >= required_space)).collect();
            let failures = report.failing.get(id).copied().unwrap_or(0);
            let context = WaitContext {
                repair_enabled: *repair_enabled,
                is_replicating: copying,
                failures,
                targets: &others,
                dead,
                outages: &report.outages,
            };
            let (mut reason, awaited_nodes) = wait_reason(&container, &holders, &context);
            let replicas = observed_replicas(&scm.observed.lock(), *id, &cluster.node_states.stale);
            if reason == WaitReason::UpdatingMembers
                && leaving
                    .is_some_and(|node| !(Comparison { container: &container, replicas: &replicas }).is_covered(node))
            {
                reason = WaitReason::Merging;
            }
            let group = blockers.entry(reason).or_default();
            group.containers += 1;
            group.bytes += used;
            if group.examples.len() < LISTED_MAX {
                group.examples.push(*id);
            }
            group.awaited_nodes.extend(awaited_nodes);
            while group.awaited_nodes.len() > LISTED_MAX {
                group.awaited_nodes.pop_last();
            }
        }
        Ok(())
    }
}
