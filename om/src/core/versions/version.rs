//! S3 versioning, which retains a key's previous versions until they are deleted by version id (S3 User Guide, "Using
//! versioning in S3 buckets").
//!
//! The latest version is the key's row in `key`, or a delete marker if there is no such row. Noncurrent versions and
//! all delete markers are rows in `version`, so versioning does not slow down reads and listings of keys. Each row
//! records the generation of the key's `null` version, so replacing that version needs no scan.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Read, Rows, prefix_end};
use ozone_proto::om::v1 as om;

use super::replica;
use super::{assigned_id, object_lock};
use crate::core::command::Address;
use crate::core::directories::path::{EntryLocation, find_object};
use crate::core::files::storage;
use crate::core::identity::acl;
use crate::core::keys::checksum;
use crate::core::queries::list::{common_prefix, page_limit, scan_from};
use crate::core::queries::read::key_info;
use crate::core::queries::walk::Walk;
use crate::core::site::access;
use crate::core::site::queue::Erased;
use crate::core::snapshots::history::Removal;
use crate::core::statistics::count::Sign;
use crate::core::transaction::{Tx, bucket_address, find_bucket};
use crate::core::{CoreError, NamespaceView, cluster_pair};
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::key::{self, Identity, KeyRow, Metadata};
use crate::tables::version::{self, VersionId, VersionRow};
use crate::tables::{decode, encode, open, past};

/// Returns a row's version id in wire form, or an empty string if the bucket never had versioning.
pub(crate) fn id_string(bucket: &BucketRow, row: &KeyRow) -> String {
    match bucket.versioning() {
        Versioning::Off => String::new(),
        Versioning::Enabled | Versioning::Suspended => VersionId::of(row).to_string(),
    }
}

/// Returns the generation of a key's `null` version as recorded in its latest version, or 0 if there is none. That
/// version may have been deleted since.
fn null_generation(latest: Option<&KeyRow>) -> u64 {
    latest.map_or(0, |row| if row.identity.versioned { row.identity.null_version } else { row.identity.generation })
}

/// Looks up a version of a key, which may be a delete marker, unless the bucket conceals it.
pub(crate) fn find(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    name: &[u8],
    version_id: &VersionId,
) -> Result<Option<VersionRow>, CoreError> {
    let conceals = bucket.conceals_erased();
    Ok(find_stored(view, bucket, name, version_id)?.filter(|found| !(conceals && found.is_hidden())))
}

/// Like [`find`], but also returns a version that the bucket conceals.
pub(super) fn find_stored(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    name: &[u8],
    version_id: &VersionId,
) -> Result<Option<VersionRow>, CoreError> {
    let id = BucketId(bucket.id);
    let current = find_object(view, bucket, name, None)?.map(|entry| entry.row);
    if current.as_ref().is_some_and(|row| VersionId::of(row) == *version_id) {
        return Ok(current.map(VersionRow::current));
    }
    if let Some(generation) = replica::generation_of(view, bucket, name, version_id)? {
        return Ok(version::get(view, id, name, generation)?);
    }
    let generation = match (version_id, &current) {
        (VersionId::Foreign(_), _) => return Ok(None),
        (VersionId::Generation(generation), _) => *generation,
        (VersionId::Assigned(assigned), _) => return assigned_id::find_noncurrent(view, id, name, *assigned),
        (VersionId::Null, Some(row)) => row.identity.null_version,
        (VersionId::Null, None) => {
            null_generation(version::latest(view, id, name)?.and_then(|latest| latest.row).as_ref())
        }
    };
    let found = version::get(view, id, name, generation)?;
    Ok(found.filter(|found| found.row.as_ref().is_some_and(|row| VersionId::of(row) == *version_id)))
}

impl Tx<'_> {
    /// Stores `row` as a new object. It inherits its ACL, and belongs to its writer or the bucket's owner.
    pub fn put_key(
        &mut self,
        bucket: &BucketRow,
        location: &EntryLocation,
        existing: Option<&KeyRow>,
        mut row: KeyRow,
    ) -> Result<om::KeyCommitted, CoreError> {
        row.metadata.acl = acl::for_new_key(self.view, bucket, &location.ancestors, &location.name)?;
        // Its original may have other permissions than a new key, and they follow later.
        if self.is_from_paired_cluster(bucket, &row)? {
            row = access::with(row, om::VersionAccess::default())?;
        }
        storage::inherit(bucket, location, &mut row);
        let row = self.with_enforced_owner(bucket, row)?;
        self.put_version(bucket, location, existing, row)
    }

    fn is_from_paired_cluster(&self, bucket: &BucketRow, row: &KeyRow) -> Result<bool, CoreError> {
        let id = BucketId(bucket.id);
        let address = if row.origin.is_replica { bucket_address(self.view, id)? } else { None };
        address.map_or(Ok(false), |address| cluster_pair::is_shared(self.view, &address, id))
    }

    /// Stores `row`, whose owner and ACL are final, as the key's latest version.
    pub fn put_version(
        &mut self,
        bucket: &BucketRow,
        location: &EntryLocation,
        existing: Option<&KeyRow>,
        mut row: KeyRow,
    ) -> Result<om::KeyCommitted, CoreError> {
        match row.is_copy() {
            true if !row.origin.is_replica => {}
            // The default retention is the primary's own, so the original has it if it should.
            true if bucket.lock.is_some() && self.is_from_paired_cluster(bucket, &row)? => {}
            true => {
                let meta = object_lock::with_default(bucket, row.metadata.meta.clone(), self.stamp.now_ms);
                row.origin.has_default_retention = meta != row.metadata.meta;
                row.metadata.meta = meta;
            }
            false => row.metadata.meta = object_lock::with_default(bucket, row.metadata.meta, self.stamp.now_ms),
        }
        let row = self.prepare_new_version(bucket, location, existing, row)?;
        if let Some(existing) = existing {
            self.unindex_entry(BucketId(bucket.id), existing)?;
        }
        self.create_entry(BucketId(bucket.id), location, &row)?;
        Ok(om::KeyCommitted {
            generation: row.identity.generation,
            modified_ms: row.metadata.modified_ms,
            replaced: existing.is_some(),
            version: id_string(bucket, &row),
        })
    }

    /// Deletes a key. In a versioned bucket, this adds a delete marker as the latest version, even if the key does not
    /// exist.
    pub fn delete_key(
        &mut self,
        bucket: &BucketRow,
        location: &EntryLocation,
        existing: Option<&KeyRow>,
    ) -> Result<om::KeyDeleted, CoreError> {
        let marker = self.new_marker(bucket);
        self.put_marker(bucket, location, existing, marker)
    }

    pub(super) fn new_marker(&self, bucket: &BucketRow) -> KeyRow {
        KeyRow {
            identity: Identity { generation: self.stamp.sequence, ..Identity::default() },
            metadata: Metadata {
                modified_ms: self.stamp.now_ms,
                owner: self.owner_for_new_row(bucket),
                ..Metadata::default()
            },
            ..KeyRow::default()
        }
    }

    /// Like [`Self::delete_key`], with this row for the marker.
    pub(super) fn put_marker(
        &mut self,
        bucket: &BucketRow,
        location: &EntryLocation,
        existing: Option<&KeyRow>,
        marker: KeyRow,
    ) -> Result<om::KeyDeleted, CoreError> {
        let id = BucketId(bucket.id);
        if let Some(existing) = existing {
            self.delete_entry(id, location, existing)?;
        }
        let marker = self.prepare_new_version(bucket, location, existing, marker)?;
        if bucket.versioning() == Versioning::Off {
            return Ok(om::KeyDeleted::default());
        }
        let marker = self.with_enforced_owner(bucket, marker)?;
        let version = VersionId::of(&marker).to_string();
        self.add_version_row(id, &location.name, marker, 0)?;
        Ok(om::KeyDeleted { version, delete_marker: true })
    }

    /// Stores and counts a noncurrent version, or a delete marker if `removed` is 0.
    fn add_version_row(&mut self, bucket: BucketId, name: &[u8], row: KeyRow, removed: u64) -> Result<(), CoreError> {
        self.usage(bucket, DirectoryId::ROOT)?.add_version(&row);
        if let Some(entry) = version::foreign_key_of(bucket, name, &row) {
            self.batch.put(version::FOREIGN, entry, row.identity.generation.to_be_bytes().to_vec());
        }
        let key = past::key(bucket, name, row.identity.generation);
        self.batch.put(version::TABLE, key, encode(&VersionRow { row: Some(row), removed }));
        Ok(())
    }

    /// Undoes [`Self::add_version_row`].
    fn remove_version_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        self.usage(bucket, DirectoryId::ROOT)?.subtract_version(row);
        if let Some(entry) = version::foreign_key_of(bucket, name, row) {
            self.batch.delete(version::FOREIGN, entry);
        }
        self.batch.delete(version::TABLE, past::key(bucket, name, row.identity.generation));
        Ok(())
    }

    /// Prepares for `row` to become the latest version: the existing key becomes noncurrent or is removed. Returns
    /// `row` with its version fields set.
    fn prepare_new_version(
        &mut self,
        bucket: &BucketRow,
        location: &EntryLocation,
        existing: Option<&KeyRow>,
        row: KeyRow,
    ) -> Result<KeyRow, CoreError> {
        let id = BucketId(bucket.id);
        let versioning = bucket.versioning();
        if versioning == Versioning::Off {
            if let Some(old) = existing {
                self.retire_entry(id, location, old)?;
            }
            return Ok(row);
        }
        let null = match existing {
            Some(old) => null_generation(Some(old)),
            None => {
                null_generation(version::latest(self.view, id, &location.name)?.and_then(|latest| latest.row).as_ref())
            }
        };
        // A replica is stored as it was in its source, whatever the state of this bucket.
        let foreign_id = VersionId::parse(&row.origin.foreign_id);
        let enabled = foreign_id.map_or(versioning == Versioning::Enabled, |id| id != VersionId::Null);
        match existing {
            Some(old) if enabled || old.identity.versioned => self.make_noncurrent(id, location, old, old.clone())?,
            Some(old) => {
                self.note_erased(bucket, &location.name, old);
                self.retire_entry(id, location, old)?;
            }
            None => {}
        }
        // This spares the write a copy of the row.
        let row = KeyRow { identity: Identity { current_from_ms: self.period_now(id)?, ..row.identity }, ..row };
        if enabled {
            let mut row = KeyRow { identity: Identity { versioned: true, null_version: null, ..row.identity }, ..row };
            if bucket.site.is_some() && !row.is_copy() && row.identity.assigned_id.is_none() {
                // The other site, or this one after a restore, issues the same generations, but not at the same time.
                let random = self.stamp.now_ms ^ bucket.created_ms.reverse_bits();
                row.identity.assigned_id = Some(version::AssignedId { after: row.identity.generation - 1, random });
            }
            // Another O3 cluster issues IDs of the same form, so a copied version may have this one.
            let may_collide = bucket.has_foreign_ids && !row.is_copy();
            while may_collide && find_stored(self.view, bucket, &location.name, &VersionId::of(&row))?.is_some() {
                let random = row.identity.assigned_id.map_or(0, |id| id.random.wrapping_add(1));
                row.identity.assigned_id = Some(version::AssignedId { after: row.identity.generation - 1, random });
            }
            return Ok(row);
        }
        // A `null` version that was hidden has another ID since.
        let is_null = |old: &VersionRow| old.row.as_ref().is_some_and(|row| !row.identity.versioned);
        if let Some(old) = version::get(self.view, id, &location.name, null)?.filter(is_null) {
            old.row.iter().for_each(|row| self.note_erased(bucket, &location.name, row));
            self.drop_version(id, &location.name, old)?;
        }
        Ok(row)
    }

    /// Records for site replication that a version is deleted for good, or replaced.
    fn note_erased(&mut self, bucket: &BucketRow, name: &[u8], row: &KeyRow) {
        if bucket.site.is_some() && !row.is_hidden() {
            let bucket = BucketId(bucket.id);
            let name = Bytes::copy_from_slice(name);
            self.erased.push(Erased {
                bucket,
                name,
                modified_ms: row.metadata.modified_ms,
                is_replica: row.origin.is_replica,
            });
        }
    }

    /// Turns the current row `old` into the noncurrent version `new`. The caller replaces or deletes the key's row.
    pub(super) fn make_noncurrent(
        &mut self,
        bucket: BucketId,
        location: &EntryLocation,
        old: &KeyRow,
        new: KeyRow,
    ) -> Result<(), CoreError> {
        self.preserve_noncurrent(bucket, &location.name, old)?;
        self.count_entry(bucket, location, old, Sign::Subtract)?;
        self.end_lease(bucket, old.identity.lease)?;
        let mut row = new.closed();
        row.identity.current_until_ms = self.period_now(bucket)?;
        self.add_version_row(bucket, &location.name, row, self.stamp.sequence)
    }

    /// Permanently deletes a noncurrent version or a delete marker.
    fn drop_version(&mut self, bucket: BucketId, name: &[u8], version: VersionRow) -> Result<(), CoreError> {
        let removed = version.removed;
        let is_marker = version.is_marker();
        let row = version.into_row();
        self.remove_version_row(bucket, name, &row)?;
        if is_marker {
            return Ok(());
        }
        self.retire(bucket, name, &row, Removal { removed, not_before_ms: 0 })
    }

    /// Permanently deletes versions of a key, except locked ones, and returns a result for each. If the latest version
    /// is deleted, the newest remaining version replaces it. Each ID has whether it may bypass governance retention.
    pub fn delete_versions(
        &mut self,
        bucket: &BucketRow,
        name: &[u8],
        versions: &[(VersionId, bool)],
    ) -> Result<Vec<Result<om::KeyDeleted, Error>>, CoreError> {
        let id = BucketId(bucket.id);
        let location = EntryLocation { name: name.to_vec(), ancestors: Vec::new() };
        let current = key::get(self.view, id, name)?;
        let latest = match &current {
            Some(row) => Some(row.clone()),
            None => version::latest(self.view, id, name)?.and_then(|latest| latest.row),
        };
        let mut deleted_generations = BTreeSet::new();
        let mut deleted = Vec::with_capacity(versions.len());
        for (version_id, bypass) in versions {
            if let Err(invalid) = replica::check_form(bucket, version_id) {
                deleted.push(Err(invalid));
                continue;
            }
            let mut reply = om::KeyDeleted { version: version_id.to_string(), delete_marker: false };
            let generation = match version_id {
                VersionId::Null => null_generation(latest.as_ref()),
                VersionId::Generation(generation) if !bucket.has_foreign_ids => *generation,
                _ => find_stored(self.view, bucket, name, version_id)?
                    .map_or(0, |found| found.into_row().identity.generation),
            };
            let is_requested =
                |row: &KeyRow| row.identity.generation == generation && VersionId::of(row) == *version_id;
            let is_latest = current.as_ref().is_some_and(is_requested);
            let old = if is_latest { None } else { version::get(self.view, id, name, generation)? };
            let old = old.filter(|old| old.row.as_ref().is_some_and(is_requested));
            let row = if is_latest { current.as_ref() } else { old.as_ref().and_then(|old| old.row.as_ref()) };
            if let Some(Err(locked)) = row.map(|row| object_lock::check_delete(self, row, *bypass)) {
                deleted.push(Err(locked));
                continue;
            }
            if let Some(row) = row {
                self.note_erased(bucket, name, row);
            }
            if is_latest {
                deleted_generations.insert(generation);
            } else if let Some(old) = old
                && deleted_generations.insert(generation)
            {
                reply.delete_marker = old.is_marker();
                self.drop_version(id, name, old)?;
            }
            deleted.push(Ok(reply));
        }
        if !latest.is_some_and(|row| deleted_generations.contains(&row.identity.generation)) {
            return Ok(deleted);
        }
        if let Some(row) = &current {
            self.delete_row(id, name, row)?;
            self.retire_entry(id, &location, row)?;
        }
        self.reveal_newest(id, &location, &deleted_generations)?;
        Ok(deleted)
    }

    /// Makes a key's newest version that is neither hidden nor `deleted` its latest.
    pub(super) fn reveal_newest(
        &mut self,
        bucket: BucketId,
        location: &EntryLocation,
        deleted: &BTreeSet<u64>,
    ) -> Result<(), CoreError> {
        let view = self.view;
        let rows = view.scan_prefix(version::TABLE, &past::prefix(bucket, &location.name), Bound::Unbounded)?;
        for next in version::visible(rows) {
            let next = next?;
            if next.row.as_ref().is_some_and(|row| deleted.contains(&row.identity.generation)) {
                continue;
            }
            if !next.is_marker() {
                let row = next.into_row();
                self.remove_version_row(bucket, &location.name, &row)?;
                // `since` restarts here, because this version was not current in snapshots taken in the meantime.
                let row = KeyRow { identity: Identity { since: self.stamp.sequence, ..row.identity }, ..row };
                self.put_entry(bucket, location, &row)?;
            }
            break;
        }
        Ok(())
    }
}

/// An iterator that merges current keys with their rows in `version`, ordered by name and then newest first.
pub(crate) struct Versions<'a> {
    keys: Walk<'a>,
    /// The next current key, read ahead.
    key: Option<(Bytes, KeyRow)>,
    version_rows: Peekable<Rows<'a>>,
    /// The last name whose latest version has been returned.
    seen: Option<Bytes>,
}

impl<'a> Versions<'a> {
    /// Starts at the first name that satisfies the lower bound `from`.
    pub fn from(
        view: &'a NamespaceView<'a>,
        bucket: &BucketRow,
        prefix: &[u8],
        from: Bound<&[u8]>,
    ) -> Result<Self, CoreError> {
        let id = BucketId(bucket.id);
        let start = match from {
            Bound::Included(name) => Bound::Included(past::prefix(id, name)),
            Bound::Excluded(name) => prefix_end(&past::prefix(id, name)).map_or(Bound::Unbounded, Bound::Included),
            Bound::Unbounded => Bound::Unbounded,
        };
        let start = start.as_ref().map(|key| &key[..]);
        Self::open(view, bucket, prefix, from, start, None)
    }

    /// Starts after the given version of a key.
    pub fn after(
        view: &'a NamespaceView<'a>,
        bucket: &BucketRow,
        prefix: &[u8],
        name: &Bytes,
        version: u64,
    ) -> Result<Self, CoreError> {
        let id = BucketId(bucket.id);
        let mut start = past::key(id, name, version);
        let mut seen = Some(name.clone());
        // Hidden versions can be newer than the latest. They follow a current version, and precede a marker.
        if bucket.site.is_some() {
            match key::get(view, id, name)? {
                Some(current) if current.identity.generation == version => start = past::key(id, name, u64::MAX),
                None if version::get(view, id, name, version)?.is_some_and(|it| it.is_hidden()) => {
                    let latest = version::latest(view, id, name)?;
                    seen =
                        seen.filter(|_| latest.is_some_and(|latest| latest.into_row().identity.generation > version));
                }
                _ => {}
            }
        }
        Self::open(view, bucket, prefix, Bound::Excluded(&name[..]), Bound::Excluded(&start), seen)
    }

    fn open(
        view: &'a NamespaceView<'a>,
        bucket: &BucketRow,
        prefix: &[u8],
        names: Bound<&[u8]>,
        rows: Bound<&[u8]>,
        seen: Option<Bytes>,
    ) -> Result<Self, CoreError> {
        let keys = Walk::from(view, bucket, names, None)?;
        let key_prefix = past::partial_name_prefix(BucketId(bucket.id), prefix);
        let version_rows = scan_from(view, version::TABLE, &key_prefix, rows)?.peekable();
        Ok(Self { keys, key: None, version_rows, seen })
    }

    /// Returns the next version with its key's name, and whether it is the key's latest version. Hidden versions are
    /// included.
    pub fn next(&mut self) -> Result<Option<(Bytes, VersionRow, bool)>, CoreError> {
        // Reading ahead would fail at a closed directory that the caller goes on to skip.
        if self.key.is_none() {
            self.key = self.keys.next()?;
        }
        let version_name = match self.version_rows.peek() {
            None => None,
            Some(Ok((row_key, _))) => Some(past::split(row_key)?.0),
            Some(Err(_)) => {
                return Err(self
                    .version_rows
                    .next()
                    .and_then(Result::err)
                    .map_or_else(|| Error::internal("a version scan lost its read error").into(), CoreError::from));
            }
        };
        if let Some((name, row)) =
            self.key.take_if(|(name, _)| version_name.as_ref().is_none_or(|version_name| *name <= version_name))
        {
            self.seen = Some(name.clone());
            return Ok(Some((name, VersionRow::current(row), true)));
        }
        let (Some(name), Some(entry)) = (version_name, self.version_rows.next()) else { return Ok(None) };
        let row: VersionRow = decode(version::TABLE, entry?.1)?;
        let latest = !row.is_hidden() && self.seen.as_ref() != Some(&name);
        if latest {
            self.seen = Some(name.clone());
        }
        Ok(Some((name, row, latest)))
    }
}

/// Returns one page of a bucket's versions. Site replication sees no hidden ones, whatever the bucket's role.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListVersions,
    is_for_site: bool,
) -> Result<om::VersionList, CoreError> {
    let bucket = find_bucket(view, address)?;
    let conceals = is_for_site || bucket.conceals_erased();
    let mut skipped = 0;
    let om::ListVersions { prefix, delimiter, key_marker: marker, version_marker, .. } = request;
    let limit = page_limit(request.limit);
    let mut page = om::VersionList::default();
    let position = version_marker.strip_prefix(version::POSITION_PREFIX);
    let after = match VersionId::parse(position.unwrap_or(version_marker)) {
        _ if version_marker.is_empty() => None,
        None => {
            return Err(Error::invalid(format!("invalid version id marker `{}`", version_marker.escape_debug())).into());
        }
        Some(VersionId::Generation(generation)) if position.is_some() || !bucket.has_foreign_ids => Some(generation),
        // If the version has been deleted since the last page, repeat the key's versions rather than skip them.
        Some(id) => {
            Some(find(view, &bucket, marker, &id)?.map_or(u64::MAX, |found| found.into_row().identity.generation))
        }
    };
    let common_prefix_end = common_prefix(marker, prefix, delimiter).map(prefix_end);
    let mut versions = match (&common_prefix_end, after) {
        (Some(None), _) => return Ok(page),
        (Some(Some(name)), _) => Versions::from(view, &bucket, prefix, Bound::Included(name))?,
        (None, _) if marker < prefix => Versions::from(view, &bucket, prefix, Bound::Included(prefix))?,
        (None, Some(u64::MAX)) => Versions::from(view, &bucket, prefix, Bound::Included(marker))?,
        (None, Some(version)) => Versions::after(view, &bucket, prefix, marker, version)?,
        (None, None) if marker.is_empty() => Versions::from(view, &bucket, prefix, Bound::Unbounded)?,
        (None, None) => Versions::from(view, &bucket, prefix, Bound::Excluded(marker))?,
    };
    while let Some((name, version, latest)) = versions.next()? {
        if !name.starts_with(prefix) {
            // The name sorts before or after all names with the prefix.
            if name[..] > prefix[..] {
                break;
            }
            continue;
        }
        let common = common_prefix(&name, prefix, delimiter).map(|common| name.slice(..common.len()));
        let is_marker = version.is_marker();
        let row = version.into_row();
        if common.is_none() && row.identity.implicit {
            continue;
        }
        if page.versions.len() + page.common_prefixes.len() == limit || skipped == view.limits.skipped_versions {
            page.truncated = true;
            break;
        }
        if conceals && row.is_hidden() {
            // A position within a common prefix would skip the rest of it.
            if common.is_none() {
                skipped += 1;
                page.last_key = name;
                page.last_version = position_of(&bucket, &row);
            }
            continue;
        }
        match common {
            None => {
                let mut info = key_info(name.clone(), &row, &bucket, false);
                info.meta.get_or_insert_default().checksum = checksum::in_listing(&row).filter(|_| !is_marker);
                page.last_version = position_of(&bucket, &row);
                page.last_key = name;
                page.versions
                    .push(om::VersionInfo { info: Some(om::KeyInfo { delete_marker: is_marker, ..info }), latest });
            }
            Some(common) => {
                let next = prefix_end(&common);
                page.last_version = String::new();
                page.last_key = common.clone();
                page.common_prefixes.push(common);
                match next {
                    Some(next) => versions = Versions::from(view, &bucket, prefix, Bound::Included(&next))?,
                    None => break,
                }
            }
        }
    }
    Ok(page)
}

/// Returns the marker after which a listing continues. Unlike an assigned id, the generation marks the position even
/// after the version is deleted.
fn position_of(bucket: &BucketRow, row: &KeyRow) -> String {
    match (row.identity.versioned, bucket.has_foreign_ids) {
        (false, _) => VersionId::Null.to_string(),
        (true, false) => VersionId::Generation(row.identity.generation).to_string(),
        (true, true) => format!("{}{}", version::POSITION_PREFIX, VersionId::Generation(row.identity.generation)),
    }
}

/// Rejects `operation` in a versioned bucket, because it would bypass the key's version history. The error suggests
/// `alternative`.
pub(crate) fn require_unversioned(bucket: &BucketRow, operation: &str, alternative: &str) -> Result<(), Error> {
    match bucket.versioning() {
        Versioning::Off => Ok(()),
        _ => Err(Error::new(
            ErrorCode::NotSupported,
            format!("{operation} is not supported in a versioned bucket; {alternative}"),
        )),
    }
}

/// Checks that a bucket's versioning state can change to `to`.
pub(crate) fn check_change(view: &dyn Read, bucket: &BucketRow, to: Versioning) -> Result<(), CoreError> {
    let id = bucket.id.to_be_bytes();
    if view.scan_prefix(open::TABLE, &id, Bound::Unbounded)?.next().is_some() {
        let text = "cannot change versioning while the bucket has files open for writing; close them first";
        return Err(Error::new(ErrorCode::LeaseHeld, text).into());
    }
    if to == Versioning::Suspended && bucket.site.is_some_and(|role| role.has_rules || role.is_replica) {
        let text = "cannot suspend versioning while the bucket is a replica or has replication rules";
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    if to == Versioning::Off && bucket.versioning() != Versioning::Off {
        return Err(Error::invalid("versioning cannot be turned off once enabled; suspend it instead").into());
    }
    if to != Versioning::Off && bucket.layout() == Layout::FileSystemOptimized {
        let text = "FILE_SYSTEM_OPTIMIZED buckets do not support versioning; use snapshots instead";
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    Ok(())
}
