//! Checks of the invariants that hold after every command. Tests, the simulator and fsck all use these functions.
//!
//! - *Single owner*: a block has at most one reference, which is a slice of a key or part row, a row of `deleted`, or
//!   an unused ID of a live grant.
//! - *Granted once*: every used block of a live grant is referenced or freed, and no two live grants share a block.
//! - *Usage*: the usage counters of buckets and directories match a recount. Only the usage row of an existing
//!   directory has quotas.
//! - *History*: every row of `past` is visible in a snapshot or is waiting to be freed.
//! - *Snapshots*: a directory that has snapshots is snapshottable and reachable, and its bucket records their sequence
//!   numbers.
//! - *Versions*: if a key has versions but no current row, its latest version is a delete marker.
//! - *Tree*: every directory is reachable from the bucket's root or is waiting to be freed. No implicit directory is
//!   empty.
//! - *No orphans*: every part row belongs to an upload in progress, a completed key or a queued delete. Every inline
//!   value belongs to a key.
//! - *Names*: a bucket's ID and name map to each other, its shard is in the shard map, and its volume exists and counts
//!   the bucket.
//! - *Settings*: every setting belongs to a bucket whose row is marked as having settings.
//! - *Tokens*: every delegation token is counted and appears exactly once in the expiry index.
//! - *Identities*: both the user and the group record a membership, and every policy counts its attachments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Direction, Read, Result, Table};
use prost::Message;

use super::ShardMap;
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::delegation::{self, TokenRow};
use crate::tables::deleted::{self, DeletedDirectoryRow, DeletedPartsRow, DeletedRow};
use crate::tables::event;
use crate::tables::grant::{self, GrantRow};
use crate::tables::identity::{self, IdentityRow, Kind, PolicyRow};
use crate::tables::key::{self, KeyRow};
use crate::tables::meta::{self, Fact};
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::setting;
use crate::tables::snapshot::{self, Scope, SnapshotRow};
use crate::tables::upload::{self, UploadRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{corrupt, decode, split_u64, value};

/// Checks all invariants and returns a description of each violation.
///
/// This reads the whole namespace, so use it only in tests and offline checks.
///
/// # Errors
/// Fails if a row cannot be read or decoded.
pub fn check(view: &dyn Read) -> Result<Vec<String>> {
    let mut check = Check::default();
    check.grants(view)?;
    check.keys(view)?;
    check.parts(view)?;
    check.queues(view)?;
    check.snapshots(view)?;
    check.counters(view)?;
    check.names(view)?;
    check.leases(view)?;
    check.identities(view)?;
    check.tokens(view)?;
    Ok(check.broken)
}

/// The state that the checks collect while they scan the tables.
#[derive(Default)]
struct Check {
    broken: Vec<String>,
    /// For each block, a description of the row that references it.
    owners: BTreeMap<u64, String>,
    used: BTreeSet<u64>,
    usage: BTreeMap<(u64, u64), UsageRow>,
    /// The parent of each directory in the FSO buckets, by bucket ID and directory ID.
    parents: BTreeMap<(u64, u64), u64>,
    implicit: BTreeSet<(u64, u64)>,
    /// Deleted directories that are unreachable but not yet freed.
    detached: BTreeSet<(u64, u64)>,
    /// Uploads that own part rows, by bucket ID and upload ID.
    uploads: BTreeSet<(u64, Bytes)>,
    /// Uploads in progress, each with its replication if that differs from the bucket's.
    open_uploads: BTreeMap<(u64, Bytes), Option<Replication>>,
    values: BTreeSet<[u8; 16]>,
}

fn rows(view: &dyn Read, table: Table) -> Result<Vec<(Bytes, Bytes)>> {
    view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.collect()
}

impl Check {
    fn own(&mut self, block: u64, owner: String) {
        if let Some(before) = self.owners.get(&block) {
            self.broken.push(format!("block {block:#x} is referenced by both {before} and {owner}"));
        } else {
            self.owners.insert(block, owner);
        }
    }

    fn grants(&mut self, view: &dyn Read) -> Result<()> {
        let mut count = 0;
        for (row_key, row_value) in rows(view, grant::TABLE)? {
            count += 1;
            let id = grant::split(&row_key)?;
            let row: GrantRow = decode(grant::TABLE, row_value)?;
            let mut number = 0;
            for range in &row.ranges {
                for at in 0..range.count {
                    let block = range.container << 24 | u64::from(range.first_local + at);
                    let word = grant::get_used(view, id, (number / 64) as u8)?;
                    if word >> (number % 64) & 1 == 1 {
                        if !self.used.insert(block) {
                            self.broken.push(format!("block {block:#x} is used in two grants"));
                        }
                    } else {
                        self.own(block, format!("live grant {id}"));
                    }
                    number += 1;
                }
            }
        }
        for (row_key, _) in rows(view, grant::USED)? {
            let (id, _) = grant::split_used(&row_key)?;
            if grant::get(view, id)?.is_none() {
                self.broken.push(format!("used-block bitmap exists for missing grant {id}"));
            }
        }
        let counted = meta::get(view, Fact::Grants)?;
        if counted != count {
            self.broken.push(format!("grant counter is {counted}, but {count} grants exist"));
        }
        Ok(())
    }

    /// Loads and checks the directory trees. Returns the IDs of the FSO buckets.
    fn tree(&mut self, view: &dyn Read) -> Result<BTreeSet<u64>> {
        for (_, row_value) in rows(view, deleted::DIRECTORIES)? {
            let row: DeletedDirectoryRow = decode(deleted::DIRECTORIES, row_value)?;
            self.detached.insert((row.bucket, row.directory));
        }
        // A bucket can be deleted before its deleted directories are freed.
        let mut paths: BTreeSet<u64> = self.detached.iter().map(|(bucket, _)| *bucket).collect();
        for (_, row_value) in rows(view, bucket::TABLE)? {
            let row: BucketRow = decode(bucket::TABLE, row_value)?;
            if row.layout() == Layout::FileSystemOptimized {
                paths.insert(row.id);
            }
        }
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let row: KeyRow = decode(key::TABLE, row_value)?;
            if row.directory != 0 {
                let parent = name.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
                let at = (bucket.get(), row.directory);
                if self.parents.insert(at, parent).is_some() || !name.ends_with(b"/") {
                    self.broken.push(format!("directory {at:?} exists twice or has a file's name"));
                }
                if row.implicit {
                    self.implicit.insert(at);
                }
            }
        }
        Ok(paths)
    }

    /// Adds an entry of `directory` to the usage of that directory and all its ancestors. Entries below a detached
    /// directory are not counted anywhere.
    fn count(&mut self, bucket: u64, directory: u64, entry: &UsageRow) {
        let (mut above, mut at) = (vec![0], directory);
        while at != 0 {
            if self.detached.contains(&(bucket, at)) {
                return;
            }
            above.push(at);
            match self.parents.get(&(bucket, at)) {
                Some(parent) if above.len() <= 1 + self.parents.len() => at = *parent,
                _ => return self.broken.push(format!("directory {at} of bucket {bucket} is unreachable")),
            }
        }
        for directory in above {
            self.usage.entry((bucket, directory)).or_default().add(entry);
        }
    }

    fn keys(&mut self, view: &dyn Read) -> Result<()> {
        let paths = self.tree(view)?;
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let directory = match paths.contains(&bucket.get()) {
                true => name.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)),
                false => 0,
            };
            let name = format!("key {:?} of bucket {bucket}", String::from_utf8_lossy(name));
            let row: KeyRow = decode(key::TABLE, row_value)?;
            self.count(bucket.get(), directory, &UsageRow::of(&row));
            self.content(view, bucket, &name, &row)?;
        }
        self.past(view)?;
        self.versions(view)?;
        for (row_key, _) in rows(view, event::TABLE)? {
            self.usage.entry((event::split(&row_key)?.0.get(), 0)).or_default().events += 1;
        }
        for (row_key, _) in rows(view, value::TABLE)? {
            if !self.values.iter().any(|at| at.as_slice() == row_key) {
                self.broken.push(format!("inline value {row_key:02x?} belongs to no key"));
            }
        }
        Ok(())
    }

    /// Checks that every row of `past` is visible in a snapshot or is about to be reclaimed.
    fn past(&mut self, view: &dyn Read) -> Result<()> {
        let settled = rows(view, snapshot::DELETED)?.is_empty();
        for (row_key, row_value) in rows(view, past::TABLE)? {
            let (id, _) = split_u64(past::TABLE, &row_key)?;
            let (bucket, (name, _)) = (BucketId(id), past::split(&row_key)?);
            let name = format!("past key {:?} of bucket {bucket}", String::from_utf8_lossy(&name));
            let past: PastRow = decode(past::TABLE, row_value)?;
            let latest = snapshot::latest_before(view, bucket, past.removed)?;
            if settled && (latest == 0 || latest < past.needed_from()) {
                self.broken.push(format!("{name} is not visible in any snapshot"));
            }
            if let Some(row) = past.row.filter(|_| !past.earlier) {
                if bucket::by_id(view, bucket)?.is_some() {
                    let counted = self.usage.entry((id, 0)).or_default();
                    counted.kept += 1;
                    counted.kept_bytes += row.replicated_bytes();
                }
                self.content(view, bucket, &name, &row)?;
            }
        }
        Ok(())
    }

    /// Checks the snapshots of individual directories.
    fn snapshots(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, _) in rows(view, snapshot::ALLOWED)? {
            let (bucket, directory) = usage::split(&row_key)?;
            let at = (bucket.get(), directory.get());
            if !self.parents.contains_key(&at) && !self.is_detached(at) {
                self.broken.push(format!("snapshottable directory {at:?} does not exist"));
            }
        }
        for (row_key, row_value) in rows(view, snapshot::OF_DIRECTORIES)? {
            let (id, rest) = split_u64(snapshot::OF_DIRECTORIES, &row_key)?;
            let (directory, name) = split_u64(snapshot::OF_DIRECTORIES, rest)?;
            let SnapshotRow { moment, .. } = decode(snapshot::OF_DIRECTORIES, row_value)?;
            let scope = Scope { bucket: BucketId(id), directory: DirectoryId(directory) };
            if !scope.is_allowed(view)? || self.is_detached((id, directory)) {
                self.broken.push(format!("{scope:?} has a snapshot but is deleted or not snapshottable"));
            }
            let last = bucket::by_id(view, scope.bucket)?.map_or(0, |row| row.last_snapshot);
            let named = view.get(snapshot::NAMES, &snapshot::name_key(scope.bucket, moment))?;
            if last < moment || named.as_deref() != Some(name) {
                self.broken.push(format!("bucket does not record snapshot sequence {moment} of {scope:?}"));
            }
            self.count(id, directory, &UsageRow { snapshots: 1, ..UsageRow::default() });
        }
        Ok(())
    }

    /// Checks noncurrent versions and delete markers.
    fn versions(&mut self, view: &dyn Read) -> Result<()> {
        let mut seen = None;
        for (row_key, row_value) in rows(view, version::TABLE)? {
            let (id, _) = split_u64(version::TABLE, &row_key)?;
            let (bucket, (key, generation)) = (BucketId(id), past::split(&row_key)?);
            let version: VersionRow = decode(version::TABLE, row_value)?;
            let is_marker = version.is_marker();
            let row = version.into_row();
            let name = format!("version {generation} of key {:?} of bucket {bucket}", String::from_utf8_lossy(&key));
            if row.generation != generation {
                self.broken.push(format!("{name} has a row of generation {}", row.generation));
            }
            self.usage.entry((id, 0)).or_default().add_version(&row);
            let is_first = seen.replace((id, key.clone())) != Some((id, key.clone()));
            if is_first && !is_marker && key::get(view, bucket, &key)?.is_none() {
                self.broken.push(format!("{name} is the latest version, but the key has no current row"));
            }
            self.content(view, bucket, &name, &row)?;
        }
        Ok(())
    }

    /// Checks that open files and lease rows match each other, and that each lease holder counts its open files.
    fn leases(&mut self, view: &dyn Read) -> Result<()> {
        let (mut open, mut files) = (BTreeMap::new(), BTreeMap::<String, u64>::new());
        for (row_key, row_value) in rows(view, open::TABLE)? {
            let row: OpenRow = decode(open::TABLE, row_value)?;
            *files.entry(row.holder).or_default() += 1;
            open.insert(open::split(&row_key)?, row.name);
        }
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let row: KeyRow = decode(key::TABLE, row_value)?;
            if row.lease != 0 && open.remove(&(bucket, row.lease)).as_deref() != Some(name) {
                self.broken.push(format!("lease {} in bucket {bucket} is missing or names another key", row.lease));
            }
        }
        self.broken.extend(
            open.into_keys().map(|(bucket, lease)| format!("lease {lease} in bucket {bucket} belongs to no key")),
        );
        for (row_key, row_value) in rows(view, open::HOLDERS)? {
            let (name, row) = (String::from_utf8_lossy(&row_key), decode::<HolderRow>(open::HOLDERS, row_value)?);
            if files.remove(&*name) != Some(row.files) {
                self.broken.push(format!("lease holder {name} has a wrong open file counter of {}", row.files));
            }
        }
        self.broken.extend(files.into_keys().map(|name| format!("lease holder {name} does not exist")));
        Ok(())
    }

    /// Checks that the data that a row references exists, has the right length and belongs to no other row.
    fn content(&mut self, view: &dyn Read, bucket: BucketId, name: &str, row: &KeyRow) -> Result<()> {
        let mut sum = 0;
        for (id, block) in row.blocks()? {
            sum += block.length;
            self.own(id.get(), name.to_owned());
        }
        if row.inline_copies != 0 {
            let at = value::key(bucket, row.generation);
            let bytes = view.get(value::TABLE, &at)?.unwrap_or_default();
            if row.inline_crc32c.is_some_and(|crc| crc != ozone_common::checksum::crc32c(&bytes)) {
                self.broken.push(format!("inline value {at:02x?} does not match its checksum"));
            }
            sum += bytes.len() as u64;
            self.values.insert(at);
        }
        if !row.upload.is_empty() {
            let mut prefix = bucket.get().to_be_bytes().to_vec();
            prefix.extend_from_slice(&row.upload);
            for entry in view.scan_prefix(part::TABLE, &prefix, Bound::Unbounded)? {
                sum += decode::<PartRow>(part::TABLE, entry?.1)?.length;
            }
            if !self.uploads.insert((bucket.get(), row.upload.clone())) {
                self.broken.push(format!("{name} shares its parts with another key"));
            }
        }
        if sum != row.length {
            self.broken.push(format!("{name} has {sum} bytes of data, but its row records {}", row.length));
        }
        Ok(())
    }

    fn parts(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, upload::TABLE)? {
            let (bucket, _, id) = upload::split(&row_key)?;
            let row: UploadRow = decode(upload::TABLE, row_value)?;
            self.usage.entry((bucket.get(), 0)).or_default().uploads += 1;
            let at = (bucket.get(), Bytes::copy_from_slice(&id.0));
            if !self.uploads.insert(at.clone()) {
                self.broken.push(format!("upload {id} is both completed and in progress"));
            }
            self.open_uploads.insert(at, row.replication());
        }
        for (_, row_value) in rows(view, deleted::PARTS)? {
            let row: DeletedPartsRow = decode(deleted::PARTS, row_value)?;
            if !self.uploads.insert((row.bucket, row.upload)) {
                self.broken.push("an upload is queued for deletion but still in use".to_owned());
            }
        }
        for (row_key, row_value) in rows(view, part::TABLE)? {
            let (bucket, id, number) = part::split(&row_key)?;
            let row: PartRow = decode(part::TABLE, row_value)?;
            let at = (bucket.get(), Bytes::copy_from_slice(&id.0));
            if let Some(replication) = self.open_uploads.get(&at) {
                self.usage.entry((bucket.get(), 0)).or_default().add_part(*replication, row.length);
            }
            if !self.uploads.contains(&at) {
                self.broken.push(format!("part {number} of upload {id} is orphaned"));
            }
            for slice in &row.slices {
                self.own(slice.block, format!("part {number} of upload {id}"));
            }
        }
        Ok(())
    }

    fn queues(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, deleted::TABLE)? {
            let sequence = deleted::split(&row_key)?;
            let row: DeletedRow = decode(deleted::TABLE, row_value)?;
            for span in &row.ranges {
                for at in 0..span.count() {
                    self.own(span.first + at, format!("delete {sequence}"));
                }
            }
        }
        Ok(())
    }

    fn counters(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, usage::TABLE)? {
            let (bucket, directory) = usage::split(&row_key)?;
            let at = (bucket.get(), directory.get());
            let row: UsageRow = decode(usage::TABLE, row_value)?;
            let mut counted = self.usage.remove(&at).unwrap_or_default();
            if self.parents.contains_key(&at) {
                (counted.quota_bytes, counted.quota_names) = (row.quota_bytes, row.quota_names);
            }
            // Entries below a detached directory are not counted. Their usage rows are freed with the directory.
            if row != counted && !self.is_detached(at) {
                self.broken.push(format!("usage of {at:?}: {row:?} recorded, {counted:?} counted"));
            }
            if row.is_empty() && self.implicit.contains(&at) {
                self.broken.push(format!("directory {at:?} is implicit and empty"));
            }
        }
        for (at, counted) in std::mem::take(&mut self.usage) {
            if counted.encoded_len() != 0 {
                self.broken.push(format!("usage of {at:?}: nothing recorded, {counted:?} counted"));
            }
        }
        Ok(())
    }

    fn is_detached(&self, (bucket, directory): (u64, u64)) -> bool {
        let mut at = directory;
        while at != 0 {
            if self.detached.contains(&(bucket, at)) {
                return true;
            }
            at = self.parents.get(&(bucket, at)).copied().unwrap_or(0);
        }
        false
    }

    fn tokens(&mut self, view: &dyn Read) -> Result<()> {
        let mut expected = BTreeSet::new();
        for (identifier, value) in rows(view, delegation::TABLE)? {
            let row: TokenRow = decode(delegation::TABLE, value)?;
            expected.insert(delegation::expiry_key(&identifier, row.expires_ms));
        }
        let listed: BTreeSet<_> = rows(view, delegation::EXPIRIES)?.iter().map(|(key, _)| key.to_vec()).collect();
        if listed != expected {
            self.broken.push("delegation tokens do not match their expiry index".to_owned());
        }
        let counted = meta::get(view, Fact::Tokens)?;
        if counted != expected.len() as u64 {
            self.broken.push(format!("delegation token counter is {counted}, but {} tokens exist", expected.len()));
        }
        Ok(())
    }

    fn identities(&mut self, view: &dyn Read) -> Result<()> {
        let (mut attached, mut pairs) = (BTreeMap::<String, u64>::new(), BTreeMap::<(String, String), u32>::new());
        for (row_key, row_value) in rows(view, identity::TABLE)? {
            let (name, row) = (identity::name(&row_key)?, decode::<IdentityRow>(identity::TABLE, row_value)?);
            for policy in row.policies {
                *attached.entry(policy).or_default() += 1;
            }
            let is_group = row_key == Kind::Group.key(&name);
            for other in row.others {
                let pair = if is_group { (name.clone(), other) } else { (other, name.clone()) };
                *pairs.entry(pair).or_default() += 1;
            }
        }
        let halves = pairs.into_iter().filter(|(_, count)| *count != 2);
        self.broken
            .extend(halves.map(|((group, user), _)| format!("membership of {user} in group {group} is one-sided")));
        for (row_key, row_value) in rows(view, identity::POLICIES)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let (counted, found) =
                (decode::<PolicyRow>(identity::POLICIES, row_value)?.attached, attached.remove(&name));
            if counted != found.unwrap_or(0) {
                self.broken.push(format!("policy {name} records {counted} attachments, but has {found:?}"));
            }
        }
        self.broken.extend(attached.into_keys().map(|name| format!("attached policy {name} does not exist")));
        Ok(())
    }

    fn names(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, volume::USAGE)? {
            let (name, row) = (String::from_utf8_lossy(&row_key), decode::<VolumeUsageRow>(volume::USAGE, row_value)?);
            let counted = match super::buckets::quota::count_volume(view, &name) {
                Ok(counted) => counted,
                Err(super::Stop::Store(error)) => return Err(error),
                Err(super::Stop::Refused(error)) => return Err(corrupt(volume::USAGE, error)),
            };
            if row.used != counted {
                self.broken.push(format!("volume {name} uses {counted} bytes, but {} are recorded", row.used));
            }
        }
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        let (mut ids, mut set) = (BTreeSet::new(), BTreeSet::new());
        let (mut count, shards) = (0, ShardMap::read(view)?.version());
        for (row_key, row_value) in rows(view, bucket::TABLE)? {
            let (volume_name, name) = bucket::split(&row_key)?;
            let row: BucketRow = decode(bucket::TABLE, row_value)?;
            *counts.entry(volume_name.to_owned()).or_default() += 1;
            count += 1;
            ids.insert(row.id);
            if row.settings != 0 {
                set.insert(row.id);
            }
            if u64::from(BucketId(row.id).shard()) >= shards {
                self.broken.push(format!("bucket {volume_name}/{name} is outside the map's {shards} shards"));
            }
            if view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))?.as_ref() != Some(&row_key) {
                self.broken.push(format!("bucket {volume_name}/{name} cannot be found by its ID {}", row.id));
            }
        }
        if rows(view, bucket::NAMES)?.len() != ids.len() {
            self.broken.push("a bucket ID maps to no bucket, or two buckets share an ID".to_owned());
        }
        if meta::get(view, Fact::Buckets)? != count {
            self.broken
                .push(format!("bucket counter is {}, but {count} buckets exist", meta::get(view, Fact::Buckets)?));
        }
        for (row_key, row_value) in rows(view, volume::TABLE)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let row: VolumeRow = decode(volume::TABLE, row_value)?;
            let found = counts.remove(&name).unwrap_or(0);
            if row.bucket_count != found {
                self.broken.push(format!("volume {name} records {} buckets, but has {found}", row.bucket_count));
            }
        }
        for (name, _) in counts {
            self.broken.push(format!("buckets exist in missing volume {name}"));
        }
        for (row_key, _) in rows(view, usage::TABLE)? {
            let (bucket, directory) = usage::split(&row_key)?;
            if !ids.contains(&bucket.get()) && directory == DirectoryId::ROOT {
                self.broken.push(format!("usage row exists for missing bucket {bucket}"));
            }
        }
        for (row_key, _) in rows(view, setting::TABLE)? {
            let (bucket, kind) = setting::split(&row_key)?;
            if !set.contains(&bucket.get()) {
                self.broken.push(format!("bucket {bucket} is missing or does not record its setting {kind:?}"));
            }
        }
        let leaving: BTreeSet<u64> = self.detached.iter().map(|(bucket, _)| *bucket).collect();
        for (row_key, _) in rows(view, key::TABLE)? {
            let (bucket, _) = key::split(&row_key)?;
            if !ids.contains(&bucket.get()) && !leaving.contains(&bucket.get()) {
                self.broken.push(format!("a key exists in missing bucket {bucket}"));
            }
        }
        Ok(())
    }
}

/// Checks that no block has leaked, and returns a description of each violation.
///
/// Every block that was ever granted must either have been handed to the SCM for deletion, or be referenced by a key, a
/// part, the delete queue or a live grant. The caller tracks the `granted` and `purged` blocks itself.
///
/// # Errors
/// Fails if a row cannot be read or decoded.
pub fn check_none_lost(view: &dyn Read, granted: &BTreeSet<u64>, purged: &BTreeSet<u64>) -> Result<Vec<String>> {
    let mut check = Check::default();
    check.grants(view)?;
    check.keys(view)?;
    check.parts(view)?;
    check.queues(view)?;
    let mut broken = check.broken;
    for block in granted {
        let (owned, gone) = (check.owners.contains_key(block), purged.contains(block));
        if owned == gone {
            broken.push(format!("block {block:#x} must be either referenced ({owned}) or purged ({gone})"));
        }
    }
    for block in check.owners.keys().filter(|block| !granted.contains(block)) {
        broken.push(format!("block {block:#x} was never granted"));
    }
    Ok(broken)
}
