//! The simulated cluster: its members, the network between them and the event loop.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use ozone_consensus::core::{Body, Envelope, Index, MemberId, Membership, Output, Raft, invariants};

use super::disk::{Disk, Write};
use super::node::{Node, Process};
use super::oracle::Oracle;
use super::profile::Profile;
use crate::clock::Clock;
use crate::network::Network;
use crate::rng::SimRng;
use crate::trace::Trace;

/// LIMIT: Maximum bytes of entries applied in one batch.
const APPLY_BYTES_MAX: usize = 300;

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    Deliver(Envelope),
    Synced { node: MemberId, incarnation: u64 },
    Wake { node: MemberId, incarnation: u64 },
    Fetched { node: MemberId, incarnation: u64, from: MemberId },
    Restart { node: MemberId },
    Client,
    Fault,
}

/// Statistics of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The digest of the trace.
    pub trace: u64,
    /// Number of events handled.
    pub events: u64,
    /// Number of terms that had a leader.
    pub leaders: u64,
    /// Number of committed entries.
    pub committed: u64,
    /// Number of acknowledged writes.
    pub writes: u64,
    /// Number of completed reads.
    pub reads: u64,
    /// Number of member crashes.
    pub crashes: u64,
    /// Number of snapshots installed from another member.
    pub installs: u64,
    /// Number of proposed membership changes.
    pub changes: u64,
    /// Number of leadership transfers started.
    pub transfers: u64,
}

impl Report {
    /// Adds the counters of another run, and resets the trace digest to 0.
    pub fn add(&mut self, other: &Self) {
        *self = Self {
            trace: 0,
            events: self.events + other.events,
            leaders: self.leaders + other.leaders,
            committed: self.committed + other.committed,
            writes: self.writes + other.writes,
            reads: self.reads + other.reads,
            crashes: self.crashes + other.crashes,
            installs: self.installs + other.installs,
            changes: self.changes + other.changes,
            transfers: self.transfers + other.transfers,
        };
    }
}

pub(super) struct Cluster {
    pub(super) rng: SimRng,
    pub(super) trace: Trace,
    pub(super) profile: Profile,
    /// Whether fault injection has ended.
    pub(super) healed: bool,
    pub(super) now_us: u64,
    events: BTreeMap<(u64, u64), Event>,
    events_scheduled: u64,
    pub(super) nodes: BTreeMap<MemberId, Node>,
    pub(super) initial_members: Membership,
    pub(super) network: Network,
    pub(super) oracle: Oracle,
    checker: invariants::SafetyChecker,
    pub(super) writes_started: u64,
    pub(super) report: Report,
}

impl Cluster {
    pub(super) fn new(seed: u64, print: bool) -> Result<Self> {
        let mut rng = SimRng::new(seed);
        let profile = Profile::random(&mut rng);
        let initial_members = Membership::new((1..=profile.members).map(MemberId), [])?;
        let mut cluster = Self {
            rng,
            trace: Trace::new(print),
            profile,
            healed: false,
            now_us: 0,
            events: BTreeMap::new(),
            events_scheduled: 0,
            nodes: BTreeMap::new(),
            initial_members,
            network: Network::default(),
            oracle: Oracle::default(),
            checker: invariants::SafetyChecker::default(),
            writes_started: 0,
            report: Report::default(),
        };
        cluster.trace.print_detail(|| format!("{:?}", cluster.profile));
        for id in (1..=cluster.profile.members).map(MemberId) {
            cluster.add_node(id)?;
        }
        cluster.schedule(0, Event::Client);
        cluster.schedule(0, Event::Fault);
        Ok(cluster)
    }

    /// Starts a member with an empty disk.
    pub(super) fn add_node(&mut self, id: MemberId) -> Result<()> {
        let clock = Clock::new(self.now_us, &mut self.rng);
        let disk = Disk::new(self.initial_members.clone());
        self.nodes.insert(id, Node { id, disk, clock, incarnation: 0, process: None });
        self.start(id)
    }

    pub(super) fn schedule(&mut self, delay_us: u64, event: Event) {
        self.events_scheduled += 1;
        self.events.insert((self.now_us + delay_us, self.events_scheduled), event);
    }

    pub(super) fn running(&self) -> Vec<MemberId> {
        self.nodes.values().filter(|node| node.process.is_some()).map(|node| node.id).collect()
    }

    pub(super) fn leaders(&self) -> Vec<MemberId> {
        let is_leader = |node: &&Node| node.process.as_ref().is_some_and(Process::is_leader);
        self.nodes.values().filter(is_leader).map(|node| node.id).collect()
    }

    pub(super) fn process(&mut self, id: MemberId) -> Option<&mut Process> {
        self.nodes.get_mut(&id)?.process.as_mut()
    }

    /// Advances time to the next event and handles it.
    pub(super) fn step(&mut self) -> Result<()> {
        let ((now_us, _), event) = self.events.pop_first().context("the event queue is unexpectedly empty")?;
        self.now_us = now_us;
        self.report.events += 1;
        match event {
            Event::Deliver(envelope) => self.deliver(envelope),
            Event::Synced { node, incarnation } => self.complete_sync(node, incarnation),
            Event::Wake { node, incarnation } => self.wake(node, incarnation),
            Event::Fetched { node, incarnation, from } => self.complete_fetch(node, incarnation, from),
            Event::Restart { node } => self.start(node),
            Event::Client => self.run_client(),
            Event::Fault if self.healed => Ok(()),
            Event::Fault => self.inject_fault(),
        }
    }

    pub(super) fn start(&mut self, id: MemberId) -> Result<()> {
        let seed = self.rng.next_u64();
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.process.is_none()) else { return Ok(()) };
        let config = self.profile.config(id, seed);
        let raft =
            node.disk.start(config, node.clock.read(self.now_us)).context("a member failed to start from its disk")?;
        node.incarnation += 1;
        self.trace.record(self.now_us, "start", &[id.0, raft.status().term.0, raft.status().last.index.0]);
        node.process = Some(Process::new(raft, node.disk.flushed));
        self.drive_member(id)
    }

    pub(super) fn crash(&mut self, id: MemberId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.process.take().is_some() {
            node.disk.crash(&mut self.rng);
            self.report.crashes += 1;
            self.trace.record(self.now_us, "crash", &[id.0]);
            let downtime = self.rng.between(1_000, 1_000_000);
            self.schedule(downtime, Event::Restart { node: id });
        }
    }

    fn deliver(&mut self, envelope: Envelope) -> Result<()> {
        let (to, now_us) = (envelope.to, self.now_us);
        let Some(node) = self.nodes.get_mut(&to) else { return Ok(()) };
        let Some(process) = &mut node.process else { return Ok(()) };
        let message = envelope.message;
        self.trace.record(now_us, message_name(&message.body), &[message.from.0, to.0, message.term.0]);
        self.trace.print_detail(|| format!("{:?}", message.body));
        process.raft.tick(node.clock.read(now_us));
        process.raft.step(message);
        self.drive_member(to)
    }

    fn wake(&mut self, id: MemberId, incarnation: u64) -> Result<()> {
        let now_us = self.now_us;
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.incarnation == incarnation) else { return Ok(()) };
        let Some(process) = node.process.as_mut().filter(|process| process.wake_at == Some(now_us)) else {
            return Ok(());
        };
        process.wake_at = None;
        self.trace.record(now_us, "wake", &[id.0]);
        self.drive_member(id)
    }

    fn complete_sync(&mut self, id: MemberId, incarnation: u64) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.incarnation == incarnation) else { return Ok(()) };
        let (Some(process), Some(number)) = (&mut node.process, node.disk.finish_sync()) else { return Ok(()) };
        self.trace.record(self.now_us, "synced", &[id.0, number]);
        if process.installing.is_some_and(|installing| installing <= number) {
            process.installing = None;
            process.machine = node.disk.flushed;
            self.report.installs += 1;
            self.oracle.check_installed(id, &process.machine)?;
        }
        process.raft.tick(node.clock.read(self.now_us));
        process.raft.on_persisted(number);
        self.drive_member(id)
    }

    fn complete_fetch(&mut self, id: MemberId, incarnation: u64, from: MemberId) -> Result<()> {
        let source = self.nodes.get(&from).filter(|node| node.process.is_some() && !self.network.is_cut(from, id));
        let snapshot = source.map(|node| node.disk.snapshot.clone());
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.incarnation == incarnation) else { return Ok(()) };
        let Some(process) = &mut node.process else { return Ok(()) };
        process.raft.tick(node.clock.read(self.now_us));
        match snapshot {
            None => process.raft.snapshot_failed(),
            Some((mark, machine)) => {
                self.trace.record(self.now_us, "fetched", &[id.0, from.0, mark.last.index.0]);
                if process.raft.snapshot_fetched(mark) {
                    process.fetched = Some(machine);
                }
            }
        }
        self.drive_member(id)
    }

    /// Runs a member's driver: executes outputs and applies committed entries until no work remains.
    pub(super) fn drive_member(&mut self, id: MemberId) -> Result<()> {
        let now_us = self.now_us;
        let lazy = self.rng.chance(self.profile.lazy_apply);
        if let Some(node) = self.nodes.get_mut(&id)
            && let Some(process) = &mut node.process
        {
            process.raft.tick(node.clock.read(now_us));
        }
        while let Some(node) = self.nodes.get_mut(&id)
            && let Some(process) = &mut node.process
        {
            let output = process.raft.output(&node.disk)?;
            let committed = if lazy { Vec::new() } else { process.raft.take_committed(APPLY_BYTES_MAX, &node.disk)? };
            if output.is_empty() && committed.is_empty() {
                break;
            }
            for entry in &committed {
                process.machine.apply(entry, process.raft.members_at(entry.id.index));
                self.trace.record(now_us, "apply", &[id.0, entry.id.term.0, entry.id.index.0]);
                self.oracle.check_applied(id, entry, &process.machine)?;
                if let Some((write, floor)) = process.writes.remove(&entry.id) {
                    self.oracle.check_write(write, entry.id, floor)?;
                }
            }
            self.execute_output(id, output)?;
        }
        self.complete_reads(id)?;
        self.start_sync(id);
        self.schedule_wakeup(id);
        self.check_invariants(id)
    }

    fn execute_output(&mut self, id: MemberId, mut output: Output) -> Result<()> {
        let now_us = self.now_us;
        for envelope in std::mem::take(&mut output.messages) {
            for delay in self.network.delivery_delays(id, envelope.to, &self.profile.network_faults, &mut self.rng) {
                self.schedule(delay, Event::Deliver(envelope.clone()));
            }
        }
        if output.must_persist() && self.rng.chance(self.profile.crash_before_write) {
            self.crash(id);
            return Ok(());
        }
        let fetch = output.fetch.take();
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = &mut node.process else { return Ok(()) };
        if let Some(role) = output.role {
            self.trace.record(now_us, "role", &[id.0, u64::from(process.is_leader()), process.raft.status().term.0]);
            self.trace.print_detail(|| format!("member {id} is now {role:?}"));
        }
        for read in std::mem::take(&mut output.reads) {
            let floor = process.barriers.remove(&read.id).context("a read barrier completed twice")?;
            process.granted.extend(read.index.map(|index| (index, floor)));
        }
        if output.must_persist() {
            let number = output.number;
            let mut writes: Vec<Write> = output.hard_state.into_iter().map(Write::HardState).collect();
            if let Some(mark) = output.install {
                let machine = process.fetched.take().context("installing a snapshot that was never fetched")?;
                ensure!(machine.applied == mark.last.index, "the snapshot to install is not the fetched one");
                process.installing = Some(number);
                writes.push(Write::Install(mark, machine));
            }
            writes.extend(output.append.into_iter().map(Write::Append));
            node.disk.write(number, writes);
        }
        let incarnation = node.incarnation;
        if let Some(fetch) = fetch {
            let delay = self.rng.between(1_000, 100_000);
            self.schedule(delay, Event::Fetched { node: id, incarnation, from: fetch.from });
        }
        Ok(())
    }

    /// Starts a sync of the unsynced writes. If a sync is already in flight, the next one starts when it completes.
    fn start_sync(&mut self, id: MemberId) {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.process.is_some())
            && node.disk.start_sync()
        {
            let incarnation = node.incarnation;
            let delay = node.disk.slowdown * self.rng.between(50, self.profile.sync_us_max);
            self.schedule(delay, Event::Synced { node: id, incarnation });
        }
    }

    fn complete_reads(&mut self, id: MemberId) -> Result<()> {
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else { return Ok(()) };
        let applied = process.machine.applied;
        for (_, floor) in process.granted.extract_if(.., |(index, _)| *index <= applied) {
            self.trace.record(self.now_us, "read", &[id.0, applied.0]);
            self.oracle.check_read(applied, floor)?;
        }
        Ok(())
    }

    fn schedule_wakeup(&mut self, id: MemberId) {
        let now_us = self.now_us;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(process) = &mut node.process else { return };
        let wake_at = process.raft.next_deadline().map(|due| node.clock.simulated_time_of(due, now_us));
        if process.wake_at == wake_at {
            return;
        }
        process.wake_at = wake_at;
        let incarnation = node.incarnation;
        if let Some(at) = wake_at {
            self.schedule(at - now_us, Event::Wake { node: id, incarnation });
        }
    }

    fn check_invariants(&mut self, id: MemberId) -> Result<()> {
        let others: Vec<&Raft> = self
            .nodes
            .values()
            .filter(|node| node.id != id)
            .filter_map(|node| node.process.as_ref())
            .map(|process| &process.raft)
            .collect();
        if let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) {
            self.checker.check(&process.raft, &others)?;
        }
        Ok(())
    }

    /// Returns the highest index that was observed as committed.
    pub(super) fn committed(&self) -> Index {
        self.checker.committed()
    }

    pub(super) fn into_report(self) -> Report {
        Report {
            trace: self.trace.digest(),
            leaders: self.checker.leaders() as u64,
            committed: self.checker.committed().0,
            writes: self.oracle.writes_acknowledged,
            reads: self.oracle.reads_completed,
            ..self.report
        }
    }
}

fn message_name(body: &Body) -> &'static str {
    match body {
        Body::PreVote { .. } => "pre-vote",
        Body::PreVoteReply { .. } => "pre-vote reply",
        Body::RequestVote { .. } => "vote",
        Body::VoteReply { .. } => "vote reply",
        Body::AppendEntries { .. } => "append",
        Body::AppendAccepted { .. } => "appended",
        Body::AppendRejected { .. } => "append refused",
        Body::Heartbeat { .. } => "heartbeat",
        Body::HeartbeatReply { .. } => "heartbeat reply",
        Body::SnapshotOffer { .. } => "snapshot offer",
        Body::ReadIndex { .. } => "read index",
        Body::ReadIndexReply { .. } => "read granted",
        Body::TimeoutNow => "timeout now",
        Body::StaleTerm => "outdated",
    }
}
