//! `ozone admin upgrade`: checks whether a cluster is ready for this release, shows which build each node runs, and
//! finalizes an upgrade once all run the same one.

mod accept;
mod check;
mod download;
mod report;
mod status;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::Subcommand;
use ozone_client::proto::consensus::v1::group_command::Command as GroupRequest;
use ozone_client::proto::consensus::v1::{Empty, Group, GroupCommand};
use ozone_server::upgrade::OM_LAYOUT_FLOOR;

use self::accept::Answers;
pub use self::accept::{accept_if_unchanged, require_accepted};
use self::status::Status;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::Output;

/// The subcommands of `ozone admin upgrade`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Check whether the cluster is ready for this release, and report who may lose or gain access
    ///
    /// Changes nothing. Run it with the new program before you restart a host. Until the upgrade is finalized, it
    /// copies the OM's store to $TMPDIR. If the cluster is stopped, it reads the directories of this host's managers.
    /// Exits with code 5 if the cluster is not ready, and with 4 if it could not be queried.
    Check {
        /// Read the stopped managers in DIR/om and DIR/scm, instead of connecting to the cluster
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// List all findings, not only the first of each change
        #[arg(long)]
        all: bool,
    },
    /// Accept the changes of access that `check` reports
    ///
    /// The previous release then applies the new access rules at once. This cannot be undone.
    Accept(Answers),
    /// List the version of each manager, datanode and gateway, and say whether the upgrade can be finalized
    Status,
    /// Enable the new version's storage formats and the features that need them
    ///
    /// All managers and datanodes must be running the same version, and so must the gateways that are up. Afterwards,
    /// the cluster cannot be downgraded. The command also accepts the changes of access. Run it again if it is
    /// interrupted.
    Finalize {
        /// Only check whether the upgrade can be finalized
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        answers: Answers,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<ExitCode> {
        let status = match self {
            Self::Check { data, all } => return check::run(cluster, output, data.as_deref(), all),
            Self::Accept(answers) => return accept::run(cluster, output, &answers).map(|()| ExitCode::SUCCESS),
            Self::Status => cluster.run(Manager::Scm, None, async |connection| Status::fetch(&connection).await)?,
            Self::Finalize { dry_run, answers } => cluster.run(Manager::Scm, None, async |connection| {
                finalize(cluster, &connection, output, (!dry_run).then_some(&answers)).await
            })?,
        };
        output.show(&status, || status.describe())?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Finalizes the upgrade, and returns the resulting state. Without `answers`, it only checks that nothing prevents it.
///
/// Each step does nothing if it is already done, so an interrupted command can be repeated.
async fn finalize(
    cluster: &ClusterArgs,
    connection: &Connection,
    output: Output,
    answers: Option<&Answers>,
) -> Result<Status> {
    let status = Status::fetch(connection).await?;
    if !status.obstacles.is_empty() {
        bail!("cannot finalize the upgrade: {}", status.obstacles.join("; "));
    }
    let Some(answers) = answers else { return Ok(status) };
    let groups = describe(connection).await?;
    if groups[1].layout_known < OM_LAYOUT_FLOOR {
        bail!(
            "cannot finalize the upgrade: the cluster runs a release that is too old; see `ozone admin upgrade check`"
        );
    }
    let report = report::of_running(cluster, connection, &groups, report::FINDINGS_MAX).await?;
    let effect = "Finalizing enables new storage formats, after which the cluster cannot be downgraded";
    answers.confirm(&report, (!status.finalized).then_some(effect), output).await?;
    if !status.finalized {
        send(connection, GroupRequest::Finalize(Empty {})).await?;
    }
    accept::record(connection, &report).await?;
    Status::fetch(connection).await
}

/// Returns the states of the SCM group and the OM group.
async fn describe(connection: &Connection) -> Result<[Group; 2]> {
    send(connection, GroupRequest::Describe(Empty {})).await
}

/// Sends a request to the SCM group and then to the OM group. Returns their states in that order.
async fn send(connection: &Connection, request: GroupRequest) -> Result<[Group; 2]> {
    let command = || GroupCommand { command: Some(request) };
    let scm = connection.client.scm()?.group(&connection.context(), command()).await?;
    Ok([scm, connection.client.om_group(&connection.context(), command()).await?])
}
