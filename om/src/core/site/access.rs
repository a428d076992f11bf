//! The owners and ACLs of versions, which follow in the buckets of paired clusters, because only those have the same
//! users. A copy is created without any, and gets them in a step of its own.
//!
//! Each version stores the bucket's epoch and the time at which a client last changed any of them. The change of the
//! higher epoch wins as a whole, because a former primary takes writes until it is fenced. The time orders only the
//! changes of one epoch, which one site has made. A scan that compares the buckets overrides this order.

use std::ops::Bound;

use ozone_common::acl::Entry;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::Site;
use crate::core::cluster_pair::follow::parse_acl;
use crate::core::command::Conditions;
use crate::core::keys::metadata;
use crate::core::transaction::Tx;
use crate::core::versions::version::{self, Versions};
use crate::core::{CoreError, NamespaceView, cluster_pair};
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::{KeyRow, MetaRow, Metadata, Origin};
use crate::tables::site;
use crate::tables::version::{VersionId, VersionRow};

/// LIMIT: the versions that a page lists, so that it fits into one step, and those that it examines.
pub(crate) const LISTED_MAX: usize = 16;
const EXAMINED_MAX: usize = 1000;

/// Returns the owner and the ACLs of a version, without its ID and times.
pub(super) fn of(row: &KeyRow) -> om::VersionAccess {
    om::VersionAccess {
        owner: row.metadata.owner.clone(),
        acl: row.metadata.acl.iter().map(|entry| Entry::from(entry).to_string()).collect(),
        s3_acl: row.metadata.meta.as_ref().and_then(|meta| meta.s3_acl.clone()),
        owned_by_bucket_owner: row.metadata.meta.as_ref().is_some_and(|meta| meta.owned_by_bucket_owner),
        ..Default::default()
    }
}

/// Reverses [`of`].
pub(in crate::core) fn with(row: KeyRow, access: om::VersionAccess) -> Result<KeyRow, CoreError> {
    let om::VersionAccess { owner, acl, s3_acl, owned_by_bucket_owner, changed_epoch, changed_ms, .. } = access;
    let meta = MetaRow { s3_acl, owned_by_bucket_owner, ..row.metadata.meta.clone().unwrap_or_default() };
    Ok(KeyRow {
        metadata: Metadata { owner, acl: parse_acl(&acl)?, meta: meta.unless_empty(), ..row.metadata },
        origin: Origin { access_changed_epoch: changed_epoch, access_changed_ms: changed_ms, ..row.origin },
        ..row
    })
}

/// Records in `row` that a client has just set its owner or one of its ACLs.
pub(in crate::core) fn changed(tx: &Tx<'_>, bucket: &BucketRow, row: KeyRow) -> KeyRow {
    if bucket.versioning() == Versioning::Off {
        return row;
    }
    let now = (bucket.site.unwrap_or_default().epoch, tx.stamp.now_ms);
    // A clock can go back, and a bucket that ends its replication loses its epoch.
    let after_previous = (row.origin.access_changed_epoch, row.origin.access_changed_ms.saturating_add(1));
    let (access_changed_epoch, access_changed_ms) = now.max(after_previous);
    KeyRow { origin: Origin { access_changed_epoch, access_changed_ms, ..row.origin }, ..row }
}

fn identified(row: &KeyRow) -> om::VersionAccess {
    om::VersionAccess {
        version: VersionId::of(row).to_string(),
        modified_ms: row.metadata.modified_ms,
        changed_epoch: row.origin.access_changed_epoch,
        changed_ms: row.origin.access_changed_ms,
        ..of(row)
    }
}

/// Returns a page of the versions that a worker has sent of a queued key, newest first.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    site: &Site,
    om::ListAccess { key, after }: &om::ListAccess,
) -> Result<om::AccessPage, CoreError> {
    let mut page = om::AccessPage { key: key.clone(), ..Default::default() };
    let Some(work) = site::work_on(view, site.id, key)? else { return Ok(page) };
    // For a key that a scan has queued, the worker also copies older versions that the destination lacks.
    let is_scanned = work.queued_ms <= site.state.scanned_ms;
    // Only a scan that compares queues a key from generation 0.
    let overrides = site.state.scan_compares && work.generation == 0;
    let mut versions = match after {
        0 => Versions::from(view, &site.bucket, key, Bound::Included(key))?,
        after => Versions::after(view, &site.bucket, key, key, *after)?,
    };
    let mut examined = 0;
    while let Some((_, version, _)) = versions.next()?.filter(|(name, ..)| name == key) {
        let is_sent = !version.is_marker() && !version.is_hidden();
        let row = version.into_row();
        if row.identity.generation < work.generation && !is_scanned {
            break;
        }
        let equals_new_copy = row.origin.access_changed_ms == 0 && of(&row) == om::VersionAccess::default();
        if is_sent && (overrides || !equals_new_copy) {
            page.versions.push(om::VersionAccess { overrides, ..identified(&row) });
        }
        examined += 1;
        if page.versions.len() == LISTED_MAX || examined == EXAMINED_MAX {
            page.next = row.identity.generation;
            break;
        }
    }
    Ok(page)
}

/// Returns the ID of the copy that `wanted` describes, if that exists, differs, and has no later change.
pub(crate) fn differing(
    view: &NamespaceView<'_>,
    site: &Site,
    key: &KeyName,
    wanted: &om::VersionAccess,
) -> Result<Option<VersionId>, CoreError> {
    if !site.role.is_replica || site.is_mirror() || !cluster_pair::is_shared(view, &site.address, site.id)? {
        let text = format!("bucket `{}` does not follow a paired cluster", site.address);
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    let id = VersionId::parse(&wanted.version).ok_or_else(|| Error::invalid("invalid version ID"))?;
    let found = match version::find(view, &site.bucket, key.as_bytes(), &id) {
        // The bucket has no version with an ID of this form.
        Err(CoreError::Rejected(_)) => None,
        found => found?.filter(|found| !found.is_marker()).map(VersionRow::into_row),
    };
    let Some(copy) = found.filter(|copy| copy.metadata.modified_ms == wanted.modified_ms) else { return Ok(None) };
    let differs = om::VersionAccess { overrides: wanted.overrides, ..identified(&copy) } != *wanted;
    let is_stale =
        (wanted.changed_epoch, wanted.changed_ms) < (copy.origin.access_changed_epoch, copy.origin.access_changed_ms);
    Ok((differs && (wanted.overrides || !is_stale)).then_some(id))
}

pub(super) fn set(tx: &mut Tx<'_>, site: &Site, key: &KeyName, wanted: om::VersionAccess) -> Result<(), CoreError> {
    let Some(id) = differing(tx.view, site, key, &wanted)? else { return Ok(()) };
    let change = |_: &Tx<'_>, row: &KeyRow| with(row.clone(), wanted);
    metadata::update(tx, &site.bucket, key, Some(&id), &Conditions::default(), change).map(drop)
}
