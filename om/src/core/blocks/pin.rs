//! Commands that create, narrow and remove the pins of backups. See [`crate::tables::hold`] and [`crate::core::blocks::freed`].

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::om_response::Op;

use super::purge::next_rows;
use crate::core::transaction::{FREED_MAX, Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::hold::{self, HoldRow};
use crate::tables::pinned::{self, PinnedRow, Window};
use crate::tables::{decode, encode, meta};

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
    /// Ends the window of a pin, whose backup must have its checkpoint by now. Does nothing unless the window is open.
    Narrow {
        /// The backup's ID.
        backup: String,
    },
    /// Removes a pin, if it exists.
    Unpin {
        /// The backup's ID.
        backup: String,
    },
    /// Removes the holds that have expired.
    Expire,
    /// Passes blocks of an ended pin to the next pin that holds them, or else to the queue `deleted`.
    Release {
        /// Maximum number of rows to process.
        limit: usize,
    },
}

fn hold_name(backup: &str) -> String {
    [hold::PIN_PREFIX, backup].concat()
}

pub(crate) fn change(tx: &mut Tx<'_>, change: PinChange) -> Result<Op, CoreError> {
    match change {
        PinChange::Pin { backup, ttl_ms } => pin(tx, &hold_name(&backup), ttl_ms)?,
        PinChange::Narrow { backup } => narrow(tx, &backup)?,
        PinChange::Unpin { backup } => {
            let name = hold_name(&backup);
            remove(tx, |candidate, _| candidate == name)?;
        }
        PinChange::Expire => {
            let expiry_ms = tx.expiry_ms;
            remove(tx, |_, row| row.is_expired(expiry_ms))?;
        }
        PinChange::Release { limit } => release(tx, limit)?,
    }
    tx.hints.push(Hint::DeletedBlocks);
    Ok(empty_response())
}

fn pin(tx: &mut Tx<'_>, name: &str, ttl_ms: u64) -> Result<(), CoreError> {
    if hold::get(tx.view, name)?.is_some() {
        return Ok(());
    }
    if hold::all(tx.view)?.len() >= HOLDS_MAX {
        let text = format!("the OM has the maximum of {HOLDS_MAX} pins; see `ozone admin backup pins`");
        return Err(Error::new(ErrorCode::LimitExceeded, text).into());
    }
    // The date is never too early and the expiry time never too late, so a wrong clock cannot shorten the pin.
    let from_sequence = tx.stamp.sequence;
    let created_ms = tx.stamp.now_ms;
    let row = HoldRow { from_sequence, created_ms, expires_ms: created_ms.saturating_add(ttl_ms) };
    hold::put(&mut tx.batch, name, &row);
    let mut windows = pinned::windows(tx.view)?;
    windows.push(Window { from: from_sequence, through: 0 });
    pinned::put_windows(&mut tx.batch, windows);
    Ok(())
}

/// See [`PinChange::Narrow`].
pub(crate) fn narrow(tx: &mut Tx<'_>, backup: &str) -> Result<(), CoreError> {
    let Some(hold) = hold::get(tx.view, &hold_name(backup))? else { return Ok(()) };
    let mut windows = pinned::windows(tx.view)?;
    if let Some(window) = windows.iter_mut().find(|window| window.from == hold.from_sequence && window.through == 0) {
        window.through = tx.stamp.sequence;
        pinned::put_windows(&mut tx.batch, windows);
    }
    Ok(())
}

/// Removes the selected holds and their windows.
fn remove(tx: &mut Tx<'_>, is_selected: impl Fn(&str, &HoldRow) -> bool) -> Result<(), CoreError> {
    let mut windows = pinned::windows(tx.view)?;
    let count = windows.len();
    for (name, row) in hold::all(tx.view)?.into_iter().filter(|(name, row)| is_selected(name, row)) {
        hold::delete(&mut tx.batch, &name);
        windows.retain(|window| window.from != row.from_sequence);
    }
    if windows.len() != count {
        pinned::put_windows(&mut tx.batch, windows);
        tx.hints.push(Hint::EndedPins);
    }
    Ok(())
}

fn release(tx: &mut Tx<'_>, limit: usize) -> Result<(), CoreError> {
    let Some((owner, mut share)) = pinned::first_ended(tx.view)? else { return Ok(()) };
    let (rows, mut has_more) = next_rows(tx.view, pinned::TABLE, &owner.to_be_bytes(), &share.cursor, limit)?;
    let mut groups = Vec::new();
    let mut span_count = 0;
    for (key, value) in rows {
        if span_count > FREED_MAX {
            has_more = true;
            break;
        }
        let blocks: PinnedRow = decode(pinned::TABLE, value)?;
        span_count += blocks.ranges.len();
        share.bytes = share.bytes.saturating_sub(blocks.bytes);
        groups.push((pinned::split(&key)?.1, blocks));
        tx.batch.delete(pinned::TABLE, key.clone());
        share.cursor = key;
    }
    match has_more {
        true => tx.batch.put(meta::TABLE, pinned::share_key(owner), encode(&share)),
        false => tx.batch.delete(meta::TABLE, pinned::share_key(owner)),
    }
    let windows = pinned::windows(tx.view)?;
    tx.pin_or_queue(&windows, groups)
}
