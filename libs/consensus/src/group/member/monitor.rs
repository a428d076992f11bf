//! Periodically checks the clocks and the other members, and reports the results in logs and metrics.

use std::time::Duration;

use ozone_common::time::Utc;
use ozone_common::{Error, Result};
use ozone_rpc::address::host_of;
use tokio::sync::oneshot;

use super::Member;
use crate::core::{MemberId, Report};
use crate::executor::Executor;
use crate::group::health::{Health, PeerTracker};
use crate::group::time::{ClockReading, OtherClocks, TimeChange, TimeChangeError, TimeRow, TimeState, Timekeeper};
use crate::group::{GroupStatus, MemberHealth, StopReason};

/// The minimum time between two checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// An idle member wakes up for a check after this time.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How often a leader writes the confirmed time to the log, which limits how much of it a restart loses.
const TIME_WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// How long the reading of a witness's clock is used.
const WITNESS_TTL: Duration = Duration::from_secs(3);
/// How long a group may be without a leader before an error is logged. This is longer than a normal election.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// How often a persistent problem is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);

/// The state of the periodic checks. All times are readings of the boot clock.
pub(super) struct Monitor {
    pub time: Timekeeper,
    pub peers: PeerTracker,
    witness: Option<(Duration, i64)>,
    checked_at: Option<Duration>,
    /// Whether the next data entry must include the time row.
    pub time_row_stale: bool,
    /// When the leader must write the time row even if there are no commands.
    time_write_deadline: Duration,
    /// Admin requests that wait for the next time row to be applied.
    pub time_waiters: Vec<oneshot::Sender<Result<()>>>,
    leader_seen_at: Duration,
    /// The conditions that were logged last, and when.
    logged: (Conditions, Duration),
}

#[derive(PartialEq, Default)]
struct Conditions {
    leaderless: bool,
    time: Option<TimeState>,
    unhealthy: Vec<(MemberId, Health)>,
}

impl Monitor {
    pub fn new(member: MemberId, now: ClockReading) -> Self {
        let boot = Duration::from_millis(now.boot_ms);
        Self {
            time: Timekeeper::new(member, now),
            peers: PeerTracker::default(),
            witness: None,
            checked_at: None,
            time_row_stale: true,
            time_write_deadline: boot + TIME_WRITE_INTERVAL,
            time_waiters: Vec::new(),
            leader_seen_at: boot,
            logged: (Conditions::default(), boot + LEADERLESS_MAX),
        }
    }

    /// Returns when the member needs an iteration for the next check.
    pub fn next_deadline(&self) -> Duration {
        self.checked_at.unwrap_or_default() + CHECK_INTERVAL_MAX
    }

    /// Returns whether a leader must write the time row now, even without commands.
    pub fn must_write_time(&self, now: Duration) -> bool {
        !self.time_waiters.is_empty() || now >= self.time_write_deadline
    }

    /// Restarts the interval after the time row was written, or was skipped because the disk is full.
    pub fn postpone_time_write(&mut self, now: Duration) {
        self.time_write_deadline = now + TIME_WRITE_INTERVAL;
    }
}

impl<E: Executor> Member<E> {
    pub(super) fn reading(&self) -> ClockReading {
        ClockReading::take(&*self.parts.clock)
    }

    /// Handles another member's report and the offset of its clock, or the reason why the request for it failed.
    pub(super) fn peer_reported(&mut self, member: MemberId, report: Result<(Report, Option<i64>), String>) {
        match report {
            Ok((report, clock)) => {
                self.parts.raft.peer_reported(member, report);
                self.monitor.peers.record_report(member, report.applied.index, clock, self.parts.clock.boot());
            }
            Err(failure) => {
                self.parts.raft.peer_unreachable(member);
                self.monitor.peers.record_failure(member, failure);
            }
        }
    }

    pub(super) fn witness_reported(&mut self, offset: i64) {
        self.monitor.witness = Some((self.parts.clock.boot(), offset));
    }

    fn load_time(&mut self) -> Result<(), StopReason> {
        let row = TimeRow::read(&*self.parts.store)?;
        let now = self.reading();
        self.monitor.time.load(row.as_ref(), self.parts.position.now_ms, now);
        Ok(())
    }

    fn compare_clocks(&mut self, now: Duration) {
        let members = self.parts.raft.members();
        let reading = self.reading();
        let voters: Vec<i64> = members.voters().iter().filter_map(|id| self.monitor.peers.clock(*id, now)).collect();
        let witness = match E::EXPIRES_DATA {
            true => self.monitor.witness.filter(|(at, _)| now <= *at + WITNESS_TTL).map(|(_, offset)| offset),
            // Such a role has no witness. It can trust its own clock, because a date that is too late deletes nothing.
            false => Some(reading.offset_of(reading.wall_ms)),
        };
        let witness = witness.filter(|_| members.voters().len() == 1);
        // Members on one host read the same clock, so a quorum needs a member of another host.
        let addresses: Vec<String> =
            members.voters().iter().filter_map(|id| self.parts.transport.address(*id)).collect();
        let on_host_of = |address: &String| addresses.iter().filter(|other| host_of(other) == host_of(address)).count();
        let quorum = addresses.iter().map(on_host_of).fold(members.voters().len() / 2, usize::max) + 1;
        let synchronized_ms = self.parts.clock.synchronized_seconds().map(|seconds| seconds.saturating_mul(1000));
        let time_server = synchronized_ms.map(|time_ms| reading.offset_of(time_ms));
        self.monitor.time.update(reading, OtherClocks { voters: &voters, quorum, witness, time_server });
    }

    /// Takes over the group's time when this member starts executing commands. Returns the current date.
    pub(super) fn take_over_time(&mut self) -> Result<u64, StopReason> {
        let now = self.parts.clock.boot();
        self.load_time()?;
        self.compare_clocks(now);
        self.monitor.time.start_leading();
        self.monitor.time_row_stale = true;
        self.monitor.postpone_time_write(now);
        Ok(self.publish_time())
    }

    fn publish_time(&self) -> u64 {
        let now = self.reading();
        let time = self.monitor.time.time(now);
        self.parts.shared.set_time(time, now);
        time.now_ms
    }

    /// Confirms or repairs the time at an admin's request. The reply is sent once the time row is applied.
    pub(super) fn change_time(&mut self, change: TimeChange, admin_ms: u64, reply_tx: oneshot::Sender<Result<()>>) {
        let now = self.reading();
        let error = match self.is_ready_leader().then(|| self.monitor.time.change(change, admin_ms, now)) {
            Some(Ok(())) => {
                tracing::warn!(
                    group = self.parts.name, ?change, time = %Utc::from_ms(admin_ms),
                    "an admin set the group's time"
                );
                self.publish_time();
                return self.monitor.time_waiters.push(reply_tx);
            }
            None => self.not_leader(),
            Some(Err(TimeChangeError::ClocksDiffer)) => Error::invalid(format!(
                "cannot set the time: your clock shows {} and the leader's {}; correct the wrong clock first",
                Utc::from_ms(admin_ms),
                Utc::from_ms(now.wall_ms)
            )),
            Some(Err(TimeChangeError::WrongDirection)) => Error::invalid(match change {
                TimeChange::Confirm => "cannot confirm the time: the log's time is ahead; use `time repair`",
                TimeChange::Repair => "cannot repair the time: the log's time is not ahead; use `time confirm`",
            }),
        };
        let _ignored = reply_tx.send(Err(error));
    }

    /// Checks the clocks and the members' health, unless the last check was too recent.
    pub(super) fn check(&mut self, now: Duration) -> Result<(), StopReason> {
        if self.monitor.checked_at.is_some_and(|at| now < at + CHECK_INTERVAL_MIN) {
            return Ok(());
        }
        self.monitor.checked_at = Some(now);
        if !self.is_ready_leader() {
            self.load_time()?;
        }
        self.compare_clocks(now);
        let reading = self.reading();
        if self.is_ready_leader() && self.monitor.time.confirm_by_evidence(reading) {
            tracing::info!(group = self.parts.name, "a time server or the members' clocks have confirmed the time");
            self.monitor.time_write_deadline = now;
        }
        self.publish_time();
        let raft = &self.parts.raft;
        let missing_commit = Some(raft.committed_floor()).filter(|floor| *floor > raft.last());
        let committed = self.parts.position.index().max(missing_commit.unwrap_or_default().index);
        self.monitor.peers.sample(committed, now, |member| raft.members().contains(member));
        for member in raft.members().iter().filter(|member| *member != raft.id()) {
            self.monitor.peers.record_member(member, now);
        }
        self.publish_problems(now);
        Ok(())
    }

    fn publish_problems(&mut self, now: Duration) {
        let status = self.status();
        let name = self.parts.name;
        let problems = status.problems(name);
        // A truncated log can lack the entry that made this member a voter.
        let needs_leader = self.parts.raft.members().is_voter(status.id) || status.report.last < status.floor;
        if self.parts.raft.leader().is_some() || !needs_leader {
            self.monitor.leader_seen_at = now;
        }
        let health = status.group.members.iter().zip(&status.health).map(|(member, state)| (member.id, state.health));
        let conditions = Conditions {
            leaderless: now >= self.monitor.leader_seen_at + LEADERLESS_MAX,
            time: Some(status.time_state).filter(|state| *state != TimeState::Confirmed),
            unhealthy: health.filter(|(_, health)| *health != Health::Healthy).collect(),
        };
        let count = |kind| conditions.unhealthy.iter().filter(|(_, health)| *health == kind).count() as f64;
        let metrics = &self.parts.metrics;
        metrics.unreachable.set(count(Health::Unreachable));
        metrics.lagging.set(count(Health::Lagging));
        metrics.has_leader.set(u8::from(self.parts.raft.leader().is_some()));
        metrics.time_confirmed.set(u8::from(!status.time_state.needs_admin()));
        metrics.clock_offset.set((status.clock_ms as f64 - status.time.now_ms as f64) / 1000.0);
        metrics.disk_full.set(u8::from(self.parts.reserve.is_low_on_space()));
        let members = status.group.members.iter().zip(&status.health);
        *metrics.reachable.lock() =
            members.map(|(member, state)| (member.name(), state.health != Health::Unreachable)).collect();
        let (logged, at) = &self.monitor.logged;
        // Members that start together are briefly unreachable, so only a time problem is logged immediately.
        let has_changed = conditions.time != logged.time || conditions != *logged && now >= *at + CHECK_INTERVAL_MAX;
        let is_healthy = conditions == Conditions::default();
        if has_changed || !is_healthy && now >= *at + REMINDER_INTERVAL {
            let errors = problems.errors.iter().filter(|_| conditions.leaderless);
            errors.for_each(|problem| tracing::error!(group = name, "{problem}"));
            problems.warnings.iter().for_each(|problem| tracing::warn!(group = name, "{problem}"));
            if conditions.time != logged.time
                && !status.time_state.needs_admin()
                && let Some(delay) = status.time_problem(name)
            {
                tracing::info!(group = name, "{delay}");
            }
            if is_healthy {
                tracing::info!(group = name, "all members are healthy and the time is confirmed");
            }
            self.monitor.logged = (conditions, now);
        }
        self.parts.shared.set_problems(problems);
    }

    /// Returns the health of a member.
    pub(super) fn health(&self, member: MemberId, now: Duration) -> Health {
        match member == self.parts.raft.id() {
            true => self.monitor.peers.health_at(self.parts.position.index(), now),
            false => self.monitor.peers.health(member, self.parts.raft.matched(member), now),
        }
    }

    /// Returns the group's health and time as this member sees them.
    pub fn status(&self) -> GroupStatus {
        let raft = &self.parts.raft;
        let peers = &self.monitor.peers;
        let group = self.describe();
        let now = self.parts.clock.boot();
        let reading = self.reading();
        let time = self.monitor.time.time(reading);
        let health = |id| {
            let (applied, clock) = match id == raft.id() {
                true => (Some(group.applied), Some(reading.offset_of(reading.wall_ms))),
                false => (peers.report(id, now).map(|(_, applied)| applied.0), peers.clock(id, now)),
            };
            MemberHealth {
                health: self.health(id, now),
                failure: peers.failure(id).map(str::to_owned),
                applied,
                clock_ahead_ms: clock.map(|clock| clock.saturating_sub(reading.offset_of(time.now_ms))),
            }
        };
        GroupStatus {
            id: raft.id(),
            report: Report { term: raft.term(), last: raft.last(), applied: self.parts.position.last },
            floor: raft.committed_floor(),
            health: group.members.iter().map(|member| health(member.id)).collect(),
            clock_ms: reading.wall_ms,
            time,
            time_state: match self.monitor.time.state(reading) {
                TimeState::Delayed | TimeState::Unconfirmed if !E::EXPIRES_DATA => TimeState::Confirmed,
                state => state,
            },
            group,
        }
    }
}
