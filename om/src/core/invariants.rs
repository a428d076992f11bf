//! Facts that hold after every command, as plain functions over the rows. Tests, simulation and fsck call the same.
//!
//! - *one owner*: a block is referred to by at most one of: a slice of a key or part row, a row of `deleted`, an unused id of a live grant;
//! - *granted once*: what is used in a live grant is referred to or freed, and no two live grants have a block in common;
//! - *usage*: counters of buckets and directories equal a recount, and only a directory that is there has quotas beside them;
//! - *history*: every row that was there once is shown by a snapshot, or waits to be freed;
//! - *snapshots*: a directory that has some may have them and is reached, and their moments are the bucket's;
//! - *versions*: a key that is not there has a delete marker as its latest version, if it has any;
//! - *tree*: every directory is reached from its bucket's own, or waits to be freed, and no implicit one is empty;
//! - *no orphans*: part rows belong to an upload under way, a completed key or a queued delete; inline values to a key;
//! - *names*: a bucket's id and name find each other, its shard is one of the map's, and its volume exists and counts it;
//! - *settings*: each is a bucket's that says that it has some;
//! - *tokens*: each delegation token is counted, and listed once by its expiry;
//! - *identities*: users and groups know of each other, and a policy counts those that have it.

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

/// Checks all of them; the answer lists what does not hold. Reads everything: for tests and offline checks.
///
/// # Errors
/// A row that cannot be read or decoded.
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

#[derive(Default)]
struct Check {
    broken: Vec<String>,
    /// Who refers to a block.
    owners: BTreeMap<u64, String>,
    used: BTreeSet<u64>,
    usage: BTreeMap<(u64, u64), UsageRow>,
    /// Of buckets whose names are paths: directory → the one that it is in.
    parents: BTreeMap<(u64, u64), u64>,
    implicit: BTreeSet<(u64, u64)>,
    /// Directories that nothing leads to any more.
    detached: BTreeSet<(u64, u64)>,
    /// Uploads that own part rows, by bucket and id.
    uploads: BTreeSet<(u64, Bytes)>,
    /// Those under way, and how their parts are kept, where not as their bucket says.
    open_uploads: BTreeMap<(u64, Bytes), Option<Replication>>,
    values: BTreeSet<[u8; 16]>,
}

fn rows(view: &dyn Read, table: Table) -> Result<Vec<(Bytes, Bytes)>> {
    view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.collect()
}

impl Check {
    fn own(&mut self, block: u64, owner: String) {
        if let Some(before) = self.owners.get(&block) {
            self.broken.push(format!("block {block:#x} is referred to by {before} and by {owner}"));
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
                self.broken.push(format!("bits of grant {id}, which is not there"));
            }
        }
        let counted = meta::get(view, Fact::Grants)?;
        if counted != count {
            self.broken.push(format!("{counted} grants counted, {count} found"));
        }
        Ok(())
    }

    /// Buckets whose names are paths, and their directories.
    fn tree(&mut self, view: &dyn Read) -> Result<BTreeSet<u64>> {
        for (_, row_value) in rows(view, deleted::DIRECTORIES)? {
            let row: DeletedDirectoryRow = decode(deleted::DIRECTORIES, row_value)?;
            self.detached.insert((row.bucket, row.directory));
        }
        // A bucket may go before what was in it is freed.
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
                    self.broken.push(format!("directory {at:?} is there twice, or as a file"));
                }
                if row.implicit {
                    self.implicit.insert(at);
                }
            }
        }
        Ok(paths)
    }

    /// Counts an entry of `directory` in all directories above it; an entry of one that is detached in none.
    fn count(&mut self, bucket: u64, directory: u64, entry: &UsageRow) {
        let (mut above, mut at) = (vec![0], directory);
        while at != 0 {
            if self.detached.contains(&(bucket, at)) {
                return;
            }
            above.push(at);
            match self.parents.get(&(bucket, at)) {
                Some(parent) if above.len() <= 1 + self.parents.len() => at = *parent,
                _ => return self.broken.push(format!("directory {at} of bucket {bucket} is not reached")),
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
                self.broken.push(format!("inline value {row_key:02x?} without key"));
            }
        }
        Ok(())
    }

    /// Rows that were there once: each is shown by a snapshot, or about to go.
    fn past(&mut self, view: &dyn Read) -> Result<()> {
        let settled = rows(view, snapshot::DELETED)?.is_empty();
        for (row_key, row_value) in rows(view, past::TABLE)? {
            let (id, _) = split_u64(past::TABLE, &row_key)?;
            let (bucket, (name, _)) = (BucketId(id), past::split(&row_key)?);
            let name = format!("past key {:?} of bucket {bucket}", String::from_utf8_lossy(&name));
            let past: PastRow = decode(past::TABLE, row_value)?;
            let latest = snapshot::latest_before(view, bucket, past.removed)?;
            if settled && (latest == 0 || latest < past.needed_from()) {
                self.broken.push(format!("{name} is shown by no snapshot"));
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

    /// Snapshots of single directories.
    fn snapshots(&mut self, view: &dyn Read) -> Result<()> {
        for (row_key, _) in rows(view, snapshot::ALLOWED)? {
            let (bucket, directory) = usage::split(&row_key)?;
            let at = (bucket.get(), directory.get());
            if !self.parents.contains_key(&at) && !self.is_detached(at) {
                self.broken.push(format!("directory {at:?} may have snapshots, and is not there"));
            }
        }
        for (row_key, row_value) in rows(view, snapshot::OF_DIRECTORIES)? {
            let (id, rest) = split_u64(snapshot::OF_DIRECTORIES, &row_key)?;
            let (directory, name) = split_u64(snapshot::OF_DIRECTORIES, rest)?;
            let SnapshotRow { moment, .. } = decode(snapshot::OF_DIRECTORIES, row_value)?;
            let scope = Scope { bucket: BucketId(id), directory: DirectoryId(directory) };
            if !scope.is_allowed(view)? || self.is_detached((id, directory)) {
                self.broken.push(format!("{scope:?} has a snapshot, and is deleted or may have none"));
            }
            let last = bucket::by_id(view, scope.bucket)?.map_or(0, |row| row.last_snapshot);
            let named = view.get(snapshot::NAMES, &snapshot::name_key(scope.bucket, moment))?;
            if last < moment || named.as_deref() != Some(name) {
                self.broken.push(format!("the bucket does not keep moment {moment} for {scope:?}"));
            }
            self.count(id, directory, &UsageRow { snapshots: 1, ..UsageRow::default() });
        }
        Ok(())
    }

    /// Earlier versions of keys, and delete markers.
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
                self.broken.push(format!("{name} is of generation {}", row.generation));
            }
            self.usage.entry((id, 0)).or_default().add_version(&row);
            let is_first = seen.replace((id, key.clone())) != Some((id, key.clone()));
            if is_first && !is_marker && key::get(view, bucket, &key)?.is_none() {
                self.broken.push(format!("{name} is the latest, and is not the key"));
            }
            self.content(view, bucket, &name, &row)?;
        }
        Ok(())
    }

    /// Every open file has a row that says so, and writers are counted.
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
                self.broken.push(format!("lease {} of a key of bucket {bucket} is not there, or another's", row.lease));
            }
        }
        self.broken
            .extend(open.into_keys().map(|(bucket, lease)| format!("lease {lease} in bucket {bucket} without key")));
        for (row_key, row_value) in rows(view, open::HOLDERS)? {
            let (name, row) = (String::from_utf8_lossy(&row_key), decode::<HolderRow>(open::HOLDERS, row_value)?);
            if files.remove(&*name) != Some(row.files) {
                self.broken.push(format!("writer {name} does not have the {} files open that are counted", row.files));
            }
        }
        self.broken.extend(files.into_keys().map(|name| format!("writer {name} is not there")));
        Ok(())
    }

    /// What a row refers to is there, and its alone.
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
                self.broken.push(format!("{name} shares its parts with another"));
            }
        }
        if sum != row.length {
            self.broken.push(format!("{name} has {sum} bytes, its row says {}", row.length));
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
                self.broken.push(format!("upload {id} is completed and under way"));
            }
            self.open_uploads.insert(at, row.replication());
        }
        for (_, row_value) in rows(view, deleted::PARTS)? {
            let row: DeletedPartsRow = decode(deleted::PARTS, row_value)?;
            if !self.uploads.insert((row.bucket, row.upload)) {
                self.broken.push("an upload is to be freed and in use".to_owned());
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
                self.broken.push(format!("part {number} of upload {id}, which nothing refers to"));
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
            // What is below a detached directory counts nowhere, and its counters go with it.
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
            self.broken.push("tokens and their expiries do not match".to_owned());
        }
        let counted = meta::get(view, Fact::Tokens)?;
        if counted != expected.len() as u64 {
            self.broken.push(format!("{counted} tokens counted, {} found", expected.len()));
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
        self.broken.extend(halves.map(|((group, user), _)| format!("only one of group {group} and {user} knows it")));
        for (row_key, row_value) in rows(view, identity::POLICIES)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let (counted, found) =
                (decode::<PolicyRow>(identity::POLICIES, row_value)?.attached, attached.remove(&name));
            if counted != found.unwrap_or(0) {
                self.broken.push(format!("{found:?} have policy {name}, which counts {counted}"));
            }
        }
        self.broken.extend(attached.into_keys().map(|name| format!("policy {name}, which somebody has, is not there")));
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
                self.broken.push(format!("volume {name} takes {counted} bytes, {} are recorded", row.used));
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
                self.broken.push(format!("bucket {volume_name}/{name} is in a shard beyond the {shards} of the map"));
            }
            if view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))?.as_ref() != Some(&row_key) {
                self.broken.push(format!("bucket {volume_name}/{name} is not found by its id {}", row.id));
            }
        }
        if rows(view, bucket::NAMES)?.len() != ids.len() {
            self.broken.push("ids without bucket, or an id of two".to_owned());
        }
        if meta::get(view, Fact::Buckets)? != count {
            self.broken.push(format!("{} buckets counted, {count} found", meta::get(view, Fact::Buckets)?));
        }
        for (row_key, row_value) in rows(view, volume::TABLE)? {
            let name = String::from_utf8_lossy(&row_key).into_owned();
            let row: VolumeRow = decode(volume::TABLE, row_value)?;
            let found = counts.remove(&name).unwrap_or(0);
            if row.bucket_count != found {
                self.broken.push(format!("volume {name} counts {} buckets, has {found}", row.bucket_count));
            }
        }
        for (name, _) in counts {
            self.broken.push(format!("buckets of volume {name}, which is not there"));
        }
        for (row_key, _) in rows(view, usage::TABLE)? {
            let (bucket, directory) = usage::split(&row_key)?;
            if !ids.contains(&bucket.get()) && directory == DirectoryId::ROOT {
                self.broken.push(format!("usage of bucket {bucket}, which is not there"));
            }
        }
        for (row_key, _) in rows(view, setting::TABLE)? {
            let (bucket, kind) = setting::split(&row_key)?;
            if !set.contains(&bucket.get()) {
                self.broken.push(format!("setting {kind:?} of bucket {bucket}, which has none or is not there"));
            }
        }
        let leaving: BTreeSet<u64> = self.detached.iter().map(|(bucket, _)| *bucket).collect();
        for (row_key, _) in rows(view, key::TABLE)? {
            let (bucket, _) = key::split(&row_key)?;
            if !ids.contains(&bucket.get()) && !leaving.contains(&bucket.get()) {
                self.broken.push(format!("a key of bucket {bucket}, which is not there"));
            }
        }
        Ok(())
    }
}

/// Every block of every grant that ever was is referred to by a key, a part, the queue or a live grant, or was handed to the SCM.
/// `granted` and `purged` are the caller's own account.
///
/// # Errors
/// A row that cannot be read or decoded.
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
            broken.push(format!("block {block:#x}: referred to: {owned}, handed to the SCM: {gone}"));
        }
    }
    for block in check.owners.keys().filter(|block| !granted.contains(block)) {
        broken.push(format!("block {block:#x} was never granted"));
    }
    Ok(broken)
}
