//! The Raft state machine of one member. It has no I/O, clock or threads: a driver feeds it events and executes its
//! outputs.
//!
//! ```text
//!  tick, step(message), propose, read_barrier, persisted, …          output(log)            take_committed(log)
//!  ───────────────────────────────────────────────────────▶  Raft  ───────────────▶ driver ◀────────────────────
//!                                                                    entries to write,        entries to apply
//!                                                                    messages to send, …
//! ```
//!
//! In each iteration, the driver calls [`Raft::tick`] with the current time, delivers all pending events, takes one
//! [`Output`] and executes it, and applies the entries from [`Raft::take_committed`]. Events only change state. Entries
//! and messages are batched when the driver takes the output, so all events of one iteration share one write, one sync
//! and one message per follower.
//!
//! The core maintains these safety properties, which the simulator checks with `invariants` after each step:
//! - Election safety: a term has at most one leader.
//! - Log matching: if two logs contain an entry with the same index and term, they are identical up to that entry.
//! - Leader completeness: a leader has every entry that was committed in an earlier term.
//! - State machine safety: no two members apply different entries at the same index.
//!
//! Three rules ensure these properties:
//! - A member holds back votes and acknowledgements until [`Raft::on_persisted`] reports that they are durable.
//! - A leader commits an entry by counting replicas only if the entry is from the leader's own term.
//! - A member applies only entries that it has persisted itself.
//!
//! Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", and Ongaro's thesis for
//! pre-vote (§9.6), leadership transfer (§3.10), membership changes (§4) and reads (§6.4).

mod config;
mod election;
mod entry;
mod error;
mod follower;
mod id;
#[cfg(any(test, feature = "test-util"))]
pub mod invariants;
mod leader;
mod log;
mod membership;
mod message;
mod output;
mod progress;
mod read_index;
mod replication;
mod restore;
mod rollback;
mod snapshot;
mod state;

use std::collections::VecDeque;
use std::time::Duration;

pub use config::{Config, ConfigError};
pub use entry::{Entry, Payload, PayloadError};
pub use error::{RequestError, StartError};
pub use id::{EntryId, Index, MemberId, Term};
pub use log::ReadLog;
pub use membership::{Change, MEMBERS_MAX, Membership, MembershipError};
pub use message::{Body, Envelope, Message};
pub use output::{Output, ReadId, ReadOutcome, Role, SnapshotFetch};
pub use restore::{HardState, RestoreError, RestoredState, SnapshotMark};
pub use rollback::{Conflict, REPORT_WAIT, Report};

use log::Log;
use membership::MembershipHistory;
use read_index::ForwardedReads;
use state::{Follower, State};

/// The Raft state of one group member. The [module documentation](self) describes how to drive it.
#[derive(Debug)]
pub struct Raft {
    config: Config,
    now: Duration,
    rng_state: u64,
    hard_state: HardState,
    hard_state_unsaved: bool,
    log: Log,
    memberships: MembershipHistory,
    /// The mark of this member's latest snapshot.
    mark: SnapshotMark,
    /// A fetched snapshot that the next output will install.
    pending_install: Option<SnapshotMark>,
    /// The number of the output that installs the most recently fetched snapshot.
    install_output: u64,
    fetching: bool,
    commit: Index,
    /// The last index that was handed to the driver to apply.
    last_applied: Index,
    state: State,
    election_deadline: Duration,
    /// The member grants no votes before this time, because a leader may hold a lease that relies on a heartbeat reply
    /// from this member, even one sent before a restart.
    no_votes_until: Duration,
    reported_role: Role,
    /// The number of the last output that the driver took.
    last_output: u64,
    /// The number of the last output that had to be persisted.
    written_output: u64,
    /// The number of the last output that the driver has persisted.
    durable_output: u64,
    messages: Vec<Envelope>,
    /// Messages that must not be sent until the output with the paired number is durable.
    deferred_messages: VecDeque<(u64, Envelope)>,
    last_read_id: u64,
    forwarded_reads: ForwardedReads,
    finished_reads: Vec<ReadOutcome>,
    fetch: Option<SnapshotFetch>,
    guard: rollback::Guard,
}

/// A point-in-time summary of a member's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The member's ID.
    pub id: MemberId,
    /// The member's current term.
    pub term: Term,
    /// The member's current role.
    pub role: Role,
    /// The leader of the current term, if known. This may be the member itself.
    pub leader: Option<MemberId>,
    /// The commit index.
    pub commit: Index,
    /// The last log entry, which may not be persisted yet.
    pub last: EntryId,
    /// The index of the last persisted entry.
    pub persisted: Index,
    /// The last entry that log compaction removed.
    pub compacted: EntryId,
    /// The current membership.
    pub members: Membership,
}

impl Raft {
    /// Creates a member from the state restored from its disk. `now` is a reading of the boot clock
    /// ([`ozone_common::env::Clock::boot`]).
    ///
    /// A sole voter starts an election immediately, and becomes leader as soon as its first output is persisted.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the restored state is inconsistent.
    pub fn new(config: Config, restored: RestoredState, now: Duration) -> Result<Self, StartError> {
        config.validate()?;
        restored.validate()?;
        let RestoredState { mut hard_state, mark, applied, terms, members } = restored;
        // A crash may preserve the entries of a term but lose its hard state. The member cannot have voted in that
        // term, because a vote is durable before it is sent.
        if terms.last().term > hard_state.term {
            hard_state = HardState { term: terms.last().term, vote: None };
        }
        let commit = applied.max(mark.last.index);
        let mut raft = Self {
            rng_state: config.seed ^ config.id.0.rotate_left(32),
            now,
            hard_state,
            hard_state_unsaved: false,
            log: Log::restored(terms, config.cache_bytes_max),
            memberships: members,
            mark,
            pending_install: None,
            install_output: 0,
            fetching: false,
            commit,
            last_applied: applied,
            state: State::Follower(Follower::default()),
            election_deadline: now,
            no_votes_until: now,
            reported_role: Role::Follower { leader: None },
            last_output: 0,
            written_output: 0,
            durable_output: 0,
            messages: Vec::new(),
            deferred_messages: VecDeque::new(),
            last_read_id: 0,
            forwarded_reads: ForwardedReads::default(),
            finished_reads: Vec::new(),
            fetch: None,
            guard: rollback::Guard::default(),
            config,
        };
        raft.forwarded_reads.incarnation = raft.next_random();
        raft.reset_election_timer();
        if raft.memberships.latest().1.is_sole_voter(raft.config.id) {
            raft.campaign(false);
        } else if raft.config.leases && raft.hard_state.term > Term(0) {
            raft.no_votes_until = now + raft.config.election_timeout;
        }
        Ok(raft)
    }

    /// Advances the clock and handles expired timers. All other events use the time of the latest tick. If `now` is
    /// earlier than that time, the clock stays unchanged.
    pub fn tick(&mut self, now: Duration) {
        self.now = self.now.max(now);
        match &self.state {
            State::Leader(_) => self.tick_leader(),
            State::Follower(_) | State::Candidate(_) if self.now >= self.election_deadline && self.may_campaign() => {
                self.start_pre_vote()
            }
            State::Follower(_) | State::Candidate(_) => {}
        }
    }

    /// Returns the time at which [`Raft::tick`] next has work to do, or `None` if no timer is running, as on a leader
    /// without followers.
    pub fn next_deadline(&self) -> Option<Duration> {
        match &self.state {
            State::Leader(lead) if lead.progress.is_empty() => None,
            State::Leader(lead) => Some(lead.heartbeat_deadline.min(lead.quorum_deadline)),
            State::Follower(_) | State::Candidate(_) if self.may_campaign() => Some(self.election_deadline),
            State::Follower(_) | State::Candidate(_) => None,
        }
    }

    /// Handles a message from another member.
    pub fn step(&mut self, message: Message) {
        let Message { from, term, body } = message;
        if from == self.config.id {
            return;
        }
        match body {
            // The term in a pre-vote request or grant is hypothetical, so the receiver must not adopt it.
            Body::PreVote { last } => return self.on_pre_vote(from, term, last),
            Body::PreVoteReply { granted: true } => return self.on_pre_vote_granted(from, term),
            Body::RequestVote { transfer: false, .. }
                if self.now < self.no_votes_until || term > self.hard_state.term && self.has_live_leader() =>
            {
                return;
            }
            _ => {}
        }
        if term < self.hard_state.term {
            if matches!(body, Body::AppendEntries { .. } | Body::Heartbeat { .. } | Body::SnapshotOffer { .. }) {
                // The sender is a stale leader: either it was replaced, or this member raised its term in a failed
                // election. The reply informs the sender of the newer term.
                self.send(from, Body::StaleTerm);
            }
            return;
        }
        if term > self.hard_state.term {
            self.become_follower(term, None);
        }
        if let State::Leader(lead) = &mut self.state
            && let Some(progress) = lead.progress.get_mut(&from)
        {
            progress.recently_active = true;
        }
        match body {
            Body::RequestVote { last, .. } => self.on_vote(from, last),
            Body::VoteReply { granted } => self.on_vote_reply(from, granted),
            Body::AppendEntries { prev, entries, commit } => self.on_append(from, prev, entries, commit),
            Body::AppendAccepted { matched } => self.on_append_accepted(from, matched),
            Body::AppendRejected { prev_index: at, hint } => self.on_append_rejected(from, at, hint),
            Body::Heartbeat { commit, round } => self.on_heartbeat(from, commit, round),
            Body::HeartbeatReply { round } => self.on_heartbeat_reply(from, round),
            Body::SnapshotOffer { mark } => self.on_snapshot_offer(from, mark),
            Body::ReadIndex { incarnation: life, read } => self.on_read_index(from, life, read),
            Body::ReadIndexReply { incarnation: life, read, index } => {
                self.on_read_index_reply(from, life, read, index)
            }
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::PreVoteReply { .. } | Body::PreVote { .. } | Body::StaleTerm => {}
        }
    }

    /// Records that the driver has persisted all outputs up to and including `number`.
    pub fn on_persisted(&mut self, number: u64) {
        assert!(number <= self.last_output, "output {number} was reported as persisted but never taken");
        self.durable_output = self.durable_output.max(number);
        self.log.finish_write(number);
        while let Some((_, envelope)) = self.deferred_messages.pop_front_if(|(required, _)| *required <= number) {
            self.messages.push(envelope);
        }
        self.count_own_vote();
        self.advance_commit();
    }

    /// Takes the pending work for the driver. Reads from `log` if a follower needs entries that are no longer cached.
    ///
    /// # Errors
    /// Fails if the log cannot be read. The member must then stop, because part of the output is lost.
    pub fn output<L: ReadLog>(&mut self, log: &L) -> Result<Output, L::Error> {
        self.start_read_round();
        self.replicate(log)?;
        self.evict_unneeded_entries();
        let role = self.role();
        let mut output = Output {
            number: self.last_output + 1,
            hard_state: std::mem::take(&mut self.hard_state_unsaved).then_some(self.hard_state),
            install: self.pending_install.take(),
            append: if self.log.has_unsaved() { self.log.take_unsaved() } else { Vec::new() },
            messages: std::mem::take(&mut self.messages),
            role: (role != self.reported_role).then_some(role),
            reads: std::mem::take(&mut self.finished_reads),
            fetch: self.fetch.take(),
        };
        self.reported_role = role;
        if output.must_persist() {
            self.last_output += 1;
            self.written_output = self.last_output;
            self.log.start_write(self.last_output);
        } else {
            output.number = self.last_output;
        }
        Ok(output)
    }

    /// Takes the next entries to apply. Each entry is returned once, in order, after it is committed and locally
    /// persisted. The result is limited to `bytes_max`, but contains at least one entry if any is ready.
    ///
    /// # Errors
    /// Fails if the log cannot be read. The member must then stop.
    pub fn take_committed<L: ReadLog>(&mut self, bytes_max: usize, log: &L) -> Result<Vec<Entry>, L::Error> {
        debug_assert!([self.last_applied, self.commit, self.log.last().index].is_sorted());
        let to = self.commit.min(self.log.persisted());
        // The entries that follow a snapshot must not be applied until the snapshot is durably installed.
        if self.last_applied >= to || self.install_output > self.durable_output {
            return Ok(Vec::new());
        }
        let entries = self.log.read(self.last_applied.next(), to, bytes_max, log)?;
        self.last_applied = entries.last().map_or(self.last_applied, |entry| entry.id.index);
        self.evict_unneeded_entries();
        Ok(entries)
    }

    /// Evicts the entries that are applied and, on a leader, that every follower has. A follower that is elected later
    /// reads from its disk what the others lack.
    fn evict_unneeded_entries(&mut self) {
        let unneeded = match &self.state {
            State::Leader(lead) => lead.progress.values().map(|it| it.matched).fold(self.last_applied, Index::min),
            State::Follower(_) | State::Candidate(_) => self.last_applied,
        };
        self.log.evict_to(unneeded);
    }

    /// Returns a summary of this member's state.
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            term: self.hard_state.term,
            role: self.role(),
            leader: self.leader(),
            commit: self.commit,
            last: self.log.last(),
            persisted: self.log.persisted(),
            compacted: self.log.compacted(),
            members: self.memberships.latest().1.clone(),
        }
    }

    /// Returns this member's ID.
    pub fn id(&self) -> MemberId {
        self.config.id
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the ID of the last log entry, which may not be persisted yet.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the current membership.
    pub fn members(&self) -> &Membership {
        &self.memberships.latest().1
    }

    /// Returns the commit index.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the leader of the current term, if known. This may be the member itself.
    pub fn leader(&self) -> Option<MemberId> {
        match &self.state {
            State::Leader(_) => Some(self.config.id),
            state => state.leader(),
        }
    }

    /// Returns a follower's match index, or `None` if this member is not the leader or does not track that follower.
    pub fn matched(&self, member: MemberId) -> Option<Index> {
        match &self.state {
            State::Leader(lead) => lead.progress.get(&member).map(|progress| progress.matched),
            State::Follower(_) | State::Candidate(_) => None,
        }
    }

    /// Returns the membership as of the entry at `index`, which must not precede the latest snapshot.
    pub fn members_at(&self, index: Index) -> &Membership {
        self.memberships.at(index)
    }

    /// Returns this member's current role.
    pub fn role(&self) -> Role {
        match &self.state {
            State::Follower(_) => Role::Follower { leader: self.leader() },
            State::Candidate(_) => Role::Candidate,
            State::Leader(lead) => Role::Leader { term: self.hard_state.term, noop: lead.noop },
        }
    }

    /// Returns whether this member may start an election. A voter may, and so may a former voter whose removal is not
    /// yet known to be committed, because it may be the only member with a log recent enough to win (Raft thesis,
    /// §4.2.2).
    fn may_campaign(&self) -> bool {
        let (since, members) = self.memberships.latest();
        let was_voter = || self.memberships.previous().is_some_and(|members| members.is_voter(self.config.id));
        members.is_voter(self.config.id) || (*since > self.commit && was_voter())
    }

    /// Queues a message with the current term.
    fn send(&mut self, to: MemberId, body: Body) {
        self.send_with_term(self.hard_state.term, to, body);
    }

    fn send_with_term(&mut self, term: Term, to: MemberId, body: Body) {
        self.messages.push(Envelope { to, message: Message { from: self.config.id, term, body } });
    }

    /// Queues a message to be sent once all state changes made so far are durable.
    fn send_when_durable(&mut self, to: MemberId, body: Body) {
        match self.awaited_output() {
            None => self.send(to, body),
            Some(number) => {
                if let (Body::AppendAccepted { matched }, Some((required, last))) =
                    (&body, self.deferred_messages.back_mut())
                    && *required == number
                    && last.to == to
                    && let Body::AppendAccepted { matched: queued } = &mut last.message.body
                {
                    // Acknowledgements are cumulative, so merge this one into the queued one.
                    *queued = (*queued).max(*matched);
                    return;
                }
                let message = Message { from: self.config.id, term: self.hard_state.term, body };
                self.deferred_messages.push_back((number, Envelope { to, message }));
            }
        }
    }

    /// Returns the number of the output that makes all state changes so far durable, or `None` if they already are.
    fn awaited_output(&self) -> Option<u64> {
        if self.hard_state_unsaved || self.pending_install.is_some() || self.log.has_unsaved() {
            Some(self.last_output + 1)
        } else {
            (self.written_output > self.durable_output).then_some(self.written_output)
        }
    }

    /// Returns the next pseudorandom number (SplitMix64). Election timeouts must differ between members, but need not
    /// be unpredictable.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.rng_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod group_test;
#[cfg(test)]
mod rollback_test;
#[cfg(test)]
mod single_test;
#[cfg(test)]
mod test_support;
