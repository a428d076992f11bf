//! Fault injection and concurrent admin operations.

use anyhow::Result;
use ozone_consensus::core::{Body, Change, MemberId, Message};

use super::cluster::{Cluster, Event};
use super::profile::Fault;

/// LIMIT: Maximum number of members created during one run.
const NODES_MAX: usize = 8;
/// LIMIT: Maximum number of members in the group at one time.
const MEMBERS_MAX: usize = 5;

impl Cluster {
    pub(super) fn inject_fault(&mut self) -> Result<()> {
        let delay = self.rng.between(1_000, self.profile.fault_us_max);
        self.schedule(delay, Event::Fault);
        let Some(id) = self.rng.pick(&self.running()) else { return Ok(()) };
        let Some(fault) = self.profile.random_fault(&mut self.rng) else { return Ok(()) };
        match fault {
            Fault::Crash => self.crash(id),
            Fault::CrashAll => self.running().into_iter().for_each(|id| self.crash(id)),
            Fault::CutLinks => self.cut_links(id),
            Fault::HealLinks => self.network.heal(),
            Fault::Disk => self.change_disk(id),
            Fault::Clock => self.change_clock(id)?,
            Fault::Election => self.start_election(id)?,
            Fault::Transfer => self.transfer()?,
            Fault::Members => self.change_members()?,
            Fault::Snapshot => self.take_snapshot(id),
            Fault::Flush => self.flush(id),
        }
        Ok(())
    }

    /// Delivers a spurious `TimeoutNow` to one or all followers, as a delayed message might. The followers skip the
    /// pre-vote regardless of their logs, so members that must not win start elections, sometimes concurrently.
    fn start_election(&mut self, id: MemberId) -> Result<()> {
        let several = self.rng.chance(300);
        let targets = if several { self.running() } else { vec![id] };
        for id in targets {
            let Some(process) = self.process(id) else { continue };
            let status = process.raft.status();
            if let Some(from) = status.leader.filter(|leader| *leader != id) {
                process.raft.step(Message { from, term: status.term, body: Body::TimeoutNow });
                self.trace.record(self.now_us, "election", &[id.0, status.term.0]);
                self.drive_member(id)?;
            }
        }
        Ok(())
    }

    /// Partitions a member from some or all others, in one or both directions.
    fn cut_links(&mut self, id: MemberId) {
        let (can_receive, can_send) = (self.rng.chance(500), self.rng.chance(500));
        let all = self.rng.chance(500);
        let others: Vec<MemberId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            if all || self.rng.chance(500) {
                if !can_receive {
                    self.network.cut(other, id);
                }
                if !can_send {
                    self.network.cut(id, other);
                }
            }
        }
        self.trace.record(self.now_us, "cut off", &[id.0, u64::from(can_receive), u64::from(can_send), u64::from(all)]);
    }

    fn change_disk(&mut self, id: MemberId) {
        let slowdown = self.rng.pick(&[1, 1, 5, 50]).unwrap_or(1);
        self.trace.record(self.now_us, "slow disk", &[id.0, slowdown]);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.disk.slowdown = slowdown;
        }
    }

    fn change_clock(&mut self, id: MemberId) -> Result<()> {
        let (rate, jump_us) = (self.rng.between(700, 1400), self.rng.below(1_000_000));
        let should_jump = self.rng.chance(300) && !self.profile.leases;
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if should_jump {
            node.clock.jump_ahead(self.now_us, jump_us);
        } else {
            node.clock.set_rate(self.now_us, rate);
        }
        self.trace.record(self.now_us, "clock", &[id.0, rate, jump_us]);
        self.drive_member(id)
    }

    fn transfer(&mut self) -> Result<()> {
        let Some(id) = self.rng.pick(&self.leaders()) else { return Ok(()) };
        let Some(process) = self.process(id) else { return Ok(()) };
        let voters: Vec<MemberId> = process.raft.status().members.voters().iter().copied().collect();
        let Some(to) = self.rng.pick(&voters) else { return Ok(()) };
        let Some(process) = self.process(id) else { return Ok(()) };
        if process.raft.transfer_leadership(to).is_ok() {
            self.report.transfers += 1;
            self.trace.record(self.now_us, "transfer", &[id.0, to.0]);
        }
        self.drive_member(id)
    }

    fn change_members(&mut self) -> Result<()> {
        let Some(id) = self.rng.pick(&self.leaders()) else { return Ok(()) };
        let Some(members) = self.process(id).map(|process| process.raft.status().members) else { return Ok(()) };
        let voters: Vec<MemberId> = members.voters().iter().copied().collect();
        let learners: Vec<MemberId> = members.learners().iter().copied().collect();
        let all: Vec<MemberId> = members.iter().collect();
        let new = MemberId(self.nodes.len() as u64 + 1);
        let can_grow = self.nodes.len() < NODES_MAX && all.len() < MEMBERS_MAX;
        let change = match self.rng.below(10) {
            0..3 if can_grow => Some(Change::AddLearner(new)),
            0..7 => self.rng.pick(&learners).map(Change::Promote),
            7 => self.rng.pick(&voters).map(Change::Demote),
            _ if all.len() > 2 => self.rng.pick(&all).map(Change::Remove),
            _ => None,
        };
        let Some(change) = change else { return Ok(()) };
        let Some(process) = self.process(id) else { return Ok(()) };
        let Ok(entry) = process.raft.change_members(change) else { return Ok(()) };
        self.report.changes += 1;
        self.trace.record(self.now_us, "change", &[id.0, entry.term.0, entry.index.0]);
        self.trace.print_detail(|| format!("{change:?}"));
        if matches!(change, Change::AddLearner(_)) {
            self.add_node(new)?;
        }
        self.drive_member(id)
    }

    /// Makes the member's current state machine durable.
    fn flush(&mut self, id: MemberId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if let Some(process) =
            node.process.as_ref().filter(|process| process.installing.is_none() && process.fetched.is_none())
        {
            node.disk.flushed = process.machine;
        }
    }

    /// Takes a snapshot and compacts the log, keeping a random number of entries before the snapshot.
    fn take_snapshot(&mut self, id: MemberId) {
        self.flush(id);
        let keep = self.rng.pick(&[0, 0, 3, 20]).unwrap_or(0);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(process) =
            node.process.as_mut().filter(|process| process.installing.is_none() && process.fetched.is_none())
        else {
            return;
        };
        let mark = process.raft.snapshot_taken(process.machine.applied);
        if mark.last.index > process.raft.status().compacted.index {
            let last = mark.last.index;
            node.disk.snapshot = (mark, process.machine);
            let compact_index = last.0.saturating_sub(keep).max(process.raft.status().compacted.index.0);
            process.raft.compact_log(ozone_consensus::core::Index(compact_index));
            node.disk.compact_to(process.raft.status().compacted);
            self.trace.record(self.now_us, "snapshot", &[id.0, last.0, compact_index]);
        }
    }
}
