//! Commands that create and remove the pins of backups. See [`crate::tables::hold`].

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::om_response::Op;

use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::PINS_LAYOUT;
use crate::tables::hold::{self, HoldRow};

/// LIMIT: maximum number of holds.
pub(crate) const HOLDS_MAX: usize = 2000;

/// A change of the pins.
#[derive(Clone, Debug)]
pub enum PinChange {
    /// Pins the blocks that are in use from now on. An existing pin is not changed.
    Pin {
        /// The backup's ID.
        backup: String,
        /// How long the pin lasts, in milliseconds.
        ttl_ms: u64,
    },
    /// Removes a pin, if it exists.
    Unpin {
        /// The backup's ID.
        backup: String,
    },
    /// Removes the holds that have expired.
    Expire,
}

fn hold_name(backup: &str) -> String {
    format!("backup/{backup}")
}

pub(crate) fn change(tx: &mut Tx<'_>, change: PinChange) -> Result<Op, CoreError> {
    match change {
        PinChange::Pin { backup, ttl_ms } => pin(tx, &hold_name(&backup), ttl_ms)?,
        PinChange::Unpin { backup } => hold::delete(&mut tx.batch, &hold_name(&backup)),
        PinChange::Expire => {
            for (name, row) in hold::all(tx.view)? {
                if row.is_expired(tx.expiry_ms) {
                    hold::delete(&mut tx.batch, &name);
                }
            }
        }
    }
    tx.hints.push(Hint::DeletedBlocks);
    Ok(empty_response())
}

fn pin(tx: &mut Tx<'_>, name: &str, ttl_ms: u64) -> Result<(), CoreError> {
    if tx.stamp.layout < PINS_LAYOUT {
        let text = "blocks can be pinned only after `ozone admin om finalizeupgrade`";
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    if hold::get(tx.view, name)?.is_some() {
        return Ok(());
    }
    if hold::all(tx.view)?.len() >= HOLDS_MAX {
        let text = format!("the OM has the maximum of {HOLDS_MAX} pins; see `ozone admin backup pins`");
        return Err(Error::new(ErrorCode::LimitExceeded, text).into());
    }
    // The date is never too early and the expiry time never too late, so a wrong clock cannot shorten the pin.
    let (from_sequence, created_ms) = (tx.stamp.sequence, tx.stamp.now_ms);
    let row = HoldRow { from_sequence, created_ms, expires_ms: created_ms.saturating_add(ttl_ms) };
    hold::put(&mut tx.batch, name, &row);
    Ok(())
}
