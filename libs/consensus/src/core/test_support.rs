//! A single-threaded test group. By default, disks sync immediately and the network delivers every message immediately.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;

use super::*;

/// An in-memory log whose contents count as durable.
#[derive(Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    pub(super) compacted: EntryId,
    pub(super) entries: Vec<Entry>,
}

impl ReadLog for Disk {
    type Error = Infallible;
    fn read(&self, from: Index, to: Index, _: usize) -> Result<Vec<Entry>, Infallible> {
        Ok(self.entries.iter().filter(|entry| (from..=to).contains(&entry.id.index)).cloned().collect())
    }
}

impl Disk {
    pub(super) fn write(&mut self, output: &Output) {
        self.hard_state = output.hard_state.unwrap_or(self.hard_state);
        if let Some(mark) = &output.install {
            self.entries.clear();
            self.compacted = mark.last;
        }
        if let Some(first) = output.append.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
        }
        self.entries.extend(output.append.iter().cloned());
    }
}

/// A member and its disk.
pub(super) struct Peer {
    pub(super) raft: Raft,
    pub(super) disk: Disk,
    /// All entries that the member has applied.
    pub(super) applied: Vec<Entry>,
    /// The outcomes of all read barriers.
    pub(super) reads: Vec<ReadOutcome>,
    /// All snapshot fetches that the core has requested.
    pub(super) fetches: Vec<SnapshotFetch>,
    /// While this is set, outputs are written but not reported as persisted.
    pub(super) sync_stalled: bool,
    /// The number of the last output that was written.
    pub(super) written: u64,
}

impl Peer {
    /// Creates a member of a new group.
    pub(super) fn new(config: Config, initial_members: &Membership) -> Self {
        Self::start(
            config,
            Disk::default(),
            SnapshotMark::initial(initial_members.clone()),
            Index::ZERO,
            Duration::ZERO,
        )
    }

    /// Starts a member from the contents of its disk.
    pub(super) fn start(config: Config, disk: Disk, mark: SnapshotMark, applied: Index, now: Duration) -> Self {
        let mut restored = RestoredState::new(disk.hard_state, mark, applied, disk.compacted);
        disk.entries.iter().for_each(|entry| restored.push_entry(entry).unwrap());
        let raft = Raft::new(config, restored, now).unwrap();
        let (applied, reads, fetches) = (Vec::new(), Vec::new(), Vec::new());
        Self { raft, disk, applied, reads, fetches, sync_stalled: false, written: 0 }
    }

    /// Executes outputs until none remain, and returns the messages to send.
    pub(super) fn process_outputs(&mut self) -> Vec<Envelope> {
        let mut messages = Vec::new();
        loop {
            let output = self.raft.output(&self.disk).unwrap();
            let committed = self.raft.take_committed(usize::MAX, &self.disk).unwrap();
            invariants::index_order(&self.raft).unwrap();
            if output.is_empty() && committed.is_empty() {
                return messages;
            }
            self.disk.write(&output);
            self.written = output.number;
            self.applied.extend(committed);
            self.reads.extend(output.reads);
            self.fetches.extend(output.fetch);
            messages.extend(output.messages);
            if !self.sync_stalled {
                self.raft.on_persisted(self.written);
            }
        }
    }

    /// Returns the data payloads that the member has applied.
    pub(super) fn applied_data(&self) -> Vec<&[u8]> {
        self.applied
            .iter()
            .filter_map(|entry| match &entry.payload {
                Payload::Data(data) => Some(&data[..]),
                Payload::Noop | Payload::Members(_) | Payload::Layout(_) => None,
            })
            .collect()
    }
}

/// The members of a group and the network between them.
pub(super) struct Group {
    pub(super) peers: BTreeMap<u64, Peer>,
    pub(super) initial_members: Membership,
    config: fn(u64) -> Config,
    /// Members that can neither send nor receive messages.
    pub(super) isolated: BTreeSet<u64>,
    pub(super) now: Duration,
    in_flight: VecDeque<Envelope>,
    /// The messages that were delivered.
    pub(super) delivered: Vec<Envelope>,
    checker: invariants::SafetyChecker,
}

/// The election timeout of [`Config::new`].
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);

impl Group {
    /// Creates a group of voters with IDs 1 to `count`, with leases disabled.
    pub(super) fn new(count: u64) -> Self {
        Self::with_config(count, |id| Config { leases: false, ..Config::new(MemberId(id), id) })
    }

    /// Creates a group of voters with IDs 1 to `count`, using `config` to configure each.
    pub(super) fn with_config(count: u64, config: fn(u64) -> Config) -> Self {
        let initial_members = Membership::new((1..=count).map(MemberId), []).unwrap();
        let peers = (1..=count).map(|id| (id, Peer::new(config(id), &initial_members))).collect();
        Self {
            peers,
            initial_members,
            config,
            isolated: BTreeSet::new(),
            now: Duration::ZERO,
            in_flight: VecDeque::new(),
            delivered: Vec::new(),
            checker: invariants::SafetyChecker::default(),
        }
    }

    /// Creates a group like [`Group::new`] and elects member 1.
    pub(super) fn with_leader(count: u64) -> Self {
        let mut group = Self::new(count);
        group.elect(1);
        group
    }

    pub(super) fn raft(&mut self, id: u64) -> &mut Raft {
        &mut self.peers.get_mut(&id).unwrap().raft
    }

    pub(super) fn peer(&mut self, id: u64) -> &mut Peer {
        self.peers.get_mut(&id).unwrap()
    }

    /// Advances time without delivering messages, so that only the election timer of member `id` expires.
    pub(super) fn expire_election_timer(&mut self, id: u64) {
        self.now += ELECTION_TIMEOUT * 2;
        let now = self.now;
        for (other, peer) in &mut self.peers {
            if *other != id {
                peer.raft.now = now;
                peer.raft.reset_election_timer();
            }
        }
        self.raft(id).tick(now);
    }

    /// Makes member `id` start and win an election.
    pub(super) fn elect(&mut self, id: u64) {
        self.expire_election_timer(id);
        self.run_until_idle();
        assert!(self.is_leader(id), "member {id} should be the leader but is {:?}", self.raft(id).role());
    }

    pub(super) fn is_leader(&self, id: u64) -> bool {
        matches!(self.peers[&id].raft.role(), Role::Leader { .. })
    }

    /// Executes the outputs of all members, queues their messages and checks the safety properties.
    pub(super) fn process_outputs(&mut self) {
        for id in self.peers.keys().copied().collect::<Vec<_>>() {
            let messages = self.peer(id).process_outputs();
            self.in_flight.extend(messages.into_iter().filter(|_| !self.isolated.contains(&id)));
            let others: Vec<&Raft> =
                self.peers.iter().filter(|(other, _)| **other != id).map(|(_, peer)| &peer.raft).collect();
            self.checker.check(&self.peers[&id].raft, &others).unwrap();
        }
    }

    /// Executes outputs and delivers messages until the group is idle.
    pub(super) fn run_until_idle(&mut self) {
        self.process_outputs();
        while self.deliver_next().is_some() {
            self.process_outputs();
        }
    }

    /// Delivers the oldest in-flight message, or drops it if its sender or recipient is isolated.
    pub(super) fn deliver_next(&mut self) -> Option<Envelope> {
        let envelope = self.in_flight.pop_front()?;
        let (from, to) = (envelope.message.from.0, envelope.to.0);
        if self.peers.contains_key(&to) && !self.isolated.contains(&to) && !self.isolated.contains(&from) {
            self.delivered.push(envelope.clone());
            self.raft(to).step(envelope.message.clone());
        }
        Some(envelope)
    }

    /// Drops all in-flight messages.
    pub(super) fn drop_messages(&mut self) {
        self.process_outputs();
        self.in_flight.clear();
    }

    /// Advances time in steps of 50 ms, and runs the group until it is idle after each step.
    pub(super) fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += Duration::from_millis(50);
            let now = self.now;
            self.peers.values_mut().for_each(|peer| peer.raft.tick(now));
            self.run_until_idle();
        }
    }

    pub(super) fn propose(&mut self, id: u64, data: &'static str) -> EntryId {
        self.raft(id).propose(Bytes::from(data)).unwrap()
    }

    /// Returns the number of messages that match `kind` and were delivered since the last call.
    pub(super) fn take_delivered_count(&mut self, kind: impl Fn(&Body) -> bool) -> usize {
        let delivered = std::mem::take(&mut self.delivered);
        delivered.iter().filter(|envelope| kind(&envelope.message.body)).count()
    }

    /// Restarts a member from the contents of its disk.
    pub(super) fn restart(&mut self, id: u64) {
        let peer = self.peers.remove(&id).unwrap();
        let mark = SnapshotMark::initial(self.initial_members.clone());
        let config = Config { seed: id + 100, ..(self.config)(id) };
        let peer = Peer::start(config, peer.disk, mark, Index::ZERO, self.now);
        self.peers.insert(id, peer);
    }
}
