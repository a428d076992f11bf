//! A test fixture for one bucket, which counts the rows and bytes that its commands and queries use.

use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{ContainerId, GrantId};
use ozone_common::replication::Replication;
use ozone_encryption::stored_length;
use ozone_kvstore::{Direction, Read, Result, Rows, Store, Table};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};
use prost::Message;

use super::access::{self, Extent};
use super::command::*;
use super::queries::read::{self, KeyDetails};
use super::snapshots::diff;
use super::test_support::{CoreFixture, Outcome, SETTINGS, address, bucket, client, name, put, whole_key};
use super::{CoreError, DirectoryCache, NamespaceView, execute, invariants};
use crate::core::command::Intent;
use crate::prepare::operations::required_access;
use crate::tables::grant::GrantRange;
use crate::tables::key::{EncryptionRow, MetaRow};
use crate::tables::upload::UploadId;
use crate::tables::version::VersionId;
use crate::tables::{deleted, snapshot};

/// The work of some commands and queries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    /// Point reads, scans and the rows that scans return.
    pub rows: usize,
    /// The bytes of the rows that were read or written.
    pub bytes: usize,
}

/// Accumulates a [`Cost`].
#[derive(Default)]
pub(super) struct Meter {
    rows: AtomicUsize,
    bytes: AtomicUsize,
}

impl Meter {
    fn add(&self, rows: usize, bytes: usize) {
        self.rows.fetch_add(rows, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the cost since the last call.
    pub fn take(&self) -> Cost {
        Cost { rows: self.rows.swap(0, Relaxed), bytes: self.bytes.swap(0, Relaxed) }
    }
}

/// Adds all reads to a meter.
pub(super) struct ReadCounter<'a>(pub &'a dyn Read, pub &'a Meter);

impl Read for ReadCounter<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.0.get(table, key)?;
        self.1.add(1, key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.1.add(1, 0);
        let rows = self.0.scan(table, start, end, direction)?;
        Ok(Box::new(rows.inspect(|row| self.1.add(1, row.as_ref().map_or(0, |(key, value)| key.len() + value.len())))))
    }
}

/// A multipart upload in progress.
pub(super) struct Upload {
    pub key: String,
    pub id: UploadId,
    is_encrypted: bool,
}

pub(super) struct MeteredBucket {
    pub fixture: CoreFixture,
    pub address: Address,
    pub meter: Meter,
    pub cache: DirectoryCache,
    containers: u64,
}

pub(super) fn admin() -> Caller {
    Caller { admin: true, ..Caller::default() }
}

impl MeteredBucket {
    pub fn new(layout: Layout) -> Self {
        let mut fixture = CoreFixture::new(1);
        // Keep the encoded length of sequence numbers the same throughout a test.
        fixture.sequence = 1 << 20;
        let address = address(&("vol".into(), "bucket".into()));
        let mut this =
            Self { fixture, address, meter: Meter::default(), cache: DirectoryCache::default(), containers: 0 };
        this.run(Command::CreateBucket(bucket(this.address.clone(), "o", layout)));
        this
    }

    /// Executes and applies a command.
    pub fn try_run(&mut self, command: Command) -> Outcome {
        let fixture = &mut self.fixture;
        fixture.sequence += 1;
        let stamp = fixture.stamp();
        let mut effects = self.read(|view, _| execute(&SETTINGS, view, stamp, command).unwrap());
        crate::migrate::test_support::write_as(self.fixture.layout, &mut effects.rows);
        self.meter.add(0, effects.rows.size());
        self.fixture.store.write(&effects.rows).unwrap();
        effects.reply.map(|reply| om::OmResponse::decode(reply).unwrap().op.unwrap()).map_err(|error| error.code)
    }

    #[track_caller]
    pub fn run(&mut self, command: Command) -> Op {
        self.try_run(command).unwrap()
    }

    pub fn read<T>(&self, query: impl FnOnce(&NamespaceView<'_>, &Address) -> T) -> T {
        query(&NamespaceView::cached(&ReadCounter(&self.fixture.store, &self.meter), &self.cache), &self.address)
    }

    pub fn count(&self, table: Table) -> usize {
        self.fixture.store.scan_prefix(table, &[], Bound::Unbounded).unwrap().count()
    }

    #[track_caller]
    pub fn check_invariants(&self) {
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
    }

    pub fn set_versioning(&mut self, versioning: Versioning) {
        let change = BucketChange { versioning: Some(versioning), ..BucketChange::default() };
        self.run(Command::UpdateBucket { address: self.address.clone(), caller: admin(), change });
    }

    /// Writes an empty key, and returns its version ID.
    pub fn put(&mut self, key: &str) -> String {
        match self.run(Command::CommitKey(put(self.address.clone(), key.as_bytes(), "o", ""))) {
            Op::KeyCommitted(committed) => committed.version,
            other => panic!("{other:?}"),
        }
    }

    /// Writes a key that shares all blocks of `from`.
    pub fn copy(&mut self, from: &str, to: &str) {
        let (length, shared) = whole_key(&self.fixture.store, self.address.clone(), name(from.as_bytes())).unwrap();
        let data = Data::Blocks { blocks: Vec::new(), grants: Vec::new(), shared: Some(shared) };
        self.run(Command::CommitKey(CommitKey { length, data, ..put(self.address.clone(), to.as_bytes(), "o", "") }));
    }

    /// Deletes a key or, unless `version` is empty, one of its versions.
    pub fn delete(&mut self, key: &str, version: &str) {
        self.run(Command::DeleteKey(DeleteKey {
            address: self.address.clone(),
            key: name(key.as_bytes()),
            version: VersionId::parse(version),
            conditions: Conditions::default(),
            must_exist: true,
            bypass: false,
        }));
    }

    pub fn rename(&mut self, from: &str, to: &str) {
        let (from, to) = (name(from.as_bytes()), name(to.as_bytes()));
        self.run(Command::Rename(Rename::unconditional(self.address.clone(), from, to, true)));
    }

    pub fn snapshot(&mut self, name: &str) {
        self.run(Command::CreateSnapshot { address: self.address.clone(), caller: admin(), name: name.into() });
    }

    pub fn delete_snapshot(&mut self, name: &str) {
        self.run(Command::DeleteSnapshot { address: self.address.clone(), caller: admin(), name: name.into() });
    }

    /// Does all queued work for deleted directories, snapshots and parts.
    pub fn reclaim(&mut self) {
        let limit = 16;
        for (queue, command) in [
            (deleted::DIRECTORIES, Command::ReclaimDirectory { limit }),
            (snapshot::DELETED, Command::ReclaimSnapshot { limit }),
            (deleted::PARTS, Command::ReclaimParts { limit }),
        ] {
            while self.fixture.store.scan_prefix(queue, &[], Bound::Unbounded).unwrap().next().is_some() {
                self.run(command.clone());
            }
        }
    }

    /// Returns a new block and its grant.
    pub fn block(&mut self, length: u64) -> (Block, GrantId) {
        self.containers += 1;
        let container = (1 << 12) + self.containers;
        self.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication: Replication::THREE,
            max_block_length: 256 << 20,
            ranges: vec![GrantRange { container, first_local: 1, count: 1, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 600_000,
            min_replicas: 1,
            allowance: u64::MAX,
        }));
        let id = ContainerId::new(container).unwrap().block(1).unwrap().get();
        (Block { id, epoch: 1, length, crc32c: 0 }, GrantId(self.fixture.sequence))
    }

    /// Appends a block to a closed key, and returns the block.
    pub fn append(&mut self, key: &str, length: u64) -> Block {
        self.try_append(key, length).unwrap()
    }

    pub fn try_append(&mut self, key: &str, length: u64) -> std::result::Result<Block, ErrorCode> {
        let (block, grant) = self.block(length);
        let data = Data::Blocks { blocks: vec![block], grants: vec![grant], shared: None };
        let empty = put(self.address.clone(), key.as_bytes(), "o", "");
        self.try_run(Command::CommitKey(CommitKey { intent: Intent::Append { checksum: None }, length, data, ..empty }))
            .map(|_| block)
    }

    /// Opens a file, and returns its lease.
    pub fn open(&mut self, path: &str, mode: OpenMode) -> u64 {
        self.run(Command::OpenFile(OpenFile {
            address: self.address.clone(),
            path: name(path.as_bytes()),
            holder: "writer".into(),
            mode,
            metadata: ObjectMetadata::default(),
            require_parent: false,
            call_id: 0,
        }));
        self.fixture.sequence
    }

    /// Writes a block at `offset` of an open file in place of its last `replaced_blocks`, and returns the block.
    pub fn sync(&mut self, lease: u64, offset: u64, length: u64, replaced_blocks: usize) -> Block {
        let (block, grant) = self.block(length);
        self.run(Command::SyncFile(SyncFile {
            holder: client(0),
            address: self.address.clone(),
            lease,
            offset,
            length,
            segments: Vec::new(),
            data: Data::Blocks { blocks: vec![block], grants: vec![grant], shared: None },
            close: false,
            replace_content: false,
            replaced_blocks,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        }));
        block
    }

    pub fn initiate(&mut self, key: &str, is_encrypted: bool) -> Upload {
        let meta = is_encrypted.then(|| MetaRow { encryption: Some(EncryptionRow::default()), ..MetaRow::default() });
        self.run(Command::InitiateUpload(InitiateUpload {
            address: self.address.clone(),
            key: name(key.as_bytes()),
            owner: "o".into(),
            metadata: ObjectMetadata { meta, ..ObjectMetadata::default() },
            random: 1,
        }));
        Upload { key: key.into(), id: UploadId::new(self.fixture.sequence, 1), is_encrypted }
    }

    /// Uploads a part whose salt is its number, and returns its block. An empty part has none.
    pub fn upload_part(&mut self, upload: &Upload, part: u16, length: u64) -> Option<Block> {
        let stored = if upload.is_encrypted && length != 0 { stored_length(length) } else { length };
        let (block, grant) = (length != 0).then(|| self.block(stored)).unzip();
        let salt = if upload.is_encrypted { u128::from(part).to_be_bytes().to_vec().into() } else { Bytes::new() };
        self.run(Command::CommitPart(CommitPart {
            shared: None,
            holder: client(0),
            address: self.address.clone(),
            key: name(upload.key.as_bytes()),
            upload: upload.id,
            part,
            length: stored,
            md5: vec![0; 16].into(),
            checksum: None,
            salt,
            overhead: stored - length,
            blocks: Vec::from_iter(block),
            grants: Vec::from_iter(grant),
        }));
        block
    }

    pub fn complete(&mut self, upload: &Upload, parts: impl IntoIterator<Item = u16>) -> Outcome {
        let listed = |part: u16| om::CompletedPart { part: part.into(), md5: vec![0; 16].into(), checksum: None };
        self.try_run(Command::CompleteUpload(CompleteUpload {
            address: self.address.clone(),
            key: name(upload.key.as_bytes()),
            upload: upload.id,
            parts: parts.into_iter().map(listed).collect(),
            checksum: None,
            expected_length: 0,
            conditions: Conditions::default(),
        }))
    }

    pub fn lookup(&self, key: &str, request: &om::LookupKey) -> KeyDetails {
        let key = name(key.as_bytes());
        let version = VersionId::parse(&request.version);
        self.read(|view, address| {
            let found =
                read::find_key(view, address, &key, read::KeySelector { version, ..Default::default() }).unwrap();
            read::describe_range(view, &key, &found, request, usize::MAX).unwrap().unwrap()
        })
    }

    /// Returns a page of a diff, after the permission check that the service makes.
    pub fn diff(
        &self,
        caller: &Caller,
        request: &om::DiffSnapshots,
    ) -> std::result::Result<om::SnapshotDiff, ErrorCode> {
        let bucket = Some(om::BucketAddress { volume: "vol".into(), bucket: "bucket".into() });
        let op = om_request::Op::DiffSnapshots(om::DiffSnapshots { bucket, ..request.clone() });
        let page = self.read(|view, address| -> std::result::Result<_, CoreError> {
            let mut found = None;
            for required in required_access(&op)? {
                found = access::check(view, &SETTINGS, caller, &required, Extent::Whole)?;
            }
            diff::page(view, address, request, found.as_ref())
        });
        page.map_err(|error| ozone_common::Error::from(error).code)
    }
}
