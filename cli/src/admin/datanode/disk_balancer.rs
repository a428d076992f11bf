//! `ozone admin datanode diskbalancer`: Apache Ozone's commands for the cluster setting of the disk balancer.

use anyhow::Result;
use clap::Subcommand;

use crate::admin::{IgnoredArgs, config, unsupported};
use crate::connect::ClusterArgs;
use crate::render::Output;

/// The subcommands of `ozone admin datanode diskbalancer`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Enable the disk balancer, by storing `datanode.balancer_bandwidth`
    Start {
        /// Select all datanodes, which is the only choice
        #[arg(long, required = true)]
        in_service_datanodes: bool,
        /// Bandwidth of each datanode, in MiB per second
        #[arg(short, long, value_name = "NUMBER", default_value_t = 10)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        bandwidth_in_mb: u32,
    },
    /// Disable the disk balancer, by storing 0 for `datanode.balancer_bandwidth`
    Stop {
        /// Select all datanodes, which is the only choice
        #[arg(long, required = true)]
        in_service_datanodes: bool,
    },
    #[command(hide = true)]
    Update(IgnoredArgs),
    #[command(hide = true)]
    Status(IgnoredArgs),
    #[command(hide = true)]
    Report(IgnoredArgs),
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let value = match self {
            Self::Start { bandwidth_in_mb, in_service_datanodes: _ } => format!("{bandwidth_in_mb}MiB"),
            Self::Stop { in_service_datanodes: _ } => "0".to_owned(),
            Self::Update(_) => return unsupported("diskbalancer update", "repeat `start` with the new bandwidth"),
            Self::Status(_) => return unsupported("diskbalancer status", "`admin config list` shows the bandwidth"),
            Self::Report(_) => {
                return unsupported("diskbalancer report", "`datanode disk list` shows the disks' usage");
            }
        };
        config::Command::Set { name: "datanode.balancer_bandwidth".into(), value }.run(cluster, output)
    }
}
