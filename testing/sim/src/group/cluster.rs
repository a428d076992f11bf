//! The simulated cluster and its event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use ozone_common::env::{Disk, SeededRng};
use ozone_common::{Error, ErrorCode};
use ozone_consensus::core::{Envelope, MemberId};
use ozone_consensus::group::{Limits, StopReason};

use super::clients::Client;
use super::history::History;
use super::node::{Fetch, Node, random_limits};
use crate::network::{Network, NetworkFaults};
use crate::rng::SimRng;
use crate::trace::Trace;

pub(super) const FOUNDER: MemberId = MemberId(1);

pub(super) enum Event {
    Deliver(Envelope),
    Wake {
        node: MemberId,
        incarnation: u64,
    },
    Fetched {
        node: MemberId,
        incarnation: u64,
        fetch: Fetch,
    },
    /// A slow fetch completes.
    Copied {
        fetch: Fetch,
        node: MemberId,
        result: Result<(), Error>,
    },
    Restart {
        node: MemberId,
    },
    /// A paused process resumes and handles the events that arrived in the meantime.
    Resume {
        node: MemberId,
    },
    Client(usize),
    Admin,
    /// Members exchange reports, and a wall clock may jump.
    Reports,
    Fault,
}

/// Statistics of a run.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Report {
    /// The digest of all events, which is the same for the same seed.
    pub trace: u64,
    /// Number of completed client operations.
    pub operations: u64,
    /// Number of power losses.
    pub crashes: u64,
    /// Number of snapshots that members fetched from each other.
    pub fetches: u64,
    /// Number of members created.
    pub members: u64,
    /// Number of wall clock jumps.
    pub clock_jumps: u64,
}

impl Report {
    /// Adds the counters of another run. The trace digest is left unchanged.
    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.crashes += other.crashes;
        self.fetches += other.fetches;
        self.members += other.members;
        self.clock_jumps += other.clock_jumps;
    }
}

pub(super) struct Cluster {
    pub rng: SimRng,
    pub env_rng: Arc<SeededRng>,
    pub trace: Trace,
    pub now_us: u64,
    events: BTreeMap<(u64, u64), Event>,
    events_scheduled: u64,
    pub nodes: BTreeMap<MemberId, Node>,
    /// The IDs of members that have joined the group at some point.
    pub used_ids: BTreeSet<MemberId>,
    /// The target number of voters.
    pub target_voters: usize,
    pub network: Network,
    pub network_faults: NetworkFaults,
    pub limits: Limits,
    pub healed: bool,
    /// Whether members exchange reports and wall clocks jump in this run.
    has_reports: bool,
    /// The time between choosing the snapshot for a fetch and completing the fetch.
    pub copy_us: u64,
    /// The member whose wall clock is wrong, and by how many milliseconds.
    pub wrong_clock: Option<(MemberId, i64)>,
    /// Whether the leader's time was in the future at the last exchange of reports.
    pub is_leader_time_ahead: bool,
    pub clients: Vec<Client>,
    pub client_us_max: u64,
    pub fault_us_max: u64,
    /// The last value that was issued to a client to write.
    pub last_value: u64,
    pub history: History,
    pub report: Report,
}

impl Cluster {
    pub fn new(seed: u64, print: bool) -> Result<Self> {
        let mut rng = SimRng::new(seed);
        let lossy = rng.chance(600);
        let mut cluster = Self {
            env_rng: Arc::new(SeededRng::new(rng.next_u64())),
            trace: Trace::new(print),
            now_us: 0,
            events: BTreeMap::new(),
            events_scheduled: 0,
            nodes: BTreeMap::new(),
            used_ids: BTreeSet::from([FOUNDER]),
            target_voters: rng.pick(&[1, 3, 3, 3, 5]).unwrap_or(3),
            network: Network::default(),
            network_faults: NetworkFaults::random(&mut rng, lossy),
            limits: random_limits(&mut rng),
            healed: false,
            has_reports: seed.is_multiple_of(4),
            copy_us: 0,
            wrong_clock: None,
            is_leader_time_ahead: false,
            clients: Vec::new(),
            client_us_max: rng.between(5_000, 60_000),
            fault_us_max: rng.between(100_000, 1_500_000),
            last_value: 0,
            history: History::default(),
            report: Report::default(),
            rng,
        };
        cluster.add_node()?;
        for number in 0..cluster.rng.between(2, 5) as usize {
            let client = cluster.new_client();
            cluster.clients.push(client);
            cluster.schedule(0, Event::Client(number));
        }
        cluster.schedule(0, Event::Admin);
        if cluster.has_reports {
            cluster.schedule(0, Event::Reports);
        }
        // Give the group time to grow before the first fault.
        cluster.schedule(3_000_000, Event::Fault);
        Ok(cluster)
    }

    pub fn schedule(&mut self, delay_us: u64, event: Event) {
        self.events_scheduled += 1;
        self.events.insert((self.now_us + delay_us, self.events_scheduled), event);
    }

    pub fn running(&self) -> Vec<MemberId> {
        self.nodes.values().filter(|node| node.member.is_some()).map(|node| node.id).collect()
    }

    pub fn leaders(&self) -> Vec<MemberId> {
        let is_leader = |node: &&Node| node.member.as_ref().is_some_and(|member| member.state().leader);
        self.nodes.values().filter(is_leader).map(|node| node.id).collect()
    }

    /// Starts a machine with an empty disk. Its member waits to be added to the group.
    pub fn add_node(&mut self) -> Result<MemberId> {
        let id = MemberId(self.nodes.len() as u64 + 1);
        let node = Node::new(id, self.now_us, &mut self.rng);
        self.nodes.insert(id, node);
        self.start(id)?;
        Ok(id)
    }

    /// Advances time to the next event and handles it.
    pub fn step(&mut self) -> Result<()> {
        let ((now_us, _), event) = self.events.pop_first().context("the event queue is unexpectedly empty")?;
        self.now_us = now_us;
        match event {
            Event::Deliver(envelope) => {
                let to = envelope.to;
                if let Some(member) = self.nodes.get(&to).and_then(|node| node.member.as_ref()) {
                    member.deliver(envelope.message);
                    // Sometimes delay the iteration, so that the member handles several messages at once, as a busy one
                    // would.
                    if self.rng.chance(200) {
                        let delay = self.rng.between(100, 20_000);
                        self.schedule(delay, Event::Resume { node: to });
                    } else {
                        self.drive_member(to)?;
                    }
                }
                Ok(())
            }
            Event::Wake { node, incarnation } => {
                let due = |node: &&mut Node| node.incarnation == incarnation && node.wake_at == Some(now_us);
                if let Some(found) = self.nodes.get_mut(&node).filter(due) {
                    found.wake_at = None;
                    self.drive_member(node)?;
                }
                Ok(())
            }
            Event::Fetched { node, incarnation, fetch } => self.complete_fetch(node, incarnation, fetch),
            Event::Copied { fetch, node, result } => {
                (fetch.done)(result);
                self.drive_member(node)
            }
            Event::Restart { node } => self.start(node),
            Event::Resume { node } => self.drive_member(node),
            Event::Client(number) => self.run_client(number),
            Event::Reports => self.exchange_reports(),
            Event::Admin => self.administer(),
            Event::Fault if self.healed => Ok(()),
            Event::Fault => self.inject_fault(),
        }
    }

    pub fn start(&mut self, id: MemberId) -> Result<()> {
        let (now_us, limits) = (self.now_us, self.limits);
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.member.is_none()) else { return Ok(()) };
        node.advance_clock(now_us);
        node.start(FOUNDER, limits, self.has_reports)
            .with_context(|| format!("member {id} failed to start from its own files"))?;
        self.trace.record(now_us, "start", &[id.0, node.incarnation]);
        self.drive_member(id)
    }

    pub fn crash(&mut self, id: MemberId) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.member.is_some()) else { return };
        node.crash(&*self.env_rng);
        self.report.crashes += 1;
        self.trace.record(self.now_us, "crash", &[id.0]);
        let downtime = self.rng.between(1_000, 2_000_000);
        self.schedule(downtime, Event::Restart { node: id });
    }

    fn complete_fetch(&mut self, id: MemberId, incarnation: u64, fetch: Fetch) -> Result<()> {
        if self.nodes[&id].incarnation != incarnation || self.nodes[&id].member.is_none() {
            return Ok(());
        }
        let source = &self.nodes[&fetch.from];
        let dir = match &source.member {
            Some(member) if !self.network.is_cut(fetch.from, id) => member.latest_snapshot()?,
            _ => None,
        };
        let copied = match dir {
            None => Err(Error::new(ErrorCode::Unavailable, "no snapshot is available from the source")),
            Some(dir) => {
                let (from, to) = (&source.disk, &self.nodes[&id].disk);
                let mut copy = || -> std::io::Result<()> {
                    for name in from.list(&dir)? {
                        to.write_atomic(&fetch.dir.join(&name), &from.read(&dir.join(&name))?)?;
                        if self.rng.chance(if self.healed { 0 } else { 50 }) {
                            // Corrupt the file in transit. The receiver must detect this.
                            to.corrupt(&fetch.dir.join(&name), self.rng.below(20), 1);
                        }
                    }
                    self.report.fetches += 1;
                    Ok(())
                };
                copy().map_err(|error| Error::new(ErrorCode::Unavailable, error.to_string()))
            }
        };
        let from = fetch.from;
        self.trace.record(self.now_us, "fetched", &[id.0, from.0, u64::from(copied.is_ok())]);
        match self.copy_us {
            0 => (fetch.done)(copied),
            delay => self.schedule(delay, Event::Copied { fetch, node: id, result: copied }),
        }
        self.drive_member(from)?;
        self.drive_member(id)
    }

    /// Runs one iteration of a member, and schedules the resulting messages, fetches and wakeup.
    pub fn drive_member(&mut self, id: MemberId) -> Result<()> {
        let now_us = self.now_us;
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if now_us < node.paused_until {
            return Ok(());
        }
        node.advance_clock(now_us);
        let Some(member) = &mut node.member else { return Ok(()) };
        match member.run_iteration() {
            Ok(()) => {}
            // An injected disk fault stopped the member. Treat it as a power loss at that point.
            Err(StopReason::Log(_) | StopReason::Disk { .. } | StopReason::Store(_)) if !self.healed => {
                self.crash(id);
                return self.collect_responses(id);
            }
            Err(reason) => return Err(reason).with_context(|| format!("member {id} stopped")),
        }
        let due = member.next_deadline().map(|due| node.clock.simulated_time_of(due, now_us));
        let (outbox, incarnation) = (node.outbox.clone(), node.incarnation);
        if node.wake_at != due {
            node.wake_at = due;
            if let Some(at) = due {
                self.schedule(at - now_us, Event::Wake { node: id, incarnation });
            }
        }
        for envelope in std::mem::take(&mut *outbox.envelopes.lock()) {
            for delay in self.network.delivery_delays(id, envelope.to, &self.network_faults, &mut self.rng) {
                self.schedule(delay, Event::Deliver(envelope.clone()));
            }
        }
        for fetch in std::mem::take(&mut *outbox.fetches.lock()) {
            let delay = self.rng.between(1_000, 300_000);
            self.schedule(delay, Event::Fetched { node: id, incarnation, fetch });
        }
        self.collect_responses(id)
    }

    /// Checks the clients' history against the leader's journal at the end of a run, and returns the report.
    pub fn verify_history(&mut self) -> Result<Report> {
        let leader = *self.leaders().first().context("the group has no leader")?;
        let member = self.nodes[&leader].member.as_ref().context("the leader is not running")?;
        self.history.check(&super::role::journal(&*member.store())?)?;
        ensure!(self.history.len() > 10, "only {} operations completed", self.history.len());
        Ok(Report {
            trace: self.trace.digest(),
            operations: self.history.len() as u64,
            members: self.nodes.len() as u64,
            ..self.report
        })
    }
}
