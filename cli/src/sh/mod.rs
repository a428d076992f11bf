//! `ozone sh`, also installed as `ozone-sh`: manages volumes, buckets and keys, with the syntax of Apache Ozone's
//! shell.

mod acl;
mod bucket;
mod bucket_output;
mod checksum;
mod convert;
mod delete;
mod diff_list;
mod encryption;
pub mod file;
pub mod get;
mod grant;
mod key;
mod key_list;
pub mod list;
mod prefix;
pub mod put;
pub mod quota;
pub mod replication;
pub mod restore;
mod schedule;
pub mod snapshot;
mod token;
pub mod volume;
mod work_output;

use std::process::ExitCode;

use anyhow::Result;
pub use bucket::{DurabilityArg, InlineArg, LinkArgs};
use clap::{Args, Subcommand};

use crate::address::Address;
use crate::batch::BatchArgs;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::Output;

/// The arguments of `ozone sh`.
#[derive(Args, Debug)]
pub struct Shell {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub batch: BatchArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Manage volumes, the top level of the namespace
    #[command(subcommand, visible_alias = "vol")]
    Volume(volume::Command),
    /// Manage the buckets in a volume
    #[command(subcommand)]
    Bucket(bucket::Command),
    /// Upload, download and manage the keys in a bucket
    #[command(subcommand)]
    Key(key::Command),
    /// Manage the ACLs of key prefixes
    #[command(subcommand)]
    Prefix(prefix::Command),
    /// Manage bucket snapshots and their schedules, and restore keys
    ///
    /// To read a key in a snapshot, use the address /VOLUME/BUCKET/.snapshot/NAME/KEY.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Manage delegation tokens for Hadoop clients
    #[command(subcommand)]
    Token(token::Command),
    /// Manage the users of tenants (same as `ozone tenant user`)
    #[command(subcommand)]
    User(crate::tenant::User),
}

impl Shell {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let output = self.output;
        let result = match self.command {
            Command::Volume(command) => command.run(&self.cluster, output),
            Command::Bucket(command) => command.run(&self.cluster, output),
            Command::Key(command) => command.run(&self.cluster, output),
            Command::Prefix(command) => command.run(&self.cluster, output),
            Command::Snapshot(command) => command.run(&self.cluster, output),
            Command::Token(command) => command.run(&self.cluster, output),
            Command::User(command) => command.run(&self.cluster, output),
        };
        result.map(|()| ExitCode::SUCCESS)
    }
}

/// Runs `command` with a connection to the OM that `address` names, or else to the configured OM.
fn with_om<F, T>(cluster: &ClusterArgs, address: &Address, command: impl FnOnce(Connection) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    cluster.run(Manager::Om, address.om.as_deref(), command)
}
