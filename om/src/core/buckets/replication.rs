//! Changes of a bucket's replication. A change moves no data, and no usage changes with it.
//!
//! - A key or open file records its own replication.
//! - An upload records its replication unless that is the bucket's initial one, which never changes.
//! - A write that began before the change is committed with the replication that it was written with.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::om_response::Op;

use crate::core::CoreError;
use crate::core::blocks::grant::get_held;
use crate::core::command::{Address, CommitKey, Data};
use crate::core::queries::read;
use crate::core::transaction::{Tx, find_bucket_or_link};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{replication_number, replication_of};

/// Sets the replication of a bucket's new keys. `members` is the current size of the OM group.
pub(crate) fn set(tx: &mut Tx<'_>, address: &Address, replication: Replication, members: u32) -> Result<Op, CoreError> {
    let mut row = find_bucket_or_link(tx.view, address)?;
    tx.caller.require_owner(&row.owner, format_args!("bucket `{address}`"))?;
    if row.link.is_some() {
        let text = format!("bucket `{address}` is a link: update its source bucket instead");
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    let work = crate::tables::work::state(tx.view, &row)?;
    if work.is_converting && work.is_admins && work.has_work() && !tx.caller.admin {
        let text = format!(
            "an admin is converting bucket `{address}`; until that ends, only an admin may change its replication"
        );
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    let former = std::mem::replace(&mut row.replication, replication_number(replication));
    if former != row.replication {
        // LIMIT: the list has at most one entry for each replication that exists.
        if !row.former_replications.contains(&former) {
            row.former_replications.push(former);
        }
        row.modified_after_ms = tx.stamp.now_ms.saturating_sub(row.created_ms);
        tx.put_bucket(&row)?;
        tx.replication_changed(&row)?;
    }
    let used = *tx.usage(BucketId(row.id), DirectoryId::ROOT)?;
    let inline_max = read::inline_max(tx.settings.inline_max, &row, members);
    Ok(Op::Bucket(read::bucket_info(address.volume.as_str(), address.bucket.as_str(), &row, &used, inline_max)))
}

/// Returns the replication of a new key. If its writer did not request one, this is the bucket's current replication,
/// unless the data was written for a former one.
pub(crate) fn of_commit(tx: &Tx<'_>, bucket: &BucketRow, commit: &CommitKey) -> Result<Replication, CoreError> {
    if let Some(requested) = commit.intent.replication() {
        return Ok(requested);
    }
    let current = replication_of(bucket.replication);
    if bucket.former_replications.is_empty() {
        return Ok(current);
    }
    let former = bucket.former_replications.iter().rev().copied().map(replication_of);
    let mut candidates = std::iter::once(current).chain(former);
    let written_for = match &commit.data {
        Data::Inline(_) => candidates.find(|candidate| {
            commit.length <= u64::from(read::inline_max_of(tx.settings.inline_max, bucket, *candidate, commit.members))
        }),
        Data::Blocks { grants, .. } => {
            let Some(grant) = grants.first() else { return Ok(current) };
            let granted = get_held(tx, *grant, commit.holder)?.replication;
            candidates.find(|candidate| candidate.number() == granted || candidate.small().number() == granted)
        }
    };
    Ok(written_for.unwrap_or(current))
}
