//! Keeps a deleted bucket that still has copies from another site or the snapshots of its rounds, in
//! a volume that only admins can reach.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::site::LEFTOVERS;

use super::{Site, roles};
use crate::core::CoreError;
use crate::core::buckets::{bucket, setting};
use crate::core::command::{Address, Caller};
use crate::core::transaction::Tx;
use crate::tables::bucket::BucketRow;
use crate::tables::cluster_pair::is_leftovers;
use crate::tables::{usage, volume};

/// Moves a bucket into that volume. A later owner of its name, or of its owner's or its tenant's, must not get its
/// data, and its policies must not outlive the bucket. Its schedule ends, so that no snapshot expires there.
pub(in crate::core) fn set_aside(tx: &mut Tx<'_>, mut site: Site) -> Result<(), CoreError> {
    let volume = VolumeName::new(LEFTOVERS)?;
    if volume::get(tx.view, LEFTOVERS)?.is_some_and(|row| !row.owner.is_empty()) {
        let text = format!("the bucket's remaining copies need the name `/{LEFTOVERS}`, which a user's volume has");
        return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
    }
    let id = site.id;
    let from = site.address.clone();
    let admin = Caller::cluster();
    for found in setting::all(tx.view, id)? {
        setting::put(tx, &from, &admin, found.kind(), None)?;
    }
    roles::leave(tx, &mut site);
    let row = site.bucket.clone();
    site.save(tx)?;
    bucket::delete_prefixes(tx, &row);
    let row = tx.latest_bucket(id)?.unwrap_or(row);
    let row = BucketRow {
        owner: String::new(),
        acl: Vec::new(),
        prefix_acl_count: 0,
        posix_permissions: false,
        snapshot_schedule: None,
        ranger: None,
        ..row
    };
    let name: String = format!("{}-{}", from.volume, from.bucket).replace('.', "-").chars().take(40).collect();
    let bucket = BucketName::new(format!("{}-{}", name.trim_end_matches('-'), tx.stamp.sequence))?;
    bucket::rename(tx, &row, &from, &Address { volume, bucket })
}

/// Returns whether a bucket was set aside only for the snapshots of its rounds, which have been deleted since.
pub(super) fn is_spent(view: &dyn Read, site: &Site) -> Result<bool, CoreError> {
    Ok(is_leftovers(view, site.address.volume.as_str())? && holds_nothing(view, &site.bucket)?)
}

pub(in crate::core) fn holds_nothing(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    let usage = usage::get(view, BucketId(bucket.id), DirectoryId::ROOT)?;
    Ok(usage.is_empty() && usage.uploads == 0 && usage.versions == 0 && bucket.last_snapshot == 0)
}
