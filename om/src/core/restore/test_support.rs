//! A bucket that runs restores as the leader's loop does, and reads back what clients would see.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, GrantId};
use ozone_common::limits::{PART_LENGTH_MIN, PATH_PART_LENGTH_MAX};
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Table};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::request::Request;
use super::{plan, record};
use crate::background::key_purge;
use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::queries::read::{self, FoundKey};
use crate::core::queries::walk::Walk;
use crate::core::test_support::{CoreFixture, Outcome, SETTINGS, address, bucket, client, directory, name, put};
use crate::core::{find_bucket, invariants};
use crate::prepare::convert;
use crate::tables::bucket::BucketRow;
use crate::tables::grant::GrantRange;
use crate::tables::key::{ChecksumRow, Content, Identity, KeyRow, MetaRow, Metadata, Pair};
use crate::tables::past::PropertiesRow;
use crate::tables::upload::UploadId;
use crate::tables::{deleted, snapshot, usage, value};

pub const BLOCK_LENGTH: u64 = PART_LENGTH_MIN;

/// What a client sees of a key or directory.
#[derive(Clone, PartialEq, Debug)]
pub struct Seen {
    /// The inline value, and the contents of the blocks.
    pub text: String,
    pub blocks: Vec<u64>,
    pub metadata: KeyRow,
}

pub type Contents = BTreeMap<String, Seen>;

pub struct Bucket {
    pub fixture: CoreFixture,
    /// The bucket that the methods use.
    pub address: Address,
    /// The contents of each granted block, as the ID of the first block that had them.
    blocks: BTreeMap<u64, u64>,
    purged: BTreeSet<u64>,
}

pub fn at() -> Address {
    address(&("vol".into(), "data".into()))
}

/// Returns the address of a second bucket, in another volume.
pub fn second() -> Address {
    address(&("far".into(), "second".into()))
}

pub fn admin() -> Caller {
    Caller { user: "alice".into(), admin: true, ..Caller::default() }
}

/// Returns the bytes of a test's path, in which `~` stands for a byte that is not UTF-8 and `*` for the longest name.
pub fn encode(path: &str) -> Vec<u8> {
    let path = path.replace('*', &"*".repeat(PATH_PART_LENGTH_MAX));
    path.bytes().map(|byte| if byte == b'~' { 0xff } else { byte }).collect()
}

/// Reverses [`encode`].
pub fn decode(path: &[u8]) -> String {
    let path = String::from_iter(path.iter().map(|byte| if *byte == 0xff { '~' } else { char::from(*byte) }));
    path.replace(&"*".repeat(PATH_PART_LENGTH_MAX), "*")
}

pub fn path(path: &str) -> om::RestorePath {
    om::RestorePath { path: encode(path).into(), ..Default::default() }
}

pub fn from(snapshot: &str, paths: impl Into<Vec<om::RestorePath>>) -> om::StartRestore {
    om::StartRestore { snapshot: snapshot.into(), paths: paths.into(), ..Default::default() }
}

fn open(address: Address, path: &str, mode: OpenMode) -> Command {
    let (path, holder, metadata) = (name(&encode(path)), "writer".into(), ObjectMetadata::default());
    Command::OpenFile(OpenFile { address, path, holder, mode, metadata, require_parent: false, call_id: 0 })
}

/// Returns a change of nothing. The path `/` is the bucket's root.
fn no_attributes(address: Address, path: &str) -> SetAttributes {
    SetAttributes {
        address,
        path: (path != "/").then(|| name(&encode(path))),
        mode: None,
        owner: None,
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    }
}

impl Bucket {
    pub fn new(seed: u64, layout: Layout) -> Self {
        let mut this =
            Self { fixture: CoreFixture::new(seed), address: at(), blocks: BTreeMap::new(), purged: BTreeSet::new() };
        this.run(Command::CreateBucket(bucket(at(), "alice", layout))).unwrap();
        this
    }

    /// Creates the [`second`] bucket, and switches to it.
    pub fn add_second(&mut self, layout: Layout) -> &mut Self {
        self.run(Command::CreateBucket(bucket(second(), "carol", layout))).unwrap();
        self.switch(second())
    }

    pub fn switch(&mut self, address: Address) -> &mut Self {
        self.address = address;
        self
    }

    pub fn run(&mut self, command: Command) -> Outcome {
        self.fixture.now_ms += 1;
        let outcome = self.fixture.run(command);
        self.fixture.apply(0);
        outcome
    }

    pub fn row(&self) -> BucketRow {
        find_bucket(&self.fixture.store, &self.address).unwrap()
    }

    pub fn update(&mut self, change: BucketChange) {
        self.run(Command::UpdateBucket { address: self.address.clone(), caller: admin(), change }).unwrap();
    }

    pub fn find(&self, key: &str) -> Option<KeyRow> {
        let found = crate::core::directories::path::find(&self.fixture.view(), &self.row(), &encode(key), None);
        Some(found.ok()??.row)
    }

    /// Returns new blocks, which have new contents unless they are `copies` of others.
    fn write(&mut self, replication: Replication, count: usize, copies: &[u64]) -> (Vec<Block>, Vec<GrantId>) {
        let container = self.blocks.len() as u64 + 1;
        let ranges = vec![GrantRange { container, first_local: 1, count: count as u32, epoch: 1, epoch_increase: 0 }];
        let (holder, max_block_length) = (client(0), BLOCK_LENGTH);
        let acquire = AcquireGrant {
            holder,
            replication,
            max_block_length,
            ranges,
            ttl_ms: 1,
            min_replicas: 1,
            allowance: u64::MAX,
        };
        self.run(Command::AcquireGrant(acquire)).unwrap();
        let ids = Vec::from_iter((1..=count as u64).map(|local| container << 24 | local));
        self.blocks.extend(ids.iter().enumerate().map(|(index, id)| (*id, *copies.get(index).unwrap_or(id))));
        let blocks = ids.into_iter().map(|id| Block { id, epoch: 1, length: BLOCK_LENGTH, crc32c: 0 }).collect();
        (blocks, vec![GrantId(self.fixture.sequence)])
    }

    fn commit(&mut self, command: Command, grants: &[GrantId]) -> Outcome {
        let outcome = self.run(command);
        self.run(Command::ReleaseGrant { holder: client(0), grant: grants[0] }).ok();
        outcome
    }

    fn put_blocks(&mut self, key: &str, count: usize, append: bool) -> Outcome {
        let replication = self.find(key).filter(|_| append).map_or(Replication::THREE, |row| row.replication());
        let (blocks, grants) = self.write(replication, count, &[]);
        let empty = put(self.address.clone(), &encode(key), "alice", "");
        let intent = if append { Intent::Append { checksum: None } } else { empty.intent };
        let (data, length) =
            (Data::Blocks { blocks, grants: grants.clone(), shared: None }, count as u64 * BLOCK_LENGTH);
        self.commit(Command::CommitKey(CommitKey { data, length, intent, ..empty }), &grants)
    }

    fn upload(&mut self, key: &str) -> Outcome {
        let (address, key, metadata) = (self.address.clone(), name(&encode(key)), ObjectMetadata::default());
        let initiate = InitiateUpload { address, key: key.clone(), owner: "alice".into(), metadata, random: 7 };
        let Op::UploadInitiated(reply) = self.run(Command::InitiateUpload(initiate))? else { panic!("no upload") };
        let (upload, md5) = (UploadId::parse(&reply.upload).unwrap(), bytes::Bytes::from(vec![7; 16]));
        for part in [1, 3] {
            let (blocks, grants) = self.write(Replication::THREE, 1, &[]);
            let commit = CommitPart {
                shared: None,
                holder: client(0),
                address: self.address.clone(),
                key: key.clone(),
                upload,
                part,
                length: BLOCK_LENGTH,
                md5: md5.clone(),
                checksum: None,
                salt: Default::default(),
                overhead: 0,
                blocks,
                grants: grants.clone(),
            };
            self.commit(Command::CommitPart(commit), &grants).unwrap();
        }
        let parts = [1, 3].map(|part| om::CompletedPart { part, md5: md5.clone(), checksum: None }).into();
        let (checksum, expected_length, conditions) = Default::default();
        let complete = CompleteUpload {
            address: self.address.clone(),
            key: key.clone(),
            upload,
            parts,
            checksum,
            expected_length,
            conditions,
        };
        let outcome = self.run(Command::CompleteUpload(complete));
        if outcome.is_err() {
            self.run(Command::AbortUpload { address: self.address.clone(), key, upload }).unwrap();
        }
        outcome
    }

    fn convert(&mut self, key: &str) -> Outcome {
        let row = self.find(key).filter(|row| !row.content.slices.is_empty()).ok_or(ErrorCode::KeyNotFound)?;
        let replication = if row.replication() == Replication::ONE { Replication::THREE } else { Replication::ONE };
        let copies = self.see(key, &row).blocks;
        let (blocks, grants) = self.write(replication, copies.len(), &copies);
        let (holder, key, generation) = (client(0), name(&encode(key)), row.client_generation());
        let rewrite = RewriteKey {
            holder,
            address: self.address.clone(),
            key,
            generation,
            replication,
            blocks,
            grants: grants.clone(),
        };
        self.commit(Command::RewriteKey(rewrite), &grants)
    }

    /// Appends a block to a file, and replaces its last block by a copy, as a writer does that merges small blocks.
    fn merge(&mut self, key: &str) -> Outcome {
        self.find(key).filter(|row| !row.content.slices.is_empty()).ok_or(ErrorCode::KeyNotFound)?;
        self.run(open(self.address.clone(), key, OpenMode::Append))?;
        let last = self.see(key, &self.find(key).unwrap()).blocks.pop().unwrap();
        self.sync(key, &[last], true)
    }

    /// Appends a block to an open file, after replacing its last blocks by `copies`.
    fn sync(&mut self, key: &str, copies: &[u64], close: bool) -> Outcome {
        let (row, replaced) = (self.find(key).unwrap(), copies.len() as u64);
        let (blocks, grants) = self.write(row.replication(), copies.len() + 1, copies);
        let sync = SyncFile {
            holder: client(0),
            address: self.address.clone(),
            lease: row.identity.lease,
            offset: row.content.length - replaced * BLOCK_LENGTH,
            length: (replaced + 1) * BLOCK_LENGTH,
            segments: Vec::new(),
            data: Data::Blocks { blocks, grants: grants.clone(), shared: None },
            close,
            replace_content: false,
            replaced_blocks: copies.len() as _,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        };
        Ok(self.commit(Command::SyncFile(sync), &grants).unwrap())
    }

    /// Runs a step such as `put PATH TEXT` or `snap NAME`.
    pub fn step(&mut self, step: &str) -> Outcome {
        let (address, caller) = (self.address.clone(), admin());
        let key = |path: &str| name(&encode(path));
        let command = match step.split_whitespace().collect::<Vec<_>>()[..] {
            ["put", path] => Command::CommitKey(put(address, &encode(path), "alice", "")),
            ["put", path, text] => Command::CommitKey(put(address, &encode(path), "bob", text.to_owned())),
            [verb @ ("write" | "append"), path, count] => {
                return self.put_blocks(path, count.parse().unwrap(), verb == "append");
            }
            ["upload", path] => return self.upload(path),
            ["convert", path] => return self.convert(path),
            ["mkdir", path] => directory(address, &encode(path)),
            ["mv", from, to] => Command::Rename(Rename::unconditional(address, key(from), key(to), true)),
            ["del", path] => crate::core::test_support::delete(address, &encode(path)),
            [verb @ ("rm" | "trash"), path] => {
                let (recursive, to_trash) = (self.row().layout() == Layout::FileSystemOptimized, verb == "trash");
                Command::DeletePath { address, path: key(path), recursive, to_trash, condition: None }
            }
            ["erase", path] => {
                let version = Some(VersionId::of(&self.find(path).ok_or(ErrorCode::KeyNotFound)?));
                let (key, conditions) = (key(path), Conditions::default());
                Command::DeleteKey(DeleteKey { address, key, version, conditions, must_exist: true, bypass: false })
            }
            ["tag", path, value] => {
                let change = MetaChange::Tags(vec![Pair { name: "t".into(), value: value.into() }]);
                Command::SetMeta(SetMeta { address, key: key(path), version: None, if_generation: 0, change })
            }
            ["chmod", path, mode] => Command::SetAttributes(SetAttributes {
                mode: Some(u32::from_str_radix(mode, 8).unwrap()),
                group: Some(format!("group{mode}")),
                ..no_attributes(address, path)
            }),
            ["chown", path, owner] => {
                let extended = vec![(format!("user.{owner}"), owner.to_owned().into())];
                Command::SetAttributes(SetAttributes {
                    owner: Some(owner.into()),
                    extended,
                    ..no_attributes(address, path)
                })
            }
            ["touch", path, ms] => {
                let (modified_ms, accessed_ms) = (ms.parse().ok(), ms.parse().ok().map(|ms: u64| ms + 1));
                Command::SetAttributes(SetAttributes { modified_ms, accessed_ms, ..no_attributes(address, path) })
            }
            ["acl", path, user] => {
                let change = AclChange::Set(vec![format!("user:{user}:r").parse().unwrap()]);
                Command::ChangeAcl { object: AclTarget::Key(address, key(path), None), change }
            }
            ["object", path, value] => {
                let mut commit = put(address, &encode(path), "bob", value.to_owned());
                let pairs = |name: &str| vec![Pair { name: name.into(), value: value.into() }];
                let meta = MetaRow { headers: pairs("expires"), user: pairs("u"), ..MetaRow::default() };
                let metadata = ObjectMetadata {
                    etag_md5: vec![value.len() as u8; 16].into(),
                    checksum: Some(ChecksumRow { algorithm: 1, value: vec![7; 4].into(), ..ChecksumRow::default() }),
                    content_type: 3,
                    meta: Some(MetaRow { s3_acl: Some(S3Acl::default()), ..meta }),
                    ..ObjectMetadata::default()
                };
                commit.intent = Intent::put("bob", metadata);
                Command::CommitKey(commit)
            }
            ["storage", path, value] => {
                let change = match value {
                    "cold" => StorageChange::Policy(om::StoragePolicy::Cold),
                    "ssd" => StorageChange::Policy(om::StoragePolicy::AllSsd),
                    "coded" => StorageChange::ErasureCoding(Some("EC/rs-3-2-1024k".parse().unwrap())),
                    replicas => StorageChange::Replicas(replicas.parse().unwrap()),
                };
                Command::SetStorage(SetStorage { address, path: (path != "/").then(|| key(path)), change })
            }
            ["quota", path, bytes] => Command::UpdateDirectory(UpdateDirectory {
                address,
                path: key(path),
                quota_bytes: bytes.parse().ok(),
                quota_names: None,
                snapshottable: Some(false),
            }),
            [verb @ ("sync" | "close"), path] => return self.sync(path, &[], verb == "close"),
            ["open", path] => open(address, path, OpenMode::Overwrite),
            ["merge", path] => return self.merge(path),
            ["concat", target, source] => {
                let sources = vec![(key(source), self.find(source).ok_or(ErrorCode::KeyNotFound)?.client_generation())];
                Command::ConcatFiles(ConcatFiles {
                    address,
                    target: key(target),
                    sources,
                    id: self.fixture.sequence,
                    keys: None,
                })
            }
            ["allow", path, quota] => {
                let (path, quota_names, snapshottable) = (key(path), quota.parse().ok(), Some(true));
                Command::UpdateDirectory(UpdateDirectory {
                    address,
                    path,
                    quota_bytes: None,
                    quota_names,
                    snapshottable,
                })
            }
            ["snap", name] => Command::CreateSnapshot { address, caller, name: name.into() },
            ["drop", name] => Command::DeleteSnapshot { address, caller, name: name.into() },
            _ => panic!("invalid step `{step}`"),
        };
        self.run(command)
    }

    /// Runs comma-separated steps, which must succeed.
    pub fn steps(&mut self, steps: &str) -> &mut Self {
        steps
            .split_terminator(',')
            .for_each(|step| drop(self.step(step).unwrap_or_else(|it| panic!("{step}: {it:?}"))));
        self
    }

    fn see(&self, path: &str, row: &KeyRow) -> Seen {
        let (view, bucket) = (self.fixture.view(), self.row());
        let inline = value::get(&view, BucketId(bucket.id), row).unwrap();
        let is_versioned = bucket.versioning() != Versioning::Off;
        let found = FoundKey { bucket, row: row.clone(), is_marker: false, in_snapshot: false };
        let blocks = read::describe_key(&view, &name(&encode(path)), &found, true).unwrap().blocks;
        let contents =
            |id: u64| if self.purged.contains(&id) { panic!("`{path}` has lost a block") } else { self.blocks[&id] };
        let meta = MetaRow { lock: None, replication_chosen: 0, ..row.metadata.meta.clone().unwrap_or_default() };
        let is_file = !row.is_directory();
        let metadata = KeyRow {
            identity: Identity { implicit: row.identity.implicit, ..Identity::default() },
            content: Content {
                restored_from: if is_file { row.etag_generation() } else { 0 },
                length: row.content.length,
                etag_md5: row.content.etag_md5.clone(),
                etag_parts: row.content.etag_parts,
                checksum: row.content.checksum.clone(),
                ..Content::default()
            },
            metadata: Metadata {
                modified_ms: if is_file && !is_versioned { row.metadata.modified_ms } else { 0 },
                meta: meta.unless_empty(),
                content_type: row.metadata.content_type,
                owner: row.metadata.owner.clone(),
                acl: row.metadata.acl.clone(),
                attributes: row.metadata.attributes.clone().filter(|it| *it != Default::default()),
                ..Metadata::default()
            },
            ..KeyRow::default()
        };
        let text = inline.map(|(bytes, _)| String::from_utf8(bytes.to_vec()).unwrap()).unwrap_or_default();
        Seen { text, blocks: blocks.into_iter().map(|(id, ..)| contents(id.get())).collect(), metadata }
    }

    pub fn contents(&self) -> Contents {
        let (view, bucket) = (self.fixture.view(), self.row());
        let mut walk = Walk::from(&view, &bucket, Bound::Unbounded, None).unwrap();
        let root = KeyRow {
            metadata: Metadata { attributes: bucket.root_attributes.clone(), ..Metadata::default() },
            ..KeyRow::default()
        };
        let mut contents = Contents::from([(String::new(), self.see("/", &root))]);
        while let Some((path, row)) = walk.next().unwrap() {
            let path = decode(&path);
            contents.insert(path.clone(), self.see(&path, &row));
        }
        contents
    }

    /// Like [`Self::contents`], but with the times and properties of directories, and the replication that each file
    /// has after its pending conversion.
    pub fn details(&self) -> Contents {
        let (view, bucket) = (self.fixture.view(), self.row());
        let mut contents = self.contents();
        for (path, Seen { metadata, .. }) in contents.iter_mut().skip(1) {
            let row = self.find(path).unwrap();
            if let Some(directory) = row.directory_id() {
                let id = BucketId(bucket.id);
                let used = usage::get(&view, id, directory).unwrap();
                metadata.metadata.properties = Some(PropertiesRow::read(&view, id, directory, &used).unwrap().into());
                metadata.metadata.modified_ms = row.metadata.modified_ms;
                metadata.metadata.entries_changed_ms =
                    stat::status(&view, &self.address, Some(&name(&encode(path)))).unwrap().modified_ms;
            } else if bucket.versioning() == Versioning::Off {
                metadata.content.replication = row.target().unwrap_or_else(|| row.replication()).number();
            }
        }
        contents
    }

    /// Returns each path, followed by `=` and its inline value if it has one.
    pub fn listing(&self) -> String {
        let entries = self.contents().into_iter().skip(1);
        let shown =
            entries.map(|(path, seen)| if seen.text.is_empty() { path } else { format!("{path}={}", seen.text) });
        shown.collect::<Vec<_>>().join(" ")
    }

    fn request(&self, wire: om::StartRestore) -> Result<Request, ozone_common::Error> {
        let other = wire.other_bucket.as_ref().map(|other| convert::address(other.bucket.clone()).unwrap());
        Ok(Request::new(self.address.clone(), other, wire)?
            .choose_snapshot(&self.fixture.view(), self.fixture.now_ms)?)
    }

    /// Returns the last page of a dry run, with the changes of all pages.
    pub fn plan(&self, wire: &om::StartRestore) -> Result<om::RestorePlan, ozone_common::Error> {
        let request = self.request(wire.clone())?;
        let mut all = om::RestorePlan::default();
        loop {
            let page = (all.next, 1 + self.fixture.random_below(5) as u32, self.fixture.sequence);
            let page = plan::dry_run(&self.fixture.view(), &SETTINGS, (&admin(), None), &request, page)?;
            all = om::RestorePlan { changes: [all.changes, page.changes].concat(), ..page };
            if all.next.is_empty() {
                return Ok(all);
            }
        }
    }

    pub fn start(&mut self, wire: &om::StartRestore) -> Result<u64, ErrorCode> {
        let request = self.request(wire.clone()).map_err(|error| error.code)?;
        let start = plan::start(&self.fixture.view(), &SETTINGS, (&admin(), None), request).unwrap();
        let Op::Restore(status) = self.run(Command::Restore(start))? else { panic!("no status") };
        Ok(status.id)
    }

    pub fn next_steps(&self, id: u64) -> Vec<RestoreCommand> {
        self.try_next_steps(id).unwrap()
    }

    pub fn try_next_steps(&self, id: u64) -> Result<Vec<RestoreCommand>, ozone_common::Error> {
        Ok(plan::next_steps(&self.fixture.view(), &SETTINGS, (BucketId(self.row().id), id), None)?)
    }

    pub fn status(&self, id: u64) -> om::RestoreStatus {
        let request = om::GetRestore { id, skipped_limit: 1000, ..Default::default() };
        record::get(&self.fixture.store, &admin(), &self.address, &request).unwrap()
    }

    pub fn finish(&mut self, id: u64) -> om::RestoreStatus {
        while self.status(id).is_active() {
            self.next_steps(id).into_iter().for_each(|step| drop(self.run(Command::Restore(step)).unwrap()));
        }
        self.status(id)
    }

    pub fn restore(&mut self, wire: &om::StartRestore) -> om::RestoreStatus {
        let id = self.start(wire).unwrap();
        let status = self.finish(id);
        self.settle();
        status
    }

    pub fn count(&self, table: Table) -> usize {
        self.fixture.store.scan_prefix(table, b"", Bound::Unbounded).unwrap().count()
    }

    /// Does all background work, and checks the invariants.
    pub fn settle(&mut self) {
        let limit = 100;
        while [snapshot::DELETED, deleted::DIRECTORIES, deleted::PARTS].into_iter().any(|table| self.count(table) != 0)
        {
            for work in [Command::ReclaimSnapshot { limit }, Command::ReclaimDirectory { limit }] {
                self.run(work).unwrap();
            }
            self.run(Command::ReclaimParts { limit }).unwrap();
        }
        self.fixture.now_ms += SETTINGS.read_token_ttl_ms;
        loop {
            let plan = key_purge::plan(&self.fixture.store, self.fixture.now_ms).unwrap();
            if plan.through == 0 {
                break;
            }
            for container in &plan.containers {
                for local in container.ranges.iter().flat_map(|range| range.first..range.first + range.count) {
                    assert!(self.purged.insert(container.container << 24 | u64::from(local)), "freed twice");
                }
            }
            self.run(Command::Purged { from: plan.from, through: plan.through }).unwrap();
        }
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
        let needed = invariants::needed_blocks(&self.fixture.store).unwrap();
        let unfreed = BTreeSet::from_iter(self.blocks.keys().copied().filter(|id| !self.purged.contains(id)));
        assert!(needed.is_subset(&unfreed), "a needed block was freed");
        // A snapshot of a file retains the parts that appends have added since.
        assert!(needed == unfreed || self.count(snapshot::NAMES) != 0, "a block has leaked");
    }
}
