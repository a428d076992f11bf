//! Commands that create, update and delete buckets.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::BUCKET_COUNT_MAX;
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::admin_quota::QuotaRights;
use super::{binding, controls, job, quota, volume};
use crate::core::command::{Address, BucketChange, Caller, CreateBucket, InlinePolicy, SettingKind};
use crate::core::event::{queue, rules};
use crate::core::identity::acl;
use crate::core::queries::read;
use crate::core::site::{Site, leftovers, rounds};
use crate::core::snapshots::schedule;
use crate::core::transaction::{Tx, empty_response, find_bucket_or_link, volume_not_found};
use crate::core::versions::{object_lock, version};
use crate::core::{CoreError, Hint, ShardMap, cluster_pair, restore};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow, Layout, LinkRow, Versioning};
use crate::tables::key::AttributesRow;
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::usage::UsageRow;
use crate::tables::volume::VolumeRow;
use crate::tables::{self, encode, event, key, lifecycle, setting};

/// Creates a bucket, and also its volume if that is missing and `create_volume` is set.
pub(crate) fn create(tx: &mut Tx<'_>, create: &CreateBucket) -> Result<Op, CoreError> {
    let Address { volume: volume_name, bucket: bucket_name } = &create.address;
    let existing = crate::tables::volume::get(tx.view, volume_name.as_str())?;
    let mut volume_row = match existing {
        Some(row) => row,
        // The S3 volume has no owner, because its owner would control the buckets of all users.
        None if volume_name.as_str() == S3_VOLUME && create.create_volume => volume::new_row(tx, volume_name, ""),
        None if create.create_volume && create.root_mode.is_some() => {
            VolumeRow { acl: acl::for_filesystem_volume(), ..volume::new_row(tx, volume_name, &create.owner) }
        }
        None if create.create_volume => volume::new_row(tx, volume_name, &create.owner),
        None => return Err(volume_not_found(volume_name.as_str()).into()),
    };
    if bucket::get(tx.view, volume_name.as_str(), bucket_name.as_str())?.is_some() {
        let message = format!("bucket `{}` already exists", create.address);
        return Err(Error::new(ErrorCode::BucketAlreadyExists, message).into());
    }
    let count = meta::get(tx.view, GlobalCounter::Buckets)?;
    if count >= BUCKET_COUNT_MAX {
        // LIMIT: the same maximum as in Apache Ozone. It bounds bucket listings and bucket caches.
        let message = format!("cannot create bucket: {count} buckets exist, and the maximum is {BUCKET_COUNT_MAX}");
        return Err(Error::new(ErrorCode::TooManyBuckets, message).into());
    }
    if volume_row.quota_buckets != 0 && volume_row.bucket_count >= volume_row.quota_buckets {
        let message = format!("quota exceeded: volume `{volume_name}` already has {} buckets", volume_row.bucket_count);
        return Err(Error::new(ErrorCode::QuotaExceeded, message).into());
    }
    if create.lock.is_some() && create.layout == Layout::FileSystemOptimized {
        let text = "object lock requires versioning, which FILE_SYSTEM_OPTIMIZED buckets do not support";
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    // Of several documents of one kind, the last is stored.
    let notification = create.settings.iter().rfind(|(kind, _)| *kind == SettingKind::Notification);
    let default = create.settings.iter().rfind(|(kind, _)| *kind == SettingKind::Encryption);
    let is_encrypted = default.is_some_and(|(_, document)| crate::core::encryption::is_required_by(document));
    let mut row = BucketRow {
        id: ShardMap::read(tx.view)?.new_bucket_id(tx.stamp.sequence).get(),
        owner: create.owner.clone(),
        created_ms: tx.stamp.now_ms,
        modified_after_ms: 0,
        replication: key::replication_number(create.replication),
        durability: u32::from(create.memory_durability) * 2,
        inline: match create.inline {
            InlinePolicy::Auto => 0,
            InlinePolicy::Always => 1,
            InlinePolicy::Never => 2,
        },
        layout: create.layout as u32,
        posix_permissions: create.layout == Layout::FileSystemOptimized && create.source.is_none(),
        root_attributes: create.root_mode.map(|mode| AttributesRow { mode: mode + 1, ..AttributesRow::default() }),
        is_indexed: create.layout == Layout::FileSystemOptimized,
        has_statistics: true,
        has_default_encryption: is_encrypted && crate::migrate::encrypts_objects(tx.stamp.layout),
        is_surveyed: true,
        is_searched_for_fragments: true,
        versioning: if create.lock.is_some() { Versioning::Enabled as u32 } else { 0 },
        lock: create.lock,
        tags: create.tags.clone(),
        acl: acl::for_new_bucket(&volume_row, create.source.is_some()),
        link: create
            .source
            .as_ref()
            .map(|source| LinkRow { volume: source.volume.to_string(), bucket: source.bucket.to_string() }),
        settings_revision: if create.settings.is_empty() { 0 } else { tx.stamp.sequence },
        has_notifications: !rules::parse(notification.map(|(_, document)| document))?.is_empty(),
        ..BucketRow::default()
    };
    row.ranger = binding::of_new_bucket(tx.view, &create.address, &row)?;
    let rights = QuotaRights::on_bucket(tx.view, &tx.caller, volume_name.as_str(), &row)?;
    change_quotas(&rights, &mut row, Some(create.quota.bytes), Some(create.quota.names))?;
    if row.link.is_none() && controls::initial_block(tx.view, create)?.block_public_acls {
        row.acl.retain(|entry| !entry.is_public());
    }
    if let Some((_, document)) = create.settings.iter().rfind(|(kind, _)| *kind == SettingKind::Lifecycle) {
        tx.change_rules(&mut row, Some(document.clone()))?;
    }
    for (kind, document) in &create.settings {
        if *kind == SettingKind::Policy {
            super::share::check_new(tx.view, &tx.caller, (&create.address, &row), [None, Some(document)])?;
        }
        tx.batch.put(setting::TABLE, setting::key(BucketId(row.id), *kind).to_vec(), document.clone());
        job::record(tx, &tx.caller.as_author(), BucketId(row.id), *kind, job::has_author(*kind, document));
    }
    let name = bucket::key(volume_name.as_str(), bucket_name.as_str());
    tx.batch.put(bucket::TABLE, name.clone(), encode(&row));
    tx.batch.put(bucket::NAMES, bucket::name_key(BucketId(row.id)).to_vec(), name);
    tx.begin_history(&row)?;
    meta::put(&mut tx.batch, GlobalCounter::Buckets, count + 1);
    tx.hints.extend(volume_row.snapshot_schedule.is_some().then_some(Hint::Schedules(Some(BucketId(row.id)))));
    volume_row.bucket_count += 1;
    volume_row.modified_ms = tx.stamp.now_ms;
    volume::put(tx, volume_name, &volume_row);
    let inline_max = read::inline_max(tx.settings.inline_max, &row, create.members);
    let info = read::bucket_info(volume_name.as_str(), bucket_name.as_str(), &row, &UsageRow::default(), inline_max);
    Ok(Op::Bucket(om::BucketInfo { is_encrypted, ..info }))
}

fn change_quotas(
    rights: &QuotaRights,
    row: &mut BucketRow,
    bytes: Option<u64>,
    names: Option<u64>,
) -> Result<(), Error> {
    row.quota_bytes = rights.change(row.quota_bytes, &mut row.admin_quota_bytes, bytes, "bytes")?;
    row.quota_names = rights.change(row.quota_names, &mut row.admin_quota_names, names, "keys and directories")?;
    Ok(())
}

/// Updates a bucket's properties. For a link, only its own owner or its source's tags can be changed.
pub(crate) fn update(
    tx: &mut Tx<'_>,
    address: &Address,
    caller: &Caller,
    change: BucketChange,
) -> Result<Op, CoreError> {
    let only_tags = BucketChange { tags: change.tags.clone(), ..BucketChange::default() };
    let source =
        if change.tags.is_some() && change == only_tags { super::link::follow(tx.view, address)?.0 } else { None };
    let address = source.as_ref().unwrap_or(address);
    let mut row = find_bucket_or_link(tx.view, address)?;
    let rights = QuotaRights::on_bucket(tx.view, caller, address.volume.as_str(), &row)?;
    let BucketChange { quota_bytes, quota_names, .. } = change;
    if !(rights.is_admin && change == BucketChange { quota_bytes, quota_names, ..BucketChange::default() }) {
        caller.require_owner(&row.owner, format_args!("bucket `{address}`"))?;
    }
    let only_owner = BucketChange { owner: change.owner.clone(), ..BucketChange::default() };
    if row.link.is_some() && change != only_owner {
        let text = format!("bucket `{address}` is a link: update its source bucket instead");
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    let used = *tx.usage(BucketId(row.id), DirectoryId::ROOT)?;
    change_quotas(&rights, &mut row, quota_bytes, quota_names)?;
    if quota_bytes.is_some() || quota_names.is_some() {
        quota::check_new_quota(&row, &used)?;
    }
    if let Some(versioning) = change.versioning {
        version::check_change(tx.view, &row, versioning)?;
        row.versioning = versioning as u32;
    }
    row.lock = change.lock.or(row.lock);
    object_lock::check_bucket(&row)?;
    if let Some(is_enforced) = change.posix_permissions {
        if is_enforced {
            check_supports_posix(&row, address)?;
        } else if row.ranger.as_ref().is_some_and(|binding| !binding.path.is_empty()) {
            let text = format!("bucket `{address}` needs POSIX permissions while it is bound to Ranger");
            return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
        }
        row.posix_permissions = is_enforced;
    }
    if let Some(mode) = change.root_mode.filter(|_| !row.root().has_mode()) {
        row.root_attributes.get_or_insert_default().mode = mode + 1;
    }
    if let Some(tags) = change.tags {
        row.tags = tags;
    }
    if let Some(owner) = change.owner {
        row.owner = owner;
    }
    row.modified_after_ms = tx.stamp.now_ms.saturating_sub(row.created_ms);
    let volume = address.volume.as_str();
    let name = address.bucket.as_str();
    tx.put_bucket(&row)?;
    Ok(Op::Bucket(read::bucket_info(volume, name, &row, &used, 0)))
}

fn check_supports_posix(row: &BucketRow, address: &Address) -> Result<(), Error> {
    if row.layout() == Layout::ObjectStore {
        let text = format!(
            "cannot enforce POSIX permissions in `{address}`: it has layout OBJECT_STORE, which has no directories"
        );
        return Err(Error::new(ErrorCode::NotSupported, text));
    }
    Ok(())
}

/// Stores a bucket's `row` under a free name in another volume, which is created without an owner if it is missing.
pub(in crate::core) fn rename(tx: &mut Tx<'_>, row: &BucketRow, from: &Address, to: &Address) -> Result<(), CoreError> {
    if bucket::get(tx.view, to.volume.as_str(), to.bucket.as_str())?.is_some() {
        return Err(Error::new(ErrorCode::BucketAlreadyExists, format!("bucket `{to}` already exists")).into());
    }
    let stored = find_bucket_or_link(tx.view, from)?;
    let used = tables::usage::get(tx.view, BucketId(row.id), DirectoryId::ROOT)?;
    for (name, row, change) in
        [(&from.volume, &stored, u64::saturating_sub as fn(u64, u64) -> u64), (&to.volume, row, u64::saturating_add)]
    {
        let old = tables::volume::get(tx.view, name.as_str())?.unwrap_or_else(|| volume::new_row(tx, name, ""));
        volume::put(tx, name, &VolumeRow { bucket_count: change(old.bucket_count, 1), ..old });
        quota::change_volume_usage(tx, name.as_str(), |bytes| change(bytes, quota::bucket_used_bytes(row, &used)))?;
    }
    tx.move_bucket(row, from, to)
}

pub(in crate::core) fn delete_prefixes(tx: &mut Tx<'_>, row: &BucketRow) {
    if row.prefix_acl_count != 0 {
        let start = |id| tables::acl::key(BucketId(id), b"");
        tx.batch.delete_range(tables::acl::TABLE, start(row.id), start(row.id + 1));
    }
}

/// Deletes an empty bucket, together with its prefix ACLs and settings. Its events are still delivered, and
/// its name stays bound to Ranger.
pub(crate) fn delete(tx: &mut Tx<'_>, address: &Address) -> Result<Op, CoreError> {
    let row = find_bucket_or_link(tx.view, address)?;
    let id = BucketId(row.id);
    schedule::check_delete(&tx.caller, address, &row)?;
    // A policy for all keys covers the bucket too, so everyone who may delete them could otherwise delete it.
    if row.ranger.is_some() && !tx.caller.admin {
        let text = format!("only an admin can delete bucket `{address}`, because it is bound to Ranger");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    // A paired cluster gives every bucket a rule, which must not keep its owner from deleting it.
    let is_shared = cluster_pair::is_shared(tx.view, address, id)?;
    if row.last_snapshot != 0 && !(is_shared && rounds::has_only_own_snapshots(tx.view, id)?) {
        let advice = if row.site.is_some() { "; those of its mirror end with `ozone site stop`" } else { "" };
        let message = format!("bucket `{address}` still has snapshots{advice}");
        return Err(Error::new(ErrorCode::ContainsSnapshot, message).into());
    }
    let usage = *tx.usage(id, DirectoryId::ROOT)?;
    // Clients cannot list the hidden versions of a primary, so those must not keep them from deleting it.
    let concealed = if row.conceals_erased() { usage.hidden_versions } else { 0 };
    let remaining = [
        (usage.keys, "keys"),
        (usage.directories, "directories"),
        (usage.uploads, "multipart uploads"),
        (usage.versions.saturating_sub(concealed), "noncurrent versions and delete markers"),
    ];
    if let Some((count, kind)) = remaining.into_iter().find(|(count, _)| *count != 0) {
        let message = format!("bucket `{address}` still has {count} {kind}");
        return Err(Error::new(ErrorCode::BucketNotEmpty, message).into());
    }
    let quotas = [(row.quota_bytes, row.admin_quota_bytes), (row.quota_names, row.admin_quota_names)];
    let rights = QuotaRights::on_bucket(tx.view, &tx.caller, address.volume.as_str(), &row)?;
    rights.check_delete(format_args!("bucket `{address}`"), quotas)?;
    if row.settings_revision != 0 {
        for kind in job::KINDS.into_iter().filter(|kind| *kind != SettingKind::SiteRules || !is_shared) {
            job::check_change(tx.view, &tx.caller, id, kind)?;
        }
    }
    // The name of a pair's replica is bound as the primary says.
    if !(is_shared && row.is_read_only()) {
        migrate::name_binding(tx, &row)?;
    }
    if concealed != 0 || row.last_snapshot != 0 {
        return leftovers::set_aside(tx, Site::get(tx.view, id)?).map(|()| empty_response());
    }
    tx.batch.delete(bucket::TABLE, bucket::key(address.volume.as_str(), address.bucket.as_str()));
    tx.batch.delete(bucket::NAMES, bucket::name_key(id).to_vec());
    tx.delete_usage(id, DirectoryId::ROOT);
    tables::work::delete_all(tx.view, &mut tx.batch, &row)?;
    tx.batch.delete(tables::schedule::TABLE, tables::schedule::key(id));
    tables::period::delete_all(tx.view, &mut tx.batch, id)?;
    restore::forget_all(tx, &row)?;
    delete_prefixes(tx, &row);
    if row.settings_revision != 0 {
        for kind in job::KINDS.into_iter().chain([SettingKind::Encryption]) {
            job::record(tx, &tx.caller.as_author(), id, kind, false);
        }
        queue::dispatch_last(tx, id)?;
        let (start, end) = (setting::first_key(id), setting::first_key(BucketId(row.id + 1)));
        tx.batch.delete_range(setting::TABLE, start.to_vec(), end.to_vec());
        lifecycle::delete_all(&mut tx.batch, id);
        tx.batch.delete_range(event::TABLE, event::key(id, 0, 0), event::key(BucketId(row.id + 1), 0, 0));
    }
    let count = meta::get(tx.view, GlobalCounter::Buckets)?;
    meta::put(&mut tx.batch, GlobalCounter::Buckets, count.saturating_sub(1));
    if let Some(mut volume_row) = crate::tables::volume::get(tx.view, address.volume.as_str())? {
        volume_row.bucket_count = volume_row.bucket_count.saturating_sub(1);
        volume_row.modified_ms = tx.stamp.now_ms;
        volume::put(tx, &address.volume, &volume_row);
    }
    Ok(empty_response())
}
