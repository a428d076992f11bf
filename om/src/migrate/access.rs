//! The access rules of earlier releases, which had three *levels*.
//!
//! Every cluster has the rules of the highest level. The stored level only tells which changes an admin has yet to
//! accept. Until she does, the changes that give access wait: joined names, a tenant as the account in conditions, and
//! the admins' listing of all buckets. No existing row is rewritten either, so a downgrade brings the former rules back.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;
use ozone_proto::om::v1::om_response::Op;
use ozone_proto::om::v1::{self as om, ObjectOwnership, OwnershipControls, PublicAccessBlock, SettingKind};
use prost::Message;

use super::Step;
use crate::core::buckets::{self, controls};
use crate::core::command::Defined;
use crate::core::transaction::Tx;
use crate::core::{CoreError, bucket_address, cluster_pair};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::BucketRow;
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::{decode, encode, setting};

/// The stored level of a cluster that began with the current rules, or whose admin has accepted them.
pub const ACCEPTED_LEVEL: u32 = 2;

pub(super) fn level(view: &dyn Read) -> ozone_kvstore::Result<u32> {
    Ok(meta::get(view, GlobalCounter::StrictAccess)?.min(ACCEPTED_LEVEL.into()) as u32)
}

fn to_wire(level: u32) -> Op {
    Op::StrictAccess(om::StrictAccess { enabled: level != 0, level, highest_level: ACCEPTED_LEVEL })
}

/// Returns the response to `GetStrictAccess`. A group that `is_new` has no rows yet.
pub(crate) fn accepted_access(view: &dyn Read, is_new: bool) -> ozone_kvstore::Result<Op> {
    Ok(to_wire(if is_new { ACCEPTED_LEVEL } else { level(view)? }))
}

/// Returns whether the cluster began with the current rules, or an admin has accepted them.
pub(crate) fn is_accepted(view: &dyn Read) -> ozone_kvstore::Result<bool> {
    Ok(level(view)? == ACCEPTED_LEVEL)
}

/// Returns whether `TENANT$USER` and `USER` may be one user. Each gains the other's access, so it needs the admin's word.
pub(crate) fn joins_names(view: &dyn Read) -> ozone_kvstore::Result<bool> {
    Ok(level(view)? != 0)
}

/// Returns whether a bucket's `world` and `anonymous` entries work only because the cluster has the lowest level.
pub(crate) fn keeps_public_entries(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(level(view)? == 0 && needs_open_acl_flags(view, bucket)?)
}

/// Returns whether S3's default public access block would cancel an entry of the bucket or of a prefix, and whether a
/// block without its two ACL flags admits nothing else. It would also admit public S3 ACLs, unless they are disabled.
pub(super) fn needs_open_acl_flags(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    let id = BucketId(bucket.id);
    let disables_s3_acls = setting::get(view, id, SettingKind::OwnershipControls)?.is_none_or(|document| {
        OwnershipControls::decode(document).is_ok_and(|it| it.ownership() == ObjectOwnership::BucketOwnerEnforced)
    });
    let has_block = setting::get(view, id, SettingKind::PublicAccessBlock)?.is_some();
    if bucket.link.is_some() || has_block || !disables_s3_acls || !controls::is_s3_bucket(view, bucket)? {
        return Ok(false);
    }
    if bucket.acl.iter().any(AclRow::is_public) {
        return Ok(true);
    }
    for entry in view.scan_prefix(acl::TABLE, &acl::key(id, b""), Bound::Unbounded)? {
        if decode::<PrefixRow>(acl::TABLE, entry?.1)?.acl.iter().any(AclRow::is_public) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the steps that must precede [`Step::AcceptAccess`].
pub(crate) fn steps_before_acceptance(view: &dyn Read) -> Result<Vec<Step>, CoreError> {
    let mut steps = Vec::new();
    for row in super::buckets(view)? {
        let row = row?;
        steps.extend(keeps_public_entries(view, &row)?.then_some(Step::KeepPublicEntries(BucketId(row.id))));
    }
    Ok(steps)
}

/// Returns the encoded public access block that blocks policies as S3's default does, but no ACL entries.
pub fn open_acl_flags() -> Bytes {
    encode(&PublicAccessBlock { block_public_policy: true, restrict_public_buckets: true, ..Default::default() })
}

pub(super) fn store_open_acl_flags(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    let Some(address) = bucket_address(tx.view, id)? else { return Ok(()) };
    let caller = tx.caller.clone();
    buckets::setting::put(tx, &address, &caller, SettingKind::PublicAccessBlock, Some(open_acl_flags()))?;
    cluster_pair::note_change(tx, Defined::Bucket(address))
}

pub(super) fn accept(tx: &mut Tx<'_>) -> Op {
    meta::put(&mut tx.batch, GlobalCounter::StrictAccess, ACCEPTED_LEVEL.into());
    to_wire(ACCEPTED_LEVEL)
}
