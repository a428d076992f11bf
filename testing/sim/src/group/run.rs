//! A whole run: a group grows, everything goes wrong, then nothing does any more; then it must serve and agree.

use anyhow::{Result, bail};
use ozone_consensus::core::MemberId;

use super::world::{Report, World};
use crate::failure::{Failure, caught};
use crate::network::Links;

/// Simulated time with faults.
const FAULTY_US: u64 = 15_000_000;
/// After healing, a group must have answered and converged within this time.
const HEAL_WITHIN_US: u64 = 60_000_000;
/// What a log may have beyond the bytes after which a snapshot is taken: what is applied in one turn, and segments that are cut only as a whole.
const LOG_SLACK_BYTES: u64 = 12_000;

/// Runs a seed to its end; `print` writes all that happens to standard output.
///
/// # Errors
/// A promise to clients is broken, members differ, a member does not start on what it left, the group does not recover, or its code panics.
pub fn check(seed: u64, print: bool) -> Result<Report, Failure> {
    caught("group", seed, || run(seed, print))
}

fn run(seed: u64, print: bool) -> Result<Report> {
    let mut world = World::new(seed, print)?;
    while world.now_us < FAULTY_US {
        world.step()?;
    }
    world.heal()?;
    let (answered, deadline) = (world.history.len(), world.now_us + HEAL_WITHIN_US);
    while !(world.history.len() > answered + 20 && world.agrees() && !world.is_misdated) {
        world.step()?;
        if world.now_us > deadline {
            bail!(
                "no progress after healing: {} answers, then {}\n  {}",
                answered,
                world.history.len(),
                world.describe()
            );
        }
    }
    world.judge()
}

impl World {
    /// Nothing goes wrong any more.
    fn heal(&mut self) -> Result<()> {
        self.trace.note(self.now_us, "heal", &[]);
        self.healed = true;
        self.links = Links::HEALED;
        self.network.heal();
        let now_us = self.now_us;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.disk.faults.clear();
                node.clock.set_pace(now_us, 1000);
            }
            self.start(id)?;
            self.turn(id)?;
        }
        Ok(())
    }

    /// Whether the group has its size, and all members have applied the same and cut their logs.
    fn agrees(&self) -> bool {
        let leaders = self.leaders();
        let members =
            |id: &MemberId| self.nodes.get(id).and_then(|node| node.member.as_ref()).map(|member| member.members());
        let Some(group) = leaders.iter().filter_map(members).max_by_key(|group| group.term) else { return false };
        let voters = group.members.iter().filter(|member| member.voter).count();
        let same =
            |id| members(&id).is_some_and(|other| (other.applied, other.digest) == (group.applied, group.digest));
        let log_bytes = |id| self.nodes[&id].member.as_ref().map_or(0, |member| member.log_bytes());
        let cut = |id| log_bytes(id) <= self.limits.snapshot_log_bytes + LOG_SLACK_BYTES;
        voters == self.wanted.max(1) && group.members.iter().all(|member| same(member.id) && cut(member.id))
    }

    fn describe(&self) -> String {
        let lines = self.nodes.values().map(|node| match &node.member {
            None => format!("member {} is down", node.id),
            Some(member) => format!("member {}: {:?}", node.id, member.members()),
        });
        lines.collect::<Vec<_>>().join("\n  ")
    }
}
