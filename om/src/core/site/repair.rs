//! Finds the objects of a paired bucket that have lost data, and records the repair that gets it from the other site.

use bytes::Bytes;
use ozone_common::id::BlockId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, BlockState};

use super::Site;
use crate::core::fsck::keys;
use crate::core::queries::read::{self, KeyDetails, KeySelector};
use crate::core::work::queue::cause_row;
use crate::core::{CoreError, NamespaceView};
use crate::tables::version::VersionId;

/// Returns whether a worker should repair now. A mirror first finishes a round, so that both sites have the current
/// paths in a snapshot, unless the lost data keeps it from that.
pub(crate) fn is_due(site: &Site) -> bool {
    let state = &site.state;
    let mirror = &site.state.mirror;
    state.is_repair_due && (!site.is_mirror() || mirror.base_ms >= state.scanned_ms || mirror.failure.attempts != 0)
}

/// Records the result of the repair, if it is among `results`.
pub(super) fn settle(site: &mut Site, results: &[om::SiteResult]) {
    let is_repair = |result: &&om::SiteResult| result.key.as_ref().is_some_and(|task| task.key.is_empty());
    let Some(result) = results.iter().find(is_repair) else { return };
    let failure = result.error.clone().map(|error| cause_row(&error.into()).message);
    site.state.is_repair_due = false;
    site.state.repair_failure = failure.unwrap_or_default();
    // The snapshots of the last round still refer to the lost blocks.
    site.state.mirror.is_due |= site.is_mirror();
}

/// Returns the page after `cursor` of the current keys and the versions that have a block for which `is_lost` holds.
pub(crate) fn page(
    view: &NamespaceView<'_>,
    site: &Site,
    cursor: &[u8],
    is_lost: &dyn Fn(BlockId) -> bool,
) -> Result<om::LostPage, CoreError> {
    let affected = keys::page(view, Some(site.id), cursor, &|block| is_lost(block).then_some(BlockState::Lost))?;
    let base = copy_key(site, b"");
    let mut objects = Vec::new();
    for om::AffectedKey { key, version, upload, current, snapshots, length, .. } in affected.keys {
        // Uploads are not replicated, and the rows of snapshots never change.
        if !upload.is_empty() || !current && !snapshots.is_empty() {
            continue;
        }
        let copy = match site.is_mirror() {
            true => snapshots
                .iter()
                .find(|path| path.starts_with(&base))
                .map(|path| path.slice(base.len()..))
                .unwrap_or_default(),
            false => key.clone(),
        };
        let modified_ms = match find(view, site, key.clone(), &version) {
            Ok(details) => details.info.modified_ms,
            // A hidden version or a staged file has no copy.
            Err(CoreError::Rejected(_)) => continue,
            Err(error) => return Err(error),
        };
        objects.push(om::SiteObject { key, version, copy, length, modified_ms });
    }
    Ok(om::LostPage { objects, next: affected.cursor, is_checking: false })
}

/// Returns a key, or its version `id` if that is not empty, with its blocks.
pub(crate) fn find(view: &NamespaceView<'_>, site: &Site, key: Bytes, id: &str) -> Result<KeyDetails, CoreError> {
    let version = (!id.is_empty()).then(|| VersionId::parse(id).ok_or_else(|| Error::invalid("invalid version ID")));
    let key = KeyName::new(key)?;
    let selector = KeySelector { version: version.transpose()?, ..KeySelector::default() };
    read::describe_key(view, &key, &read::find_key(view, &site.address, &key, selector)?, true)
}

/// Returns the key of `SiteObject::copy` on this site.
pub(crate) fn copy_key(site: &Site, copy: &[u8]) -> Bytes {
    let base = if site.is_mirror() { format!(".snapshot/{}/", site.state.mirror.base) } else { String::new() };
    [base.as_bytes(), copy].concat().into()
}

/// Returns this site's copy of an object that the other site has lost.
pub(crate) fn find_copy(view: &NamespaceView<'_>, site: &Site, lost: &om::SiteObject) -> Result<KeyDetails, CoreError> {
    // A later round may have replaced the snapshot that the name refers to.
    let copy = find(view, site, copy_key(site, &lost.copy), &lost.version)?;
    // The other site encrypts the data with the object's own keys again, so it must be no other data.
    if (copy.info.length, copy.info.modified_ms) != (lost.length, lost.modified_ms) {
        return Err(Error::new(ErrorCode::KeyChanged, "the sites have different data under this name").into());
    }
    Ok(copy)
}
