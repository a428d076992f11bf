//! The steps that give objects and parts their blocks, which are new or shared.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::GrantId;
use ozone_common::limits::PART_LENGTH_MIN;
use ozone_common::replication::Replication;
use ozone_encryption::stored_length;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::model::{Extent, Format, Kind, Name, Object, Source, Upload};
use super::{BUCKETS, KEYS, Test};
use crate::core::command::*;
use crate::core::keys::encryption::set_segments;
use crate::core::metered_bucket::admin;
use crate::core::test_support::{Outcome, client, name, put};
use crate::migrate;
use crate::tables::grant::GrantRange;
use crate::tables::key::{EncryptionRow, MetaRow};
use crate::tables::upload::UploadId;

/// The number of blocks in an append after which slices move to parts.
const SPILLING: usize = 34;
/// LIMIT: the blocks of an object that still grows. Each copy onto itself could double it.
const BLOCKS_MAX: usize = 60;

/// The data of a commit.
struct Written {
    bucket: usize,
    object: Object,
    new: Vec<Block>,
    grants: Vec<GrantId>,
    source: Option<Source>,
    shared: Option<Box<SharedBlocks>>,
}

impl Written {
    fn data(&self) -> Data {
        Data::Blocks { blocks: self.new.clone(), grants: self.grants.clone(), shared: self.shared.clone() }
    }
}

impl Test {
    /// Returns the IDs of new blocks, and their grant unless there are none.
    pub(super) fn grant(&mut self, replication: Replication, count: usize) -> (Vec<u64>, Vec<GrantId>) {
        if count == 0 {
            return Default::default();
        }
        self.containers.push(replication);
        let container = self.containers.len() as u64;
        self.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication,
            max_block_length: 2 * PART_LENGTH_MIN,
            ranges: vec![GrantRange { container, first_local: 1, count: count as u32, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 600_000,
            min_replicas: 1,
            allowance: u64::MAX,
        }));
        let ids = Vec::from_iter((1..=count as u64).map(|local| container << 24 | local));
        self.granted.extend(&ids);
        (ids, vec![GrantId(self.fixture.sequence)])
    }

    /// Runs a commit, and then ends its grants.
    pub(super) fn commit(&mut self, command: Command, grants: &[GrantId]) -> Outcome {
        let outcome = self.try_run(command);
        grants.iter().for_each(|&grant| drop(self.run(Command::ReleaseGrant { holder: client(0), grant })));
        outcome
    }

    fn any_format(&self, bucket: usize) -> Format {
        let replication = if self.one_in(8) { self.any_replication() } else { self.buckets[bucket].replication };
        Format { replication, is_encrypted: self.one_in(6) }
    }

    fn metadata(&self, bucket: usize, object: &Object) -> ObjectMetadata {
        let Format { replication, is_encrypted } = object.format;
        let mut meta =
            is_encrypted.then(|| MetaRow { encryption: Some(EncryptionRow::default()), ..MetaRow::default() });
        set_segments(&mut meta, object.segments());
        let replication = Some(replication).filter(|own| *own != self.buckets[bucket].replication);
        ObjectMetadata { meta, replication, ..ObjectMetadata::default() }
    }

    /// Looks up all or some blocks of any object, which mostly has `format`. It may return an earlier lookup instead.
    fn any_source(&mut self, format: Option<Format>) -> Option<Source> {
        if self.one_in(6) && !self.stale.is_empty() {
            return Some(self.stale.swap_remove(self.below(self.stale.len())));
        }
        let format = format.filter(|_| !self.one_in(8));
        let all =
            (0..BUCKETS).flat_map(|bucket| self.buckets[bucket].readable().into_iter().map(move |it| (bucket, it)));
        let is_suitable = |object: &Object| !object.extents.is_empty() && format.is_none_or(|it| it == object.format);
        let (bucket, (name, object)) = self.pick(all.filter(|(_, (_, object))| is_suitable(object)))?;
        let (count, is_whole) = (object.extents.len(), self.one_in(2));
        let start = if is_whole { 0 } else { self.below(count) };
        let end = if is_whole { count } else { start + 1 + self.below(count - start) };
        let source = Source { bucket, name, object: object.clone(), range: start..end };
        self.stale.extend(self.one_in(3).then(|| source.clone()));
        Some(source)
    }

    /// Looks up the whole current object of a key, unless it is empty.
    fn whole(&self, bucket: usize, key: &str) -> Option<Source> {
        let object = self.buckets[bucket].get(key).filter(|object| !object.extents.is_empty())?.clone();
        Some(Source { bucket, name: Name::latest(key), range: 0..object.extents.len(), object })
    }

    /// Writes new blocks before and after those of `source`.
    fn write(&mut self, bucket: usize, format: Format, source: Option<Source>, ends: (usize, usize)) -> Written {
        // During an outage, a writer of erasure-coded data gets replicas.
        let granted = if self.one_in(3) { format.replication.small() } else { format.replication };
        let (ids, grants) = self.grant(granted, ends.0 + ends.1);
        let mut extents = Vec::new();
        for id in ids {
            let (number, length) = (self.number(), PART_LENGTH_MIN + self.below(3) as u64);
            let stored = if format.is_encrypted { stored_length(length) } else { length };
            let block = Block { id, epoch: 1, length: stored, crc32c: number as u32 };
            extents.push(Extent { block, length, charge: number });
        }
        let new = extents.iter().map(|extent| extent.block).collect();
        let copied = source.iter().flat_map(Source::extents).map(|extent| Extent { charge: self.number(), ..*extent });
        extents.splice(ends.0..ends.0, copied);
        let shared = source.as_ref().map(|source| {
            Box::new(SharedBlocks {
                reader: admin(),
                required: Vec::new(),
                address: self.buckets[source.bucket].address.clone(),
                key: name(source.name.key.as_bytes()),
                version: VersionId::parse(&source.name.version),
                range: source.object.offset(source.range.start)..source.object.offset(source.range.end),
                blocks: source.extents().iter().map(|extent| extent.block.id).collect(),
                position: ends.0,
            })
        });
        Written { bucket, object: Object { format, extents }, new, grants, source, shared }
    }

    /// Writes the new ends of a copy of `source`, or one or two blocks if there is none.
    fn write_around(&mut self, bucket: usize, format: Format, source: Option<Source>) -> Written {
        let ends = match &source {
            Some(Source { range, object, .. }) => (
                usize::from(range.start != 0 && self.one_in(2)),
                usize::from(range.end != object.extents.len() && self.one_in(2)),
            ),
            None => (1, self.below(2)),
        };
        self.write(bucket, format, source, ends)
    }

    /// Runs the commit of `written`. Returns its response, or `None` if the OM has rightly refused to share blocks.
    fn commit_written(&mut self, case: &'static str, written: &Written, command: Command) -> Option<Op> {
        let outcome = self.commit(command, &written.grants);
        let Some(source) = &written.source else { return Some(outcome.unwrap()) };
        let (from, to) = (&self.buckets[source.bucket], &self.buckets[written.bucket]);
        let now = from.readable().into_iter().find(|(name, _)| *name == source.name).map(|(_, object)| object.clone());
        let named = &source.object.blocks()[source.range.clone()];
        let has_blocks = now.as_ref().is_some_and(|now| named.iter().all(|block| now.blocks().contains(block)));
        let obstacles = [
            ("refused: the source has changed", !has_blocks),
            ("refused: another replication", source.object.format.replication != written.object.format.replication),
            ("refused: one side is encrypted", source.object.format.is_encrypted != written.object.format.is_encrypted),
            ("refused: less durable", from.has_memory_durability && !to.has_memory_durability),
            ("refused: before the upgrade", !migrate::shares_copies(self.fixture.layout)),
        ];
        let may_share = obstacles.iter().all(|(_, applies)| !applies);
        let is_unchanged = now.is_some_and(|now| now.blocks().starts_with(&source.object.blocks()));
        match &outcome {
            Ok(_) => assert!(may_share, "{source:?} was shared despite {obstacles:?}"),
            Err(ErrorCode::SourceChanged) => assert!(!may_share || !is_unchanged, "{source:?} was not shared"),
            Err(code) => panic!("the copy of {source:?} failed with {code:?}"),
        }
        obstacles.into_iter().for_each(|(obstacle, applies)| self.cover(obstacle, applies));
        let reply = outcome.ok()?;
        self.cover(case, true);
        self.cover("copy between buckets", source.bucket != written.bucket);
        self.cover("copy of a version", !source.name.version.is_empty());
        self.cover("copy from a snapshot", source.name.key.contains(".snapshot/"));
        self.cover("copy of a range with new ends", written.new.len() == 2);
        self.cover("copy of encrypted blocks", source.object.format.is_encrypted);
        self.cover("copy of spilled slices", source.object.extents.len() > SPILLING);
        Some(reply)
    }

    fn commit_key(&self, key: &str, written: &Written, intent: Intent) -> Command {
        let empty = put(self.buckets[written.bucket].address.clone(), key.as_bytes(), "o", "");
        Command::CommitKey(CommitKey { length: written.object.stored_length(), data: written.data(), intent, ..empty })
    }

    fn put_command(&self, key: &str, written: &Written) -> Command {
        self.commit_key(key, written, Intent::put("o", self.metadata(written.bucket, &written.object)))
    }

    fn put_written(&mut self, case: &'static str, key: &str, written: Written) -> Option<()> {
        let reply = self.commit_written(case, &written, self.put_command(key, &written))?;
        let Op::KeyCommitted(committed) = reply else { panic!("{reply:?}") };
        self.buckets[written.bucket].set(key, committed.version, Some(written.object));
        Some(())
    }

    pub(super) fn put(&mut self, bucket: usize) -> Option<()> {
        let written = self.write_around(bucket, self.any_format(bucket), None);
        self.put_written("put", self.any_key(), written)
    }

    pub(super) fn copy(&mut self, bucket: usize) -> Option<()> {
        let source = self.any_source(None)?;
        let format = if self.one_in(8) { self.any_format(bucket) } else { source.object.format };
        let own_key = Some(source.name.key.clone()).filter(|key| !key.contains(".snapshot/") && self.one_in(5));
        let (case, bucket, key) = match own_key {
            Some(key) => ("copy onto itself", source.bucket, key),
            None => ("copy to a key", bucket, self.any_key().into()),
        };
        let written = self.write_around(bucket, format, Some(source));
        self.put_written(case, &key, written)
    }

    /// Copies an object to a bucket whose quota has one byte too few for it, and then just enough.
    pub(super) fn copy_over_quota(&mut self, bucket: usize) -> Option<()> {
        let (from, key) = (self.below(BUCKETS), self.any_key());
        let source = self.whole(from, &self.pick(self.buckets[from].tree("").into_keys())?)?;
        let is_possible = migrate::shares_copies(self.fixture.layout) && !self.buckets[from].has_memory_durability;
        (is_possible && self.buckets[bucket].get(key).is_none()).then_some(())?;
        self.settle();
        let (format, address) = (source.object.format, self.buckets[bucket].address.clone());
        let needed = self.used_bytes(bucket) + format.replication.stored(source.object.stored_length());
        let set_quota = |test: &mut Self, bytes| {
            let change = BucketChange { quota_bytes: Some(bytes), ..BucketChange::default() };
            test.run(Command::UpdateBucket { address: address.clone(), caller: admin(), change });
        };
        let written = self.write(bucket, format, Some(source), (0, 0));
        set_quota(self, needed - 1);
        assert_eq!(self.try_run(self.put_command(key, &written)), Err(ErrorCode::QuotaExceeded));
        set_quota(self, needed);
        self.put_written("copy that fills a quota", key, written).unwrap();
        set_quota(self, 0);
        Some(())
    }

    /// Returns a key that can grow, with its object.
    fn any_file(&self, bucket: usize) -> Option<(String, Object)> {
        let files = self.buckets[bucket].tree("").into_iter().filter(|(_, object)| object.extents.len() < BLOCKS_MAX);
        self.pick(files.filter(|_| self.buckets[bucket].kind != Kind::Versioned))
    }

    pub(super) fn append(&mut self, bucket: usize) -> Option<()> {
        let (key, mut object) = self.any_file(bucket).filter(|(_, object)| !object.format.is_encrypted)?;
        let written = if self.one_in(2) {
            self.write(bucket, object.format, None, (SPILLING, 0))
        } else {
            let source = self.any_source(Some(object.format));
            self.write_around(bucket, object.format, source)
        };
        let command = self.commit_key(&key, &written, Intent::Append { checksum: None });
        self.commit_written("copy in an append", &written, command)?;
        object.extents.extend(written.object.extents);
        self.buckets[bucket].set(&key, String::new(), Some(object));
        Some(())
    }

    /// Starts or continues a multipart upload, and sometimes ends it.
    pub(super) fn upload(&mut self, bucket: usize) -> Option<()> {
        if self.buckets[bucket].uploads.is_empty() {
            let (key, format) = (self.any_key(), self.any_format(bucket));
            self.run(Command::InitiateUpload(InitiateUpload {
                address: self.buckets[bucket].address.clone(),
                key: name(key.as_bytes()),
                owner: "o".into(),
                metadata: self.metadata(bucket, &Object { format, extents: Vec::new() }),
                random: 1,
            }));
            let id = UploadId::new(self.fixture.sequence, 1);
            self.buckets[bucket].uploads.push(Upload { key: key.into(), id, format, parts: Default::default() });
        }
        (0..=self.below(3)).for_each(|_| _ = self.upload_part(bucket));
        match self.below(6) {
            0 => self.abort_upload(bucket),
            1..4 => self.complete_upload(bucket),
            _ => None,
        }
    }

    fn upload_part(&mut self, bucket: usize) -> Option<()> {
        let Upload { ref key, id, format, .. } = self.buckets[bucket].uploads[0];
        let (key, part) = (name(key.as_bytes()), 1 + self.below(4) as u16);
        let source = self.any_source(Some(format)).filter(|_| !self.one_in(4));
        let written = match source {
            // An encrypted part is one segment.
            Some(source) if format.is_encrypted => {
                let range = source.range.start..source.range.start + 1;
                self.write(bucket, format, Some(Source { range, ..source }), (0, 0))
            }
            None if format.is_encrypted => self.write(bucket, format, None, (1, 0)),
            source => self.write_around(bucket, format, source),
        };
        let length = written.object.stored_length();
        let commit = CommitPart {
            holder: client(0),
            address: self.buckets[bucket].address.clone(),
            key,
            upload: id,
            part,
            length,
            md5: vec![0; 16].into(),
            checksum: None,
            salt: written.object.segments().pop().map_or(Bytes::new(), |segment| segment.salt),
            overhead: length - written.object.length(),
            blocks: written.new.clone(),
            grants: written.grants.clone(),
            shared: written.shared.clone(),
        };
        self.commit_written("copy to a part", &written, Command::CommitPart(commit))?;
        let replaced = self.buckets[bucket].uploads[0].parts.insert(part, written.object.extents);
        self.cover("replaced part", replaced.is_some());
        Some(())
    }

    pub(super) fn abort_upload(&mut self, bucket: usize) -> Option<()> {
        let Upload { key, id, parts, .. } = self.buckets[bucket].uploads.pop()?;
        let address = self.buckets[bucket].address.clone();
        self.run(Command::AbortUpload { address, key: name(key.as_bytes()), upload: id });
        self.cover("aborted part", !parts.is_empty());
        Some(())
    }

    fn complete_upload(&mut self, bucket: usize) -> Option<()> {
        let Upload { key, id, format, mut parts } = self.buckets[bucket].uploads.pop_if(|it| !it.parts.is_empty())?;
        let unused = (parts.len() > 1 && self.one_in(3)).then(|| parts.pop_first());
        self.cover("unused part", unused.is_some());
        let listed = |part: &u16| om::CompletedPart { part: (*part).into(), md5: vec![0; 16].into(), checksum: None };
        let reply = self.run(Command::CompleteUpload(CompleteUpload {
            address: self.buckets[bucket].address.clone(),
            key: name(key.as_bytes()),
            upload: id,
            parts: parts.keys().map(listed).collect(),
            checksum: None,
            expected_length: 0,
            conditions: Conditions::default(),
        }));
        let Op::KeyCommitted(committed) = reply else { panic!("{reply:?}") };
        let extents = parts.into_values().flatten().collect();
        self.buckets[bucket].set(&key, committed.version, Some(Object { format, extents }));
        Some(())
    }

    /// Creates a file or opens one, and syncs it a few times. Snapshots and backups may see it in between.
    pub(super) fn write_file(&mut self, bucket: usize) -> Option<()> {
        (self.buckets[bucket].kind != Kind::Versioned).then_some(())?;
        let (mode, (key, object)) = match self.any_file(bucket).filter(|_| !self.one_in(4)) {
            Some(file) => (OpenMode::Append, file),
            None => {
                let empty = Object { format: self.any_format(bucket), extents: Vec::new() };
                (OpenMode::Overwrite, (self.any_key().into(), empty))
            }
        };
        let (address, path) = (self.buckets[bucket].address.clone(), name(key.as_bytes()));
        let reply = self.run(Command::OpenFile(OpenFile {
            address: address.clone(),
            path: path.clone(),
            holder: "writer".into(),
            mode,
            metadata: self.metadata(bucket, &object),
            require_parent: false,
            call_id: 0,
        }));
        let Op::FileOpened(opened) = reply else { panic!("{reply:?}") };
        let (lease, mut mergeable) = (self.fixture.sequence, opened.last_block_lengths.len());
        self.buckets[bucket].set(&key, String::new(), Some(object));
        for _ in 0..=self.below(2) {
            mergeable = self.sync(bucket, &key, lease, mergeable).unwrap_or(mergeable);
            self.check();
            match self.below(6) {
                0 => self.snapshot(bucket),
                1 => self.change_pins(),
                _ => None,
            };
        }
        self.run(Command::RecoverLease { address, path });
        Some(())
    }

    /// Truncates an open file, or appends to it in place of up to `mergeable` blocks. Returns the number of new ones.
    fn sync(&mut self, bucket: usize, key: &str, lease: u64, mergeable: usize) -> Option<usize> {
        let mut object = self.buckets[bucket].get(key)?.clone();
        let (own, count) = (self.whole(bucket, key), object.extents.len());
        let (case, kept, written) = match (self.below(4), own) {
            (0, Some(own)) => {
                let source = Source { range: 0..1 + self.below(count), ..own };
                ("truncate", None, self.write_around(bucket, object.format, Some(source)))
            }
            (1, Some(own)) if mergeable != 0 => {
                let kept = count - 1 - self.below(mergeable.min(3));
                let source = self.one_in(2).then_some(Source { range: kept..count, ..own });
                let new = if source.is_some() { 1 } else { count - kept + 1 };
                ("copy in place of the last blocks", Some(kept), self.write(bucket, object.format, source, (0, new)))
            }
            _ => {
                let source = self.any_source(Some(object.format)).filter(|_| count < BLOCKS_MAX && !self.one_in(4));
                ("copy in a sync", Some(count), self.write_around(bucket, object.format, source))
            }
        };
        let sync = SyncFile {
            holder: client(0),
            address: self.buckets[bucket].address.clone(),
            lease,
            offset: object.offset(kept.unwrap_or(0)),
            length: written.object.stored_length(),
            segments: written.object.segments(),
            data: written.data(),
            close: false,
            replace_content: kept.is_none(),
            replaced_blocks: kept.map_or(0, |kept| count - kept),
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        };
        self.commit_written(case, &written, Command::SyncFile(sync))?;
        object.extents.truncate(kept.unwrap_or(0));
        object.extents.extend(&written.object.extents);
        self.buckets[bucket].set(key, String::new(), Some(object));
        Some(written.object.extents.len())
    }

    /// Appends other files to a file, often after making them copies of it.
    pub(super) fn concat(&mut self, bucket: usize) -> Option<()> {
        let (target, mut object) = self.any_file(bucket)?;
        let has_copies = self.one_in(3);
        let others = KEYS.into_iter().filter(|key| *key != target);
        let others = Vec::from_iter(others.filter(|key| has_copies || self.buckets[bucket].get(key).is_some()));
        let mut keys = Vec::from_iter((0..=self.below(2)).filter_map(|_| self.pick(&others).copied()));
        keys.dedup();
        for key in keys.iter().filter(|_| has_copies) {
            let written = self.write(bucket, object.format, Some(self.whole(bucket, &target)?), (0, 0));
            self.put_written("copy to a key", key, written)?;
        }
        let files = keys.iter().map(|key| self.buckets[bucket].get(key).cloned()).collect::<Option<Vec<_>>>()?;
        files.first()?;
        self.fixture.apply(0);
        let generation = |key: &&str| (name(key.as_bytes()), self.generation(bucket, key));
        let sources = keys.iter().map(generation).collect();
        let address = self.buckets[bucket].address.clone();
        let wrapped = ConcatKeys { target: Bytes::new(), segments: files.iter().flat_map(Object::segments).collect() };
        let concat = ConcatFiles { address, target: name(target.as_bytes()), sources, id: 0, keys: Some(wrapped) };
        let reply = self.run(Command::ConcatFiles(concat));
        let Op::ConcatResult(om::ConcatResult { is_done, .. }) = reply else { panic!("{reply:?}") };
        let fits = |file: &Object| file.format == object.format || file.extents.is_empty();
        let (is_possible, shares) = (files.iter().all(fits), migrate::shares_copies(self.fixture.layout));
        // Before the upgrade, encryption or a snapshot prevents it too.
        assert!(is_done == is_possible || !is_done && !shares, "concat of {object:?} and {files:?}");
        is_done.then_some(())?;
        let moved = files.iter().flat_map(|file| &file.extents);
        object
            .extents
            .extend(moved.map(|extent| if shares { Extent { charge: self.number(), ..*extent } } else { *extent }));
        keys.iter().for_each(|key| self.buckets[bucket].set(key, String::new(), None));
        self.cover("concat of encrypted files", object.format.is_encrypted);
        self.buckets[bucket].set(&target, String::new(), Some(object));
        self.cover(if has_copies { "concat of a file and its copy" } else { "concat" }, true);
        Some(())
    }
}
