//! Handlers for the requests of backups: pins, and checkpoints of the store.

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::consensus::v1::{CheckpointCommand, checkpoint_command};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{AdminService, Context, reply};
use crate::core::command::{Command, PinChange};
use crate::log::Log;
use crate::tables::hold;

/// LIMIT: maximum length of a backup's ID, in bytes.
const ID_LENGTH_MAX: usize = 64;

fn backup_id(id: String) -> Result<String, Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if id.is_empty() || id.len() > ID_LENGTH_MAX || !id.bytes().all(is_allowed) {
        return Err(Error::invalid(format!(
            "a backup's ID must have 1 to {ID_LENGTH_MAX} letters, digits and hyphens"
        )));
    }
    Ok(id)
}

impl<L: Log> AdminService<L> {
    pub(super) async fn pin_blocks(&self, context: &Context<'_>, request: om::PinBlocks) -> Result<Bytes, Error> {
        if request.ttl_ms == 0 {
            return Err(Error::invalid("the duration of a pin must be greater than 0"));
        }
        let change = PinChange::Pin { backup: backup_id(request.backup)?, ttl_ms: request.ttl_ms };
        self.shared.propose_change(context, Command::ChangePins(change)).await
    }

    pub(super) async fn narrow_pin(&self, context: &Context<'_>, request: om::NarrowPin) -> Result<Bytes, Error> {
        let change = PinChange::Narrow { backup: backup_id(request.backup)? };
        self.shared.propose_change(context, Command::ChangePins(change)).await
    }

    pub(super) async fn unpin_blocks(&self, context: &Context<'_>, request: om::UnpinBlocks) -> Result<Bytes, Error> {
        let change = PinChange::Unpin { backup: backup_id(request.backup)? };
        self.shared.propose_change(context, Command::ChangePins(change)).await
    }

    pub(super) async fn list_delete_holds(&self) -> Result<Bytes, Error> {
        let rows = self.shared.read_blocking(|view| Ok(hold::all(view)?)).await?;
        let time = self.shared.time();
        let holds = rows.into_iter().filter(|(_, row)| !row.is_expired(time.expiry_ms));
        let holds =
            holds.map(|(name, row)| om::DeleteHold { name, created_ms: row.created_ms, expires_ms: row.expires_ms });
        let list = om::DeleteHoldList { holds: holds.collect(), now_ms: time.now_ms, expiry_ms: time.expiry_ms };
        Ok(reply(Op::DeleteHolds(list)))
    }

    pub(super) async fn checkpoint(&self, request: CheckpointCommand) -> Result<Bytes, Error> {
        if matches!(request.command, Some(checkpoint_command::Command::Create(_))) {
            // Backups of an OM that is behind would in time displace those of the newer state.
            self.shared.admit_change().await?;
        }
        Ok(reply(Op::Checkpoint(self.shared.log.checkpoint(request).await?)))
    }
}
