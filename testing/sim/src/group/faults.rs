//! Fault injection and concurrent admin operations.

use anyhow::Result;
use ozone_consensus::core::{Change, MemberId};

use super::world::{Event, World};

/// LIMIT: Maximum number of members created during one run.
const NODES_MAX: usize = 8;

impl World {
    pub(super) fn fault(&mut self) -> Result<()> {
        let again = self.dice.between(10_000, self.fault_us_max);
        self.after(again, Event::Fault);
        let Some(id) = self.dice.pick(&self.running()) else { return Ok(()) };
        match self.dice.below(100) {
            0..25 => self.crash(id),
            25..30 => self.running().into_iter().for_each(|id| self.crash(id)),
            30..50 => self.cut_off(id),
            50..65 => self.network.heal(),
            65..69 => self.change_clock(id),
            69..72 => self.pause(id),
            // Fail one of the member's next writes or syncs, so that a crash can occur between any two durable steps.
            72..85 => {
                let after = self.dice.below(20);
                let faults = &self.nodes[&id].disk.faults;
                if self.dice.chance(500) { faults.fail_writes_after(after) } else { faults.fail_syncs_after(after) }
            }
            85..92 => {
                let voters: Vec<MemberId> =
                    self.members(id).into_iter().filter(|(_, voter)| *voter).map(|(id, _)| id).collect();
                if let (Some(to), Some(member)) = (self.dice.pick(&voters), &self.nodes[&id].member) {
                    // Ignore the response, because the outcome shows in which member becomes leader.
                    let _asked = member.transfer_leadership(to);
                    self.turn(id)?;
                }
            }
            _ => self.remove_member()?,
        }
        Ok(())
    }

    fn cut_off(&mut self, id: MemberId) {
        let (hears, speaks) = (self.dice.chance(400), self.dice.chance(400));
        for other in self.nodes.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            if !hears {
                self.network.cut(other, id);
            }
            if !speaks {
                self.network.cut(id, other);
            }
        }
        self.trace.note(self.now_us, "cut off", &[id.0, u64::from(hears), u64::from(speaks)]);
    }

    /// Pauses the member's process, as SIGSTOP would, while time continues.
    fn pause(&mut self, id: MemberId) {
        let pause = self.dice.between(100_000, 3_000_000);
        let until = self.now_us + pause;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused_until = until;
        }
        self.trace.note(self.now_us, "pause", &[id.0, pause]);
        self.after(pause, Event::Resume { node: id });
    }

    fn change_clock(&mut self, id: MemberId) {
        let pace = self.dice.between(700, 1400);
        let now_us = self.now_us;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.clock.set_pace(now_us, pace);
        }
    }

    /// Returns the membership as member `id` sees it, with a flag that is true for voters.
    fn members(&self, id: MemberId) -> Vec<(MemberId, bool)> {
        let members = self.nodes[&id].member.as_ref().map(|member| member.members().members);
        members.into_iter().flatten().map(|member| (member.id, member.voter)).collect()
    }

    fn remove_member(&mut self) -> Result<()> {
        let Some(leader) = self.dice.pick(&self.leaders()) else { return Ok(()) };
        let members = self.members(leader);
        if members.len() < 3 || self.nodes.len() >= NODES_MAX {
            return Ok(());
        }
        let ids: Vec<MemberId> = members.into_iter().map(|(id, _)| id).collect();
        let Some(gone) = self.dice.pick(&ids) else { return Ok(()) };
        self.trace.note(self.now_us, "remove", &[gone.0]);
        self.change(leader, Change::Remove(gone))
    }

    /// Acts as an admin that restores the group to its target size, by adding learners and promoting them once they
    /// have caught up.
    pub(super) fn administer(&mut self) -> Result<()> {
        self.after(200_000, Event::Admin);
        let Some(leader) = self.dice.pick(&self.leaders()) else { return Ok(()) };
        let members = self.members(leader);
        if let Some((learner, _)) = members.iter().find(|(_, voter)| !voter) {
            return self.change(leader, Change::Promote(*learner));
        }
        if members.len() < self.wanted {
            let spare = self.nodes.keys().copied().find(|id| !self.used.contains(id));
            let new = match spare {
                Some(id) => id,
                None if self.nodes.len() < NODES_MAX => self.add_node()?,
                None => return Ok(()),
            };
            return self.change(leader, Change::AddLearner(new));
        }
        Ok(())
    }

    fn change(&mut self, leader: MemberId, change: Change) -> Result<()> {
        if let Change::AddLearner(member) = change {
            // Each ID joins only once. It counts as used only when it appears in the membership, so a request with an
            // unknown outcome is retried.
            self.used.extend(self.members(leader).iter().any(|(id, _)| *id == member).then_some(member));
        }
        if let Some(member) = &self.nodes[&leader].member {
            // Ignore the response, because the next admin step observes the outcome.
            let _asked = member.change_members(change);
        }
        self.turn(leader)
    }
}
