//! Serves checkpoints of the SCM's store to backups.

use ozone_common::Result;
use ozone_proto::consensus::v1::{CheckpointCommand, CheckpointReply, checkpoint_command};
use prost::Message;

use crate::scm::Scm;
use crate::{rollback, security};

/// Returns whether the command creates a checkpoint. Only the leader does that, but it serves the other commands even
/// if it has stepped down since.
pub(super) const fn is_create(command: &CheckpointCommand) -> bool {
    matches!(command.command, Some(checkpoint_command::Command::Create(_)))
}

/// Executes a command. A new checkpoint of a cluster with certificates comes with the roots and keys.
pub(super) async fn checkpoint(
    scm: &Scm,
    command: CheckpointCommand,
    has_certificate: bool,
) -> Result<CheckpointReply> {
    if !is_create(&command) {
        return scm.log.checkpoint(command).await;
    }
    // Backups of an SCM that is behind would in time displace those of the newer state.
    rollback::require_current(scm).await?;
    let trust = match has_certificate {
        true => security::trust::for_backup(scm).await?.encode_to_vec(),
        false => Vec::new(),
    };
    Ok(CheckpointReply { trust: trust.into(), ..scm.log.checkpoint(command).await? })
}
