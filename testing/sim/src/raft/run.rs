//! One complete run: faults are injected and then healed, after which the group must make progress.

use anyhow::{Result, bail};
use ozone_consensus::core::Index;

use super::cluster::{Cluster, Report};
use crate::failure::{Failure, catch_failure};

/// Maximum time after healing for the group to serve clients and converge.
const RECOVERY_TIMEOUT_US: u64 = 20_000_000;

/// Runs the simulation for one seed. If `print` is set, writes every event to standard output.
///
/// # Errors
/// Fails if a safety property is violated, the history is not linearizable, the group does not recover, or the code
/// under test panics.
pub fn check(seed: u64, print: bool) -> Result<Report, Failure> {
    catch_failure("raft", seed, || run(seed, print))
}

fn run(seed: u64, print: bool) -> Result<Report> {
    let mut cluster = Cluster::new(seed, print)?;
    let faults_end_us = cluster.profile.fault_phase.as_micros() as u64;
    while cluster.now_us < faults_end_us {
        cluster.step()?;
    }
    cluster.heal()?;
    let commit_at_healing = cluster.committed();
    let (reads_before, deadline) = (cluster.oracle.reads_completed, cluster.now_us + RECOVERY_TIMEOUT_US);
    let mut goal = None;
    loop {
        cluster.step()?;
        let acknowledged = cluster.oracle.last_acknowledged;
        if goal.is_none() && acknowledged > commit_at_healing {
            goal = Some(acknowledged);
        }
        if goal.is_some_and(|goal| cluster.oracle.reads_completed > reads_before && cluster.all_applied(goal)) {
            return Ok(cluster.into_report());
        }
        if cluster.now_us > deadline {
            bail!("no progress after healing: goal {goal:?}, {}", cluster.describe());
        }
    }
}

impl Cluster {
    /// Ends fault injection, repairs all faults and restarts crashed members.
    fn heal(&mut self) -> Result<()> {
        self.trace.record(self.now_us, "heal", &[]);
        self.healed = true;
        self.profile = self.profile.healed();
        self.network.heal();
        let now_us = self.now_us;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.disk.slowdown = 1;
                node.clock.set_rate(now_us, 1000);
            }
            self.start(id)?;
            self.drive_member(id)?;
        }
        Ok(())
    }

    /// Returns whether all members in the latest leader's membership have applied the log up to `goal`.
    fn all_applied(&mut self, goal: Index) -> bool {
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let newest = processes
            .filter(|process| process.is_leader())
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
