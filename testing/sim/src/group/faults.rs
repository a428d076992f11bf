//! Fault injection and concurrent admin operations.

use anyhow::Result;
use ozone_consensus::core::{Change, MemberId};

use super::cluster::{Cluster, Event};

/// LIMIT: Number of created members at which removals stop. Members that were removed earlier are still replaced.
const NODES_MAX: usize = 8;

impl Cluster {
    pub(super) fn inject_fault(&mut self) -> Result<()> {
        let delay = self.rng.between(10_000, self.fault_us_max);
        self.schedule(delay, Event::Fault);
        let Some(id) = self.rng.pick(&self.running()) else { return Ok(()) };
        match self.rng.below(100) {
            0..25 => self.crash(id),
            25..30 => self.running().into_iter().for_each(|id| self.crash(id)),
            30..50 => self.partition(id),
            50..65 => self.network.heal(),
            65..69 => self.change_clock(id),
            69..72 => self.pause(id),
            // Fail one of the member's next writes or syncs, so that a crash can occur between any two durable steps.
            72..85 => {
                let after = self.rng.below(20);
                let faults = &self.nodes[&id].disk.faults;
                if self.rng.chance(500) { faults.fail_writes_after(after) } else { faults.fail_syncs_after(after) }
            }
            85..92 => {
                let voters: Vec<MemberId> =
                    self.members(id).into_iter().filter(|(_, voter)| *voter).map(|(id, _)| id).collect();
                if let (Some(to), Some(member)) = (self.rng.pick(&voters), &self.nodes[&id].member) {
                    // Ignore the response, because the outcome shows in which member becomes leader.
                    let _response = member.transfer_leadership(to);
                    self.drive_member(id)?;
                }
            }
            _ => self.remove_member()?,
        }
        Ok(())
    }

    fn partition(&mut self, id: MemberId) {
        let (can_receive, can_send) = (self.rng.chance(400), self.rng.chance(400));
        for other in self.nodes.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            if !can_receive {
                self.network.cut(other, id);
            }
            if !can_send {
                self.network.cut(id, other);
            }
        }
        self.trace.record(self.now_us, "cut off", &[id.0, u64::from(can_receive), u64::from(can_send)]);
    }

    /// Pauses the member's process, as SIGSTOP would, while time continues.
    fn pause(&mut self, id: MemberId) {
        let pause = self.rng.between(100_000, 3_000_000);
        let until = self.now_us + pause;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused_until = until;
        }
        self.trace.record(self.now_us, "pause", &[id.0, pause]);
        self.schedule(pause, Event::Resume { node: id });
    }

    fn change_clock(&mut self, id: MemberId) {
        let rate = self.rng.between(700, 1400);
        let now_us = self.now_us;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.clock.set_rate(now_us, rate);
        }
    }

    /// Returns the membership as member `id` sees it, with a flag that is true for voters.
    fn members(&self, id: MemberId) -> Vec<(MemberId, bool)> {
        let members = self.nodes[&id].member.as_ref().map(|member| member.members().members);
        members.into_iter().flatten().map(|member| (member.id, member.voter)).collect()
    }

    fn remove_member(&mut self) -> Result<()> {
        let Some(leader) = self.rng.pick(&self.leaders()) else { return Ok(()) };
        let members = self.members(leader);
        if members.len() < 3 || self.nodes.len() >= NODES_MAX {
            return Ok(());
        }
        let ids: Vec<MemberId> = members.into_iter().map(|(id, _)| id).collect();
        let Some(removed) = self.rng.pick(&ids) else { return Ok(()) };
        self.trace.record(self.now_us, "remove", &[removed.0]);
        self.change_members(leader, Change::Remove(removed))
    }

    /// Acts as an admin that restores the group to its target size, by adding learners and promoting them once they
    /// have caught up.
    pub(super) fn administer(&mut self) -> Result<()> {
        self.schedule(200_000, Event::Admin);
        let Some(leader) = self.rng.pick(&self.leaders()) else { return Ok(()) };
        let members = self.members(leader);
        if let Some((learner, _)) = members.iter().find(|(_, voter)| !voter) {
            return self.change_members(leader, Change::Promote(*learner));
        }
        if members.len() < self.target_voters {
            let spare = self.nodes.keys().copied().find(|id| !self.used_ids.contains(id));
            let new = match spare {
                Some(id) => id,
                None => self.add_node()?,
            };
            return self.change_members(leader, Change::AddLearner(new));
        }
        Ok(())
    }

    fn change_members(&mut self, leader: MemberId, change_members: Change) -> Result<()> {
        if let Change::AddLearner(member) = change_members {
            // Each ID joins only once. It counts as used only when it appears in the membership, so a request with an
            // unknown outcome is retried.
            self.used_ids.extend(self.members(leader).iter().any(|(id, _)| *id == member).then_some(member));
        }
        if let Some(member) = &self.nodes[&leader].member {
            // Ignore the response, because the next admin step observes the outcome.
            let _response = member.change_members(change_members);
        }
        self.drive_member(leader)
    }
}
