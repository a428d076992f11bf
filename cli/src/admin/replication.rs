//! `ozone admin replicationmanager`: starts, stops and inspects the SCM's replication manager.

use std::collections::BTreeMap;

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::scm::v1::{ReplicationReport, ReplicationStatus, SetReplicationManager};
use serde::Serialize;

use super::container;
use crate::connect::{ClusterArgs, Manager};
use crate::render::Output;

/// The subcommands of `ozone admin replicationmanager`.
#[derive(Clone, Copy, PartialEq, Eq, Subcommand, Debug)]
pub enum Command {
    /// Start the replication manager, which resumes the repair of containers
    Start,
    /// Stop the replication manager
    ///
    /// No replica is copied, deleted or moved until you start it again. Tasks in progress may still finish.
    Stop,
    /// Show whether the replication manager is running, and count containers by state and health
    Status,
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Scm, None, async |connection| {
            let scm = connection.client.scm()?;
            if self != Self::Status {
                let request = SetReplicationManager { running: self == Self::Start };
                scm.set_replication_manager(&connection.context(), request).await?;
            }
            let report = scm.replication_status(&connection.context(), ReplicationStatus {}).await?;
            Ok(output.show(&StatusJson::from(&report), || match self {
                Self::Start => "Starting ReplicationManager...".to_owned(),
                Self::Stop => "Stopping ReplicationManager...".to_owned(),
                Self::Status => describe(&report),
            })?)
        })
    }
}

fn describe(report: &ReplicationReport) -> String {
    let state = match report.stopped {
        false => "ReplicationManager is Running.",
        true => {
            "ReplicationManager is Not Running.\n\
             No replicas are copied, deleted or moved, and decommissioning is paused."
        }
    };
    format!("{state}\n{}", container::format_counts(report))
}

/// The JSON output for the replication manager's status.
#[derive(Serialize)]
struct StatusJson {
    running: bool,
    stats: BTreeMap<&'static str, u64>,
    copying: u32,
    moving: u32,
}

impl From<&ReplicationReport> for StatusJson {
    fn from(report: &ReplicationReport) -> Self {
        let stats = container::stats(report).into();
        Self { running: !report.stopped, stats, copying: report.copying, moving: report.moving }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_status_mentions_paused_decommissioning() {
        let mut report = ReplicationReport { healthy: 3, under_replicated: 1, ..Default::default() };
        let text = describe(&report);
        assert!(text.starts_with("ReplicationManager is Running.\nOPEN "), "{text}");
        report.stopped = true;
        let text = describe(&report);
        assert!(
            text.starts_with("ReplicationManager is Not Running.\n") && text.contains("decommissioning is paused"),
            "{text}"
        );
        let json = serde_json::to_value(StatusJson::from(&report)).unwrap();
        assert_eq!((&json["running"], &json["stats"]["UNDER_REPLICATED"]), (&false.into(), &1.into()));
    }
}
