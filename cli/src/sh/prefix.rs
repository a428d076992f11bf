//! `ozone sh prefix`: manages the ACLs of key prefixes. A prefix must end with `/`.

use anyhow::Result;
use clap::Subcommand;

use super::acl::{self, ObjectKind};
use crate::connect::ClusterArgs;
use crate::render::Output;

/// The subcommands of `ozone sh prefix`.
#[derive(Subcommand, Debug)]
pub enum Command {
    #[command(flatten)]
    Acl(acl::Command),
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let Self::Acl(command) = self;
        command.run(ObjectKind::Prefix, cluster, output)
    }
}
