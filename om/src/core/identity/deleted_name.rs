//! Keeps a new user from silently getting what a deleted user of the same name has left.

use std::ops::Bound;

use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use crate::core::access::named::Names;
use crate::core::command::Address;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::decode;
use crate::tables::identity::{self, IdentityKind};

/// LIMIT: buckets that a refusal examines, and that it names.
const EXAMINED_MAX: usize = if cfg!(test) { 20 } else { 10_000 };
const NAMED_MAX: usize = 10;

/// Fails if `user` was deleted, and no admin has resumed the name since. Only an admin learns which buckets know it.
pub(super) fn require_free(view: &NamespaceView<'_>, user: &str, is_for_admin: bool) -> Result<(), CoreError> {
    if !identity::get(view, IdentityKind::User, user)?.is_deleted() {
        return Ok(());
    }
    let buckets = if is_for_admin { buckets_of(view, user)? } else { Vec::new() };
    let inherited = Vec::from_iter(buckets.into_iter().chain(["any file or ACL entry with that name".to_owned()]));
    let text = format!(
        "user `{user}` was deleted, and a new one would inherit {}; choose another name, or if this is the same person, \
         have an admin run `ozone s3 user resume`",
        inherited.join(", ")
    );
    Err(Error::new(ErrorCode::EntityInUse, text).into())
}

/// Describes the buckets that `user` owns, or whose rules name her.
fn buckets_of(view: &NamespaceView<'_>, user: &str) -> Result<Vec<String>, CoreError> {
    let mut found = Vec::new();
    for (index, entry) in view.scan_prefix(bucket::TABLE, b"", Bound::Unbounded)?.enumerate() {
        if index == EXAMINED_MAX || found.len() == NAMED_MAX {
            found.push("perhaps further buckets".to_owned());
            break;
        }
        let (key, value) = entry?;
        let (row, (volume, name)): (BucketRow, _) = (decode(bucket::TABLE, value)?, bucket::split(&key)?);
        let address = Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? };
        // In a tenant's buckets, its user also has the name without the tenant.
        let plain = ozone_iam::plain_name(user, address.volume.as_str()).unwrap_or(user);
        if row.owner == user || row.owner == plain {
            found.push(format!("the bucket `{address}`"));
        } else if row.link.is_none() {
            let named = Names::in_rules(view, (&address, &row), b"")?.users;
            found.extend((named.contains(user) || named.contains(plain)).then(|| format!("rules of `{address}`")));
        }
    }
    Ok(found)
}
