//! Reads of single rows, as the wire has them. Linearizable where the caller passed a read barrier before.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::common::v1 as common;
use ozone_proto::om::v1 as om;

use crate::core::buckets::quota;
use crate::core::command::Address;
use crate::core::directories::path::find_object;
use crate::core::keys::condition::no_key;
use crate::core::snapshots::snapshot;
use crate::core::transaction::{find_bucket, find_own_bucket, no_volume};
use crate::core::versions::version;
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket::{BucketLockRow, BucketRow, Layout, Versioning};
use crate::tables::key::{self, KeyRow};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{VersionId, VersionRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{self, corrupt, decode, value};

/// A volume as the wire has it.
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
    }
}

/// Most bytes that a commit to this bucket may carry now; 0 = none.
pub fn inline_max(setting: u32, bucket: &BucketRow, members: u32) -> u32 {
    inline_max_of(setting, bucket, key::replication_of(bucket.replication), members)
}

/// The same of a key that is kept in a way of its own.
pub fn inline_max_of(setting: u32, bucket: &BucketRow, replication: Replication, members: u32) -> u32 {
    match bucket.inline {
        1 => setting,
        2 => 0,
        _ if members as usize >= replication.small().min_replicas() => setting,
        _ => 0,
    }
}

/// A bucket as the wire has it; of a link only what is its own.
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
        durability: if row.durability == 2 { 2 } else { 1 },
        inline: row.inline as i32,
        created_ms: row.created_ms,
        modified_ms: row.created_ms.saturating_add(row.modified_after_ms),
        used_bytes: usage.bytes,
        used_replicated_bytes: quota::taken(row, usage),
        key_count: usage.keys,
        directory_count: usage.directories,
        quota_bytes: row.quota_bytes,
        quota_names: row.quota_names,
        versioning: row.versioning as i32,
        tags: key::map(&row.tags),
        source: None,
        inline_max,
        settings: row.settings,
        lock: row.lock.map(|BucketLockRow { mode, days, years }| om::BucketLock { mode, days, years }),
    }
}

/// A volume.
pub(crate) fn info_volume(view: &dyn Read, name: &str) -> Result<om::VolumeInfo, Stop> {
    let row = volume::get(view, name)?.ok_or_else(|| no_volume(name))?;
    Ok(volume_info(name, &row, &quota::of_volume(view, name)?))
}

/// A bucket with its usage.
pub(crate) fn info_bucket(
    view: &dyn Read,
    address: &Address,
    inline_setting: u32,
    members: u32,
) -> Result<om::BucketInfo, Stop> {
    let row = find_own_bucket(view, address)?;
    let (volume, name) = (address.volume.as_str(), address.bucket.as_str());
    let described = |row: &BucketRow| {
        let usage = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        Ok::<_, Stop>(bucket_info(volume, name, row, &usage, inline_max(inline_setting, row, members)))
    };
    let own = described(&row)?;
    if row.link.is_none() {
        return Ok(own);
    }
    let om::BucketInfo { owner, created_ms, modified_ms, source, .. } = own.clone();
    match find_bucket(view, address) {
        Ok(real) => Ok(om::BucketInfo { owner, created_ms, modified_ms, source, ..described(&real)? }),
        // It leads nowhere.
        Err(Stop::Refused(_)) => Ok(own),
        Err(stop) => Err(stop),
    }
}

/// A key and where its bytes are.
#[derive(Debug)]
pub(crate) struct Found {
    /// Revision of the bucket's settings.
    pub settings: u64,
    /// As the wire has it.
    pub info: om::KeyInfo,
    /// Blocks in order, with where they start in the key. Filled where data is wanted.
    pub blocks: Vec<(BlockId, common::Block, u64)>,
    /// The bytes, where they are inline and data is wanted.
    pub inline: Option<Bytes>,
    /// CRC32C of `inline`.
    pub inline_crc32c: Option<u32>,
}

/// A key's row with its bucket's.
pub(crate) struct KeyAt {
    /// The bucket's.
    pub bucket: BucketRow,
    /// The key's.
    pub row: KeyRow,
    /// It is a delete marker.
    pub is_marker: bool,
    /// It is seen through a snapshot.
    pub is_past: bool,
}

/// Which state of a key is asked for.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Wanted {
    /// Of this content; 0 = any.
    pub content: u64,
    /// This version; `None` = the latest.
    pub version: Option<VersionId>,
    /// A delete marker is an answer too.
    pub markers: bool,
}

impl KeyAt {
    /// Whether its bytes or parts are in other rows, so that they must be read from one snapshot with it.
    pub fn spans_rows(&self, want_data: bool) -> bool {
        !self.row.upload.is_empty() || want_data && self.row.inline_copies != 0
    }
}

/// Finds a key's row.
///
/// # Errors
/// `BucketNotFound`, `VolumeNotFound`, `KeyNotFound`, `VersionNotFound`; `KeyChanged` where its content is another.
pub(crate) fn find_key(
    view: &NamespaceView<'_>,
    address: &Address,
    name: &KeyName,
    wanted: Wanted,
) -> Result<KeyAt, Stop> {
    let bucket = find_bucket(view, address)?;
    let mut is_past = false;
    let found = match wanted.version {
        Some(version) => {
            let found = version::find(view, &bucket, name.as_bytes(), version)?;
            Some(found.ok_or_else(|| {
                let text = format!("key `{name}` has no version `{version}`");
                Error::new(ErrorCode::VersionNotFound, text)
            })?)
        }
        None => {
            let snapshot::Resolved { moment, path, .. } = snapshot::resolve(view, &bucket, name.as_bytes())?;
            is_past = moment.is_some();
            match find_object(view, &bucket, &path, moment)? {
                Some(entry) => Some(VersionRow::current(entry.row)),
                None if wanted.markers && bucket.versioning() != Versioning::Off => {
                    tables::version::latest(view, BucketId(bucket.id), name.as_bytes())?
                }
                None => None,
            }
        }
    };
    let content = wanted.content;
    let changed = || {
        let message = format!("key `{name}` has other bytes by now");
        Stop::Refused(Error::new(ErrorCode::KeyChanged, message))
    };
    let found = found.filter(|found| wanted.markers || !found.is_marker());
    let is_marker = found.as_ref().is_some_and(VersionRow::is_marker);
    match found.map(VersionRow::into_row) {
        None if content != 0 => Err(changed()),
        None => Err(no_key(name).into()),
        Some(row) if content != 0 && content != row.generation => Err(changed()),
        Some(row) => Ok(KeyAt { bucket, row, is_marker, is_past }),
    }
}

/// Describes a key that [`find_key`] found in the same view.
pub(crate) fn describe_key(view: &dyn Read, name: &KeyName, at: &KeyAt, want_data: bool) -> Result<Found, Stop> {
    let KeyAt { bucket, row, is_marker, is_past } = at;
    let id = BucketId(bucket.id);
    let info = key_info(name.to_shared(), row, bucket, true);
    let mut info = om::KeyInfo { delete_marker: *is_marker, ..info };
    if *is_past {
        // Its path names the version already, and is no key that has versions.
        info.version.clear();
    }
    let mut blocks = Vec::new();
    let mut offset = 0;
    let mut add = |list: Vec<(BlockId, common::Block)>| {
        for (id, block) in list {
            let length = block.length;
            blocks.push((id, block, offset));
            offset += length;
        }
    };
    if !row.upload.is_empty() {
        let upload =
            UploadId::from_slice(&row.upload).ok_or_else(|| corrupt(key::TABLE, "an upload id not of 16 bytes"))?;
        for entry in view.scan_prefix(part::TABLE, &part::prefix(id, upload), Bound::Unbounded)? {
            let (part_key, part_value) = entry?;
            let number = part::split(&part_key)?.2;
            let part: PartRow = decode(part::TABLE, part_value)?;
            if want_data {
                let list = key::blocks(&part.slices, part.length);
                add(list.ok_or_else(|| corrupt(part::TABLE, "a block id without container"))?);
            }
            // What was appended to is no object of parts any more.
            if row.etag_parts != 0 {
                info.parts.push(part_info(number, &part));
            }
        }
    }
    if want_data {
        add(row.blocks()?);
    }
    let (inline, inline_crc32c) = if want_data { value::get(view, id, row)?.unzip() } else { (None, None) };
    if want_data && inline.is_none() && offset != row.length {
        return Err(corrupt(key::TABLE, "blocks that are not as long as their key").into());
    }
    Ok(Found { settings: bucket.settings, info, blocks, inline, inline_crc32c })
}

/// Finds many keys of a bucket; those that are not there are left empty.
///
/// # Errors
/// `BucketNotFound`, `VolumeNotFound`.
pub(crate) fn stat_keys(view: &NamespaceView<'_>, address: &Address, names: &[KeyName]) -> Result<om::KeyStats, Stop> {
    let bucket = find_bucket(view, address)?;
    if bucket.layout() == Layout::FileSystemOptimized {
        let stat = |name: &KeyName| {
            let found = find_object(view, &bucket, name.as_bytes(), None)?;
            Ok(om::KeyStat { info: found.map(|entry| key_info(name.to_shared(), &entry.row, &bucket, false)) })
        };
        return Ok(om::KeyStats { keys: names.iter().map(stat).collect::<Result<_, Stop>>()? });
    }
    let row_keys: Vec<Bytes> = names.iter().map(|name| key::key(BucketId(bucket.id), name.as_bytes())).collect();
    let rows = view.multi_get(key::TABLE, &row_keys.iter().map(|key| &key[..]).collect::<Vec<_>>())?;
    let stat = |(name, row): (&KeyName, Option<Bytes>)| {
        let row: Option<KeyRow> = row.map(|row| decode(key::TABLE, row)).transpose()?;
        Ok(om::KeyStat { info: row.map(|row| key_info(name.to_shared(), &row, &bucket, false)) })
    };
    Ok(om::KeyStats { keys: names.iter().zip(rows).map(stat).collect::<Result<_, Stop>>()? })
}

/// A key as the wire has it, without parts.
pub(crate) fn key_info(name: Bytes, row: &KeyRow, bucket: &BucketRow, with_user: bool) -> om::KeyInfo {
    let owner = if row.owner.is_empty() { &bucket.owner } else { &row.owner };
    om::KeyInfo {
        key: name,
        length: row.own_length(),
        generation: row.written(),
        created_ms: row.modified_ms,
        modified_ms: row.modified_ms,
        meta: Some(row.object_meta(with_user)),
        replication: row.replication().to_string(),
        parts: Vec::new(),
        owner: owner.clone(),
        is_directory: row.directory != 0,
        version: version::id_text(bucket, row),
        delete_marker: false,
        attributes: row.attributes(with_user),
        lease: row.lease,
        last_lease: if with_user { row.last_lease } else { 0 },
        content: row.generation,
    }
}

/// What S3 lists of a key. The rest would be a good part of what a page costs, on either side.
pub(crate) fn brief_key_info(name: Bytes, mut row: KeyRow, bucket: &BucketRow) -> om::KeyInfo {
    row.content_type = 0;
    om::KeyInfo {
        key: name,
        length: row.own_length(),
        generation: row.written(),
        modified_ms: row.modified_ms,
        meta: Some(row.object_meta(false)),
        owner: if row.owner.is_empty() { bucket.owner.clone() } else { row.owner },
        ..om::KeyInfo::default()
    }
}

/// A part as the wire has it.
pub(crate) fn part_info(number: u16, row: &PartRow) -> om::PartInfo {
    om::PartInfo {
        part: u32::from(number),
        length: row.own_length(),
        md5: row.md5.clone(),
        checksum: row.checksum.as_ref().map(Into::into),
        modified_ms: row.modified_ms,
        salt: row.salt.clone(),
        overhead: row.overhead,
    }
}
