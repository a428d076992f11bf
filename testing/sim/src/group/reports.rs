//! Simulates the exchange of reports between members and jumps of one member's wall clock, and checks the group's time.

use anyhow::{Result, ensure};
use ozone_common::env::Clock;
use ozone_consensus::core::MemberId;

use super::cluster::{Cluster, Event};
use super::node::EPOCH_MS;

const INTERVAL_US: u64 = 300_000;
const DAY_MS: i64 = 86_400_000;
/// Maximum allowed difference between the group's time and simulated time, given that clocks run at different speeds.
const ERROR_MAX_MS: u64 = 120_000;

impl Cluster {
    pub(super) fn exchange_reports(&mut self) -> Result<()> {
        self.schedule(INTERVAL_US, Event::Reports);
        if self.healed || self.rng.chance(100) {
            self.jump_clock();
        }
        let (running, now_us) = (self.running(), self.now_us);
        running.iter().for_each(|id| self.nodes[id].advance_clock(now_us));
        for from in &running {
            let Some(status) = self.nodes[from].member.as_ref().map(|member| member.status()) else { continue };
            if self.nodes[from].member.as_ref().is_some_and(|member| member.state().leader) {
                let (time, real_ms) = (status.time, EPOCH_MS + now_us / 1000);
                ensure!(time.expiry_ms <= real_ms + ERROR_MAX_MS, "leader {from} expires data early: {time:?}");
                ensure!(
                    time.now_ms + ERROR_MAX_MS >= real_ms,
                    "leader {from} stamps commands too far in the past: {time:?}"
                );
                self.is_leader_time_ahead = time.now_ms > real_ms + ERROR_MAX_MS;
            }
            for to in running.iter().filter(|to| *to != from && !self.network.is_cut(*from, **to)) {
                let node = &self.nodes[to];
                let offset = status.clock_ms as i64 - node.env_clock.boot().as_millis() as i64;
                let receiver = node.member.as_ref().filter(|_| now_us >= node.paused_until);
                if let Some(member) = receiver.filter(|member| member.members().members.iter().any(|m| m.id == *from)) {
                    member.peer_reported(*from, status.report, offset)?;
                }
            }
        }
        running.into_iter().try_for_each(|id| self.drive_member(id))
    }

    /// Corrects the wrong wall clock if there is one, and otherwise may make one wrong. At most one clock is wrong at a
    /// time, and none while the group is being founded.
    fn jump_clock(&mut self) {
        let shift = |cluster: &Self, id: MemberId, by_ms: i64| {
            let clock = &cluster.nodes[&id].env_clock;
            clock.jump_to(clock.now_ms().saturating_add_signed(by_ms));
        };
        if let Some((id, by_ms)) = self.wrong_clock.take() {
            shift(self, id, -by_ms);
        } else if !self.healed
            && self.history.len() > 0
            && let Some(id) = self.rng.pick(&self.running())
        {
            let by_ms = self.rng.pick(&[-400, -1, 1, 400]).unwrap_or(1) * DAY_MS;
            shift(self, id, by_ms);
            self.wrong_clock = Some((id, by_ms));
            self.report.clock_jumps += 1;
            self.trace.record(self.now_us, "clock jump", &[id.0, by_ms as u64]);
        }
    }
}
