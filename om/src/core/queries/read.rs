//! Lookups of single volumes, buckets and keys, and their conversion to wire messages. A lookup is linearizable if the
//! caller has passed a read barrier.

use std::ops::Range;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::common::v1 as common;
use ozone_proto::inode;
use ozone_proto::om::v1 as om;

use super::contents::{self, Contents};
use crate::core::buckets::quota;
use crate::core::command::Address;
use crate::core::directories::path::find_object;
use crate::core::files::storage::PathPolicies;
use crate::core::keys::checksum::{self, Search};
use crate::core::keys::condition::key_not_found;
use crate::core::keys::encryption;
use crate::core::site::queue::copy_status;
use crate::core::snapshots::snapshot;
use crate::core::transaction::{find_bucket, find_bucket_or_link, volume_not_found};
use crate::core::versions::{replica, version};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketLockRow, BucketRow, Layout, Versioning};
use crate::tables::key::{self, KeyRow};
use crate::tables::part::PartRow;
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{VersionId, VersionRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{self, decode, value};

/// Converts a volume to its wire form.
pub fn volume_info(name: &str, row: &VolumeRow, usage: &VolumeUsageRow) -> om::VolumeInfo {
    om::VolumeInfo {
        name: name.to_owned(),
        owner: row.owner.clone(),
        created_ms: row.created_ms,
        modified_ms: row.modified_ms,
        bucket_count: row.bucket_count,
        quota_buckets: row.quota_buckets,
        quota_bytes: usage.quota,
        used_bytes: usage.used,
        tenant: row.tenant,
        creator: row.creator.clone(),
    }
}

/// Returns the maximum size in bytes of an inline value in this bucket, or 0 if inline values are not allowed.
pub fn inline_max(setting: u32, bucket: &BucketRow, members: u32) -> u32 {
    inline_max_of(setting, bucket, key::replication_of(bucket.replication), members)
}

/// Returns the same limit as [`inline_max`] for a key that overrides the bucket's replication.
pub fn inline_max_of(setting: u32, bucket: &BucketRow, replication: Replication, members: u32) -> u32 {
    match bucket.inline {
        1 => setting,
        2 => 0,
        _ if members as usize >= replication.small().min_replicas() => setting,
        _ => 0,
    }
}

const fn durability(bucket: &BucketRow) -> common::Durability {
    if bucket.has_memory_durability() { common::Durability::Memory } else { common::Durability::Disk }
}

/// Converts a bucket to its wire form. For a link, only the link's own fields are set.
pub fn bucket_info(volume: &str, bucket: &str, row: &BucketRow, usage: &UsageRow, inline_max: u32) -> om::BucketInfo {
    if let Some(link) = &row.link {
        return om::BucketInfo {
            address: Some(om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }),
            id: row.id,
            owner: row.owner.clone(),
            created_ms: row.created_ms,
            modified_ms: row.created_ms.saturating_add(row.modified_after_ms),
            source: Some(om::BucketAddress { volume: link.volume.clone(), bucket: link.bucket.clone() }),
            ..Default::default()
        };
    }
    om::BucketInfo {
        address: Some(om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }),
        id: row.id,
        owner: row.owner.clone(),
        layout: row.layout().name().to_owned(),
        replication: key::replication_of(row.replication).to_string(),
        durability: durability(row).into(),
        inline: row.inline as i32,
        created_ms: row.created_ms,
        modified_ms: row.created_ms.saturating_add(row.modified_after_ms),
        used_bytes: usage.bytes,
        used_replicated_bytes: quota::bucket_used_bytes(row, usage),
        key_count: usage.keys,
        directory_count: usage.directories,
        quota_bytes: row.quota_bytes,
        quota_names: row.quota_names,
        versioning: row.versioning as i32,
        tags: key::to_map(&row.tags),
        source: None,
        site: row.site,
        ranger: row.ranger.clone(),
        is_encrypted: false,
        inline_max,
        settings: row.settings_revision,
        posix_permissions: row.posix_permissions,
        lock: row.lock.map(|BucketLockRow { mode, days, years }| om::BucketLock { mode, days, years }),
    }
}

/// Looks up a volume and its usage.
pub(crate) fn info_volume(view: &dyn Read, name: &str) -> Result<om::VolumeInfo, CoreError> {
    let row = volume::get(view, name)?.ok_or_else(|| volume_not_found(name))?;
    Ok(volume_info(name, &row, &quota::volume_usage(view, name)?))
}

/// Looks up a bucket and its usage. For a link, returns the target's properties with the link's owner and timestamps.
pub(crate) fn info_bucket(
    view: &dyn Read,
    address: &Address,
    inline_setting: u32,
    members: u32,
) -> Result<om::BucketInfo, CoreError> {
    let row = find_bucket_or_link(view, address)?;
    let volume = address.volume.as_str();
    let name = address.bucket.as_str();
    let to_info = |row: &BucketRow| {
        let usage = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        let info = bucket_info(volume, name, row, &usage, inline_max(inline_setting, row, members));
        Ok::<_, CoreError>(om::BucketInfo { is_encrypted: encryption::bucket_default(view, row)?.is_some(), ..info })
    };
    let own_info = to_info(&row)?;
    if row.link.is_none() {
        return Ok(own_info);
    }
    let om::BucketInfo { owner, created_ms, modified_ms, source, .. } = own_info.clone();
    match find_bucket(view, address) {
        Ok(target) => Ok(om::BucketInfo { owner, created_ms, modified_ms, source, ..to_info(&target)? }),
        // The link is dangling.
        Err(CoreError::Rejected(_)) => Ok(own_info),
        Err(stop) => Err(stop),
    }
}

/// A key's metadata and the location of its data.
#[derive(Debug)]
pub(crate) struct KeyDetails {
    /// Revision of the bucket's settings.
    pub settings_revision: u64,
    /// The key's metadata in wire form.
    pub info: om::KeyInfo,
    /// The requested bytes of the object.
    pub range: Range<u64>,
    /// The blocks of `range` in order, each with its offset in the key. Empty unless data was requested.
    pub blocks: Vec<(BlockId, common::Block, u64)>,
    /// The inline value, if the key has one and data was requested.
    pub inline: Option<Bytes>,
    /// CRC32C of `inline`.
    pub inline_crc32c: Option<u32>,
    /// The segments of an encrypted key. Empty unless data was requested.
    pub segments: Vec<om::Segment>,
    /// The durability with which the blocks were written.
    pub durability: common::Durability,
    /// Whether another store may have asserted the ETag.
    pub has_foreign_etag: bool,
}

/// The result of [`find_key`]: a key's row and its bucket's row.
pub(crate) struct FoundKey {
    /// The bucket's row.
    pub bucket: BucketRow,
    /// The key's row.
    pub row: KeyRow,
    /// Whether the row is a delete marker.
    pub is_marker: bool,
    /// Whether the key was found through a snapshot path.
    pub in_snapshot: bool,
}

/// Selects the version of a key that a lookup returns.
#[derive(Clone, Default, Debug)]
pub(crate) struct KeySelector {
    /// The content generation that the key must have, or 0 to accept any.
    pub content: u64,
    /// The version to return, or `None` for the latest.
    pub version: Option<VersionId>,
    /// Whether a delete marker is returned instead of `KeyNotFound`.
    pub include_markers: bool,
}

/// Looks up a key's row.
///
/// # Errors
/// - `VolumeNotFound`, `BucketNotFound`, `KeyNotFound` or `VersionNotFound`.
/// - `KeyChanged` if the key no longer has the content generation that `selector` requires.
pub(crate) fn find_key(
    view: &NamespaceView<'_>,
    address: &Address,
    name: &KeyName,
    selector: KeySelector,
) -> Result<FoundKey, CoreError> {
    let bucket = find_bucket(view, address)?;
    let content = selector.content;
    let mut in_snapshot = false;
    let changed = || {
        let message = format!("key `{name}` was overwritten or deleted since it was last looked up");
        CoreError::Rejected(Error::new(ErrorCode::KeyChanged, message))
    };
    let found = match &selector.version {
        Some(version) => {
            // A mirror stages entries below `.snapshot`, under names that its policies do not know.
            let is_staged = bucket.layout() == Layout::FileSystemOptimized
                && name.as_bytes().starts_with(snapshot::SNAPSHOT_DIRECTORY);
            let found = version::find(view, &bucket, name.as_bytes(), version)?.filter(|_| !is_staged);
            if found.is_none() && content == 0 {
                let text = format!("key `{name}` has no version `{version}`");
                return Err(Error::new(ErrorCode::VersionNotFound, text).into());
            }
            found
        }
        None => {
            let snapshot::ResolvedPath { as_of, path, .. } = match snapshot::resolve(view, &bucket, name.as_bytes()) {
                // The snapshot has been deleted.
                Err(CoreError::Rejected(error)) if content != 0 && error.code == ErrorCode::KeyNotFound => {
                    return Err(changed());
                }
                resolved => resolved?,
            };
            in_snapshot = as_of.is_some();
            match find_object(view, &bucket, &path, as_of)? {
                Some(entry) => Some(VersionRow::current(entry.row)),
                None if selector.include_markers && bucket.versioning() != Versioning::Off => {
                    tables::version::latest(view, BucketId(bucket.id), name.as_bytes())?
                }
                None => None,
            }
        }
    };
    let found = found.filter(|found| selector.include_markers || !found.is_marker());
    let is_marker = found.as_ref().is_some_and(VersionRow::is_marker);
    match found.map(VersionRow::into_row) {
        None if content != 0 => Err(changed()),
        None => Err(key_not_found(name).into()),
        Some(row) if content != 0 && content != row.identity.generation => Err(changed()),
        Some(row) => Ok(FoundKey { bucket, row, is_marker, in_snapshot }),
    }
}

/// Returns the metadata of a key and, if `with_data` is set, its blocks or inline value. `view` must be the view in
/// which [`find_key`] found the key.
pub(crate) fn describe_key(
    view: &dyn Read,
    name: &KeyName,
    found: &FoundKey,
    with_data: bool,
) -> Result<KeyDetails, CoreError> {
    let request = om::LookupKey { want_data: with_data, ..Default::default() };
    let details = describe_range(view, name, found, &request, usize::MAX)?;
    Ok(details.ok_or_else(|| Error::internal("a lookup without a limit reached its limit"))?)
}

/// Like [`describe_key`], for the data and the parts that `request` selects. Returns `None` if that needs more than
/// `parts_max` part rows.
pub(crate) fn describe_range(
    view: &dyn Read,
    name: &KeyName,
    found: &FoundKey,
    request: &om::LookupKey,
    parts_max: usize,
) -> Result<Option<KeyDetails>, CoreError> {
    let FoundKey { bucket, row, is_marker, in_snapshot } = found;
    let id = BucketId(bucket.id);
    // The reader would take the ciphertext for the rest of its plaintext.
    if request.is_stored_range && !request.reads_ciphertext && row.encryption().is_some_and(|it| it.is_added) {
        let text = format!("key `{name}` was encrypted since it was last looked up");
        return Err(Error::new(ErrorCode::KeyChanged, text).into());
    }
    let Some(Contents { range, parts, blocks, segments }) = contents::read(view, id, row, request, parts_max)? else {
        return Ok(None);
    };
    let part_count = if request.only_range && row.is_multipart() { row.content.etag_parts } else { 0 };
    let info = key_info(name.to_shared(), row, bucket, true);
    let mut info = om::KeyInfo { delete_marker: *is_marker, parts, part_count, ..info };
    // A lookup of all blocks has read all parts anyway.
    let is_whole = request.want_data && range.start == 0 && range.end >= info.length;
    info.meta.get_or_insert_default().checksum = match request.want_checksum || is_whole {
        _ if *is_marker => None,
        false => checksum::of_row(row),
        true => match checksum::of_object(view, id, row, parts_max)? {
            Search::Done(checksum) => checksum,
            Search::TooManyParts => return Ok(None),
        },
    };
    if *in_snapshot {
        // The snapshot path already identifies the version, and cannot be combined with a version id.
        info.version.clear();
    } else {
        info.set_copy_status(copy_status(view, bucket, name.as_bytes(), row)?);
        info.is_copy = replica::is_imported(name, row);
        info.has_default_retention = row.origin.has_default_retention;
    }
    let (inline, inline_crc32c) = if request.want_data { value::get(view, id, row)?.unzip() } else { (None, None) };
    let settings_revision = bucket.settings_revision;
    Ok(Some(KeyDetails {
        settings_revision,
        info,
        range,
        blocks,
        inline,
        inline_crc32c,
        segments,
        durability: durability(bucket),
        // A rename keeps only the time of a replica write, and a restore nothing of its source's origin.
        has_foreign_etag: row.is_copy()
            || row.origin.copied_ms != 0
            || row.origin.mirrored != 0
            || row.content.restored_from != 0,
    }))
}

/// Looks up several keys of a bucket. The result has an empty entry for each key that does not exist.
///
/// # Errors
/// `BucketNotFound`, `VolumeNotFound`.
pub(crate) fn stat_keys(
    view: &NamespaceView<'_>,
    address: &Address,
    names: &[KeyName],
) -> Result<om::KeyStats, CoreError> {
    let bucket = find_bucket(view, address)?;
    if bucket.layout() == Layout::FileSystemOptimized {
        let stat = |name: &KeyName| {
            let found = find_object(view, &bucket, name.as_bytes(), None)?;
            Ok(om::KeyStat { info: found.map(|entry| key_info(name.to_shared(), &entry.row, &bucket, false)) })
        };
        return Ok(om::KeyStats { keys: names.iter().map(stat).collect::<Result<_, CoreError>>()? });
    }
    let row_keys: Vec<Bytes> = names.iter().map(|name| key::key(BucketId(bucket.id), name.as_bytes())).collect();
    let rows = view.multi_get(key::TABLE, &row_keys.iter().map(|key| &key[..]).collect::<Vec<_>>())?;
    let stat = |(name, row): (&KeyName, Option<Bytes>)| {
        let row: Option<KeyRow> = row.map(|row| decode(key::TABLE, row)).transpose()?;
        Ok(om::KeyStat { info: row.map(|row| key_info(name.to_shared(), &row, &bucket, false)) })
    };
    Ok(om::KeyStats { keys: names.iter().zip(rows).map(stat).collect::<Result<_, CoreError>>()? })
}

/// Converts a key to its wire form, without its parts. `full` includes the metadata that listings omit, such as user
/// metadata and tags.
pub(crate) fn key_info(name: Bytes, row: &KeyRow, bucket: &BucketRow, full: bool) -> om::KeyInfo {
    let owner = if row.metadata.owner.is_empty() { &bucket.owner } else { &row.metadata.owner };
    om::KeyInfo {
        key: name,
        length: row.object_length(),
        generation: row.client_generation(),
        created_ms: row.metadata.modified_ms,
        modified_ms: row.metadata.modified_ms,
        meta: Some(om::ObjectMeta { checksum: checksum::in_status(row), ..row.object_meta(full) }),
        replication: row.replication().to_string(),
        parts: Vec::new(),
        part_count: 0,
        child_count: None,
        copy_status: 0,
        is_copy: false,
        has_default_retention: false,
        present_tags: None,
        withheld: Vec::new(),
        revision: 0,
        storage: PathPolicies::default().describe(row),
        owner: owner.clone(),
        is_directory: row.is_subdirectory(),
        version: version::id_string(bucket, row),
        delete_marker: false,
        attributes: row.attributes(full),
        lease: row.identity.lease,
        last_lease: if full { row.identity.last_lease } else { 0 },
        content: row.identity.generation,
        restored_from: row.content.restored_from,
        age_start_ms: Some(row.age_start_ms()).filter(|start| *start > row.metadata.modified_ms).unwrap_or(0),
        inode: if row.identity.generation == 0 { inode::of_root(BucketId(bucket.id)) } else { row.inode() },
    }
}

/// Converts a key to its wire form with only the fields of an S3 listing. The other fields would add considerably to
/// the cost of a page, for both the OM and the gateway.
pub(crate) fn brief_key_info(name: Bytes, mut row: KeyRow, bucket: &BucketRow) -> om::KeyInfo {
    row.metadata.content_type = 0;
    om::KeyInfo {
        key: name,
        length: row.object_length(),
        generation: row.client_generation(),
        restored_from: row.content.restored_from,
        modified_ms: row.metadata.modified_ms,
        meta: Some(om::ObjectMeta { checksum: checksum::in_listing(&row), ..row.object_meta(false) }),
        owner: if row.metadata.owner.is_empty() { bucket.owner.clone() } else { row.metadata.owner },
        ..om::KeyInfo::default()
    }
}

/// Converts a part to its wire form.
pub(crate) fn part_info(number: u16, row: &PartRow) -> om::PartInfo {
    om::PartInfo {
        part: u32::from(number),
        length: row.object_length(),
        md5: row.md5.clone(),
        checksum: row.checksum.as_ref().map(Into::into),
        modified_ms: row.modified_ms,
        salt: row.salt.clone(),
        overhead: row.overhead,
        offset: 0,
    }
}
