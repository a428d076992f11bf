//! A member's view of its group's health and time, and the messages that describe problems to admins.

use ozone_common::time::Utc;

use super::health::Health;
use super::time::{GroupTime, TimeState};
use crate::call::{GroupMembers, GroupState};
use crate::core::{EntryId, MemberId, Report};

/// The status of a group as one of its members sees it. It is available without a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupStatus {
    /// The ID of the responding member.
    pub id: MemberId,
    /// The membership and the leader.
    pub group: GroupMembers,
    /// The state of the responding member's log.
    pub report: Report,
    /// The latest entry that another member is known to have committed.
    pub floor: EntryId,
    /// The health of each member, in the order of `group.members`.
    pub health: Vec<MemberHealth>,
    /// The responding member's wall clock, in UTC milliseconds.
    pub clock_ms: u64,
    /// The group's time.
    pub time: GroupTime,
    /// How that time relates to the clocks.
    pub time_state: TimeState,
}

/// The health of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberHealth {
    /// Whether the member is healthy, lagging or unreachable.
    pub health: Health,
    /// Why the last request to the member failed.
    pub failure: Option<String>,
    /// The applied index that the member last reported.
    pub applied: Option<u64>,
    /// How far the member's clock is ahead of the group's date, in milliseconds.
    pub clock_ahead_ms: Option<i64>,
}

/// Messages that describe the problems of a member and its group, each with the cause and the next step.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Problems {
    /// The problems that prevent this member from serving requests.
    pub errors: Vec<String>,
    /// The problems that need an admin's attention but do not prevent this member from serving requests.
    pub warnings: Vec<String>,
}

impl Problems {
    /// Returns the reasons why a member in this state is not ready, or an empty list if it is ready.
    pub fn not_ready_reasons(self, state: GroupState) -> Vec<String> {
        // The messages may be one second old, so ignore them if the member has become the leader since.
        let details = self.errors.into_iter().filter(|_| !state.leader);
        state.not_ready_reason().map(str::to_owned).into_iter().chain(details).collect()
    }
}

impl GroupStatus {
    /// Returns the current problems. `role` is the group's name on the command line, such as `om`.
    pub fn problems(&self, role: &str) -> Problems {
        let mut problems = Problems::default();
        problems.errors.extend(self.leader_problem(role));
        for (member, state) in self.group.members.iter().zip(&self.health) {
            let name = member.name();
            let applied = state.applied.map_or_else(String::new, |index| format!(" at entry {index}"));
            let text = match state.health {
                Health::Healthy => continue,
                Health::Lagging => format!("member {name} is lagging{applied}; it catches up while there is a leader"),
                Health::Unreachable => {
                    format!("member {name} is unreachable: {}", state.failure.as_deref().unwrap_or("no response"))
                }
            };
            if member.id == self.id { &mut problems.errors } else { &mut problems.warnings }.push(text);
        }
        problems.warnings.extend(self.time_problem(role).filter(|_| self.time_state.needs_admin()));
        problems
    }

    /// Explains why the group has no leader, if it has none.
    pub fn leader_problem(&self, role: &str) -> Option<String> {
        if self.group.members.iter().any(|member| member.leader) {
            return None;
        }
        let voters = self.group.members.iter().zip(&self.health).filter(|(member, _)| member.voter);
        let total = voters.clone().count();
        let reachable = voters.filter(|(_, state)| state.health != Health::Unreachable).count();
        let recover = format!("run `ozone recover {role}` on the member with the most entries");
        let is_behind = self.report.last < self.floor;
        // A member whose log lost its own promotion has an outdated list of voters.
        let knows_voters = !is_behind || self.group.members.iter().any(|member| member.voter && member.id == self.id);
        let lacks_quorum = knows_voters && reachable <= total / 2;
        let needed = total / 2 + 1;
        let state = match lacks_quorum {
            true => format!("no quorum: {reachable} of {total} voters are reachable and {needed} are needed"),
            false => "no leader".to_owned(),
        };
        Some(if is_behind {
            format!(
                "the {role} group has {state}, and this member's log ends at {} although entry {} was committed; \
                 start a member that has that entry, or if none has it, {recover}",
                self.report.last, self.floor
            )
        } else if lacks_quorum {
            format!("the {role} group has {state}; start the others, or if their data is lost, {recover}")
        } else {
            format!("the {role} group has {state}; an election is pending")
        })
    }

    /// Explains the problem with the group's time, if there is one.
    pub fn time_problem(&self, role: &str) -> Option<String> {
        let [clock, date, expiry] = [self.clock_ms, self.time.now_ms, self.time.expiry_ms].map(Utc::from_ms);
        match self.time_state {
            TimeState::Confirmed => None,
            TimeState::Delayed => Some(format!(
                "data expires and object locks end {:.1} hours late, because the machine was off or its clock, \
                 {clock}, is ahead; the delay ends after an hour with a time server (NTP) or with the clocks of other \
                 managers, or at once with `ozone admin {role} time confirm`",
                self.time.now_ms.saturating_sub(self.time.expiry_ms) as f64 / 3_600_000.0
            )),
            TimeState::Unconfirmed => Some(format!(
                "the clock shows {clock}, but after a long stop or a clock jump the time is confirmed only up to \
                 {expiry}; data expires and object locks end that much later; correct the clocks, or if they are \
                 right, run `ozone admin {role} time confirm`"
            )),
            TimeState::LogAhead => Some(format!(
                "the log's time, {date}, is ahead of the clock, {clock}, and new data gets the log's time; correct \
                 the clocks, or if they are right, run `ozone admin {role} time repair`"
            )),
            TimeState::ClockIgnored => Some(format!(
                "this member's clock shows {clock} and is ignored, because the group's time is {date}; correct the \
                 clock, or if it is right, run `ozone admin {role} time {}`",
                if self.clock_ms > self.time.expiry_ms { "confirm" } else { "repair" }
            )),
        }
    }
}
