//! Block grants, which record the blocks that each writer may commit. Unused blocks are freed when the grant ends.
//!
//! ```text
//! acquire ──> live ── renew ──> live
//!              ├── commit: a block is used, once
//!              └── release, expire ──> ended: ids not used go to `deleted`
//! ```
//! Only a logged command ends a grant. A commit therefore checks that the grant's row exists, and never reads a clock.

use std::collections::BTreeSet;

use ozone_common::id::{ClientId, ContainerId, GrantId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::common::v1::BlockRange;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::command::AcquireGrant;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::deleted::BlockSpan;
use crate::tables::encode;
use crate::tables::grant::{self, BLOCKS_MAX, GrantRow};
use crate::tables::meta::{self, GlobalCounter, UserCounter};

/// LIMIT: live grants of all writers. Writers release exhausted grants, so the count is proportional to the number of
/// uploads in progress.
pub const GRANT_COUNT_MAX: u64 = 1 << 20;

/// Returns the error for a grant that has ended or never existed. Another writer's grant gets the same error, so that
/// callers cannot discover which grants exist.
pub(crate) fn grant_expired(grant: GrantId) -> Error {
    Error::new(ErrorCode::GrantExpired, format!("grant {grant} has expired or belongs to another writer"))
}

/// Returns the row of a grant that `holder` holds, or `GrantExpired` if there is no such grant. A user's client ID is
/// derived from the user's name, so no user can present the ID of another user's client.
pub(crate) fn get_held(tx: &Tx<'_>, grant: GrantId, holder: ClientId) -> Result<GrantRow, CoreError> {
    match grant::get(tx.view, grant)? {
        Some(row) if row.holder == holder.as_bytes().as_slice() => Ok(row),
        _ => Err(grant_expired(grant).into()),
    }
}

/// Creates a grant for the block ranges in the command.
pub(crate) fn acquire(tx: &mut Tx<'_>, acquire: AcquireGrant) -> Result<Op, CoreError> {
    let mut row = GrantRow {
        user: tx.charge_user(UserCounter::Grants, 1)?,
        charged_bytes: 0,
        holder: acquire.holder.as_bytes().to_vec().into(),
        expires_ms: tx.stamp.now_ms.saturating_add(acquire.ttl_ms),
        max_block_length: acquire.max_block_length,
        replication: acquire.replication.number(),
        ranges: acquire.ranges,
    };
    let count = row.count();
    if count == 0 || count > BLOCKS_MAX {
        return Err(Error::invalid(format!("a grant must have 1 to {BLOCKS_MAX} blocks, not {count}")).into());
    }
    // A commit refunds nothing, which keeps it cheap. A writer releases a grant once it has committed the blocks.
    if !row.user.is_empty() {
        let block_bytes = grant::stored_length_max(acquire.replication, row.max_block_length);
        row.charged_bytes = block_bytes.saturating_mul(u64::from(count) * acquire.replication.replicas() as u64);
        tx.charge_bytes(row.charged_bytes, acquire.allowance)?;
    }
    let mut containers: Vec<u64> = row.ranges.iter().map(|range| range.container).collect();
    containers.sort_unstable();
    containers.dedup();
    if containers.len() != row.ranges.len() {
        return Err(Error::internal("cannot create a grant with two ranges in the same container").into());
    }
    let live_count = meta::get(tx.view, GlobalCounter::Grants)?;
    if live_count >= GRANT_COUNT_MAX {
        let message =
            format!("cannot create a grant: {live_count} grants are live, and the maximum is {GRANT_COUNT_MAX}");
        return Err(Error::new(ErrorCode::Overloaded, message).with_retry(RetryClass::Same).into());
    }
    let id = GrantId(tx.stamp.sequence);
    tx.batch.put(grant::TABLE, grant::key(id).to_vec(), encode(&row));
    meta::put(&mut tx.batch, GlobalCounter::Grants, live_count + 1);
    // If other grants exist, the expiry loop is already waiting for one that expires earlier.
    if live_count == 0 {
        tx.hints.push(Hint::Grants);
    }
    Ok(Op::Grant(grant_info(id, &row, acquire.min_replicas)))
}

/// Extends a grant to at least `ttl_ms` from now.
pub(crate) fn renew(tx: &mut Tx<'_>, holder: ClientId, id: GrantId, ttl_ms: u64) -> Result<Op, CoreError> {
    let mut row = get_held(tx, id, holder)?;
    row.expires_ms = row.expires_ms.max(tx.stamp.now_ms.saturating_add(ttl_ms));
    tx.batch.put(grant::TABLE, grant::key(id).to_vec(), encode(&row));
    let min_replicas = Replication::from_number(row.replication)?.min_replicas() as u32;
    Ok(Op::Grant(grant_info(id, &row, min_replicas)))
}

/// Ends a grant. Releasing a grant that has already ended succeeds.
pub(crate) fn release(tx: &mut Tx<'_>, holder: ClientId, id: GrantId) -> Result<Op, CoreError> {
    match get_held(tx, id, holder) {
        Ok(row) => end_grants(tx, &[(id, row)])?,
        Err(CoreError::Rejected(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(empty_response())
}

/// Ends each grant in `ids` that has reached its expiry time.
pub(crate) fn expire(tx: &mut Tx<'_>, ids: &[GrantId]) -> Result<Op, CoreError> {
    let mut expired = Vec::new();
    for id in ids.iter().copied().collect::<BTreeSet<_>>() {
        match grant::get(tx.view, id)? {
            Some(row) if row.expires_ms <= tx.stamp.now_ms => expired.push((id, row)),
            _ => {}
        }
    }
    end_grants(tx, &expired)?;
    Ok(empty_response())
}

/// Records in a grant the higher epoch that the SCM logged for one of its containers.
pub(crate) fn record_epoch(
    tx: &mut Tx<'_>,
    holder: ClientId,
    id: GrantId,
    container: ContainerId,
    epoch: u32,
) -> Result<Op, CoreError> {
    let mut row = get_held(tx, id, holder)?;
    let Some(range) = row.ranges.iter_mut().find(|range| range.container == container.get()) else {
        let message = format!("grant {id} has no blocks in container {container}");
        return Err(Error::new(ErrorCode::InvalidBlock, message).into());
    };
    if epoch < range.epoch {
        let message = format!("epoch {epoch} of container {container} is older than the granted epoch {}", range.epoch);
        return Err(Error::new(ErrorCode::StaleEpoch, message).into());
    }
    // Epochs only increase, so a late report changes nothing.
    range.epoch_increase = range.epoch_increase.max(epoch - range.epoch);
    let epoch = range.current_epoch();
    tx.batch.put(grant::TABLE, grant::key(id).to_vec(), encode(&row));
    Ok(Op::FailedWrite(om::FailedWriteReply { epoch, seal_token: None, members: Vec::new() }))
}

/// Converts a grant to its wire form, without tokens and addresses. The service adds them later, which keeps both out
/// of the Raft log.
fn grant_info(id: GrantId, row: &GrantRow, min_replicas: u32) -> om::Grant {
    let ranges = row.ranges.iter().map(|range| BlockRange {
        container: range.container,
        first_local: range.first_local,
        count: range.count,
        epoch: range.current_epoch(),
        replicas: Vec::new(),
        token: None,
    });
    om::Grant {
        id: id.get(),
        ranges: ranges.collect(),
        expires_ms: row.expires_ms,
        max_block_length: row.max_block_length,
        min_replicas,
    }
}

/// Removes the grants and frees their unused blocks.
fn end_grants(tx: &mut Tx<'_>, grants: &[(GrantId, GrantRow)]) -> Result<(), CoreError> {
    if grants.is_empty() {
        return Ok(());
    }
    for (id, row) in grants {
        let mut spans = Vec::new();
        let mut number = 0u32;
        let mut word = 0u64;
        for range in &row.ranges {
            let container = range.container_id()?;
            for offset in 0..range.count {
                if number.is_multiple_of(64) {
                    word = grant::get_used(tx.view, *id, (number / 64) as u8)?;
                }
                if word >> (number % 64) & 1 == 0
                    && let Some(block) = container.block(range.first_local.saturating_add(offset))
                {
                    spans.push(BlockSpan::one(block));
                }
                number += 1;
            }
        }
        // A backup that contains the grant keeps these blocks, because its writer could commit them after a restore.
        tx.free_spans(spans, id.get());
        tx.refund_user(UserCounter::Grants, &row.user, 1)?;
        tx.refund_user(UserCounter::GrantedBytes, &row.user, row.charged_bytes)?;
        grant::remove(&mut tx.batch, *id, row);
    }
    let live_count = meta::get(tx.view, GlobalCounter::Grants)?;
    meta::put(&mut tx.batch, GlobalCounter::Grants, live_count.saturating_sub(grants.len() as u64));
    Ok(())
}
