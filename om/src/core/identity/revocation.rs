//! Records revocations, so that the restore of a backup can repeat them.
//!
//! The records fill two rings. Cancelled tokens have their own, because every YARN job cancels one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Op as RowOp, Read, Result, Table};
use ozone_proto::om::v1::om_response::Op;

use super::delegation::RENEW_INTERVAL_MS;
use crate::core::CoreError;
use crate::core::transaction::{Tx, empty_response};
use crate::migrate::{records_origins, require_finalized};
use crate::tables::identity::{self, IdentityKind, IdentityRow};
use crate::tables::marks::TIMELINE;
use crate::tables::revocation::{LedgerRow, RevocationRow, Revoked, SLOTS, put_suspension, suspension};
use crate::tables::secret::{self, SecretRow};
use crate::tables::{self, decode, encode, meta, restore};

/// Returns the last value that a command has given each row of `table` that it has written or deleted.
fn written(tx: &Tx<'_>, table: Table) -> BTreeMap<Bytes, Option<Bytes>> {
    BTreeMap::from_iter(tx.batch.ops.iter().filter(|op| op.table() == table).filter_map(|op| match op {
        RowOp::Put { key, value, .. } => Some((key.clone(), Some(value.clone()))),
        RowOp::Delete { key, .. } => Some((key.clone(), None)),
        RowOp::DeleteRange { .. } => None,
    }))
}

/// Gives a new number to each user whose suspension a command begins or ends. Its end counts too, because it may have
/// begun before layout version 5, in a history that was lost, or only in the other cluster of a pair.
fn record_suspensions(tx: &mut Tx<'_>) -> Result<()> {
    for (key, value) in written(tx, identity::TABLE) {
        let user = identity::name(&key)?;
        let after = value.map(|it| decode::<IdentityRow>(identity::TABLE, it)).transpose()?.unwrap_or_default();
        if key != IdentityKind::User.key(&user) {
            continue;
        }
        let before = identity::get(tx.view, IdentityKind::User, &user)?;
        let is_missed = ![0, before.last_suspended_ms].contains(&after.last_suspended_ms);
        if after.suspended_until_ms == before.suspended_until_ms && !is_missed {
            continue;
        }
        let last = suspension(tx.view, &user)?;
        let known_ms = last.map_or(0, |it| it.revoked_ms).max(after.last_suspended_ms);
        let revoked_ms = if after.suspended_until_ms == 0 && known_ms != 0 { known_ms } else { tx.stamp.now_ms };
        let sequence = tx.stamp.sequence.max(last.unwrap_or_default().sequence + 1);
        put_suspension(&mut tx.batch, &user, &RevocationRow { revoked_ms, sequence, slot: 0 });
    }
    Ok(())
}

/// Records the suspensions and revocations of a command: those in `tx.revoked`, and each key whose row it deletes or
/// replaces.
pub(crate) fn record(tx: &mut Tx<'_>) -> Result<()> {
    if !records_origins(tx.stamp.layout) {
        return Ok(());
    }
    record_suspensions(tx)?;
    let written = written(tx, secret::TABLE);
    if written.is_empty() && tx.revoked.is_empty() {
        return Ok(());
    }
    let mut revoked = std::mem::take(&mut tx.revoked);
    for (access_key, value) in written {
        let name = String::from_utf8_lossy(&access_key);
        let before = secret::get(tx.view, &name)?.map(|row| row.origin_ms());
        let after = value.map(|it| decode::<SecretRow>(secret::TABLE, it)).transpose()?.map(|row| row.origin_ms());
        if before == after {
            continue;
        }
        revoked.extend(before.map(|origin_ms| Revoked::Key(&name, origin_ms).key()));
        // A replica can get a key again that its primary has withdrawn for a while.
        if let Some(new) = after.map(|origin_ms| Revoked::Key(&name, origin_ms))
            && new.get(tx.view)?.is_some()
        {
            tx.batch.delete(meta::TABLE, new.key());
        }
    }
    add(tx, &revoked)
}

/// Stores the revocations that have these row keys.
pub(super) fn add(tx: &mut Tx<'_>, revoked: &BTreeSet<Vec<u8>>) -> Result<()> {
    if revoked.is_empty() {
        return Ok(());
    }
    let (now_ms, tokens) = (tx.stamp.now_ms, Revoked::Token(b"").key());
    let mut ledger = ledger(tx.view, now_ms)?;
    let mut filled = BTreeSet::new();
    for key in revoked {
        let is_token = key.starts_with(&tokens);
        let count = if is_token { &mut ledger.tokens } else { &mut ledger.keys_and_users };
        let slot = *count % tx.view.limits.ring_slots;
        let slot_key = [SLOTS, &[is_token.into()], &slot.to_be_bytes()].concat();
        if !filled.insert(slot_key.clone()) {
            ledger.gap_ms = ledger.gap_ms.max(now_ms);
            continue;
        }
        *count += 1;
        if let Some(oldest) = tx.view.get(meta::TABLE, &slot_key)?.filter(|it| !revoked.contains(&it[..]))
            && let Some(row) = tables::get::<RevocationRow>(tx.view, meta::TABLE, &oldest)?.filter(|it| it.slot == slot)
        {
            tx.batch.delete(meta::TABLE, oldest);
            // By then, the token has expired in every backup that has it.
            if !is_token || now_ms < row.revoked_ms + RENEW_INTERVAL_MS {
                ledger.gap_ms = ledger.gap_ms.max(row.revoked_ms);
            }
        }
        let row = RevocationRow { revoked_ms: now_ms, sequence: tx.stamp.sequence, slot };
        tx.batch.put(meta::TABLE, key.clone(), encode(&row));
        tx.batch.put(meta::TABLE, slot_key, key.clone());
    }
    ledger.put(&mut tx.batch);
    Ok(())
}

/// Returns the state of the records. Before layout version 5 it is not stored, so every loss of history until then
/// still needs its review.
pub(crate) fn ledger(view: &dyn Read, now_ms: u64) -> Result<LedgerRow> {
    if let Some(row) = LedgerRow::get(view)? {
        return Ok(row);
    }
    let has_lost = TIMELINE.head(view)?.recovery != 0 || restore::get(view)?.is_some();
    Ok(if has_lost { LedgerRow::default().after_loss(now_ms) } else { LedgerRow::default() })
}

/// Asks for a review, because a restore or a rollback loses an unknown number of revocations.
pub(crate) fn note_loss(view: &dyn Read, batch: &mut Batch, stamp: Stamp) -> Result<()> {
    if records_origins(stamp.layout) {
        ledger(view, stamp.now_ms)?.after_loss(stamp.now_ms).put(batch);
    }
    Ok(())
}

/// Asks for a review, because the SCM has lost changes. Its dropped keys, retired roots and join tokens may be back.
pub(crate) fn request_review(tx: &mut Tx<'_>) -> Result<()> {
    if records_origins(tx.stamp.layout) {
        LedgerRow { needs_review: true, ..ledger(tx.view, tx.stamp.now_ms)? }.put(&mut tx.batch);
    }
    Ok(())
}

/// Records that an admin has reviewed who has access.
pub(crate) fn confirm_review(tx: &mut Tx<'_>) -> std::result::Result<Op, CoreError> {
    let ledger = ledger(tx.view, tx.stamp.now_ms)?;
    if ledger.needs_review {
        require_finalized(tx.stamp.layout, "the confirmation of a review")?;
        LedgerRow { needs_review: false, ..ledger }.put(&mut tx.batch);
    }
    Ok(empty_response())
}
