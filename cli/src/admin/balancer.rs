//! `ozone admin containerbalancer`: starts, stops and inspects the container balancer.

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::scm::v1::{
    ContainerBalancerReport, ContainerBalancerStatus, ReplicaMove, SetContainerBalancer,
};
use serde::Serialize;

use crate::connect::{ClusterArgs, Needs};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin containerbalancer`.
#[derive(Clone, Copy, Subcommand, Debug)]
pub enum Command {
    /// Start moving replicas from fuller to emptier datanodes
    Start {
        /// Percentage points (1 to 100) by which a datanode's disk usage must exceed the cluster mean for replicas to
        /// move off it [default: `scm.balancer_threshold`]
        #[arg(short, long, value_name = "PERCENT")]
        threshold: Option<f64>,
        /// Show the moves that would start now, without starting them
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop the balancer, and let moves in progress finish
    Stop,
    /// Show the balancer's state, its moves in progress and the disk usage of datanodes
    Status,
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Needs::Scm, None, async |at| {
            let scm = at.client.scm()?;
            let mut status = ContainerBalancerStatus::default();
            match self {
                Self::Start { threshold, dry_run: true } => {
                    status = ContainerBalancerStatus { plan: true, threshold: threshold.map(part) };
                }
                Self::Start { threshold, dry_run: false } => {
                    let request = SetContainerBalancer { running: true, threshold: threshold.map(part) };
                    scm.set_container_balancer(&at.context(), request).await?;
                }
                Self::Stop => {
                    let request = SetContainerBalancer { running: false, threshold: None };
                    scm.set_container_balancer(&at.context(), request).await?;
                }
                Self::Status => {}
            }
            let found = scm.container_balancer_status(&at.context(), status).await?;
            Ok(output.show(&Status::from(&found), || match self {
                Self::Start { dry_run: true, .. } => describe_plan(&found),
                Self::Start { .. } => format!("Container Balancer started successfully.\n{}", held_up(&found)),
                Self::Stop => "Container Balancer stopped.".to_owned(),
                Self::Status => describe(&found),
            })?)
        })
    }
}

fn part(percent: f64) -> f64 {
    percent / 100.0
}

fn held_up(found: &ContainerBalancerReport) -> &'static str {
    match found.replication_stopped {
        true => "No replicas will move until the ReplicationManager is started.\n",
        false => "",
    }
}

fn describe_plan(found: &ContainerBalancerReport) -> String {
    let moves = match &found.planned[..] {
        [] => "Nothing would be moved now.\n".to_owned(),
        planned => table(planned),
    };
    format!("{}{moves}", held_up(found))
}

fn describe(found: &ContainerBalancerReport) -> String {
    let state = if found.running { "Running" } else { "Not Running" };
    let percent = |part: f64| format!("{:.1} %", part * 100.0);
    let pairs = render::pairs([
        ("threshold", percent(found.threshold)),
        ("datanodes", found.datanodes.to_string()),
        ("fullest", percent(found.fullest)),
        ("mean", percent(found.mean)),
        ("emptiest", percent(found.emptiest)),
        ("moves under way", found.moving.len().to_string()),
        ("moved so far", format!("{} replicas, {}", found.moved, render::bytes(found.moved_bytes))),
    ]);
    let moves = if found.moving.is_empty() { String::new() } else { format!("\n{}", table(&found.moving)) };
    format!("ContainerBalancer is {state}.\n{}{pairs}{moves}", held_up(found))
}

fn table(moves: &[ReplicaMove]) -> String {
    let columns = [Column::Number("CONTAINER"), Column::Number("BYTES"), Column::Text("FROM"), Column::Text("TO")];
    let row = |of: &ReplicaMove| vec![of.container.to_string(), of.bytes.to_string(), place(&of.from), place(&of.to)];
    render::table(&columns, moves.iter().map(row))
}

fn place(node: &Option<NodeAddress>) -> String {
    node.as_ref().map_or_else(|| "-".into(), |address| format!("{}:{}", address.host, address.data_port))
}

/// The JSON output for the balancer's status. The threshold and disk usages are fractions from 0 to 1.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    running: bool,
    replication_manager_running: bool,
    threshold: f64,
    datanodes: u32,
    fullest: f64,
    mean: f64,
    emptiest: f64,
    /// Number of replicas moved since the current SCM leader was elected. `moved_bytes` is their total size.
    moved: u64,
    moved_bytes: u64,
    moving: Vec<Move>,
    /// The moves that a dry run would start.
    planned: Vec<Move>,
}

#[derive(Serialize)]
struct Move {
    #[serde(rename = "containerID")]
    container: u64,
    bytes: u64,
    from: String,
    to: String,
}

impl From<&ContainerBalancerReport> for Status {
    fn from(found: &ContainerBalancerReport) -> Self {
        let moves = |moves: &[ReplicaMove]| {
            let one = |of: &ReplicaMove| Move {
                container: of.container,
                bytes: of.bytes,
                from: place(&of.from),
                to: place(&of.to),
            };
            moves.iter().map(one).collect()
        };
        Self {
            running: found.running,
            replication_manager_running: !found.replication_stopped,
            threshold: found.threshold,
            datanodes: found.datanodes,
            fullest: found.fullest,
            mean: found.mean,
            emptiest: found.emptiest,
            moved: found.moved,
            moved_bytes: found.moved_bytes,
            moving: moves(&found.moving),
            planned: moves(&found.planned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_and_what_holds_them_up_are_shown() {
        let node = |port| Some(NodeAddress { host: "h".into(), data_port: port, ..Default::default() });
        let moved = ReplicaMove { container: 7, bytes: 500, from: node(1), to: node(2) };
        let mut found = ContainerBalancerReport {
            running: true,
            threshold: 0.1,
            moving: vec![moved.clone()],
            datanodes: 4,
            fullest: 0.75,
            emptiest: 0.5,
            mean: 0.5625,
            moved: 3,
            moved_bytes: 2048,
            ..Default::default()
        };
        let moves = "CONTAINER  BYTES  FROM  TO\n        7    500  h:1   h:2\n";
        let pairs = "threshold        10.0 %\ndatanodes        4\nfullest          75.0 %\n\
                     mean             56.2 %\nemptiest         50.0 %\n";
        let counts = "moves under way  1\nmoved so far     3 replicas, 2.00 KiB\n";
        assert_eq!(describe(&found), format!("ContainerBalancer is Running.\n{pairs}{counts}\n{moves}"));
        assert_eq!(describe_plan(&found), "Nothing would be moved now.\n");
        (found.planned, found.replication_stopped) = (vec![moved], true);
        assert_eq!(
            describe_plan(&found),
            format!("No replicas will move until the ReplicationManager is started.\n{moves}")
        );
        let json = serde_json::to_value(Status::from(&found)).unwrap();
        assert_eq!((&json["threshold"], &json["planned"][0]["containerID"]), (&0.1.into(), &7.into()));
    }
}
