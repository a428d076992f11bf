//! Checks the health of containers, and plans the repairs and replica moves that they need.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ozone_common::Result;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_proto::scm::v1::ReplicaState;

use super::agenda::{Basis, Finding, Looks};
use super::reconcile::{Behind, observe};
use crate::leading::Leading;
use crate::plan::availability::{Availability, Cause, availability};
use crate::plan::compare::{Comparison, Observed};
use crate::plan::marks;
use crate::plan::placement::{Candidate, mean_fullness};
use crate::plan::replication::{Health, Holder, Known, Missing, Plan, plan};
use crate::plan::spread::{Extent, Place, misplaced};
use crate::scm::{Scm, Seen, Steering, storage};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::operation::{self, Operation};

/// LIMIT: maximum number of move candidates that one check returns.
const WISHES_MAX: usize = 100;
/// A move is abandoned if the new replica differs from the original for this long. Until then it is told to catch up.
pub(super) const DIFFERS_MAX: Duration = Duration::from_secs(60);

/// The health of all containers, each as of its last check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// Containers by health. OPEN and CLOSING ones count only if they are not HEALTHY.
    pub counts: BTreeMap<Health, u64>,
    /// OPEN and CLOSING containers among `counts`.
    pub unclosed: u64,
    /// Containers that are not HEALTHY, by cause.
    pub causes: BTreeMap<Cause, u64>,
    /// Number of containers that have changed since their last check.
    pub to_look_at: u64,
    /// The least healthy containers, each with its number of readable replicas.
    pub worst: Vec<(ContainerId, Health, usize, Option<Cause>)>,
    /// Number of replication tasks in flight.
    pub copying: usize,
    /// Number of containers with too many replicas in one failure domain.
    pub misplaced: u64,
    /// Replicas that are being moved.
    pub moving: Moves,
    /// For each datanode that is leaving service, the containers that still need it.
    pub needed: BTreeMap<DatanodeId, Needed>,
    /// For each such datanode, the highest container count and bytes that `blocking` has had since the request.
    pub at_first: BTreeMap<DatanodeId, (u64, u64)>,
    /// Consecutive replication failures of the containers in [`BlockingContainers::examples`].
    pub failing: BTreeMap<ContainerId, u32>,
    /// Whether all containers have been checked since the last change that affects all of them.
    pub is_whole: bool,
    /// Number and bytes of the replicas that the container balancer has moved since this member became the leader.
    pub moved: (u64, u64),
}

impl Report {
    /// Returns the number of containers with the given health.
    pub fn count(&self, health: Health) -> u64 {
        self.counts.get(&health).copied().unwrap_or(0)
    }

    /// Returns the number of containers that are not HEALTHY for this cause.
    pub fn caused_by(&self, cause: Cause) -> u64 {
        self.causes.get(&cause).copied().unwrap_or(0)
    }

    /// Returns one line for each kind of problem, for the readiness response.
    pub fn warnings(&self) -> Vec<String> {
        let kinds = [
            (Health::Missing, "their data cannot be read"),
            (Health::Unhealthy, "some of their blocks may be lost"),
            (Health::UnderReplicated, "they have too few live, complete replicas"),
        ];
        let line = |(health, meaning): (Health, &str)| {
            let (count, name) = (self.count(health), health.name());
            (count > 0).then(|| format!("{name} containers: {count}; {meaning}; see `ozone admin container report`"))
        };
        kinds.into_iter().filter_map(line).collect()
    }
}

/// The containers that block a datanode from leaving service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Needed {
    pub containers: u64,
    pub bytes: u64,
    /// A limited sample of the containers.
    pub some: Vec<ContainerId>,
}

/// The findings and planned actions of one check.
#[derive(Default)]
pub(super) struct Survey {
    /// Containers that are not healthy or that block a datanode from leaving service.
    pub findings: Vec<(ContainerId, Finding)>,
    /// The last container of this step of the full pass ([`CheckBatch::pass_step`]); `None` if the pass is complete.
    pub end: Option<u64>,
    /// Number of CLOSED containers in this step.
    pub closed: u64,
    /// Number of containers in this step that have too many replicas in one failure domain.
    pub misplaced: u64,
    /// New member lists, each with the epoch at which it was planned.
    pub members: Vec<(ContainerId, u32, Vec<DatanodeId>)>,
    pub remove: Vec<(DatanodeId, ContainerId)>,
    pub copy: Vec<Wanted>,
    pub close: Vec<ContainerId>,
    pub behind: Vec<Behind>,
    /// Marks to store: the container, its current mark and its new mark.
    pub marks: Vec<(ContainerId, Option<Mark>, Mark)>,
    /// Containers for the closer to check. Either they look empty, so their last block may have been deleted, or they
    /// are DELETING or DELETED and still have replicas, for example on a datanode that came back.
    pub settle: Vec<ContainerId>,
    /// Total number of replicas that should be moved.
    pub wishes: u64,
    /// A random sample of those replicas, each with the reason and its current datanode.
    pub moves: Vec<(Reason, DatanodeId, Wanted)>,
    /// The moves in progress that continue.
    pub moving: Moves,
}

/// The observed state of one container.
#[derive(Clone, Copy)]
struct Facts<'a> {
    comparison: Comparison<'a>,
    holders: &'a [Holder],
    /// Bytes of its largest replica.
    used: u64,
}

/// The health of a closed container as admins see it.
#[derive(Clone, Copy)]
struct Verdict {
    health: Health,
    cause: Option<Cause>,
    /// Replicas that can be read now.
    live: usize,
}

/// The reason for moving a replica, in order of decreasing priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reason {
    /// Too many replicas of the container share a failure domain.
    Crowded,
    /// The replica's datanode is fuller than the others.
    Full,
}

/// A replica that is being moved to another datanode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub reason: Reason,
    pub from: DatanodeId,
    pub to: DatanodeId,
    pub bytes: u64,
    /// When the new replica was first seen to differ from the original, on the boot clock.
    pub differs_since: Option<Duration>,
}

/// The moves in progress. Only one replica of a container moves at a time.
pub(crate) type Moves = BTreeMap<ContainerId, Move>;

/// A container that needs new replicas, or that has a replica to move.
pub(super) struct Wanted {
    pub container: Container,
    pub holders: Vec<Holder>,
    pub missing: Vec<Missing>,
    /// A datanode whose replica is catching up, which is cheaper than creating a new replica.
    pub update: Option<DatanodeId>,
    /// Datanodes whose replica may hold unique data and must not be overwritten by a new replica.
    pub kept: Vec<DatanodeId>,
    pub sound: usize,
    pub spare: usize,
    pub used: u64,
}

/// The cluster state that a check needs besides the containers.
pub(super) struct Surroundings {
    now: Duration,
    pub basis: Basis,
    /// The topology location of each datanode that can accept replicas.
    places: HashMap<DatanodeId, Place>,
    extent: Extent,
    /// Datanodes whose utilization is above the balancer's threshold.
    full: BTreeSet<DatanodeId>,
    /// Datanodes that are disconnected or have not completed a full report on their current stream. Their reports may
    /// be outdated, so no replica is removed in reliance on them.
    silent: BTreeSet<DatanodeId>,
    /// Replicas that are being moved.
    pub moving: Moves,
    /// Replicas that are being removed, and therefore no longer count.
    pub removing: BTreeSet<(ContainerId, DatanodeId)>,
    /// Containers whose replicas needed a merge at the previous check.
    pub differed: BTreeSet<ContainerId>,
    /// Whether delete transactions are in flight.
    is_deleting: bool,
}

impl Surroundings {
    pub fn new(
        scm: &Scm,
        leading: Leading,
        now: Duration,
        steering: Steering,
        candidates: &[Candidate],
    ) -> Result<Self> {
        let too_full = mean_fullness(candidates) + steering.threshold;
        let usable = || candidates.iter().filter(|candidate| candidate.healthy);
        let full = usable().filter(|candidate| steering.balances && candidate.fullness() > too_full);
        let mut answered = scm.lost(leading, now)?;
        answered.extend(scm.seen.lock().nodes.iter().filter(|(_, node)| node.reported).map(|(id, _)| id));
        let silent = scm.seen.lock().nodes.iter().filter(|(_, node)| !node.speaks).map(|(id, _)| id).collect();
        let operations = operation::all(&*scm.log.store()).map_err(storage)?.into_iter().collect();
        Ok(Self {
            now,
            basis: Basis { answered, operations, stale: scm.stale(now)? },
            places: usable().map(|candidate| (candidate.id, candidate.place)).collect(),
            extent: Extent::of(&usable().map(|candidate| candidate.place).collect::<Vec<_>>()),
            full: full.map(|candidate| candidate.id).collect(),
            silent,
            moving: Moves::new(),
            removing: BTreeSet::new(),
            differed: BTreeSet::new(),
            is_deleting: scm.deletes.lock().in_flight() > 0,
        })
    }

    fn operation(&self, node: &DatanodeId) -> Operation {
        self.basis.operations.get(node).copied().unwrap_or_default()
    }

    /// Returns a member whose replica should be moved, with the reason.
    fn unwanted(&self, container: &Container) -> Option<(Reason, DatanodeId)> {
        let places = container.members.iter().map(|node| self.places.get(node).copied());
        if let Some(places) = places.collect::<Option<Vec<Place>>>()
            && let Some(at) = misplaced(container.replication, &places, self.extent)
        {
            return Some((Reason::Crowded, container.members[at]));
        }
        container.members.iter().find(|node| self.full.contains(node)).map(|node| (Reason::Full, *node))
    }
}

/// Checks a batch of containers. Blocks on disk I/O.
pub(super) fn survey(scm: &Scm, around: &Surroundings, looks: &Looks) -> Result<Survey> {
    let store = scm.log.store();
    let (mut found, mut last) = (Survey::default(), looks.after);
    for (left, container) in (0..looks.step).rev().zip(container::scan(&*store, looks.after).map_err(storage)?) {
        let container = container.map_err(storage)?;
        last = container.id.get();
        found.end = (left == 0).then_some(last);
        found.closed += u64::from(container.state == ContainerState::Closed);
        let misplaced = found.look_at(scm, around, container);
        found.misplaced += u64::from(misplaced);
    }
    let was_passed = |id: &ContainerId| id.get() > looks.after && (found.end.is_none() || id.get() <= last);
    let others: Vec<ContainerId> = looks.ids.iter().filter(|id| !was_passed(id)).copied().collect();
    for container in container::each(&*store, &others) {
        if let (_, Some(container)) = container.map_err(storage)? {
            found.look_at(scm, around, container);
        }
    }
    Ok(found)
}

/// Advances a move. Once the new replica exists and is identical to the original, its datanode replaces the source as a
/// member.
fn go_on(
    found: &mut Survey,
    moved: Move,
    Facts { comparison, holders, .. }: Facts<'_>,
    planned: &mut Plan,
    now: Duration,
) {
    let container = comparison.container;
    let Move { from, to, .. } = moved;
    if !container.has(from) || container.has(to) {
        return;
    }
    let fits = |holder: &&Holder| container.replication.scheme().is_none() || holder.place == container.place(from);
    let of = |node: DatanodeId| holders.iter().filter(move |holder| holder.node == node);
    let (original, copy) = (of(from).find_map(Holder::sound), of(to).filter(fits).find_map(Holder::sound));
    if copy.is_some() && copy == original {
        let place = |node: &DatanodeId| if *node == from { to } else { *node };
        planned.members = Some(container.members.iter().map(place).collect());
        planned.remove.clear();
        return;
    }
    // Only the members know of deletes that completed during the copy. If each member were replaced in turn by a
    // replica that has not caught up, those deletes would be lost.
    let differs_since = copy.map(|_| moved.differs_since.unwrap_or(now));
    if differs_since.is_some_and(|since| now.saturating_sub(since) >= DIFFERS_MAX) {
        return;
    }
    if copy.is_some() {
        found.behind.extend(Behind::of(comparison, to));
    }
    // The move's target is not an excess replica.
    planned.remove.retain(|node| *node != to);
    found.moving.insert(container.id, Move { differs_since, ..moved });
}

impl Survey {
    /// Checks one container and records its planned actions. Returns true if too many of its replicas are in one
    /// failure domain.
    fn look_at(&mut self, scm: &Scm, around: &Surroundings, container: Container) -> bool {
        if container.state >= ContainerState::Deleting {
            if scm.seen.lock().replicas.get(container.id).next().is_some() {
                self.settle.push(container.id);
            }
            return false;
        }
        // ORDER: read both under one lock, or the plan could remove a replica that the comparison has not seen.
        let seen = scm.seen.lock();
        let (holders, used) = holders_in(&seen, &container, around);
        let replicas = observe(&seen, container.id, &around.basis.stale);
        drop(seen);
        let comparison = Comparison { container: &container, replicas: &replicas };
        let facts = Facts { comparison, holders: &holders, used };
        if container.state < ContainerState::Closed {
            self.note_unclosed(around, facts);
            return false;
        }
        if used == 0 || replicas.iter().all(Observed::is_hollow) && !replicas.is_empty() {
            self.settle.push(container.id);
        }
        if !replicas.is_empty() && replicas.iter().all(Observed::is_hollow) {
            self.note_void(around, facts);
            return false;
        }
        let mut planned = plan(&container, &holders);
        let verdict = self.compare(around, facts, &mut planned);
        let mut is_misplaced = false;
        if planned.health > Health::UnderReplicated && planned.members.is_none() {
            match around.moving.get(&container.id) {
                Some(moved) => go_on(self, *moved, facts, &mut planned, around.now),
                None if planned.health == Health::Healthy => {
                    if let Some(unwanted) = around.unwanted(&container) {
                        is_misplaced = unwanted.0 == Reason::Crowded;
                        self.wish(unwanted, &container, &holders, used, |n| scm.env.rng.below(n));
                    }
                }
                None => {}
            }
        }
        self.note(around, facts, planned, verdict);
        is_misplaced
    }

    /// Compares the replicas with each other and with the mark, adjusts the plan, and requests merges.
    fn compare(&mut self, around: &Surroundings, facts: Facts<'_>, planned: &mut Plan) -> Verdict {
        let Facts { comparison, holders, .. } = facts;
        let container = comparison.container;
        comparison.restrain(planned);
        let is_awaited = |holder: &Holder| container.has(holder.node) && holder.replica == Known::Awaited;
        let awaits_member = holders.iter().any(is_awaited);
        let mut review = marks::review(comparison, awaits_member);
        if review.went_back && container.replication.scheme().is_some() {
            // If another datanode returns, the remaining shards of a lost block may be enough to rebuild it.
            planned.remove.clear();
            planned.missing.iter_mut().for_each(|missing| missing.renew = None);
        }
        let is_usable = |replica: &&Observed| !around.removing.contains(&(container.id, replica.node));
        if planned.health <= Health::Unhealthy
            && planned.members.is_none()
            && let Some(survivor) = comparison.survivor().filter(is_usable)
        {
            planned.members = Some(container.members.iter().copied().chain([survivor.node]).collect());
            if planned.health == Health::Missing {
                review.update = marks::for_survivor(comparison, survivor).or(review.update);
            }
        }
        self.marks.extend(review.update.take().map(|mark| (container.id, container.mark.clone(), mark)));

        let mut targets = comparison.merge_targets();
        // A replica that was dropped from a write, or rolled back to when it was open, only has to catch up.
        let may_return = |replica: &&Observed| {
            let is_open = matches!(replica.state, ReplicaState::Open | ReplicaState::Closing);
            let is_former = !container.has(replica.node) && container.replication.scheme().is_none();
            (is_open && (is_former || container.has(replica.node)) || is_former && replica.is_sound())
                && !replica.is_hollow()
                && !around.basis.stale.contains(&replica.node)
                && around.operation(&replica.node) == Operation::InService
        };
        let returning = || {
            let is_wanted = !planned.missing.is_empty() && comparison.sound_members().next().is_some();
            comparison.replicas.iter().filter(move |_| is_wanted).filter(may_return).filter(is_usable)
        };
        let closed = returning().filter(|replica| replica.is_sound() && replica.is_current);
        targets.extend(closed.take(planned.missing.len()).map(|replica| replica.node));
        planned.update = returning().next().map(|replica| replica.node);
        self.behind.extend(targets.into_iter().filter_map(|node| Behind::of(comparison, node)));

        let fewest = comparison.sound_members().map(|member| member.blocks).min();
        let holds_more = |replica: &Observed| {
            container.has(replica.node) && replica.digest.is_some() || Some(replica.blocks) > fewest
        };
        let differ = comparison.members_differ() || fewest.is_some() && comparison.uncovered().any(holds_more);
        // Deletes reach the members one after another, so the first difference seen during deletes is not reported.
        let differ = differ && (!around.is_deleting || around.differed.contains(&container.id));
        let available = availability(container, holders, &around.basis.stale);
        let is_empty = !container.may_have_blocks() && comparison.replicas.iter().all(|replica| replica.blocks == 0);
        let (health, cause) = match () {
            () if review.went_back && awaits_member => (Health::UnderReplicated, Some(Cause::WentBack)),
            () if review.went_back && fewest.unwrap_or(0) == 0 && container.may_have_blocks() => {
                (Health::Missing, Some(Cause::WentBack))
            }
            () if review.went_back => (Health::Unhealthy, Some(Cause::WentBack)),
            () if differ => (Health::UnderReplicated, Some(Cause::ReplicasDiffer)),
            () if available.has_stale_member && !is_empty => (Health::Healthy, Some(Cause::DatanodeDown)),
            () => (Health::Healthy, None),
        };
        let health = match health.min(planned.health) {
            Health::Missing if is_empty && !review.went_back => Health::Healthy,
            health if available.has_stale_member && !is_empty => health.min(available.health),
            health => health,
        };
        Verdict { health, cause, live: available.live.min(planned.sound) }
    }

    /// Records the health of an OPEN or CLOSING container. The container must close before a member can leave service.
    fn note_unclosed(&mut self, around: &Surroundings, facts: Facts<'_>) {
        let container = facts.comparison.container;
        let leaving = container.members.iter().filter(|node| around.operation(node) != Operation::InService);
        let needs: Vec<DatanodeId> = leaving.copied().collect();
        if !needs.is_empty() && container.state == ContainerState::Open {
            self.close.push(container.id);
        }
        let update = marks::review(facts.comparison, true).update;
        self.marks.extend(update.map(|mark| (container.id, container.mark.clone(), mark)));
        let available = availability(container, facts.holders, &around.basis.stale);
        // A packed container is not read before it is closed, because its source still has the blocks.
        let is_read =
            container.may_have_blocks() && !matches!(container.replication.redundancy, Redundancy::EcPacked(_));
        let health = Some(available.health).filter(|health| is_read && *health != Health::Healthy);
        self.hold(facts, health, available, needs);
    }

    /// Records a container that has only placeholder replicas. A member that has not reported may still have its
    /// blocks.
    fn note_void(&mut self, around: &Surroundings, facts: Facts<'_>) {
        let container = facts.comparison.container;
        let is_awaited = |node: &&DatanodeId| {
            let is_away = matches!(around.operation(node), Operation::InMaintenance(_));
            facts.comparison.of(**node).is_none() && (is_away || !around.basis.answered.contains(*node))
        };
        let awaited: Vec<DatanodeId> = container.members.iter().filter(is_awaited).copied().collect();
        let is_unreadable = awaited.iter().all(|node| around.basis.stale.contains(node));
        let health = (is_unreadable && container.may_have_blocks()).then_some(Health::Missing);
        let available = Availability { health: Health::Missing, live: 0, has_stale_member: !awaited.is_empty() };
        let leaves =
            |node: &DatanodeId| around.operation(node) != Operation::InService && !around.basis.answered.contains(node);
        self.hold(facts, health, available, awaited.into_iter().filter(leaves).collect());
    }

    /// Records a container that cannot be repaired now. `needed_nodes` cannot leave service until that changes.
    fn hold(&mut self, facts: Facts<'_>, health: Option<Health>, available: Availability, needs: Vec<DatanodeId>) {
        let container = facts.comparison.container;
        if health.is_some() || !needs.is_empty() {
            let finding = Finding {
                health,
                cause: available.has_stale_member.then_some(Cause::DatanodeDown),
                is_closed: container.state == ContainerState::Closed,
                sound: available.live,
                spare: container.replication.replicas(),
                needs,
                bytes: facts.used,
            };
            self.findings.push((container.id, finding));
        }
    }

    fn wish(
        &mut self,
        (reason, from): (Reason, DatanodeId),
        container: &Container,
        holders: &[Holder],
        used: u64,
        draw: impl Fn(u64) -> u64,
    ) {
        self.wishes += 1;
        // Keep a uniform random sample (reservoir sampling), because the first candidates may have no possible target.
        let at = match self.moves.len() {
            WISHES_MAX => draw(self.wishes) as usize,
            count => count,
        };
        if at >= WISHES_MAX {
            return;
        }
        let (container, holders) = (container.clone(), holders.to_vec());
        let (missing, update, sound, spare) = (Vec::new(), None, 0, 0);
        let wish = (reason, from, Wanted { container, holders, missing, update, kept: Vec::new(), sound, spare, used });
        match self.moves.get_mut(at) {
            Some(other) => *other = wish,
            None => self.moves.push(wish),
        }
    }

    fn note(&mut self, around: &Surroundings, facts: Facts<'_>, planned: Plan, verdict: Verdict) {
        let Facts { comparison, holders, used } = facts;
        let container = comparison.container;
        let Plan { sound, missing, update, members, remove, .. } = planned;
        let is_empty = planned.health == Health::Missing && verdict.health == Health::Healthy;
        let waits = |holder: &&Holder| match holder.operation {
            Operation::Decommissioning if container.has(holder.node) => !is_empty,
            // A former member may hold the only copy of some blocks.
            Operation::Decommissioning => planned.health != Health::Unhealthy && !comparison.is_covered(holder.node),
            Operation::EnteringMaintenance(_) if container.has(holder.node) => {
                !missing.is_empty() || members.is_some() || verdict.cause == Some(Cause::ReplicasDiffer)
            }
            _ => false,
        };
        let needs: Vec<DatanodeId> = holders.iter().filter(waits).map(|holder| holder.node).collect();
        let spare = match planned.health {
            Health::Missing => container.replication.replicas(),
            _ => sound.saturating_sub(container.replication.readable_from()),
        };
        let Verdict { health, cause, live } = verdict;
        if health != Health::Healthy || !needs.is_empty() {
            let (health, is_closed) = (Some(health), true);
            self.findings
                .push((container.id, Finding { health, cause, is_closed, sound: live, spare, needs, bytes: used }));
        }
        self.remove.extend(remove.into_iter().map(|node| (node, container.id)));
        if let Some(members) = members {
            self.members.push((container.id, container.epoch, members));
        } else if !missing.is_empty() {
            let is_kept = |replica: &&Observed| {
                !around.removing.contains(&(container.id, replica.node)) && !comparison.is_covered(replica.node)
            };
            let kept = comparison.replicas.iter().filter(is_kept).map(|replica| replica.node).collect();
            let (container, holders) = (container.clone(), holders.to_vec());
            self.copy.push(Wanted { container, holders, missing, update, kept, sound, spare, used });
        }
    }
}

/// Returns whether all reported replicas of a container are placeholders. An offline disk may still have the data, so
/// the placeholders must not be replicated: the new replicas would make the container look legitimately empty.
pub(super) fn is_void(scm: &Scm, container: &Container) -> bool {
    let seen = scm.seen.lock();
    let mut here = seen.replicas.get(container.id).peekable();
    here.peek().is_some() && here.all(|(_, replica)| replica.is_hollow())
}

/// Returns the datanodes that hold or should hold a replica of a container, and the bytes of its largest replica.
pub(super) fn holders(scm: &Scm, container: &Container, around: &Surroundings) -> (Vec<Holder>, u64) {
    holders_in(&scm.seen.lock(), container, around)
}

fn holders_in(seen: &Seen, container: &Container, around: &Surroundings) -> (Vec<Holder>, u64) {
    let mut used = 0;
    let mut holders: Vec<Holder> = Vec::with_capacity(4);
    let was_written = seen.replicas.get(container.id).any(|(_, replica)| replica.blocks() > 0);
    for (node, replica) in seen.replicas.get(container.id) {
        used = used.max(replica.used);
        let place = replica.place();
        let known = match replica.is_hollow() {
            _ if around.silent.contains(&node) => Known::Awaited,
            true if was_written => Known::Lost,
            _ if around.removing.contains(&(container.id, node)) => Known::Lost,
            // A packed shard that was rolled back is rebuilt like a corrupt one.
            _ if marks::is_short(container, place, replica.blocks()) => Known::Reported(ReplicaState::Unhealthy, None),
            _ => Known::Reported(replica.state(), replica.digest().copied()),
        };
        holders.push(Holder { node, operation: around.operation(&node), replica: known, place });
    }
    for node in &container.members {
        if holders.iter().any(|holder| holder.node == *node) {
            continue;
        }
        let operation = around.operation(node);
        let away = matches!(operation, Operation::InMaintenance(_));
        let is_lost = around.basis.answered.contains(node) && !away;
        let replica = if is_lost { Known::Lost } else { Known::Awaited };
        holders.push(Holder { node: *node, operation, replica, place: 0 });
    }
    (holders, used)
}
