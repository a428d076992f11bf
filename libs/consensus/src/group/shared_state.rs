//! The state that a member's thread publishes, so that handles can read it without a round trip to the thread.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::Problems;
use super::time::{ClockReading, GroupTime};
use crate::call::GroupState;
use crate::core::{Index, Raft};

/// A member's published Raft state, leader lease, time and problems.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    term: AtomicU64,
    applied: AtomicU64,
    leader: AtomicBool,
    has_leader: AtomicBool,
    voter: AtomicBool,
    voters: AtomicU32,
    sole_leader: AtomicBool,
    disk_full: AtomicBool,
    out_of_space: AtomicBool,
    /// The boot time in microseconds at which the leader lease expires, or 0 if there is no lease.
    lease_us: AtomicU64,
    /// The offsets of the group's date and expiry time from the boot clock.
    date: AtomicI64,
    expiry: AtomicI64,
    latest_ms: AtomicU64,
    problems: Mutex<Problems>,
    /// Notified when the term, this member's leadership or the number of voters changes.
    pub changed: watch::Sender<()>,
}

impl SharedState {
    /// Publishes the Raft state. Returns whether the term, this member's leadership or the number of voters changed.
    pub fn set(&self, raft: &Raft, applied: Index, leader: bool) -> bool {
        let term = raft.term();
        let members = raft.members();
        let own_id = raft.id();
        self.has_leader.store(raft.leader().is_some(), Ordering::Release);
        self.voter.store(members.is_voter(own_id), Ordering::Release);
        let voters = members.voters().len() as u32;
        self.applied.store(applied.0, Ordering::Release);
        let term_changed = self.term.swap(term.0, Ordering::AcqRel) != term.0;
        let voters_changed = self.voters.swap(voters, Ordering::AcqRel) != voters;
        let leader_changed = self.leader.swap(leader, Ordering::AcqRel) != leader;
        self.sole_leader.store(leader && members.is_sole_voter(own_id), Ordering::Release);
        self.changed.send_if_modified(|()| term_changed || voters_changed || leader_changed)
    }

    /// Publishes the boot time until which no other member can become the leader.
    ///
    /// ORDER: call this before sending any message that ends the lease.
    pub fn set_lease(&self, until: Option<Duration>) {
        self.lease_us.store(until.map_or(0, |until| until.as_micros() as u64), Ordering::SeqCst);
    }

    /// Returns whether this member holds the leader lease at `now`. If so, every acknowledged command is applied here,
    /// because no other member can have acknowledged one.
    pub fn has_lease(&self, now: Duration) -> bool {
        (now.as_micros() as u64) < self.lease_us.load(Ordering::SeqCst)
    }

    pub fn set_time(&self, time: GroupTime, now: ClockReading) {
        self.date.store(now.offset_of(time.now_ms), Ordering::Release);
        self.expiry.store(now.offset_of(time.expiry_ms), Ordering::Release);
        self.latest_ms.store(time.latest_ms, Ordering::Release);
    }

    pub fn time(&self, now: ClockReading) -> GroupTime {
        let now_ms = now.prefer_wall(self.date.load(Ordering::Acquire));
        let expiry_ms = now.prefer_wall(self.expiry.load(Ordering::Acquire)).min(now_ms);
        GroupTime { now_ms, expiry_ms, latest_ms: self.latest_ms.load(Ordering::Acquire) }
    }

    pub fn set_disk_full(&self, is_full: bool) {
        self.disk_full.store(is_full, Ordering::Release);
    }

    pub fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Acquire)
    }

    pub fn set_out_of_space(&self, is_out: bool) {
        self.out_of_space.store(is_out, Ordering::Release);
    }

    pub fn is_out_of_space(&self) -> bool {
        self.out_of_space.load(Ordering::Acquire)
    }

    pub fn set_problems(&self, problems: Problems) {
        *self.problems.lock() = problems;
    }

    pub fn problems(&self) -> Problems {
        self.problems.lock().clone()
    }

    /// Publishes that the member has stopped and therefore has no leader and no lease.
    pub fn mark_stopped(&self) {
        self.set_lease(None);
        self.sole_leader.store(false, Ordering::Release);
        self.leader.store(false, Ordering::Release);
        self.has_leader.store(false, Ordering::Release);
        self.changed.send_replace(());
    }

    /// Returns whether this member is the leader and the only voter. If so, every acknowledged command is applied here,
    /// because no other member can have acknowledged one.
    pub fn is_sole_leader(&self) -> bool {
        self.sole_leader.load(Ordering::Acquire)
    }

    pub fn get(&self) -> GroupState {
        GroupState {
            term: self.term.load(Ordering::Acquire),
            applied: self.applied.load(Ordering::Acquire),
            leader: self.leader.load(Ordering::Acquire),
            has_leader: self.has_leader.load(Ordering::Acquire),
            voter: self.voter.load(Ordering::Acquire),
            voters: self.voters.load(Ordering::Acquire),
        }
    }
}
