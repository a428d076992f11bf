//! `ozone admin safemode`: inspects, waits for or exits the SCM's safe mode.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Subcommand;
use ozone_client::proto::scm::v1::{ExitSafeMode, SafeModeReply, SafeModeStatus};
use ozone_common::config::TimeSpan;
use serde::Serialize;
use tokio::time::Instant;

use crate::apache::admin::managers as ozone;
use crate::connect::{self, ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};

/// Interval at which `wait` polls the SCM.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The subcommands of `ozone admin safemode`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show whether the SCM is in safe mode, and which rules keep it there
    Status {
        /// Show the rules even if the SCM has left safe mode
        #[arg(short, long)]
        verbose: bool,
    },
    /// Force the SCM out of safe mode
    ///
    /// The SCM then allocates blocks and repairs containers, even if some datanodes have not reported yet.
    Exit,
    /// Wait until the SCM leaves safe mode, and fail on timeout
    Wait {
        /// Maximum time to wait, such as 90s or 5min
        #[arg(short = 't', long = "wait-timeout", value_name = "TIME", default_value = "30s")]
        limit: TimeSpan,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Scm, None, async |connection| match self {
            Self::Status { verbose } => {
                let reply = fetch_status(&connection).await?;
                show(output, &reply, verbose)
            }
            Self::Exit => {
                let reply = connection.client.scm()?.exit_safe_mode(&connection.context(), ExitSafeMode {}).await?;
                Ok(output.show(&SafeModeJson::from(&reply), || "SCM exit safe mode successfully.".to_owned())?)
            }
            Self::Wait { limit } => {
                let reply = wait(&connection, connect::deadline(limit)).await?;
                show(output, &reply, false)?;
                if reply.in_safe_mode {
                    bail!("timed out: the SCM is still in safe mode after {limit}");
                }
                Ok(())
            }
        })
    }
}

async fn fetch_status(connection: &Connection) -> Result<SafeModeReply> {
    Ok(connection.client.scm()?.safe_mode_status(&connection.context(), SafeModeStatus {}).await?)
}

async fn wait(connection: &Connection, deadline: Instant) -> Result<SafeModeReply> {
    loop {
        let reply = fetch_status(connection).await?;
        if !reply.in_safe_mode || Instant::now() >= deadline {
            return Ok(reply);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn show(output: Output, reply: &SafeModeReply, verbose: bool) -> Result<()> {
    let apache_text = || headline(reply) + &ozone::safe_mode_rules(&reply.rules, verbose);
    Ok(output.show_either(&SafeModeJson::from(reply), || describe(reply, verbose), apache_text)?)
}

fn headline(reply: &SafeModeReply) -> String {
    if reply.in_safe_mode { "SCM is in safe mode.\n" } else { "SCM is out of safe mode.\n" }.to_owned()
}

fn describe(reply: &SafeModeReply, verbose: bool) -> String {
    let mut text = headline(reply);
    if verbose || reply.in_safe_mode {
        let columns = [Column::Text("RULE"), Column::Text("MET"), Column::Text("STATE")];
        text.push_str(&render::table(
            &columns,
            reply.rules.iter().map(|rule| {
                let met = if rule.satisfied { "yes" } else { "no" };
                vec![rule.name.clone(), met.to_owned(), rule.status.clone()]
            }),
        ));
    }
    text
}

/// The JSON output for the safe mode status.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SafeModeJson<'a> {
    in_safe_mode: bool,
    rules: Vec<RuleJson<'a>>,
}

#[derive(Serialize)]
struct RuleJson<'a> {
    name: &'a str,
    satisfied: bool,
    status: &'a str,
}

impl<'a> From<&'a SafeModeReply> for SafeModeJson<'a> {
    fn from(reply: &'a SafeModeReply) -> Self {
        let rules = reply
            .rules
            .iter()
            .map(|rule| RuleJson { name: &rule.name, satisfied: rule.satisfied, status: &rule.status })
            .collect();
        Self { in_safe_mode: reply.in_safe_mode, rules }
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::scm::v1::SafeModeRule;

    use super::*;

    #[test]
    fn shows_rules_that_keep_safe_mode_on() {
        let rule = SafeModeRule { name: "datanodes".into(), satisfied: false, status: "1 of 3".into() };
        let active = SafeModeReply { in_safe_mode: true, rules: vec![rule.clone()] };
        let text = "SCM is in safe mode.\nRULE       MET  STATE\ndatanodes  no   1 of 3\n";
        assert_eq!(describe(&active, false), text);
        let exited = SafeModeReply { in_safe_mode: false, rules: vec![SafeModeRule { satisfied: true, ..rule }] };
        assert_eq!(describe(&exited, false), "SCM is out of safe mode.\n");
        assert!(describe(&exited, true).contains("yes"));
        assert_eq!(serde_json::to_value(SafeModeJson::from(&active)).unwrap()["inSafeMode"], true);
    }
}
