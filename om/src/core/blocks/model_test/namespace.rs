//! The steps that delete and move objects, and that create and delete snapshots and buckets.

use ozone_common::ErrorCode;
use ozone_common::replication::Replication;
use ozone_proto::om::v1::om_response::Op;

use super::model::{Bucket, Kind, Snapshot, is_in};
use super::{BUCKETS, MOVABLE, SNAPSHOTTABLE, Test};
use crate::core::command::*;
use crate::core::metered_bucket::admin;
use crate::core::test_support::{self, directory, name};
use crate::tables::deleted;

/// LIMIT: the snapshots of a bucket, including those of restores. The test reads all of them after each step.
pub const SNAPSHOTS_MAX: usize = 3;

fn without_slash(path: &str) -> ozone_common::name::KeyName {
    name(path.trim_end_matches('/').as_bytes())
}

impl Test {
    pub(super) fn create_bucket(&mut self, index: usize, kind: Kind) -> Bucket {
        let address = test_support::address(&("vol".into(), format!("bucket-{index}")));
        let layout = if kind == Kind::Directories { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let has_memory_durability = self.one_in(12);
        let create = test_support::bucket(address.clone(), "o", layout);
        self.run(Command::CreateBucket(CreateBucket { memory_durability: has_memory_durability, ..create }));
        if kind == Kind::Versioned {
            let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
            self.run(Command::UpdateBucket { address: address.clone(), caller: admin(), change });
        } else if kind == Kind::Directories {
            self.run(directory(address.clone(), without_slash(SNAPSHOTTABLE).as_bytes()));
            self.run(Command::UpdateDirectory(UpdateDirectory {
                address: address.clone(),
                path: without_slash(SNAPSHOTTABLE),
                quota_bytes: None,
                quota_names: None,
                snapshottable: Some(true),
            }));
        }
        let (versions, snapshots, uploads) = Default::default();
        Bucket { address, kind, has_memory_durability, replication: Replication::THREE, versions, snapshots, uploads }
    }

    /// Deletes a bucket with its contents, and does not wait until they are reclaimed.
    pub(super) fn delete_bucket(&mut self, bucket: usize) {
        while self.delete_any_snapshot(bucket).or_else(|| self.abort_upload(bucket)).is_some() {}
        let address = self.buckets[bucket].address.clone();
        if self.buckets[bucket].kind == Kind::Directories {
            MOVABLE.into_iter().chain([SNAPSHOTTABLE]).for_each(|path| _ = self.delete_tree(bucket, path));
        }
        let (mut keys, is_versioned) = (Vec::new(), self.buckets[bucket].kind == Kind::Versioned);
        for (key, versions) in std::mem::take(&mut self.buckets[bucket].versions) {
            let id = |id: &str| VersionId::parse(id).filter(|_| is_versioned);
            keys.extend(versions.iter().map(|version| Ok((name(key.as_bytes()), id(&version.id)))));
        }
        self.run(Command::DeleteKeys { address: address.clone(), keys, bypass: false });
        self.run(Command::DeleteBucket { address });
    }

    pub(super) fn replace_bucket(&mut self, bucket: usize) -> Option<()> {
        let own = self.blocks_of([bucket]);
        let has_copies = !own.is_disjoint(&self.blocks_of((0..BUCKETS).filter(|other| *other != bucket)));
        self.delete_bucket(bucket);
        self.buckets[bucket] = self.create_bucket(bucket, self.any_kind());
        self.fixture.apply(0);
        self.cover("deleted bucket whose blocks another has", has_copies);
        self.cover("deleted bucket that awaits reclaiming", self.count(deleted::DIRECTORIES) != 0);
        Some(())
    }

    /// Deletes a key, or one of its versions.
    pub(super) fn delete(&mut self, bucket: usize) -> Option<()> {
        let Bucket { address, kind, versions, .. } = &self.buckets[bucket];
        let all = versions.iter().flat_map(|(key, versions)| versions.iter().map(move |it| (key, &it.id)));
        let (key, id) = self.pick(all).map(|(key, id)| (key.clone(), id.clone()))?;
        let is_erased = *kind == Kind::Versioned && !self.one_in(4);
        let reply = self.run(Command::DeleteKey(DeleteKey {
            address: address.clone(),
            key: name(key.as_bytes()),
            version: VersionId::parse(&id).filter(|_| is_erased),
            conditions: Conditions::default(),
            must_exist: false,
            bypass: false,
        }));
        let Op::KeyDeleted(deleted) = reply else { panic!("{reply:?}") };
        match is_erased {
            true => self.buckets[bucket].versions.get_mut(&key)?.retain(|version| version.id != id),
            false => self.buckets[bucket].set(&key, deleted.version, None),
        }
        Some(())
    }

    pub(super) fn delete_directory(&mut self, bucket: usize) -> Option<()> {
        (self.buckets[bucket].kind == Kind::Directories).then_some(())?;
        self.delete_tree(bucket, self.pick(MOVABLE)?)?;
        self.cover("deleted directory", true);
        Some(())
    }

    fn delete_tree(&mut self, bucket: usize, path: &str) -> Option<()> {
        let address = self.buckets[bucket].address.clone();
        let delete = Command::DeletePath {
            address,
            path: without_slash(path),
            recursive: true,
            to_trash: false,
            condition: None,
        };
        self.try_run(delete).inspect_err(|code| assert_eq!(*code, ErrorCode::KeyNotFound)).ok()?;
        self.buckets[bucket].versions.retain(|key, _| !is_in(key, path));
        Some(())
    }

    /// Moves a key over another one, or a directory in place of a deleted one.
    pub(super) fn rename(&mut self, bucket: usize) -> Option<()> {
        let (from, to) = match self.buckets[bucket].kind {
            Kind::Versioned => return None,
            Kind::Directories if self.one_in(2) => {
                let from = self.pick(MOVABLE.into_iter().filter(|path| !self.buckets[bucket].tree(path).is_empty()))?;
                let to = self.pick(MOVABLE.into_iter().filter(|path| *path != from))?;
                self.delete_tree(bucket, to);
                (from.to_owned(), to)
            }
            _ => (self.pick(self.buckets[bucket].tree("").into_keys())?, self.any_key()),
        };
        let (address, is_key) = (self.buckets[bucket].address.clone(), !to.ends_with('/'));
        let rename = Rename::unconditional(address, without_slash(&from), without_slash(to), is_key);
        // The target's parent may be missing, and the target may be the source.
        self.try_run(Command::Rename(rename)).ok()?;
        let versions = &mut self.buckets[bucket].versions;
        let moved = Vec::from_iter(versions.extract_if(.., |key, _| is_in(key, &from)));
        versions.extend(moved.into_iter().map(|(key, versions)| (key.replacen(&from, to, 1), versions)));
        self.cover(if is_key { "renamed key" } else { "renamed directory" }, true);
        Some(())
    }

    pub(super) fn snapshot(&mut self, bucket: usize) -> Option<()> {
        if self.buckets[bucket].snapshots.len() >= SNAPSHOTS_MAX {
            self.delete_any_snapshot(bucket);
        }
        let is_of_directory = self.buckets[bucket].kind == Kind::Directories && self.one_in(2);
        let (directory, name) = (if is_of_directory { SNAPSHOTTABLE } else { "" }, format!("s{}", self.number()));
        let tree = self.buckets[bucket].tree(directory);
        let snapshot = Snapshot { directory: directory.into(), name, tree, undo: None };
        let address = self.buckets[bucket].address.clone();
        self.run(Command::CreateSnapshot { address, caller: admin(), name: snapshot.full_name() });
        self.buckets[bucket].snapshots.push(snapshot);
        Some(())
    }

    pub(super) fn delete_any_snapshot(&mut self, bucket: usize) -> Option<()> {
        let index = self.pick(0..self.buckets[bucket].snapshots.len())?;
        let name = self.buckets[bucket].snapshots.remove(index).full_name();
        self.run(Command::DeleteSnapshot { address: self.buckets[bucket].address.clone(), caller: admin(), name });
        Some(())
    }
}
