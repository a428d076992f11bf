//! Checks the health of containers, and plans the repairs and replica moves that they need.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ozone_common::Result;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_proto::scm::v1::ReplicaState;

use super::reconcile::{MergeTask, observed_replicas};
use super::repair_queue::{CheckBatch, Finding, NodeStates, Placement};
pub(crate) use super::spreading::MoveReason;
use super::spreading::{Spreading, survival};
use crate::leadership::LeaderTerm;
use crate::plan::availability::{Availability, Cause, availability};
use crate::plan::compare::{Comparison, ReplicaSummary, is_writable};
use crate::plan::container_close::elapsed_ms;
use crate::plan::marks;
use crate::plan::outage::Outages;
use crate::plan::placement::Candidate;
use crate::plan::replication::{ContainerHealth, Holder, MissingReplica, RepairPlan, ReplicaStatus, plan};
use crate::plan::spread::FailureDomain;
use crate::plan::tolerance::Weakest;
use crate::scm::{ObservedState, RepairSettings, Scm, storage_error};
use crate::status::CheckBasis;
use crate::status::progress::RepairProgress;
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::operational_state::{self, OperationalState};

/// LIMIT: maximum number of move candidates that one check returns.
const MOVE_CANDIDATES_MAX: usize = 100;
/// A move is abandoned if the new replica differs from the original for this long. Until then it is told to catch up.
pub(super) const MOVE_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum time that a misplaced container stays open. Its writers may be unable to reach the better datanodes, and
/// would then open a new one after each check.
const MISPLACED_OPEN_MIN_MS: u64 = 10_000;

/// The health of all containers, each as of its last check.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthReport {
    /// Containers by health. OPEN and CLOSING ones count only if they are not HEALTHY.
    pub counts: BTreeMap<ContainerHealth, u64>,
    /// OPEN and CLOSING containers among `counts`.
    pub unclosed: u64,
    /// Containers that have only placeholder replicas, and never had a reported block.
    pub unused: u64,
    /// The size of one replica of each UNDER_REPLICATED container, in total.
    pub under_replicated_bytes: u64,
    /// Containers that are not HEALTHY, by cause.
    pub causes: BTreeMap<Cause, u64>,
    /// Number of containers that have changed since their last check.
    pub unchecked: u64,
    /// The least healthy containers, each with its number of readable replicas.
    pub worst: Vec<(ContainerId, ContainerHealth, usize, Option<Cause>)>,
    /// Number of replication tasks in flight.
    pub replicating: usize,
    /// Number of containers with too many replicas in one failure domain, or with replicas on the wrong media.
    pub misplaced: u64,
    /// The size of their replicas that must move.
    pub misplaced_bytes: u64,
    /// The highest `misplaced_bytes` since no container was misplaced.
    pub misplaced_peak: u64,
    /// What the containers with data survive.
    pub weakest: Option<Weakest>,
    /// Replicas that are being moved.
    pub moving: Moves,
    /// For each datanode that is leaving service, the containers that still need it.
    pub blocking: BTreeMap<DatanodeId, BlockingContainers>,
    /// For each such datanode, the highest container count and bytes that `blocking` has had since the request.
    pub peak_blocking: BTreeMap<DatanodeId, (u64, u64)>,
    /// Consecutive replication failures of the containers in `worst` and in [`BlockingContainers::examples`].
    pub failing: BTreeMap<ContainerId, u32>,
    /// Whether all containers have been checked since the last change that affects all of them.
    pub is_complete: bool,
    /// Number and bytes of the replicas that the container balancer has moved since this member became the leader.
    pub moved: (u64, u64),
    /// The state that the check was based on. `None` until this member has checked as the leader.
    pub basis: Option<CheckBasis>,
    pub progress: RepairProgress,
    pub outages: Outages,
}

impl HealthReport {
    /// Returns the number of containers with the given health.
    pub fn count(&self, health: ContainerHealth) -> u64 {
        self.counts.get(&health).copied().unwrap_or(0)
    }

    /// Returns the number of containers that are not HEALTHY for this cause.
    pub fn caused_by(&self, cause: Cause) -> u64 {
        self.causes.get(&cause).copied().unwrap_or(0)
    }

    /// Returns one line for each kind of problem, for the readiness response.
    pub fn warnings(&self) -> Vec<String> {
        let kinds = [
            (ContainerHealth::Missing, "their data cannot be read"),
            (ContainerHealth::Unhealthy, "some of their blocks may be lost"),
            (ContainerHealth::UnderReplicated, "they have too few live, complete replicas"),
        ];
        let line = |(health, meaning): (ContainerHealth, &str)| {
            let count = self.count(health);
            let name = health.name();
            (count > 0).then(|| format!("{name} containers: {count}; {meaning}; see `ozone admin container report`"))
        };
        kinds.into_iter().filter_map(line).collect()
    }
}

/// The containers that block a datanode from leaving service.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockingContainers {
    pub containers: u64,
    pub bytes: u64,
    /// A limited sample of the containers.
    pub examples: Vec<ContainerId>,
}

/// The findings and planned actions of one check.
#[derive(Default)]
pub(super) struct CheckResult {
    /// Containers that are not healthy or that block a datanode from leaving service.
    pub findings: Vec<(ContainerId, Finding)>,
    /// The last container of this step of the full pass ([`CheckBatch::pass_step`]); `None` if the pass is complete.
    pub end: Option<u64>,
    /// Number of CLOSED containers in this step.
    pub closed: u64,
    /// The placement of the containers in this step, and the survival of all checked containers.
    pub placement: Placement,
    /// New member lists, each with the epoch at which it was planned.
    pub members: Vec<(ContainerId, u32, Vec<DatanodeId>)>,
    pub remove: Vec<(DatanodeId, ContainerId)>,
    pub replicate: Vec<RepairTask>,
    pub close: Vec<ContainerId>,
    pub merges: Vec<MergeTask>,
    /// Marks to store: the container, its current mark and its new mark.
    pub marks: Vec<(ContainerId, Option<Mark>, Mark)>,
    /// Containers for the closer to check. Either they look empty, so their last block may have been deleted, or they
    /// are DELETING or DELETED and still have replicas, for example on a datanode that came back.
    pub for_closer: Vec<ContainerId>,
    /// Total number of replicas that should be moved.
    pub move_candidate_count: u64,
    /// A random sample of those replicas, each with the reason and its current datanode.
    pub move_candidates: Vec<(MoveReason, DatanodeId, RepairTask)>,
    /// The moves in progress that continue.
    pub moving: Moves,
}

/// The observed state of one container.
#[derive(Clone, Copy)]
struct ContainerView<'a> {
    comparison: Comparison<'a>,
    holders: &'a [Holder],
    /// Bytes of its largest replica.
    used: u64,
}

/// The health of a closed container as admins see it.
#[derive(Clone, Copy)]
struct ReportedHealth {
    health: ContainerHealth,
    cause: Option<Cause>,
    /// Replicas that can be read now.
    live: usize,
}

/// A replica that is being moved to another datanode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub reason: MoveReason,
    pub from: DatanodeId,
    pub to: DatanodeId,
    pub bytes: u64,
    /// When the new replica was first seen to differ from the original, on the boot clock.
    pub differs_since: Option<Duration>,
}

/// The moves in progress. Only one replica of a container moves at a time.
pub(crate) type Moves = BTreeMap<ContainerId, Move>;

/// A container that needs new replicas, or that has a replica to move.
pub(super) struct RepairTask {
    pub container: Container,
    pub holders: Vec<Holder>,
    pub missing: Vec<MissingReplica>,
    /// A datanode whose replica is catching up, which is cheaper than creating a new replica.
    pub catching_up: Option<DatanodeId>,
    /// Datanodes whose replica may hold unique data and must not be overwritten by a new replica.
    pub protected: Vec<DatanodeId>,
    pub readable: usize,
    pub spare: usize,
    pub used: u64,
}

/// The cluster state that a check needs besides the containers.
pub(super) struct ClusterView {
    now: Duration,
    pub node_states: NodeStates,
    /// The failure domain of each datanode that has registered with this process.
    domains: HashMap<DatanodeId, FailureDomain>,
    spreading: Spreading,
    /// The balancer's threshold, if it runs.
    threshold: Option<f64>,
    /// Datanodes that are disconnected or have not completed a full report on their current stream. Their reports may
    /// be outdated, so no replica is removed in reliance on them.
    unresponsive: BTreeSet<DatanodeId>,
    /// Replicas that are being moved.
    pub moving: Moves,
    /// Replicas that are being removed, and therefore no longer count.
    pub removing: BTreeSet<(ContainerId, DatanodeId)>,
    /// Containers whose replicas needed a merge at the previous check.
    pub differed: BTreeSet<ContainerId>,
    /// Whether delete transactions are in flight.
    is_deleting: bool,
}

impl ClusterView {
    pub fn new(
        scm: &Scm,
        leading: LeaderTerm,
        now: Duration,
        settings: RepairSettings,
        candidates: &[Candidate],
    ) -> Result<Self> {
        let domains = scm.observed.lock().nodes.iter().map(|(id, node)| (id, node.failure_domain)).collect();
        let mut reported_or_lost = scm.dead_datanodes(leading, now)?;
        reported_or_lost
            .extend(scm.observed.lock().nodes.iter().filter(|(_, node)| node.has_full_report).map(|(id, _)| id));
        let unresponsive =
            scm.observed.lock().nodes.iter().filter(|(_, node)| !node.is_report_current).map(|(id, _)| id).collect();
        let operational_states = operational_state::all(&scm.log.view()).map_err(storage_error)?.into_iter().collect();
        Ok(Self {
            now,
            node_states: NodeStates { reported_or_lost, operational_states, stale: scm.stale_datanodes(now)? },
            domains,
            spreading: Spreading::new(candidates.to_vec(), scm.config.min_free_space.get()),
            threshold: settings.balancer_enabled.then_some(settings.threshold),
            unresponsive,
            moving: Moves::new(),
            removing: BTreeSet::new(),
            differed: BTreeSet::new(),
            is_deleting: scm.deletes.lock().in_flight() > 0,
        })
    }

    fn operational_state(&self, node: &DatanodeId) -> OperationalState {
        self.node_states.operational_states.get(node).copied().unwrap_or_default()
    }

    /// Returns what a container survives now, if clients may read data from it.
    fn survival(&self, view: ContainerView<'_>) -> Option<Weakest> {
        let container = view.comparison.container;
        let replicas = view.comparison.replicas;
        // Until a packed container is closed, its source has the blocks.
        let is_being_packed = container.state < ContainerState::Closed
            && matches!(container.replication.redundancy, Redundancy::EcPacked(_));
        let is_emptied = replicas.iter().all(|it| it.blocks == 0) && replicas.iter().any(|it| !it.is_placeholder());
        let has_data = container.may_have_blocks() && !is_being_packed && !is_emptied;
        let survives = || survival(container, view.holders, &self.node_states.stale, &self.domains);
        has_data.then(|| Weakest::new(container.id, container.replication, survives()))
    }
}

/// Checks a batch of containers. Blocks on disk I/O.
pub(super) fn check_containers(scm: &Scm, cluster: &ClusterView, batch: &CheckBatch) -> Result<CheckResult> {
    let view = scm.log.view();
    let mut result = CheckResult::default();
    let mut last = batch.pass_cursor;
    for (remaining, container) in
        (0..batch.pass_step).rev().zip(container::scan(&view, batch.pass_cursor).map_err(storage_error)?)
    {
        let container = container.map_err(storage_error)?;
        last = container.id.get();
        result.end = (remaining == 0).then_some(last);
        result.closed += u64::from(container.state == ContainerState::Closed);
        let placement = result.check(scm, cluster, container);
        result.placement.add(placement);
    }
    let was_in_pass = |id: &ContainerId| id.get() > batch.pass_cursor && (result.end.is_none() || id.get() <= last);
    let others: Vec<ContainerId> = batch.ids.iter().filter(|id| !was_in_pass(id)).copied().collect();
    for container in container::get_many(&view, &others) {
        if let (_, Some(container)) = container.map_err(storage_error)? {
            let weakest = result.check(scm, cluster, container).weakest.map(Weakest::uncounted);
            result.placement.add(Placement { weakest, ..Placement::default() });
        }
    }
    Ok(result)
}

/// Advances a move. Once the new replica exists and is identical to the original, its datanode replaces the source as a
/// member.
fn advance_move(
    result: &mut CheckResult,
    moved: Move,
    ContainerView { comparison, holders, .. }: ContainerView<'_>,
    planned: &mut RepairPlan,
    now: Duration,
) {
    let container = comparison.container;
    let Move { from, to, .. } = moved;
    if !container.has_member(from) || container.has_member(to) {
        return;
    }
    let is_same_shard =
        |holder: &&Holder| container.replication.scheme().is_none() || holder.position == container.replica_index(from);
    let holders_on = |node: DatanodeId| holders.iter().filter(move |holder| holder.node == node);
    let original = holders_on(from).find_map(Holder::healthy_digest);
    let copy = holders_on(to).filter(is_same_shard).find_map(Holder::healthy_digest);
    if copy.is_some() && copy == original {
        let replace = |node: &DatanodeId| if *node == from { to } else { *node };
        planned.new_members = Some(container.members.iter().map(replace).collect());
        planned.remove.clear();
        return;
    }
    // Only the members know of deletes that completed during the copy. If each member were replaced in turn by a
    // replica that has not caught up, those deletes would be lost.
    let differs_since = copy.map(|_| moved.differs_since.unwrap_or(now));
    if differs_since.is_some_and(|since| now.saturating_sub(since) >= MOVE_CATCH_UP_TIMEOUT) {
        return;
    }
    if copy.is_some() {
        result.merges.extend(MergeTask::for_replica(comparison, to));
    }
    // The move's target is not an excess replica.
    planned.remove.retain(|node| *node != to);
    result.moving.insert(container.id, Move { differs_since, ..moved });
}

impl CheckResult {
    /// Checks one container and records its planned actions.
    fn check(&mut self, scm: &Scm, cluster: &ClusterView, container: Container) -> Placement {
        if container.state >= ContainerState::Deleting {
            if scm.observed.lock().replicas.get(container.id).next().is_some() {
                self.for_closer.push(container.id);
            }
            return Placement::default();
        }
        // ORDER: read both under one lock, or the plan could remove a replica that the comparison has not seen.
        let seen = scm.observed.lock();
        let (holders, used) = holders_in(&seen, &container, cluster);
        let replicas = observed_replicas(&seen, container.id, &cluster.node_states.stale);
        drop(seen);
        if super::adopter::examine_if_confirmed(scm, &container) {
            return Placement::default();
        }
        let comparison = Comparison { container: &container, replicas: &replicas };
        let view = ContainerView { comparison, holders: &holders, used };
        let misplaced = match container.members.len() == container.replication.replicas() {
            true => cluster.spreading.misplaced(container.replication, &container.members),
            false => Vec::new(),
        };
        let weakest = cluster.survival(view);
        let moves = weakest.map_or(0, |_| misplaced.len() as u64);
        let placement = Placement { misplaced: moves.min(1), misplaced_bytes: moves * used, weakest };
        if container.state < ContainerState::Closed {
            self.record_unclosed(cluster, view);
            // Only closed containers move. Closing also ends the grants that were made before hosts joined.
            if container.state == ContainerState::Open
                && !matches!(container.replication.redundancy, Redundancy::EcPacked(_))
                && elapsed_ms(container.opened_ms, scm.now_ms()) >= MISPLACED_OPEN_MIN_MS
                && (!misplaced.is_empty() || used > 0 && cluster.spreading.can_relieve(&container, used))
            {
                self.close.push(container.id);
            }
            return placement;
        }
        // The closer's periodic review skips CLOSED containers, so this check triggers its retries.
        let has_only_placeholders = !replicas.is_empty() && replicas.iter().all(ReplicaSummary::is_placeholder);
        if used == 0 || has_only_placeholders || replicas.iter().any(|it| is_writable(it.state)) {
            self.for_closer.push(container.id);
        }
        if has_only_placeholders {
            self.record_placeholders_only(cluster, view);
            return placement;
        }
        let mut planned = plan(&container, &holders);
        let reported = self.compare(cluster, view, &mut planned);
        if planned.health > ContainerHealth::UnderReplicated && planned.new_members.is_none() {
            match cluster.moving.get(&container.id) {
                Some(moved) => advance_move(self, *moved, view, &mut planned, cluster.now),
                None if planned.health == ContainerHealth::Healthy => {
                    let overutilized = || cluster.spreading.overutilized(&container, cluster.threshold?);
                    let balancing = || overutilized().map(|node| (MoveReason::Overutilized, node));
                    let overfilled =
                        cluster.spreading.overfilled(&container).map(|node| (MoveReason::Overfilled, node));
                    for candidate in overfilled.chain(misplaced.first().copied().or_else(balancing)) {
                        self.add_move_candidate(candidate, &container, &holders, used, |n| scm.env.rng.below(n));
                    }
                }
                None if !misplaced.is_empty() => {
                    if let Some((from, to)) = cluster.spreading.better_copy(&container, &holders) {
                        let moved = Move { reason: MoveReason::Misplaced, from, to, bytes: used, differs_since: None };
                        advance_move(self, moved, view, &mut planned, cluster.now);
                    }
                }
                None => {}
            }
        }
        self.record_plan(cluster, view, planned, reported);
        placement
    }

    /// Compares the replicas with each other and with the mark, adjusts the plan, and requests merges.
    fn compare(&mut self, cluster: &ClusterView, view: ContainerView<'_>, planned: &mut RepairPlan) -> ReportedHealth {
        let ContainerView { comparison, holders, .. } = view;
        let container = comparison.container;
        comparison.protect_uncovered(planned);
        let is_awaited =
            |holder: &Holder| container.has_member(holder.node) && holder.replica == ReplicaStatus::Awaited;
        let awaits_member = holders.iter().any(is_awaited);
        let mut review = marks::review(comparison, awaits_member);
        if review.rolled_back && container.replication.scheme().is_some() {
            // If another datanode returns, the remaining shards of a lost block may be enough to rebuild it.
            planned.remove.clear();
            planned.missing.iter_mut().for_each(|missing| missing.overwrite_on = None);
        }
        let is_usable = |replica: &&ReplicaSummary| !cluster.removing.contains(&(container.id, replica.node));
        if planned.health <= ContainerHealth::Unhealthy
            && planned.new_members.is_none()
            && let Some(survivor) = comparison.best_survivor().filter(is_usable)
        {
            planned.new_members = Some(container.members.iter().copied().chain([survivor.node]).collect());
            if planned.health == ContainerHealth::Missing {
                review.update = marks::for_survivor(comparison, survivor).or(review.update);
            }
        }
        self.marks.extend(review.update.take().map(|mark| (container.id, container.mark.clone(), mark)));

        let mut targets = comparison.merge_targets();
        // A replica that was dropped from a write, or rolled back to when it was open, only has to catch up.
        let may_return = |replica: &&ReplicaSummary| {
            let is_open = is_writable(replica.state);
            let is_former = !container.has_member(replica.node) && container.replication.scheme().is_none();
            (is_open && (is_former || container.has_member(replica.node)) || is_former && replica.is_healthy())
                && !replica.is_placeholder()
                && !cluster.node_states.stale.contains(&replica.node)
                && cluster.operational_state(&replica.node) == OperationalState::InService
        };
        let returning = || {
            let needs_replica = !planned.missing.is_empty() && comparison.healthy_members().next().is_some();
            comparison.replicas.iter().filter(move |_| needs_replica).filter(may_return).filter(is_usable)
        };
        let closed = returning().filter(|replica| replica.is_healthy() && replica.is_current);
        targets.extend(closed.take(planned.missing.len()).map(|replica| replica.node));
        planned.catch_up = returning().next().map(|replica| replica.node);
        self.merges.extend(targets.into_iter().filter_map(|node| MergeTask::for_replica(comparison, node)));

        let fewest = comparison.healthy_members().map(|member| member.blocks).min();
        let holds_more = |replica: &ReplicaSummary| {
            container.has_member(replica.node) && replica.digest.is_some() || Some(replica.blocks) > fewest
        };
        let differ = comparison.members_differ() || fewest.is_some() && comparison.uncovered().any(holds_more);
        // Deletes reach the members one after another, so the first difference seen during deletes is not reported.
        let differ = differ && (!cluster.is_deleting || cluster.differed.contains(&container.id));
        let available = availability(container, holders, &cluster.node_states.stale);
        let is_empty = !container.may_have_blocks() && comparison.replicas.iter().all(|replica| replica.blocks == 0);
        let (health, cause) = match () {
            () if review.rolled_back && awaits_member => (ContainerHealth::UnderReplicated, Some(Cause::RolledBack)),
            () if review.rolled_back && fewest.unwrap_or(0) == 0 && container.may_have_blocks() => {
                (ContainerHealth::Missing, Some(Cause::RolledBack))
            }
            () if review.rolled_back => (ContainerHealth::Unhealthy, Some(Cause::RolledBack)),
            () if differ => (ContainerHealth::UnderReplicated, Some(Cause::ReplicasDiffer)),
            () if available.has_stale_member && !is_empty => (ContainerHealth::Healthy, Some(Cause::DatanodeDown)),
            () => (ContainerHealth::Healthy, None),
        };
        let health = match health.min(planned.health) {
            ContainerHealth::Missing if is_empty && !review.rolled_back => ContainerHealth::Healthy,
            health if available.has_stale_member && !is_empty => health.min(available.health),
            health => health,
        };
        ReportedHealth { health, cause, live: available.live.min(planned.healthy_replicas) }
    }

    /// Records the health of an OPEN or CLOSING container. The container must close before a member can leave service.
    fn record_unclosed(&mut self, cluster: &ClusterView, view: ContainerView<'_>) {
        let container = view.comparison.container;
        let leaving =
            container.members.iter().filter(|node| cluster.operational_state(node) != OperationalState::InService);
        let needed_nodes: Vec<DatanodeId> = leaving.copied().collect();
        if !needed_nodes.is_empty() && container.state == ContainerState::Open {
            self.close.push(container.id);
        }
        let update = marks::review(view.comparison, true).update;
        self.marks.extend(update.map(|mark| (container.id, container.mark.clone(), mark)));
        let available = availability(container, view.holders, &cluster.node_states.stale);
        // A packed container is not read before it is closed, because its source still has the blocks.
        let is_read =
            container.may_have_blocks() && !matches!(container.replication.redundancy, Redundancy::EcPacked(_));
        let health = Some(available.health).filter(|health| is_read && *health != ContainerHealth::Healthy);
        self.record_unrepairable(view, health, available, needed_nodes);
    }

    /// Records a container that has only placeholder replicas. A member that has not reported may still have its
    /// blocks.
    fn record_placeholders_only(&mut self, cluster: &ClusterView, view: ContainerView<'_>) {
        let container = view.comparison.container;
        let is_awaited = |node: &&DatanodeId| {
            let is_in_maintenance = matches!(cluster.operational_state(node), OperationalState::InMaintenance(_));
            view.comparison.replica_on(**node).is_none()
                && (is_in_maintenance || !cluster.node_states.reported_or_lost.contains(*node))
        };
        let awaited: Vec<DatanodeId> = container.members.iter().filter(is_awaited).copied().collect();
        let is_unreadable = awaited.iter().all(|node| cluster.node_states.stale.contains(node));
        let health = (is_unreadable && container.may_have_blocks()).then_some(ContainerHealth::Missing);
        let available =
            Availability { health: ContainerHealth::Missing, live: 0, has_stale_member: !awaited.is_empty() };
        let is_leaving = |node: &DatanodeId| {
            cluster.operational_state(node) != OperationalState::InService
                && !cluster.node_states.reported_or_lost.contains(node)
        };
        self.record_unrepairable(view, health, available, awaited.into_iter().filter(is_leaving).collect());
    }

    /// Records a container that cannot be repaired now. `needed_nodes` cannot leave service until that changes.
    fn record_unrepairable(
        &mut self,
        view: ContainerView<'_>,
        health: Option<ContainerHealth>,
        available: Availability,
        needed_nodes: Vec<DatanodeId>,
    ) {
        let container = view.comparison.container;
        let is_closed = container.state == ContainerState::Closed;
        let is_unused = is_closed && !container.may_have_blocks() && !available.has_stale_member;
        if health.is_some() || is_unused || !needed_nodes.is_empty() {
            let finding = Finding {
                health,
                is_unused,
                cause: available.has_stale_member.then_some(Cause::DatanodeDown),
                is_closed,
                readable: available.live,
                spare: container.replication.replicas(),
                needed_nodes,
                bytes: view.used,
            };
            self.findings.push((container.id, finding));
        }
    }

    fn add_move_candidate(
        &mut self,
        (reason, from): (MoveReason, DatanodeId),
        container: &Container,
        holders: &[Holder],
        used: u64,
        random_below: impl Fn(u64) -> u64,
    ) {
        self.move_candidate_count += 1;
        // Keep a uniform random sample (reservoir sampling), because the first candidates may have no possible target.
        let index = match self.move_candidates.len() {
            MOVE_CANDIDATES_MAX => random_below(self.move_candidate_count) as usize,
            count => count,
        };
        if index >= MOVE_CANDIDATES_MAX {
            return;
        }
        let container = container.clone();
        let holders = holders.to_vec();
        let missing = Vec::new();
        let catching_up = None;
        let readable = 0;
        let spare = 0;
        let candidate = (
            reason,
            from,
            RepairTask { container, holders, missing, catching_up, protected: Vec::new(), readable, spare, used },
        );
        match self.move_candidates.get_mut(index) {
            Some(other) => *other = candidate,
            None => self.move_candidates.push(candidate),
        }
    }

    fn record_plan(
        &mut self,
        cluster: &ClusterView,
        view: ContainerView<'_>,
        planned: RepairPlan,
        reported: ReportedHealth,
    ) {
        let ContainerView { comparison, holders, used } = view;
        let container = comparison.container;
        let RepairPlan { healthy_replicas: sound, missing, catch_up: update, new_members: members, remove, .. } =
            planned;
        let is_empty = planned.health == ContainerHealth::Missing && reported.health == ContainerHealth::Healthy;
        let is_needed = |holder: &&Holder| match holder.operation {
            OperationalState::Decommissioning if container.has_member(holder.node) => !is_empty,
            // A former member may hold the only copy of some blocks.
            OperationalState::Decommissioning => {
                planned.health != ContainerHealth::Unhealthy && !comparison.is_covered(holder.node)
            }
            OperationalState::EnteringMaintenance(_) if container.has_member(holder.node) => {
                !missing.is_empty() || members.is_some() || reported.cause == Some(Cause::ReplicasDiffer)
            }
            _ => false,
        };
        let needed_nodes: Vec<DatanodeId> = holders.iter().filter(is_needed).map(|holder| holder.node).collect();
        let spare = match planned.health {
            ContainerHealth::Missing => container.replication.replicas(),
            _ => sound.saturating_sub(container.replication.readable_from()),
        };
        let ReportedHealth { health, cause, live } = reported;
        if health != ContainerHealth::Healthy || !needed_nodes.is_empty() {
            let health = Some(health);
            let is_closed = true;
            self.findings.push((
                container.id,
                Finding {
                    health,
                    is_unused: false,
                    cause,
                    is_closed,
                    readable: live,
                    spare,
                    needed_nodes,
                    bytes: used,
                },
            ));
        }
        self.remove.extend(remove.into_iter().map(|node| (node, container.id)));
        if let Some(members) = members {
            self.members.push((container.id, container.epoch, members));
        } else if !missing.is_empty() {
            let is_protected = |replica: &&ReplicaSummary| {
                !cluster.removing.contains(&(container.id, replica.node)) && !comparison.is_covered(replica.node)
            };
            let protected = comparison.replicas.iter().filter(is_protected).map(|replica| replica.node).collect();
            let container = container.clone();
            let holders = holders.to_vec();
            self.replicate.push(RepairTask {
                container,
                holders,
                missing,
                catching_up: update,
                protected,
                readable: sound,
                spare,
                used,
            });
        }
    }
}

/// Returns whether all reported replicas of a container are placeholders. An offline disk may still have the data, so
/// the placeholders must not be replicated: the new replicas would make the container look legitimately empty.
pub(super) fn has_only_placeholders(scm: &Scm, container: &Container) -> bool {
    let seen = scm.observed.lock();
    let mut replicas = seen.replicas.get(container.id).peekable();
    replicas.peek().is_some() && replicas.all(|(_, replica)| replica.is_placeholder())
}

/// Returns the datanodes that hold or should hold a replica of a container, and the bytes of its largest replica.
pub(super) fn holders(scm: &Scm, container: &Container, cluster: &ClusterView) -> (Vec<Holder>, u64) {
    holders_in(&scm.observed.lock(), container, cluster)
}

fn holders_in(seen: &ObservedState, container: &Container, cluster: &ClusterView) -> (Vec<Holder>, u64) {
    let mut used = 0;
    let mut holders: Vec<Holder> = Vec::with_capacity(4);
    let was_written = seen.replicas.get(container.id).any(|(_, replica)| replica.blocks() > 0);
    for (node, replica) in seen.replicas.get(container.id) {
        used = used.max(replica.used);
        let place = replica.position();
        let state = match replica.is_placeholder() {
            _ if cluster.unresponsive.contains(&node) => ReplicaStatus::Awaited,
            true if was_written => ReplicaStatus::Lost,
            _ if cluster.removing.contains(&(container.id, node)) => ReplicaStatus::Lost,
            // A packed shard that was rolled back is rebuilt like a corrupt one.
            _ if marks::is_short(container, place, replica.blocks()) => {
                ReplicaStatus::Reported(ReplicaState::Unhealthy, None)
            }
            _ => ReplicaStatus::Reported(replica.state(), replica.digest().copied()),
        };
        holders.push(Holder { node, operation: cluster.operational_state(&node), replica: state, position: place });
    }
    for node in &container.members {
        if holders.iter().any(|holder| holder.node == *node) {
            continue;
        }
        let operation = cluster.operational_state(node);
        let is_in_maintenance = matches!(operation, OperationalState::InMaintenance(_));
        let is_lost = cluster.node_states.reported_or_lost.contains(node) && !is_in_maintenance;
        let replica = if is_lost { ReplicaStatus::Lost } else { ReplicaStatus::Awaited };
        holders.push(Holder { node: *node, operation, replica, position: 0 });
    }
    (holders, used)
}
