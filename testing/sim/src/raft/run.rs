//! One complete run: faults are injected and then healed, after which the group must make progress.

use anyhow::{Result, bail};
use ozone_consensus::core::Index;

use super::world::{Report, World};
use crate::failure::{Failure, caught};

/// Maximum time after healing for the group to serve clients and converge.
const HEAL_WITHIN_US: u64 = 20_000_000;

/// Runs the simulation for one seed. If `print` is set, writes every event to standard output.
///
/// # Errors
/// Fails if a safety property is violated, the history is not linearizable, the group does not recover, or the code
/// under test panics.
pub fn check(seed: u64, print: bool) -> Result<Report, Failure> {
    caught("raft", seed, || run(seed, print))
}

fn run(seed: u64, print: bool) -> Result<Report> {
    let mut world = World::new(seed, print)?;
    let faulty_until = world.profile.faulty_for.as_micros() as u64;
    while world.now_us < faulty_until {
        world.step()?;
    }
    world.heal()?;
    let healed_at = world.committed();
    let (reads_before, deadline) = (world.oracle.reads_answered, world.now_us + HEAL_WITHIN_US);
    let mut goal = None;
    loop {
        world.step()?;
        let acknowledged = world.oracle.last_acknowledged;
        if goal.is_none() && acknowledged > healed_at {
            goal = Some(acknowledged);
        }
        if goal.is_some_and(|goal| world.oracle.reads_answered > reads_before && world.has_everywhere(goal)) {
            return Ok(world.into_report());
        }
        if world.now_us > deadline {
            bail!("no progress after healing: goal {goal:?}, {}", world.describe());
        }
    }
}

impl World {
    /// Ends fault injection, repairs all faults and restarts crashed members.
    fn heal(&mut self) -> Result<()> {
        self.trace.note(self.now_us, "heal", &[]);
        self.healed = true;
        self.profile = self.profile.healed();
        self.network.heal();
        let now_us = self.now_us;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.disk.slowness = 1;
                node.clock.set_pace(now_us, 1000);
            }
            self.start(id)?;
            self.turn(id)?;
        }
        Ok(())
    }

    /// Returns whether all members in the latest leader's membership have applied the log up to `goal`.
    fn has_everywhere(&mut self, goal: Index) -> bool {
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let newest = processes
            .filter(|process| process.leads())
            .map(|process| process.raft.status())
            .max_by_key(|status| status.term);
        let Some(newest) = newest else { return false };
        newest.members.iter().all(|member| self.process(member).is_some_and(|process| process.machine.applied >= goal))
    }

    fn describe(&self) -> String {
        let lines = self.nodes.values().map(|node| match &node.process {
            None => format!("member {} is down", node.id),
            Some(process) => format!("applied {} of {:?}", process.machine.applied, process.raft.status()),
        });
        lines.collect::<Vec<_>>().join("\n  ")
    }
}
