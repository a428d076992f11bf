//! `ozone admin om time` and `ozone admin scm time`: show, confirm and repair a group's time.

use anyhow::{Context, Result};
use clap::Subcommand;
use ozone_client::proto::consensus::v1::Group;
use ozone_client::proto::consensus::v1::group_command::Command as GroupRequest;
use ozone_common::env::Env;
use ozone_common::time::Utc;
use serde::Serialize;

use crate::render::{self, Output};

/// The subcommands of `time`.
#[derive(Subcommand, Clone, Copy, Debug)]
pub enum Command {
    /// Show the group's time and each member's clock
    Status,
    /// Confirm that the clocks are correct after a long outage or a clock jump
    ///
    /// This resumes expiry and the release of object locks.
    Confirm,
    /// Reset a group time that is in the future to the members' clocks
    ///
    /// Deadlines that were derived from the wrong time are moved back too.
    Repair,
}

impl Command {
    /// Returns the request for a subcommand that changes the time. The request carries this machine's clock, which must
    /// agree with the new time.
    pub fn request(self) -> Option<GroupRequest> {
        let now_ms = Env::system().clock.now_ms();
        match self {
            Self::Status => None,
            Self::Confirm => Some(GroupRequest::ConfirmTime(now_ms)),
            Self::Repair => Some(GroupRequest::RepairTime(now_ms)),
        }
    }
}

/// A group's time, which is also the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TimeStatus<'a> {
    state: &'a str,
    date: String,
    expiry_time: String,
    clocks: Vec<Clock<'a>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    problem: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Clock<'a> {
    address: &'a str,
    ahead_ms: Option<i64>,
}

/// Prints a group's time.
pub fn show(group: &Group, output: Output) -> Result<()> {
    let time = group.time.as_ref().context("the responding member runs a release that does not report its time")?;
    let clocks = group.members.iter().map(|member| Clock { address: &member.address, ahead_ms: member.clock_ahead_ms });
    let status = TimeStatus {
        state: &time.state,
        date: Utc::from_ms(time.now_ms).to_string(),
        expiry_time: Utc::from_ms(time.expiry_ms).to_string(),
        clocks: clocks.collect(),
        problem: &time.problem,
    };
    Ok(output.show(&status, || status.describe())?)
}

impl TimeStatus<'_> {
    fn describe(&self) -> String {
        let mut pairs = vec![
            ("State", self.state.to_owned()),
            ("Date", self.date.clone()),
            ("Expiry time", self.expiry_time.clone()),
        ];
        for Clock { address, ahead_ms } in &self.clocks {
            let offset = ahead_ms.map_or("unknown".to_owned(), |ms| format!("{:+.1} s", ms as f64 / 1000.0));
            pairs.push(("Clock", format!("{address} {offset}")));
        }
        if !self.problem.is_empty() {
            pairs.push(("Problem", self.problem.to_owned()));
        }
        render::pairs(pairs)
    }
}
