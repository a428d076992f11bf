//! `ozone debug`: tools that show what is stored. None of them changes data.

mod container;
mod ldb;
mod replicas;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::render::Output;

/// The arguments of `ozone debug`.
#[derive(Args, Debug)]
pub struct Tools {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Read the tables of an OM, an SCM or a datanode's disk, even while the role runs
    Ldb(ldb::Ldb),
    /// Check the replicas of keys
    #[command(subcommand)]
    Replicas(replicas::Command),
    /// Examine the container replicas on a datanode's disk
    #[command(subcommand)]
    Container(container::Command),
}

impl Tools {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        match self.command {
            Command::Ldb(ldb) => ldb.run(self.output).map(|()| ExitCode::SUCCESS),
            Command::Replicas(command) => command.run(self.output),
            Command::Container(command) => command.run(self.output),
        }
    }
}
