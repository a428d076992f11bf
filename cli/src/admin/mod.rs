//! `ozone admin`: the state of the cluster, for whoever runs it.

mod balancer;
mod container;
mod datanode;
mod group;
mod managers;
mod open;
mod pipeline;
mod replication;
mod rollback;
mod safemode;
mod time;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::connect::ClusterArgs;
use crate::render::Output;

/// What the parser knows about `ozone admin`.
#[derive(Args, Debug)]
pub struct Admin {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What a word of Ozone is given that there is no need for here.
#[derive(Args, Debug)]
pub struct Ignored {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Whether new blocks can be had after a start
    #[command(subcommand)]
    Safemode(safemode::Command),
    /// Datanodes
    #[command(subcommand)]
    Datanode(datanode::Command),
    /// Shows which datanodes stand in which rack, and share which machine
    #[command(name = "printTopology", visible_alias = "topology")]
    PrintTopology,
    /// Containers and their replicas
    #[command(subcommand)]
    Container(container::Command),
    /// Sets of datanodes that take writes together
    #[command(subcommand)]
    Pipeline(pipeline::Command),
    /// Repair of containers: as many replicas as there should be, where they should be
    #[command(subcommand, name = "replicationmanager")]
    ReplicationManager(replication::Command),
    /// Balance between datanodes: replicas move from those that are fuller than others
    #[command(subcommand, name = "containerbalancer")]
    ContainerBalancer(balancer::Command),
    /// Inspect or accept a start on older state
    #[command(subcommand)]
    Rollback(rollback::Command),
    /// The key-space manager
    #[command(subcommand)]
    Om(managers::Om),
    /// The container manager
    #[command(subcommand)]
    Scm(managers::Scm),
}

impl Admin {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let output = self.output;
        let done = match self.command {
            Command::Safemode(command) => command.run(&self.cluster, output),
            Command::Datanode(command) => command.run(&self.cluster, output),
            Command::PrintTopology => datanode::print_topology(&self.cluster, output),
            Command::Container(command) => command.run(&self.cluster, output),
            Command::Pipeline(command) => command.run(&self.cluster, output),
            Command::ReplicationManager(command) => command.run(&self.cluster, output),
            Command::ContainerBalancer(command) => command.run(&self.cluster, output),
            Command::Rollback(command) => command.run(&self.cluster, output),
            Command::Om(command) => command.run(&self.cluster, output),
            Command::Scm(command) => command.run(&self.cluster, output),
        };
        done.map(|()| ExitCode::SUCCESS)
    }
}
