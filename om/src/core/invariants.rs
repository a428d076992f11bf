//! Checks of the invariants that hold after every command. They keep the whole namespace in memory, so only tests
//! use them.
//!
//! - *Single owner*: a block has at most one reference, which is a slice of a key or part row, a row of `deleted` or
//!   `pinned`, or an unused ID of a live grant. A shared block has exactly as many further slices as its rows count,
//!   and a lineage's count is below the number of its slices.
//! - *Pins*: every window has a hold, and holds the rows of `pinned` that it owns. Each owner's share is the sum of its
//!   rows. The running totals in `deleted` ascend.
//! - *Granted once*: every used block of a live grant is referenced or freed, and no two live grants share a block.
//! - *Usage*: the usage counters of buckets and directories match a recount. Only the usage row of an existing
//!   directory has quotas.
//! - *History*: every row of `past` is visible in a snapshot or is waiting to be freed.
//! - *Snapshots*: a directory that has snapshots is snapshottable and reachable, and its bucket records their sequence
//!   numbers.
//! - *Versions*: if a key has versions but no current row, its latest version is a delete marker.
//! - *Tree*: every directory is reachable from the bucket's root or is waiting to be freed. No reachable implicit
//!   directory is empty.
//! - *Inodes*: every row of the inode index names the entry that has its ID, and every entry of an indexed bucket is in
//!   the index.
//! - *No orphans*: every part row belongs to an upload in progress, a completed key or a queued delete. Every inline
//!   value belongs to a key.
//! - *Names*: a bucket's ID and name map to each other, its shard is in the shard map, and its volume exists and counts
//!   the bucket.
//! - *Settings*: every setting belongs to a bucket whose row is marked as having settings.
//! - *Expiry*: every row that a lifecycle rule will expire has one entry or awaits a scan, and every entry has its row.
//! - *Work*: every row of the work table has its object. Every object with fallback blocks has a row, and so does every
//!   object of a conversion unless it awaits the scan or a snapshot retains it. The counters match a recount.
//! - *Events*: a delivery queue exists if it has events, and its length matches a recount.
//! - *Tokens*: every delegation token is counted and appears exactly once in the expiry index.
//! - *Users*: the per-user counters of grants and open files match a recount.
//! - *Identities*: both the user and the group record a membership, and every policy counts its attachments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Direction, Read, Result, Table};
use prost::Message;

use super::ShardMap;
use super::fsck::references::{References, Selection};
use super::fsck::tallies::Tally;
use super::fsck::usage::UsageErrors;
use super::statistics::invariants::{self as statistics, is_statistics_key, without_statistics};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::copied::{self, CopiedRow};
use crate::tables::delegation::{self, TokenRow};
use crate::tables::deleted::{self, DeletedDirectoryRow, DeletedPartsRow, DeletedRow};
use crate::tables::event;
use crate::tables::grant::{self, GrantRow};
use crate::tables::identity::{self, IdentityKind, IdentityRow, PolicyRow};
use crate::tables::key::{self, KeyRow, Slice};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::setting;
use crate::tables::shared::{self, Lineage, SharedRow};
use crate::tables::snapshot::{self, Scope, SnapshotRow};
use crate::tables::upload::{self, UploadRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{corrupt, decode, hold, inode, split_u64, value};

/// Checks all invariants and returns a description of each violation.
///
/// This reads the whole namespace, so use it only in tests and offline checks.
///
/// # Errors
/// Fails if a row cannot be read or decoded.
pub fn check(view: &dyn Read) -> Result<Vec<String>> {
    let mut checker = Checker::default();
    checker.check_grants(view)?;
    checker.check_keys(view)?;
    checker.check_parts(view)?;
    checker.check_lineages(view)?;
    checker.check_delete_queue(view)?;
    checker.check_snapshots(view)?;
    checker.violations.extend(super::snapshots::skip_pointer::check(view)?);
    checker.violations.extend(super::snapshots::reclaim::check_indexes(view)?);
    checker.violations.extend(super::multipart::index::check(view)?);
    checker.violations.extend(super::versions::periods::violations(view)?);
    checker.check_usage(view)?;
    checker.violations.extend(statistics::check(view)?);
    checker.violations.extend(super::lifecycle::invariants::check(view)?);
    checker.violations.extend(super::work::invariants::check(view)?);
    checker.check_volumes_and_buckets(view)?;
    checker.check_leases(view)?;
    checker.check_user_counters(view)?;
    checker.check_inodes(view)?;
    checker.check_identities(view)?;
    checker.check_tokens(view)?;
    checker.check_fsck(view)?;
    Ok(checker.violations)
}

/// Returns the blocks that hold the data of keys, versions, parts and snapshots.
///
/// # Errors
/// Fails if a row cannot be read or decoded.
pub fn needed_blocks(view: &dyn Read) -> Result<BTreeSet<u64>> {
    let references = References::collect(view, &Selection { listed: BTreeSet::new(), from: 0 }, usize::MAX)?;
    let blocks = references.containers.iter().flat_map(|(container, referenced)| {
        referenced.needed.iter().map(move |local| *container << 24 | u64::from(local))
    });
    Ok(blocks.collect())
}

/// The state that the checks collect while they scan the tables.
#[derive(Default)]
struct Checker {
    violations: Vec<String>,
    /// For each block, a description of the row that references it.
    owners: BTreeMap<u64, String>,
    /// For each shared block, the number of its additional owners that were not found yet.
    extra_owners: BTreeMap<u64, u64>,
    /// The number of slices in each lineage.
    lineages: BTreeMap<Lineage, u64>,
    used_blocks: BTreeSet<u64>,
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
    inline_values: BTreeSet<[u8; 16]>,
}

fn rows(view: &dyn Read, table: Table) -> Result<Vec<(Bytes, Bytes)>> {
    view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.collect()
}

impl Checker {
    fn add_owner(&mut self, block: u64, owner: String) {
        if let Some(previous) = self.owners.get(&block) {
            if let Some(extra @ 1..) = self.extra_owners.get_mut(&block)
                && ![previous, &owner].iter().any(|it| it.starts_with("delete") || it.starts_with("live grant"))
            {
                *extra -= 1;
                return;
            }
            self.violations.push(format!("block {block:#x} is referenced by both {previous} and {owner}"));
        } else {
            self.owners.insert(block, owner);
        }
    }

    fn check_grants(&mut self, view: &dyn Read) -> Result<()> {
        let mut count = 0;
        for (row_key, row_value) in rows(view, grant::TABLE)? {
            count += 1;
            let id = grant::split(&row_key)?;
            let row: GrantRow = decode(grant::TABLE, row_value)?;
            let mut number = 0;
            for range in &row.ranges {
                for offset in 0..range.count {
                    let block = range.container << 24 | u64::from(range.first_local + offset);
                    let word = grant::get_used(view, id, (number / 64) as u8)?;
                    if word >> (number % 64) & 1 == 1 {
                        if !self.used_blocks.insert(block) {
                            self.violations.push(format!("block {block:#x} is used in two grants"));
                        }
                    } else {
                        self.add_owner(block, format!("live grant {id}"));
                    }
                    number += 1;
                }
            }
        }
        for (row_key, _) in rows(view, grant::USED)? {
            let (id, _) = grant::split_used(&row_key)?;
            if grant::get(view, id)?.is_none() {
                self.violations.push(format!("used-block bitmap exists for missing grant {id}"));
            }
        }
        let recorded = meta::get(view, GlobalCounter::Grants)?;
        if recorded != count {
            self.violations.push(format!("grant counter is {recorded}, but {count} grants exist"));
        }
        Ok(())
    }

    /// Loads and checks the directory trees. Returns the IDs of the FSO buckets.
    fn load_directories(&mut self, view: &dyn Read) -> Result<BTreeSet<u64>> {
        for (_, row_value) in rows(view, deleted::DIRECTORIES)? {
            let row: DeletedDirectoryRow = decode(deleted::DIRECTORIES, row_value)?;
            self.detached.insert((row.bucket, row.directory));
        }
        // A bucket can be deleted before its deleted directories are freed.
        let mut fso_buckets: BTreeSet<u64> = self.detached.iter().map(|(bucket, _)| *bucket).collect();
        for (_, row_value) in rows(view, bucket::TABLE)? {
            let row: BucketRow = decode(bucket::TABLE, row_value)?;
            if row.layout() == Layout::FileSystemOptimized {
                fso_buckets.insert(row.id);
            }
        }
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let row: KeyRow = decode(key::TABLE, row_value)?;
            if row.is_subdirectory() {
                let parent = name.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
                let directory = (bucket.get(), row.identity.directory);
                if self.parents.insert(directory, parent).is_some() || !name.ends_with(b"/") {
                    self.violations.push(format!("directory {directory:?} exists twice or has a file's name"));
                }
                if row.identity.implicit {
                    self.implicit.insert(directory);
                }
            }
        }
        Ok(fso_buckets)
    }

    /// Adds an entry of `directory` to the usage of that directory and all its ancestors. Entries below a detached
    /// directory are not counted anywhere.
    fn add_usage(&mut self, bucket: u64, directory: u64, entry: &UsageRow) {
        let mut ancestors = vec![0];
        let mut current = directory;
        while current != 0 {
            if self.detached.contains(&(bucket, current)) {
                return;
            }
            ancestors.push(current);
            match self.parents.get(&(bucket, current)) {
                Some(parent) if ancestors.len() <= 1 + self.parents.len() => current = *parent,
                _ => return self.violations.push(format!("directory {current} of bucket {bucket} is unreachable")),
            }
        }
        for directory in ancestors {
            self.usage.entry((bucket, directory)).or_default().add(entry);
        }
    }

    fn check_event_queues(&mut self, view: &dyn Read) -> Result<()> {
        let mut stored = BTreeMap::new();
        let mut counted = BTreeMap::new();
        for (row_key, value) in rows(view, event::QUEUES)? {
            stored.insert(row_key.to_vec(), decode::<event::QueueRow>(event::QUEUES, value)?.length);
        }
        for (row_key, _) in rows(view, event::DELIVERIES)? {
            *counted.entry(event::split_delivery(&row_key)?.0.to_vec()).or_default() += 1;
        }
        if stored != counted {
            self.violations.push(format!("event queues have the lengths {stored:?}, but contain {counted:?}"));
        }
        Ok(())
    }

    fn load_shared_blocks(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, shared::TABLE)? {
            let lineage = Lineage::from_key(&row_key)?;
            let row: SharedRow = decode(shared::TABLE, row_value)?;
            *self.extra_owners.entry(lineage.block).or_default() += row.extra_owners;
            if bucket::by_id(view, lineage.bucket)?.is_some() {
                self.usage.entry((lineage.bucket.get(), 0)).or_default().shared_bytes += row.bytes;
            }
        }
        let mut saved = 0;
        for (row_key, row_value) in rows(view, copied::TABLE)? {
            let row: CopiedRow = decode(copied::TABLE, row_value)?;
            *self.extra_owners.entry(split_u64(copied::TABLE, &row_key)?.0).or_default() += row.copies;
            saved += row.saved_bytes();
        }
        let counted = meta::get(view, GlobalCounter::CopiedBytes)?;
        if counted != saved {
            self.violations.push(format!("copies save {saved} bytes, but the counter is {counted}"));
        }
        Ok(())
    }

    fn count_slices(&mut self, bucket: BucketId, slices: &[Slice]) {
        slices.iter().for_each(|slice| *self.lineages.entry(Lineage::of(bucket, slice)).or_default() += 1);
    }

    /// Checks that each lineage's count ends before its slices do. Otherwise no removal would lower the block's count.
    fn check_lineages(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, shared::TABLE)? {
            let lineage = Lineage::from_key(&row_key)?;
            let SharedRow { extra_owners, .. } = decode(shared::TABLE, row_value)?;
            let slices = self.lineages.get(&lineage).copied().unwrap_or(0);
            if extra_owners >= slices {
                self.violations
                    .push(format!("{lineage:?} counts {extra_owners} further owners, but has {slices} slices"));
            }
        }
        Ok(())
    }

    fn check_keys(&mut self, view: &dyn Read) -> Result<()> {
        let fso_buckets = self.load_directories(view)?;
        self.load_shared_blocks(view)?;
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let directory = match fso_buckets.contains(&bucket.get()) {
                true => name.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)),
                false => 0,
            };
            let name = format!("key {:?} of bucket {bucket}", String::from_utf8_lossy(name));
            let row: KeyRow = decode(key::TABLE, row_value)?;
            self.add_usage(bucket.get(), directory, &UsageRow::of(&row));
            self.check_content(view, bucket, &name, &row)?;
        }
        self.check_past_rows(view)?;
        self.check_versions(view)?;
        for (row_key, _) in rows(view, event::TABLE)? {
            self.usage.entry((event::split(&row_key)?.0.get(), 0)).or_default().events += 1;
        }
        self.check_event_queues(view)?;
        for (row_key, _) in rows(view, value::TABLE)? {
            if !self.inline_values.iter().any(|value_key| value_key.as_slice() == row_key) {
                self.violations.push(format!("inline value {row_key:02x?} belongs to no key"));
            }
        }
        Ok(())
    }

    /// Checks that every row of `past` is visible in a snapshot or is about to be reclaimed.
    fn check_past_rows(&mut self, view: &dyn Read) -> Result<()> {
        let is_fully_reclaimed = rows(view, snapshot::DELETED)?.is_empty();
        for (row_key, row_value) in rows(view, past::TABLE)? {
            let (id, _) = split_u64(past::TABLE, &row_key)?;
            let bucket = BucketId(id);
            let (name, _) = past::split(&row_key)?;
            let name = format!("past key {:?} of bucket {bucket}", String::from_utf8_lossy(&name));
            let past: PastRow = decode(past::TABLE, row_value)?;
            let latest = snapshot::latest_before(view, bucket, past.removed)?;
            if is_fully_reclaimed && (latest == 0 || latest < past.needed_from()) {
                self.violations.push(format!("{name} is not visible in any snapshot"));
            }
            if let Some(row) = past.owned_data()? {
                if bucket::by_id(view, bucket)?.is_some() {
                    let counted = self.usage.entry((id, 0)).or_default();
                    counted.retained_keys += 1;
                    counted.retained_bytes += row.replicated_bytes();
                }
                self.check_content(view, bucket, &name, &row)?;
            }
        }
        Ok(())
    }

    /// Checks the snapshots of individual directories.
    fn check_snapshots(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, _) in rows(view, snapshot::SNAPSHOTTABLE)? {
            let (bucket, directory) = usage::split(&row_key)?;
            let id = (bucket.get(), directory.get());
            if !self.parents.contains_key(&id) && !self.is_detached(id) {
                self.violations.push(format!("snapshottable directory {id:?} does not exist"));
            }
        }
        for (row_key, row_value) in rows(view, snapshot::DIRECTORY_SNAPSHOTS)? {
            let (id, rest) = split_u64(snapshot::DIRECTORY_SNAPSHOTS, &row_key)?;
            let (directory, name) = split_u64(snapshot::DIRECTORY_SNAPSHOTS, rest)?;
            let SnapshotRow { sequence, .. } = decode(snapshot::DIRECTORY_SNAPSHOTS, row_value)?;
            let scope = Scope { bucket: BucketId(id), directory: DirectoryId(directory) };
            if !scope.is_snapshottable(view)? || self.is_detached((id, directory)) {
                self.violations.push(format!("{scope:?} has a snapshot but is deleted or not snapshottable"));
            }
            let last = bucket::by_id(view, scope.bucket)?.map_or(0, |row| row.last_snapshot);
            let recorded_name = view.get(snapshot::NAMES, &snapshot::name_key(scope.bucket, sequence))?;
            if last < sequence || recorded_name.as_deref() != Some(name) {
                self.violations.push(format!("bucket does not record snapshot sequence {sequence} of {scope:?}"));
            }
            let prefix = snapshot::held_key(scope.bucket, sequence, &[]);
            let mut snapshot_bytes = 0;
            for held in view.scan_prefix(snapshot::HELD, &prefix, std::ops::Bound::Unbounded)? {
                let past: Option<PastRow> = crate::tables::get(view, past::TABLE, &held?.0[prefix.len()..])?;
                if let Some(owned) = past.unwrap_or_default().owned_data()? {
                    snapshot_bytes += super::snapshots::charge::of_row(view, scope.bucket, sequence, &owned)?;
                }
            }
            self.add_usage(id, directory, &UsageRow { snapshots: 1, snapshot_bytes, ..UsageRow::default() });
        }
        Ok(())
    }

    /// Checks noncurrent versions and delete markers.
    fn check_versions(&mut self, view: &dyn Read) -> Result<()> {
        let mut previous_key = None;
        let mut foreign = BTreeMap::new();
        for (row_key, row_value) in rows(view, version::TABLE)? {
            let (id, _) = split_u64(version::TABLE, &row_key)?;
            let bucket = BucketId(id);
            let (key, generation) = past::split(&row_key)?;
            let version: VersionRow = decode(version::TABLE, row_value)?;
            let is_marker = version.is_marker();
            let row = version.into_row();
            let name = format!("version {generation} of key {:?} of bucket {bucket}", String::from_utf8_lossy(&key));
            if row.identity.generation != generation {
                self.violations.push(format!("{name} has a row of generation {}", row.identity.generation));
            }
            self.usage.entry((id, 0)).or_default().add_version(&row);
            let is_first = !row.is_hidden() && previous_key.replace((id, key.clone())) != Some((id, key.clone()));
            if is_first && !is_marker && key::get(view, bucket, &key)?.is_none() {
                self.violations.push(format!("{name} is the latest version, but the key has no current row"));
            }
            self.check_content(view, bucket, &name, &row)?;
            foreign.extend(version::foreign_key_of(bucket, &key, &row).map(|entry| (entry, generation.to_be_bytes())));
        }
        for (entry, value) in rows(view, version::FOREIGN)? {
            if foreign.remove(&entry[..]).is_none_or(|generation| value[..] != generation) {
                self.violations.push(format!("the foreign ID {} names no version", entry.escape_ascii()));
            }
        }
        self.violations.extend(foreign.keys().map(|id| format!("the foreign ID {} is not indexed", id.escape_ascii())));
        Ok(())
    }

    fn check_user_counters(&mut self, view: &dyn Read) -> Result<()> {
        let mut recount = BTreeMap::<Vec<u8>, u64>::new();
        let mut add = |counter: meta::UserCounter, user: &str, amount: u64| {
            if !user.is_empty() && amount != 0 {
                *recount.entry(counter.key(user)).or_default() += amount;
            }
        };
        for (_, value) in rows(view, grant::TABLE)? {
            let row: GrantRow = decode(grant::TABLE, value)?;
            add(meta::UserCounter::Grants, &row.user, 1);
            add(meta::UserCounter::GrantedBytes, &row.user, row.charged_bytes);
        }
        for (_, value) in rows(view, open::TABLE)? {
            add(meta::UserCounter::OpenFiles, &decode::<OpenRow>(open::TABLE, value)?.user, 1);
        }
        let prefixes = [meta::UserCounter::Grants, meta::UserCounter::GrantedBytes, meta::UserCounter::OpenFiles]
            .map(|counter| counter.key(""));
        for (key, value) in rows(view, meta::TABLE)? {
            if prefixes.iter().any(|prefix| key.starts_with(prefix))
                && recount.remove(&key[..]).is_none_or(|count| value[..] != count.to_be_bytes())
            {
                self.violations.push(format!("counter {} is wrong", String::from_utf8_lossy(&key)));
            }
        }
        let missing = recount.into_keys().map(|key| format!("counter {} is missing", String::from_utf8_lossy(&key)));
        self.violations.extend(missing);
        Ok(())
    }

    /// Checks that open files and lease rows match each other, and that each lease holder counts its open files.
    fn check_leases(&mut self, view: &dyn Read) -> Result<()> {
        let mut open = BTreeMap::new();
        let mut files = BTreeMap::<String, u64>::new();
        for (row_key, row_value) in rows(view, open::TABLE)? {
            let row: OpenRow = decode(open::TABLE, row_value)?;
            *files.entry(row.holder).or_default() += 1;
            open.insert(open::split(&row_key)?, row.name);
        }
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let (bucket, name) = key::split(&row_key)?;
            let row: KeyRow = decode(key::TABLE, row_value)?;
            if row.is_open() && open.remove(&(bucket, row.identity.lease)).as_deref() != Some(name) {
                self.violations
                    .push(format!("lease {} in bucket {bucket} is missing or names another key", row.identity.lease));
            }
        }
        self.violations.extend(
            open.into_keys().map(|(bucket, lease)| format!("lease {lease} in bucket {bucket} belongs to no key")),
        );
        for (row_key, row_value) in rows(view, open::HOLDERS)? {
            let name = String::from_utf8_lossy(&row_key);
            let row = decode::<HolderRow>(open::HOLDERS, row_value)?;
            if files.remove(&*name) != Some(row.files) {
                self.violations.push(format!("lease holder {name} has a wrong open file counter of {}", row.files));
            }
        }
        self.violations.extend(files.into_keys().map(|name| format!("lease holder {name} does not exist")));
        Ok(())
    }

    /// Checks that the inode index and the entries match each other, which also makes inode IDs unique.
    fn check_inodes(&mut self, view: &dyn Read) -> Result<()> {
        let mut index = BTreeMap::new();
        for (id, row_key) in rows(view, inode::TABLE)? {
            index.insert(split_u64(inode::TABLE, &id)?.0, row_key);
        }
        let mut indexed_buckets = BTreeSet::new();
        for (_, row_value) in rows(view, bucket::TABLE)? {
            let row: BucketRow = decode(bucket::TABLE, row_value)?;
            indexed_buckets.extend(row.is_indexed.then_some(BucketId(row.id)));
        }
        for (row_key, row_value) in rows(view, key::TABLE)? {
            let id = decode::<KeyRow>(key::TABLE, row_value)?.inode();
            match index.remove(&id) {
                Some(indexed) if indexed == row_key => {}
                None if !indexed_buckets.contains(&key::split(&row_key)?.0) => {}
                indexed => self.violations.push(format!("inode {id} is {row_key:?}, but is indexed as {indexed:?}")),
            }
        }
        self.violations.extend(index.into_keys().map(|id| format!("indexed inode {id} does not exist")));
        Ok(())
    }

    /// Checks that the data that a row references exists, has the right length and belongs to no other row.
    fn check_content(&mut self, view: &dyn Read, bucket: BucketId, name: &str, row: &KeyRow) -> Result<()> {
        let mut length = 0;
        self.count_slices(bucket, &row.content.slices);
        for (id, block) in row.blocks()? {
            length += block.length;
            self.add_owner(id.get(), name.to_owned());
        }
        if row.is_inline() {
            let value_key = value::key(bucket, row.identity.generation);
            let bytes = view.get(value::TABLE, &value_key)?.unwrap_or_default();
            if row.content.inline_crc32c.is_some_and(|crc| crc != ozone_common::checksum::crc32c(&bytes)) {
                self.violations.push(format!("inline value {value_key:02x?} does not match its checksum"));
            }
            length += bytes.len() as u64;
            self.inline_values.insert(value_key);
        }
        if !row.content.upload.is_empty() {
            let mut prefix = bucket.get().to_be_bytes().to_vec();
            prefix.extend_from_slice(&row.content.upload);
            for entry in view.scan_prefix(part::TABLE, &prefix, Bound::Unbounded)? {
                length += decode::<PartRow>(part::TABLE, entry?.1)?.length;
            }
            if !self.uploads.insert((bucket.get(), row.content.upload.clone())) {
                self.violations.push(format!("{name} shares its parts with another key"));
            }
        }
        if length != row.content.length {
            self.violations
                .push(format!("{name} has {length} bytes of data, but its row records {}", row.content.length));
        }
        Ok(())
    }

    fn check_parts(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, upload::TABLE)? {
            let (bucket, _, id) = upload::split(&row_key)?;
            let row: UploadRow = decode(upload::TABLE, row_value)?;
            self.usage.entry((bucket.get(), 0)).or_default().uploads += 1;
            let upload_key = (bucket.get(), Bytes::copy_from_slice(&id.0));
            if !self.uploads.insert(upload_key.clone()) {
                self.violations.push(format!("upload {id} is both completed and in progress"));
            }
            self.open_uploads.insert(upload_key, row.replication());
        }
        for (_, row_value) in rows(view, deleted::PARTS)? {
            let row: DeletedPartsRow = decode(deleted::PARTS, row_value)?;
            if !self.uploads.insert((row.bucket, row.upload)) {
                self.violations.push("an upload is queued for deletion but still in use".to_owned());
            }
        }
        for (row_key, row_value) in rows(view, part::TABLE)? {
            let (bucket, id, number) = part::split(&row_key)?;
            let row: PartRow = decode(part::TABLE, row_value)?;
            let upload_key = (bucket.get(), Bytes::copy_from_slice(&id.0));
            if let Some(replication) = self.open_uploads.get(&upload_key) {
                self.usage.entry((bucket.get(), 0)).or_default().add_part(*replication, row.length);
            }
            if !self.uploads.contains(&upload_key) {
                self.violations.push(format!("part {number} of upload {id} is orphaned"));
            }
            self.count_slices(bucket, &row.slices);
            for slice in &row.slices {
                self.add_owner(slice.block, format!("part {number} of upload {id}"));
            }
        }
        let unowned = self.extra_owners.iter().filter(|(_, extra)| **extra != 0);
        self.violations.extend(unowned.map(|(block, extra)| format!("block {block:#x} lacks {extra} of its owners")));
        Ok(())
    }

    fn check_delete_queue(&mut self, view: &dyn Read) -> Result<()> {
        let mut totals = Vec::new();
        for (row_key, row_value) in rows(view, deleted::TABLE)? {
            let sequence = deleted::split(&row_key)?;
            let row: DeletedRow = decode(deleted::TABLE, row_value)?;
            for span in &row.ranges {
                for offset in 0..span.count() {
                    self.add_owner(span.first + offset, format!("delete {sequence}"));
                }
            }
            totals.push(row.bytes_before);
        }
        totals.push(meta::get(view, GlobalCounter::DeletedBytes)?);
        if !totals.is_sorted() {
            self.violations.push(format!("the running totals of the delete queue do not ascend: {totals:?}"));
        }
        self.check_pins(view)
    }

    fn check_pins(&mut self, view: &dyn Read) -> Result<()> {
        let windows = pinned::windows(view)?;
        let holds = hold::all(view)?;
        let has_hold = |window: &pinned::Window| holds.iter().any(|(_, hold)| hold.from_sequence == window.from);
        if !windows.iter().all(has_hold) || !windows.is_sorted_by(|a, b| a.from < b.from) {
            self.violations.push(format!("the windows {windows:?} are out of order or do not match {holds:?}"));
        }
        let mut counted = BTreeMap::<u64, u64>::new();
        for (row_key, row_value) in rows(view, pinned::TABLE)? {
            let (owner, lifetime) = pinned::split(&row_key)?;
            let row: PinnedRow = decode(pinned::TABLE, row_value)?;
            *counted.entry(owner).or_default() += row.bytes;
            let newest = windows.iter().rfind(|window| window.holds(lifetime)).map(|window| window.from);
            if pinned::has_window(&windows, owner) && newest != Some(owner) {
                self.violations.push(format!("pin {owner} owns {lifetime:?}, whose newest pin is {newest:?}"));
            }
            for block in row.ranges.iter().flat_map(|span| span.first..span.first + span.count()) {
                self.add_owner(block, format!("delete {} under pin {owner}", lifetime.freed));
            }
        }
        let shares = pinned::shares(view)?;
        let recorded: BTreeMap<u64, u64> = shares.into_iter().map(|(owner, share)| (owner, share.bytes)).collect();
        if recorded != counted {
            self.violations.push(format!("shares of the pins: {recorded:?} recorded, {counted:?} counted"));
        }
        Ok(())
    }

    fn check_usage(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, usage::TABLE)?.into_iter().filter(|(key, _)| !is_statistics_key(key)) {
            let (bucket, directory) = usage::split(&row_key)?;
            let id = (bucket.get(), directory.get());
            let row = without_statistics(decode(usage::TABLE, row_value)?);
            let mut counted = self.usage.remove(&id).unwrap_or_default();
            counted.entries_changed_ms = row.entries_changed_ms;
            counted.children = row.children;
            counted.last_arrival = row.last_arrival;
            if self.parents.contains_key(&id) {
                counted.quota_bytes = row.quota_bytes;
                counted.quota_names = row.quota_names;
                counted.admin_quota_bytes = row.admin_quota_bytes;
                counted.admin_quota_names = row.admin_quota_names;
            }
            // Entries below a detached directory are not counted. Their usage rows are freed with the directory.
            if row != counted && !self.is_detached(id) {
                self.violations.push(format!("usage of {id:?}: {row:?} recorded, {counted:?} counted"));
            }
            // A mirror can move the last entry out of a directory before it detaches that directory.
            if row.is_empty() && self.implicit.contains(&id) && !self.is_detached(id) {
                self.violations.push(format!("directory {id:?} is implicit and empty"));
            }
        }
        for (id, counted) in std::mem::take(&mut self.usage) {
            if counted.encoded_len() != 0 {
                self.violations.push(format!("usage of {id:?}: nothing recorded, {counted:?} counted"));
            }
        }
        Ok(())
    }

    fn is_detached(&self, (bucket, directory): (u64, u64)) -> bool {
        let mut current = directory;
        while current != 0 {
            if self.detached.contains(&(bucket, current)) {
                return true;
            }
            current = self.parents.get(&(bucket, current)).copied().unwrap_or(0);
        }
        false
    }

    /// Checks that the scans of fsck agree with this checker, so that every test history also tests them.
    fn check_fsck(&mut self, view: &dyn Read) -> Result<()> {
        let mut report = |counter| self.violations.push(format!("fsck reports {counter:?}"));
        for (row_key, value) in rows(view, bucket::TABLE)? {
            UsageErrors::default().check_bucket(
                &super::NamespaceView::uncached(view),
                &row_key,
                &decode(bucket::TABLE, value)?,
                &mut report,
            )?;
        }
        Tally::ALL.into_iter().flat_map(|tally| tally.check(view).unwrap()).for_each(report);
        let references = References::collect(view, &Selection { listed: BTreeSet::new(), from: 0 }, usize::MAX)?;
        let mut unseen = self.owners.clone();
        let mut doubtful = Vec::new();
        for (container, referenced) in &references.containers {
            let locals = referenced.screen.doubtful();
            doubtful.extend(locals.iter().filter_map(|local| BlockId::new(container << 24 | u64::from(local))));
            for block in referenced.needed.iter().map(|local| container << 24 | u64::from(local)) {
                let owner = unseen.remove(&block);
                if owner.as_ref().is_none_or(|owner| owner.starts_with("delete") || owner.starts_with("live grant")) {
                    self.violations.push(format!("fsck needs block {block:#x}, which belongs to {owner:?}"));
                }
            }
            for local in referenced.reserved.iter() {
                unseen.remove(&(container << 24 | u64::from(local)));
            }
        }
        self.violations.extend(unseen.into_iter().map(|(block, owner)| format!("fsck misses {block:#x} of {owner}")));
        if !doubtful.is_empty() {
            let miscounts = super::fsck::owners::recount(view, &doubtful)?;
            self.violations.extend(miscounts.iter().map(|miscount| format!("fsck reports {:?}", miscount.findings())));
        }
        Ok(())
    }

    fn check_tokens(&mut self, view: &dyn Read) -> Result<()> {
        let mut expected = BTreeSet::new();
        for (identifier, value) in rows(view, delegation::TABLE)? {
            let row: TokenRow = decode(delegation::TABLE, value)?;
            expected.insert(delegation::expiry_key(&identifier, row.expires_ms));
        }
        let listed: BTreeSet<_> = rows(view, delegation::EXPIRIES)?.iter().map(|(key, _)| key.to_vec()).collect();
        if listed != expected {
            self.violations.push("delegation tokens do not match their expiry index".to_owned());
        }
        let recorded = meta::get(view, GlobalCounter::Tokens)?;
        if recorded != expected.len() as u64 {
            self.violations
                .push(format!("delegation token counter is {recorded}, but {} tokens exist", expected.len()));
        }
        Ok(())
    }

    fn check_identities(&mut self, view: &dyn Read) -> Result<()> {
        let mut attached = BTreeMap::<String, u64>::new();
        let mut pairs = BTreeMap::<(String, String), u32>::new();
        for (row_key, row_value) in rows(view, identity::TABLE)? {
            let name = identity::name(&row_key)?;
            let row = decode::<IdentityRow>(identity::TABLE, row_value)?;
            for policy in row.policies {
                *attached.entry(policy).or_default() += 1;
            }
            let is_group = row_key == IdentityKind::Group.key(&name);
            for other in row.memberships {
                let pair = if is_group { (name.clone(), other) } else { (other, name.clone()) };
                *pairs.entry(pair).or_default() += 1;
            }
        }
        let one_sided = pairs.into_iter().filter(|(_, count)| *count != 2);
        self.violations
            .extend(one_sided.map(|((group, user), _)| format!("membership of {user} in group {group} is one-sided")));
        for (row_key, row_value) in rows(view, identity::POLICIES)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let recorded = decode::<PolicyRow>(identity::POLICIES, row_value)?.attached;
            let found = attached.remove(&name);
            if recorded != found.unwrap_or(0) {
                self.violations.push(format!("policy {name} records {recorded} attachments, but has {found:?}"));
            }
        }
        self.violations.extend(attached.into_keys().map(|name| format!("attached policy {name} does not exist")));
        Ok(())
    }

    fn check_volumes_and_buckets(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, row_value) in rows(view, volume::USAGE)? {
            let name = String::from_utf8_lossy(&row_key);
            let row = decode::<VolumeUsageRow>(volume::USAGE, row_value)?;
            let counted = match super::buckets::quota::compute_volume_bytes(view, &name) {
                Ok(counted) => counted,
                Err(super::CoreError::Store(error)) => return Err(error),
                Err(super::CoreError::Rejected(error)) => return Err(corrupt(volume::USAGE, error)),
            };
            if row.used != counted {
                self.violations.push(format!("volume {name} uses {counted} bytes, but {} are recorded", row.used));
            }
        }
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        let mut ids = BTreeSet::new();
        let mut with_settings = BTreeSet::new();
        let mut count = 0;
        let shards = ShardMap::read(view)?.version();
        for (row_key, row_value) in rows(view, bucket::TABLE)? {
            let (volume_name, name) = bucket::split(&row_key)?;
            let row: BucketRow = decode(bucket::TABLE, row_value)?;
            *counts.entry(volume_name.to_owned()).or_default() += 1;
            count += 1;
            ids.insert(row.id);
            if row.settings_revision != 0 {
                with_settings.insert(row.id);
            }
            if u64::from(BucketId(row.id).shard()) >= shards {
                self.violations.push(format!("bucket {volume_name}/{name} is outside the map's {shards} shards"));
            }
            if view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))?.as_ref() != Some(&row_key) {
                self.violations.push(format!("bucket {volume_name}/{name} cannot be found by its ID {}", row.id));
            }
        }
        if rows(view, bucket::NAMES)?.len() != ids.len() {
            self.violations.push("a bucket ID maps to no bucket, or two buckets share an ID".to_owned());
        }
        if meta::get(view, GlobalCounter::Buckets)? != count {
            self.violations.push(format!(
                "bucket counter is {}, but {count} buckets exist",
                meta::get(view, GlobalCounter::Buckets)?
            ));
        }
        for (row_key, row_value) in rows(view, volume::TABLE)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let row: VolumeRow = decode(volume::TABLE, row_value)?;
            let found = counts.remove(&name).unwrap_or(0);
            if row.bucket_count != found {
                self.violations.push(format!("volume {name} records {} buckets, but has {found}", row.bucket_count));
            }
        }
        for (name, _) in counts {
            self.violations.push(format!("buckets exist in missing volume {name}"));
        }
        for (row_key, _) in rows(view, usage::TABLE)?.into_iter().filter(|(key, _)| !is_statistics_key(key)) {
            let (bucket, directory) = usage::split(&row_key)?;
            if !ids.contains(&bucket.get()) && directory == DirectoryId::ROOT {
                self.violations.push(format!("usage row exists for missing bucket {bucket}"));
            }
        }
        for (row_key, _) in rows(view, setting::AUTHORS)? {
            if view.get(setting::TABLE, &row_key)?.is_none() {
                self.violations.push(format!("the author of {:?} has no setting", setting::split(&row_key)?));
            }
        }
        for (row_key, _) in rows(view, setting::TABLE)? {
            let (bucket, kind) = setting::split(&row_key)?;
            if !with_settings.contains(&bucket.get()) {
                self.violations.push(format!("bucket {bucket} is missing or does not record its setting {kind:?}"));
            }
        }
        let reclaiming: BTreeSet<u64> = self.detached.iter().map(|(bucket, _)| *bucket).collect();
        for (row_key, _) in rows(view, key::TABLE)? {
            let (bucket, _) = key::split(&row_key)?;
            if !ids.contains(&bucket.get()) && !reclaiming.contains(&bucket.get()) {
                self.violations.push(format!("a key exists in missing bucket {bucket}"));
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
pub fn check_no_leaked_blocks(view: &dyn Read, granted: &BTreeSet<u64>, purged: &BTreeSet<u64>) -> Result<Vec<String>> {
    let mut checker = Checker::default();
    checker.check_grants(view)?;
    checker.check_keys(view)?;
    checker.check_parts(view)?;
    checker.check_delete_queue(view)?;
    let mut violations = checker.violations;
    for block in granted {
        let is_referenced = checker.owners.contains_key(block);
        let is_purged = purged.contains(block);
        if is_referenced == is_purged {
            violations
                .push(format!("block {block:#x} must be either referenced ({is_referenced}) or purged ({is_purged})"));
        }
    }
    for block in checker.owners.keys().filter(|block| !granted.contains(block)) {
        violations.push(format!("block {block:#x} was never granted"));
    }
    Ok(violations)
}
