//! `ozone admin restore`: inspects and completes a restore from a backup.

use anyhow::{Result, bail};
use clap::Subcommand;
use ozone_client::proto::om::v1 as om;
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use super::fsck;
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Output};

/// The subcommands of `ozone admin restore`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show which backup was restored, and whether the OM still holds back all deletes
    Status,
    /// List the keys whose blocks are gone, because they were freed after the backup
    ///
    /// Start all datanodes first, or their keys are listed as unavailable.
    Report,
    /// Free the blocks that were written since the backup, and resume freeing space
    ///
    /// Afterwards the objects that were written since the backup cannot be recovered, even with newer metadata.
    Release {
        /// Show what would be freed, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Confirm that you have repeated the revocations that a restore or a rollback has lost
    ///
    /// First repeat the lost changes of keys, tokens, users, policies, grants and permissions. `ozone admin audit`
    /// lists them.
    Confirm {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Om, None, async |connection| match self {
            Self::Status => {
                let status = Status::from(fetch(&connection).await?);
                Ok(output.show(&status, || status.describe())?)
            }
            Self::Report => {
                if fetch(&connection).await?.is_none() {
                    print_stderr(format_args!("warning: no restore is in progress; checking the cluster as it is"));
                }
                let checked = fsck::check(&connection, om::StartFsck::default()).await?;
                fsck::print(&connection, output, &checked).await
            }
            Self::Release { dry_run, yes } => {
                let release = release(&connection, dry_run, yes).await?;
                Ok(output.show(&release, || release.describe())?)
            }
            Self::Confirm { yes } => {
                let status = connection.client.rollback_status(&connection.context(), om::RollbackStatus {}).await?;
                let confirmed = status.needs_revocation_review;
                if confirmed {
                    if !yes {
                        confirm(
                            "This states that you have repeated the lost changes of keys, tokens, users, policies, \
                             grants and permissions",
                        )?;
                    }
                    connection.client.confirm_revocations(&connection.context(), om::ConfirmRevocations {}).await?;
                }
                let text = if confirmed { "The review is confirmed." } else { "No review is needed." };
                Ok(output.show(&Review { confirmed }, || text.to_owned())?)
            }
        })
    }
}

async fn fetch(connection: &Connection) -> Result<Option<om::RestoreInfo>> {
    Ok(connection.client.rollback_status(&connection.context(), om::RollbackStatus {}).await?.restore)
}

/// Finds the blocks that no key references and, unless this is a dry run, ends the hold and frees them.
async fn release(connection: &Connection, is_dry_run: bool, is_confirmed: bool) -> Result<Release> {
    let Some(restore) = fetch(connection).await? else {
        bail!("no restore holds any blocks, so there is nothing to release");
    };
    if !restore.accepted {
        bail!("the OM has not accepted the restored state yet; start the SCM and the datanodes, then try again");
    }
    let checked = fsck::check(connection, om::StartFsck::default()).await?;
    let totals = checked.totals.unwrap_or_default();
    let mut release = Release {
        backup: restore.backup,
        orphan_blocks: totals.orphan_blocks,
        orphan_bytes: totals.orphan_bytes,
        is_complete: !checked.truncated && totals.containers_partly_listed == 0,
        is_released: false,
        freed_blocks: 0,
    };
    if is_dry_run {
        return Ok(release);
    }
    if !is_confirmed {
        confirm(&format!("This destroys {}. It cannot be undone", release.victims()))?;
    }
    connection.client.release_restore(&connection.context(), om::ReleaseRestore {}).await?;
    let repaired = fsck::repair(connection, &checked, true, false).await.map_err(|error| {
        error.context("the hold has ended, but some blocks are left; run `ozone admin fsck --repair`")
    })?;
    release.is_released = true;
    release.freed_blocks = repaired.totals.unwrap_or_default().freed_blocks;
    Ok(release)
}

/// The JSON output of `confirm`.
#[derive(Serialize)]
struct Review {
    /// Whether a review was needed.
    confirmed: bool,
}

/// The state of a restore, which is also the JSON output.
#[derive(Serialize, Default)]
#[serde(rename_all = "camelCase")]
struct Status {
    #[serde(rename = "held")]
    is_held: bool,
    #[serde(rename = "accepted")]
    is_accepted: bool,
    backup: Option<String>,
    backup_created: Option<String>,
}

impl From<Option<om::RestoreInfo>> for Status {
    fn from(restore: Option<om::RestoreInfo>) -> Self {
        restore.map_or_else(Self::default, |restore| Self {
            is_held: true,
            is_accepted: restore.accepted,
            backup: Some(restore.backup),
            backup_created: Some(render::time(restore.created_ms)),
        })
    }
}

impl Status {
    fn describe(&self) -> String {
        let (Some(backup), Some(created)) = (&self.backup, &self.backup_created) else {
            return "no restore is in progress".into();
        };
        let changes =
            if self.is_accepted { "accepted" } else { "refused until the SCM and the datanodes have reported" };
        render::pairs([
            ("Backup", format!("{backup}, created {created}")),
            ("Changes", changes.into()),
            ("Space", "not freed until `ozone admin restore release`".into()),
        ])
    }
}

/// The result of a release or its dry run, which is also the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Release {
    backup: String,
    orphan_blocks: u64,
    orphan_bytes: u64,
    /// Whether all datanodes listed their blocks, and all findings were kept.
    #[serde(rename = "complete")]
    is_complete: bool,
    #[serde(rename = "released")]
    is_released: bool,
    freed_blocks: u64,
}

impl Release {
    fn victims(&self) -> String {
        format!(
            "the data that was written since backup {} ({} orphaned blocks of {}, and the blocks of grants and uploads \
             once they expire), and that of the keys deleted since the restore",
            self.backup,
            self.orphan_blocks,
            render::bytes(self.orphan_bytes)
        )
    }

    fn describe(&self) -> String {
        let result = if self.is_released {
            format!("Released: {} blocks are queued for deletion, and the OM frees space again.", self.freed_blocks)
        } else {
            format!("A release would destroy {}.", self.victims())
        };
        let rest =
            "The check was incomplete. After the release, start all datanodes and run `ozone admin fsck --repair`.\n";
        format!("{result}\n{}", if self.is_complete { "" } else { rest })
    }
}
