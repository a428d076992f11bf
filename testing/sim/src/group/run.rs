//! One complete run: the group grows, faults are injected, and then all faults are healed. The group must then serve
//! clients and converge.

use anyhow::{Result, bail};
use ozone_consensus::core::MemberId;

use super::cluster::{Cluster, Report};
use crate::failure::{Failure, catch_failure};
use crate::network::NetworkFaults;

/// The simulated time at which fault injection ends.
const FAULT_PHASE_US: u64 = 15_000_000;
/// Maximum time after healing for the group to serve clients and converge.
const RECOVERY_TIMEOUT_US: u64 = 60_000_000;
/// Bytes by which a log may exceed the snapshot threshold. This allows for the entries applied in one iteration, and
/// for segments that can only be removed whole.
const LOG_SLACK_BYTES: u64 = 12_000;

/// Runs the simulation for one seed. If `print` is set, writes every event to standard output.
///
/// # Errors
/// Fails if the history is not linearizable, members diverge, a member cannot restart from its own files, the group
/// does not recover, or the code under test panics.
pub fn check(seed: u64, print: bool) -> Result<Report, Failure> {
    catch_failure("group", seed, || run(seed, print))
}

fn run(seed: u64, print: bool) -> Result<Report> {
    let mut cluster = Cluster::new(seed, print)?;
    while cluster.now_us < FAULT_PHASE_US {
        cluster.step()?;
    }
    cluster.heal()?;
    let (completed_before, deadline) = (cluster.history.len(), cluster.now_us + RECOVERY_TIMEOUT_US);
    while !(cluster.history.len() > completed_before + 20 && cluster.has_converged() && !cluster.is_leader_time_ahead) {
        cluster.step()?;
        if cluster.now_us > deadline {
            bail!(
                "no progress after healing: {} operations had completed at healing, and {} have now\n  {}",
                completed_before,
                cluster.history.len(),
                cluster.describe()
            );
        }
    }
    cluster.verify_history()
}

impl Cluster {
    /// Ends fault injection, repairs all faults and restarts crashed members.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.trace.record(self.now_us, "heal", &[]);
        self.network_faults = NetworkFaults::HEALED;
        self.network.heal();
        let now_us = self.now_us;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.disk.faults.clear();
                node.clock.set_rate(now_us, 1000);
                node.paused_until = 0;
            }
            // A snapshot that failed before the repair stops its member only in the next iteration.
            self.drive_member(id)?;
            self.start(id)?;
            self.drive_member(id)?;
        }
        self.healed = true;
        Ok(())
    }

    /// Returns whether the group has its target size, and all members have applied the same entries and compacted their
    /// logs.
    pub(super) fn has_converged(&self) -> bool {
        let leaders = self.leaders();
        let members =
            |id: &MemberId| self.nodes.get(id).and_then(|node| node.member.as_ref()).map(|member| member.members());
        let Some(group) = leaders.iter().filter_map(members).max_by_key(|group| group.term) else { return false };
        let voters = group.members.iter().filter(|member| member.voter).count();
        let is_in_sync =
            |id| members(&id).is_some_and(|other| (other.applied, other.digest) == (group.applied, group.digest));
        let log_bytes = |id| self.nodes[&id].member.as_ref().map_or(0, |member| member.log_bytes());
        let is_compacted = |id| log_bytes(id) <= self.limits.snapshot_log_bytes + LOG_SLACK_BYTES;
        voters == self.target_voters.max(1)
            && group.members.iter().all(|member| is_in_sync(member.id) && is_compacted(member.id))
    }

    pub(super) fn describe(&self) -> String {
        let lines = self.nodes.values().map(|node| match &node.member {
            None => format!("member {} is down", node.id),
            Some(member) => format!("member {}: {:?}", node.id, member.members()),
        });
        lines.collect::<Vec<_>>().join("\n  ")
    }
}
