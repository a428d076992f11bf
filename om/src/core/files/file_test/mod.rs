//! Compares open files with a simple model, in both bucket layouts. Several writers randomly open, append to, sync and
//! rename files, and lose their leases.

mod streams;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::checksum::crc32c;
use ozone_common::id::{BucketId, GrantId};
use ozone_common::replication::Replication;
use ozone_consensus::overlay::View;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op as Reply};

use super::file;
use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::metered_bucket::MeteredBucket;
use crate::core::queries::read;
use crate::core::test_support::{CoreFixture, ModelHistory, SETTINGS, address, bucket, client, name, put, seeds};
use crate::core::{NamespaceView, find_bucket, invariants};
use crate::tables::grant::GrantRange;

const HARD_LIMIT_MS: u64 = 200_000;
const PATHS: [&str; 5] = ["a", "b", "d/a", "d/b", "e/a"];

#[derive(Clone, Default, PartialEq, Debug)]
struct File {
    blocks: Vec<u64>,
    inline: Option<Bytes>,
    length: u64,
    lease: u64,
}

impl File {
    fn bytes(&self) -> Vec<u8> {
        self.inline.iter().flatten().copied().chain(self.blocks.iter().copied().flat_map(bytes_of)).collect()
    }
}

/// Returns the contents of a block.
fn bytes_of(block: u64) -> [u8; 7] {
    let [_, bytes @ ..] = block.to_be_bytes();
    bytes
}

#[derive(Clone, Default)]
struct Model {
    files: BTreeMap<String, File>,
    /// The writer that holds each lease. The OM keeps the leases in a deleted directory until it frees the directory.
    leases: BTreeMap<u64, usize>,
    renewed_ms: [u64; 2],
    snapshots: BTreeMap<String, BTreeMap<String, File>>,
    /// The unused blocks, as pairs of block ID and grant ID.
    unused_blocks: Vec<(u64, u64)>,
    granted: BTreeSet<u64>,
    /// Every lease ever issued, so that the test can send syncs for leases that have ended.
    all_leases: Vec<u64>,
}

impl Model {
    /// Removes the file at `path` and ends its lease, as a delete or an overwrite does.
    fn remove(&mut self, path: &str) -> Option<File> {
        let file = self.files.remove(path)?;
        self.leases.remove(&file.lease);
        Some(file)
    }

    fn close(&mut self, lease: u64) {
        self.leases.remove(&lease);
        self.files.values_mut().filter(|file| file.lease == lease).for_each(|file| file.lease = 0);
    }
}

struct Test {
    fixture: CoreFixture,
    model: Model,
    address: Address,
    has_directories: bool,
    container: u64,
    operation_counts: BTreeMap<(&'static str, bool), u32>,
}

fn holder(index: usize) -> String {
    format!("writer-{index}")
}

impl Test {
    fn new(seed: u64) -> Self {
        let mut fixture = CoreFixture::new(seed);
        let has_directories = seed.is_multiple_of(2);
        let layout = if has_directories { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let address = address(&("vol".into(), "buc".into()));
        fixture.run(Command::CreateBucket(bucket(address.clone(), "o", layout))).unwrap();
        Self {
            fixture,
            model: Model::default(),
            address,
            has_directories,
            container: 0,
            operation_counts: BTreeMap::new(),
        }
    }

    fn expect(&mut self, label: &'static str, command: Command, expected: Option<ErrorCode>) -> Option<Reply> {
        let described = format!("{command:?}");
        let outcome = self.fixture.run(command);
        assert_eq!(outcome.as_ref().err(), expected.as_ref(), "{described}");
        *self.operation_counts.entry((label, expected.is_none())).or_default() += 1;
        outcome.ok()
    }

    fn random_path(&self) -> String {
        PATHS[self.fixture.random_below(PATHS.len())].to_owned()
    }

    /// Takes one to three blocks of seven bytes each, acquiring a new grant if necessary.
    fn blocks(&mut self) -> (Vec<Block>, Vec<GrantId>) {
        let count = 1 + self.fixture.random_below(3);
        if self.model.unused_blocks.len() < count {
            self.container += 1;
            let container = self.container;
            let range = GrantRange { container, first_local: 0, count: 40, epoch: 1, epoch_increase: 0 };
            let acquire = AcquireGrant {
                holder: client(0),
                replication: Replication::THREE,
                max_block_length: 100,
                ranges: vec![range],
                ttl_ms: u64::MAX / 2,
                min_replicas: 2,
                allowance: u64::MAX,
            };
            let Ok(Reply::Grant(grant)) = self.fixture.run(Command::AcquireGrant(acquire)) else {
                panic!("failed to acquire a grant")
            };
            self.model.unused_blocks = (0..40).map(|local_id| (container << 24 | local_id, grant.id)).collect();
            self.model.granted.extend(self.model.unused_blocks.iter().map(|(block, _)| *block));
        }
        let used: Vec<(u64, u64)> = self.model.unused_blocks.drain(..count).collect();
        let blocks =
            used.iter().map(|(id, _)| Block { id: *id, epoch: 1, length: 7, crc32c: crc32c(&bytes_of(*id)) }).collect();
        (blocks, vec![GrantId(used[0].1)])
    }

    fn open(&mut self) {
        let (path, writer) = (self.random_path(), self.fixture.random_below(2));
        let mode = [OpenMode::Create, OpenMode::Overwrite, OpenMode::Append][self.fixture.random_below(3)];
        let existing = self.model.files.get(&path).cloned();
        let is_lease_free =
            existing.as_ref().and_then(|file| self.model.leases.get(&file.lease)).is_none_or(|holder| {
                *holder != writer
                    && self.model.renewed_ms[*holder] + SETTINGS.lease_soft_limit_ms <= self.fixture.now_ms
            });
        let expected = match (mode, &existing) {
            (OpenMode::Create | OpenMode::Append, Some(_)) if !is_lease_free => Some(ErrorCode::LeaseHeld),
            (OpenMode::Create, Some(_)) => Some(ErrorCode::KeyAlreadyExists),
            (OpenMode::Append, None) => Some(ErrorCode::KeyNotFound),
            _ => None,
        };
        let open = OpenFile {
            call_id: 0,
            address: self.address.clone(),
            path: name(path.as_bytes()),
            holder: holder(writer),
            mode,
            metadata: ObjectMetadata::default(),
            require_parent: false,
        };
        let Some(reply) = self.expect("open", Command::OpenFile(open), expected) else { return };
        let Reply::FileOpened(opened) = reply else { panic!("{reply:?}") };
        let lease = self.fixture.sequence;
        let file = self.model.remove(&path).filter(|_| mode == OpenMode::Append).unwrap_or_default();
        assert_eq!(opened.last_block_lengths, vec![7; file.blocks.len()]);
        assert_eq!(opened.inline, file.inline.clone().unwrap_or_default());
        assert_eq!(opened.info.unwrap().length, file.length);
        self.model.files.insert(path, File { lease, ..file });
        self.model.leases.insert(lease, writer);
        self.model.renewed_ms[writer] = self.fixture.now_ms;
        self.model.all_leases.push(lease);
    }

    fn sync(&mut self) {
        let Some(lease) =
            self.model.all_leases.get(self.fixture.random_below(self.model.all_leases.len().max(1))).copied()
        else {
            return;
        };
        let close = self.fixture.one_in(3);
        let (path, file) = match self.model.files.iter().find(|(_, file)| file.lease == lease) {
            Some((path, file)) => (path.clone(), file.clone()),
            None => {
                let sync = self.sync_command(lease, 0, 0, Data::Inline(Bytes::new()), true, false);
                // The file was closed, or its directory was deleted.
                let outcome = self.fixture.run(sync);
                assert!(matches!(outcome, Err(ErrorCode::LeaseEnded | ErrorCode::KeyNotFound)), "{outcome:?}");
                return;
            }
        };
        let request_replace = self.fixture.one_in(5);
        let replace_content = request_replace || file.length == 0 || file.inline.is_some();
        let replaced_blocks = if replace_content { 0 } else { self.fixture.random_below(3).min(file.blocks.len()) };
        let end = if replace_content { 0 } else { file.length - 7 * replaced_blocks as u64 };
        let mut updated = file.clone();
        let (offset, is_wrong_offset) = if self.fixture.one_in(6) { (end + 1, true) } else { (end, false) };
        let sync = if self.fixture.one_in(3) {
            let bytes = Bytes::from(vec![3; 1 + self.fixture.random_below(9)]);
            let length = bytes.len() as u64;
            updated = File { inline: Some(bytes.clone()), length, lease, ..File::default() };
            self.sync_command(lease, offset, length, Data::Inline(bytes), close, request_replace)
        } else if self.fixture.one_in(4) {
            self.sync_command(
                lease,
                77,
                0,
                Data::Blocks { blocks: Vec::new(), grants: Vec::new(), shared: None },
                close,
                false,
            )
        } else {
            let (blocks, grants) = self.blocks();
            if replace_content {
                updated = File { lease, ..File::default() };
            }
            updated.blocks.truncate(updated.blocks.len() - replaced_blocks);
            updated.length -= 7 * replaced_blocks as u64;
            updated.blocks.extend(blocks.iter().map(|block| block.id));
            updated.length += 7 * blocks.len() as u64;
            let sync = self.sync_command(
                lease,
                offset,
                7 * blocks.len() as u64,
                Data::Blocks { blocks, grants, shared: None },
                close,
                request_replace,
            );
            let Command::SyncFile(sync) = sync else { unreachable!() };
            Command::SyncFile(SyncFile { replaced_blocks, ..sync })
        };
        let Command::SyncFile(request) = &sync else { unreachable!() };
        let inline = matches!(request.data, Data::Inline(_));
        let is_invalid = request.length != 0 && is_wrong_offset || inline && (!close || !replace_content);
        let shortens_file = !replace_content && updated.length < file.length;
        let expected_error = (is_invalid || shortens_file).then_some(ErrorCode::InvalidArgument);
        if expected_error.is_some()
            && let Data::Blocks { blocks, grants, shared: None } = &request.data
        {
            let unused = blocks.iter().map(|block| (block.id, grants[0].0)).collect::<Vec<_>>();
            self.model.unused_blocks.splice(..0, unused);
        }
        if self.expect("sync", sync, expected_error).is_some() {
            self.model.files.insert(path, updated);
            self.model.renewed_ms[self.model.leases[&lease]] = self.fixture.now_ms;
            if close {
                self.model.close(lease);
            }
        }
    }

    fn sync_command(
        &self,
        lease: u64,
        offset: u64,
        length: u64,
        data: Data,
        close: bool,
        replace_content: bool,
    ) -> Command {
        let (address, holder) = (self.address.clone(), client(0));
        Command::SyncFile(SyncFile {
            segments: Vec::new(),
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            holder,
            address,
            lease,
            offset,
            length,
            data,
            close,
            replace_content,
            replaced_blocks: 0,
            members: 1,
        })
    }

    fn rename(&mut self) {
        let address = self.address.clone();
        if self.has_directories && self.fixture.one_in(2) {
            // Rename a directory with its contents. The writers keep their leases.
            let (from, to) = if self.fixture.one_in(2) { ("d", "e") } else { ("e", "d") };
            let rename = Rename::unconditional(address, name(from.as_bytes()), name(to.as_bytes()), true);
            if self.fixture.run(Command::Rename(rename)).is_ok() {
                let moved = |path: String| match path.split_once('/') {
                    Some((directory, rest)) if directory == from => format!("{to}/{rest}"),
                    _ => path,
                };
                let files = std::mem::take(&mut self.model.files).into_iter();
                self.model.files = files.map(|(path, file)| (moved(path), file)).collect();
            }
            return;
        }
        let (from, to) = (["a", "b"][self.fixture.random_below(2)], ["a", "b"][self.fixture.random_below(2)]);
        let rename = Rename::unconditional(address, name(from.as_bytes()), name(to.as_bytes()), true);
        let expected = (!self.model.files.contains_key(from)).then_some(ErrorCode::KeyNotFound);
        if self.expect("rename", Command::Rename(rename), expected).is_some() && from != to {
            self.model.remove(to);
            let file = self.model.files.remove(from).unwrap();
            self.model.files.insert(to.to_owned(), file);
        }
    }

    fn delete(&mut self) {
        let (address, path) = (self.address.clone(), self.random_path());
        if self.has_directories && self.fixture.one_in(3) {
            let directory = path.split('/').next().unwrap_or_default().to_owned();
            let path = name(directory.as_bytes());
            let delete = Command::DeletePath { address, path, recursive: true, to_trash: false, condition: None };
            if self.fixture.run(delete).is_ok() {
                let is_descendant = |path: &String| path.split('/').next() == Some(&*directory);
                let deleted: Vec<String> =
                    self.model.files.keys().filter(|path| is_descendant(path)).cloned().collect();
                deleted.iter().for_each(|path| drop(self.model.remove(path)));
            }
            return;
        }
        let expected = (!self.model.files.contains_key(&path)).then_some(ErrorCode::KeyNotFound);
        let delete = crate::core::test_support::delete(address, path.as_bytes());
        if self.expect("delete", delete, expected).is_some() {
            self.model.remove(&path);
        }
    }

    fn concat(&mut self) {
        // Closed files with blocks are rare otherwise.
        let paths: Vec<String> = (0..2 + self.fixture.random_below(2)).map(|_| self.random_path()).collect();
        for path in &paths {
            if self.fixture.one_in(2) {
                let (blocks, grants) = self.blocks();
                let (length, ids) = (7 * blocks.len() as u64, blocks.iter().map(|block| block.id).collect());
                let empty = put(self.address.clone(), path.as_bytes(), "o", "");
                let commit = CommitKey { length, data: Data::Blocks { blocks, grants, shared: None }, ..empty };
                self.expect("put", Command::CommitKey(commit), None);
                self.model.remove(path);
                self.model.files.insert(path.clone(), File { blocks: ids, length, ..File::default() });
            }
        }
        let view = View::new(&self.fixture.store, &self.fixture.overlay);
        let source = |path: &String| {
            let path = name(path.as_bytes());
            let status = stat::status(&NamespaceView::uncached(&view), &self.address, Some(&path));
            (path, status.map_or(0, |info| info.generation))
        };
        let (target, sources) = (name(paths[0].as_bytes()), paths[1..].iter().map(source).collect());
        let concat =
            Command::ConcatFiles(ConcatFiles { address: self.address.clone(), target, sources, id: 0, keys: None });
        let Ok(Reply::ConcatResult(om::ConcatResult { is_done, .. })) = self.fixture.run(concat) else { panic!() };
        *self.operation_counts.entry(("concat", is_done)).or_default() += 1;
        let is_plain =
            |path: &&String| self.model.files.get(*path).is_some_and(|it| it.lease == 0 && it.inline.is_none());
        let is_possible = paths.iter().filter(is_plain).collect::<BTreeSet<_>>().len() == paths.len();
        assert!(is_done == is_possible || is_possible && !self.model.snapshots.is_empty(), "{paths:?}");
        for path in paths[1..].iter().filter(|_| is_done) {
            let source = self.model.remove(path).unwrap();
            let target = self.model.files.get_mut(&paths[0]).unwrap();
            target.blocks.extend(source.blocks);
            target.length += source.length;
        }
    }

    fn snapshot(&mut self) {
        let caller = Caller { user: "o".into(), ..Caller::default() };
        let (address, snapshot_name) = (self.address.clone(), format!("snap{}", self.fixture.random_below(3)));
        if self.model.snapshots.remove(&snapshot_name).is_some() {
            self.expect("snapshot", Command::DeleteSnapshot { address, caller, name: snapshot_name }, None);
            return;
        }
        let new = snapshot_name.clone();
        self.expect("snapshot", Command::CreateSnapshot { address, caller, name: new }, None);
        self.model.snapshots.insert(snapshot_name, self.model.files.clone());
    }

    fn step(&mut self) {
        self.fixture.now_ms += self.fixture.random_below(20_000) as u64;
        match self.fixture.random_below(17) {
            0..=3 => self.open(),
            4..=8 => self.sync(),
            9 => self.rename(),
            10 => self.delete(),
            11 => {
                let (path, bytes) = (self.random_path(), Bytes::from_static(b"whole"));
                self.expect(
                    "put",
                    Command::CommitKey(put(self.address.clone(), path.as_bytes(), "o", bytes.clone())),
                    None,
                );
                self.model.remove(&path);
                self.model.files.insert(path, File { inline: Some(bytes), length: 5, ..File::default() });
            }
            12 => {
                let path = self.random_path();
                let recover = Command::RecoverLease { address: self.address.clone(), path: name(path.as_bytes()) };
                let lease = self.model.files.get(&path).map(|file| file.lease);
                if self.expect("recover", recover, lease.is_none().then_some(ErrorCode::KeyNotFound)).is_some() {
                    self.model.close(lease.unwrap_or(0));
                }
            }
            13 => {
                let writer = self.fixture.random_below(2);
                self.expect("renew", Command::RenewLease { holder: holder(writer) }, None);
                self.model.renewed_ms[writer] = self.fixture.now_ms;
            }
            14 => {
                let id = BucketId(
                    find_bucket(&View::new(&self.fixture.store, &self.fixture.overlay), &self.address).unwrap().id,
                );
                let files = self.model.all_leases.iter().map(|lease| (id, *lease)).collect();
                self.expect("expire", Command::ExpireLeases { files, idle_ms: HARD_LIMIT_MS }, None);
                let is_idle = |writer: usize| self.model.renewed_ms[writer] + HARD_LIMIT_MS <= self.fixture.now_ms;
                let expired = self.model.leases.iter().filter(|(_, writer)| is_idle(**writer)).map(|(lease, _)| *lease);
                expired.collect::<Vec<_>>().into_iter().for_each(|lease| self.model.close(lease));
            }
            15 => self.concat(),
            _ if self.fixture.one_in(2) => self.snapshot(),
            _ => {
                let limit = 1 + self.fixture.random_below(3);
                self.fixture.run(Command::ReclaimDirectory { limit }).unwrap();
                self.fixture.run(Command::ReclaimSnapshot { limit }).unwrap();
            }
        }
    }

    fn check_files(&self, prefix: &str, files: &BTreeMap<String, File>) {
        let directories = ["d", "e"].map(|path| Some(name(format!("{prefix}{path}").as_bytes())));
        for path in directories.iter().chain([&None]).filter(|_| self.has_directories) {
            let (view, path) = (self.fixture.view(), path.as_ref());
            let listed = stat::list(&view, &self.address, path, b"", 100).ok().map(|page| page.keys.len() as u64);
            assert_eq!(stat::status(&view, &self.address, path).ok().and_then(|info| info.child_count), listed);
        }
        for path in PATHS {
            let key = name(format!("{prefix}{path}").as_bytes());
            let found = read::find_key(&self.fixture.view(), &self.address, &key, read::KeySelector::default());
            let Some(file) = files.get(path) else {
                assert!(found.is_err(), "{key} should not exist");
                continue;
            };
            let found = read::describe_key(&self.fixture.store, &key, &found.unwrap(), true).unwrap();
            let checksum = found.info.meta.as_ref().and_then(|meta| meta.checksum.as_ref()?.to_crc32c());
            assert_eq!(checksum, Some(crc32c(&file.bytes())), "{key}");
            let blocks = found.blocks.iter().map(|(id, ..)| id.get()).collect();
            let lease = if prefix.is_empty() { found.info.lease } else { file.lease };
            let actual = File { blocks, inline: found.inline, length: found.info.length, lease };
            assert_eq!(actual, *file, "{key}");
            let offsets: Vec<u64> = found.blocks.iter().map(|(.., offset)| *offset).collect();
            assert_eq!(offsets, (0..offsets.len() as u64).map(|index| 7 * index).collect::<Vec<_>>());
        }
    }

    fn check(&mut self) {
        self.fixture.apply(0);
        let store = &self.fixture.store;
        assert_eq!(invariants::check(store).unwrap(), Vec::<String>::new());
        assert_eq!(
            invariants::check_no_leaked_blocks(store, &self.model.granted, &BTreeSet::new()).unwrap(),
            Vec::<String>::new()
        );
        self.check_files("", &self.model.files);
        for (snapshot, files) in &self.model.snapshots {
            self.check_files(&format!(".snapshot/{snapshot}/"), files);
        }
        let mut request = om::ListOpenFiles { limit: 2, ..Default::default() };
        let mut open = BTreeMap::new();
        loop {
            let page = file::list(store, Some(&self.address), &request).unwrap();
            for info in &page.files {
                let path = String::from_utf8(info.path.to_vec()).unwrap();
                open.insert(path, (info.lease, info.holder.clone(), info.length));
                (request.bucket_after, request.lease_after) = (info.bucket_id, info.lease);
            }
            if !page.truncated {
                break;
            }
        }
        let expected = self
            .model
            .files
            .iter()
            .filter(|(_, file)| file.lease != 0)
            .map(|(path, file)| (path.clone(), (file.lease, holder(self.model.leases[&file.lease]), file.length)));
        assert_eq!(open, expected.collect());
    }
}

#[test]
fn random_file_operations_match_model() {
    let mut total_counts: BTreeMap<(&'static str, bool), u32> = BTreeMap::new();
    for seed in seeds(120) {
        let mut test = Test::new(seed);
        let mut history = ModelHistory::new();
        for step in 0..200 {
            test.step();
            let current = test.model.clone();
            if let Some(model) = history.record_and_maybe_fail_over(&mut test.fixture, &current) {
                test.model = model;
            }
            if step % 40 == 39 {
                test.check();
            }
        }
        test.check();
        for (kind, count) in test.operation_counts {
            *total_counts.entry(kind).or_default() += count;
        }
    }
    for label in ["open", "sync", "rename", "delete", "recover", "concat"] {
        for succeeded in [true, false] {
            let count = total_counts.get(&(label, succeeded)).copied().unwrap_or(0);
            assert!(count >= 50, "`{label}` with success={succeeded} ran only {count} times");
        }
    }
}

/// Opens the file `a` and returns its lease.
fn open_a(test: &mut Test, mode: OpenMode) -> u64 {
    let (address, path, metadata) = (test.address.clone(), name(b"a"), ObjectMetadata::default());
    let open = OpenFile { address, path, holder: holder(0), mode, metadata, require_parent: false, call_id: 0 };
    test.expect("open", Command::OpenFile(open), None);
    test.fixture.sequence
}

/// Adds blocks to the file `a`, closes the file and returns its status.
fn close_a(test: &mut Test, lease: u64, offset: u64) -> om::KeyInfo {
    let (blocks, grants) = test.blocks();
    let sync = test.sync_command(
        lease,
        offset,
        7 * blocks.len() as u64,
        Data::Blocks { blocks, grants, shared: None },
        true,
        false,
    );
    test.expect("close", sync, None);
    status_of_a(test)
}

fn status_of_a(test: &Test) -> om::KeyInfo {
    let view = View::new(&test.fixture.store, &test.fixture.overlay);
    stat::status(&NamespaceView::uncached(&view), &test.address, Some(&name(b"a"))).unwrap()
}

#[test]
fn conditional_delete_rejects_opened_appended_or_replaced_file() {
    for seed in [0, 1] {
        let mut test = Test::new(seed);
        let (address, changed) = (test.address.clone(), Some(ErrorCode::KeyChanged));
        let delete = |generation| Command::DeletePath {
            address: address.clone(),
            path: name(b"a"),
            recursive: false,
            to_trash: false,
            condition: Some(DeleteCondition::ClosedAt(generation)),
        };
        let lease = open_a(&mut test, OpenMode::Create);
        let first = close_a(&mut test, lease, 0);
        let lease = open_a(&mut test, OpenMode::Append);
        test.expect("opened", delete(first.generation), changed);
        let second = close_a(&mut test, lease, first.length);
        test.expect("appended to", delete(first.generation), changed);
        let lease = open_a(&mut test, OpenMode::Overwrite);
        let third = close_a(&mut test, lease, 0);
        test.expect("replaced", delete(second.generation), changed);
        test.expect("unchanged", delete(third.generation), None);
        test.expect("already deleted", delete(third.generation), Some(ErrorCode::KeyNotFound));
    }
}

#[test]
fn a_final_slash_deletes_no_file() {
    let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
    test.put("a");
    let address = test.address.clone();
    let delete = Command::DeletePath { address, path: name(b"a/"), recursive: true, to_trash: false, condition: None };
    assert_eq!(test.fixture.run(delete).unwrap_err(), ErrorCode::NotADirectory);
}

#[test]
fn closed_file_reports_last_lease_until_replaced() {
    let mut test = Test::new(0);
    let mut length = 0;
    for mode in [OpenMode::Create, OpenMode::Append, OpenMode::Overwrite] {
        let offset = if mode == OpenMode::Append { length } else { 0 };
        let lease = open_a(&mut test, mode);
        let closed = close_a(&mut test, lease, offset);
        assert_eq!((closed.lease, closed.last_lease), (0, lease));
        length = closed.length;
    }
    let commit = put(test.address.clone(), b"a", "o", "x");
    test.expect("put", Command::CommitKey(commit), None);
    assert_eq!(status_of_a(&test).last_lease, 0);
}

#[test]
fn append_to_an_inline_value_keeps_the_file_and_its_directory() {
    let mut test = Test::new(0);
    let address = test.address.clone();
    test.expect("put", Command::CommitKey(put(address.clone(), b"d/a", "o", "x")), None);
    let statuses = |test: &mut Test| {
        test.fixture.apply(0);
        [&b"d"[..], b"d/a"].map(|path| stat::status(&test.fixture.view(), &address, Some(&name(path))).unwrap())
    };
    let [directory, file] = statuses(&mut test);

    test.fixture.now_ms += 1000;
    let intent = Intent::ExtendInline { replication: None };
    test.expect("extend", Command::CommitKey(CommitKey { intent, ..put(address.clone(), b"d/a", "o", "xy") }), None);
    let [same_directory, extended] = statuses(&mut test);
    assert_eq!((extended.inode, extended.length), (file.inode, 2));
    assert!(extended.generation > file.generation);
    assert_eq!(same_directory.modified_ms, directory.modified_ms);
}

#[test]
fn hdfs_writer_sets_the_crc_format_once_and_the_time_at_the_close() {
    for ending in 0..3 {
        let mut test = Test::new(0);
        let (lease, created_ms) = (open_a(&mut test, OpenMode::Create), test.fixture.now_ms);
        let format = |chunk_size| Some(om::CrcFormat { is_crc32: true, chunk_size });
        let sync = |test: &Test, (blocks, grants): (Vec<Block>, _), crc_format| {
            let (length, close) = (7 * blocks.len() as u64, blocks.is_empty());
            let data = Data::Blocks { blocks, grants, shared: None };
            let command = test.sync_command(lease, status_of_a(test).length, length, data, close, false);
            let Command::SyncFile(sync) = command else { unreachable!() };
            Command::SyncFile(SyncFile { sets_time: Some(close), crc_format, ..sync })
        };
        for chunk_size in [64, 128] {
            test.fixture.now_ms += 1;
            let blocks = test.blocks();
            test.expect("flush", sync(&test, blocks, format(chunk_size)), None);
        }
        test.snapshot();
        test.fixture.apply(0);
        test.fixture.now_ms += 1;
        let id = BucketId(find_bucket(&test.fixture.view(), &test.address).unwrap().id);
        let close = match ending {
            0 => sync(&test, Default::default(), None),
            1 => Command::RecoverLease { address: test.address.clone(), path: name(b"a") },
            _ => Command::ExpireLeases { files: vec![(id, lease)], idle_ms: 0 },
        };
        test.expect("close", close, None);
        let closed = status_of_a(&test);
        assert_eq!((closed.lease, closed.modified_ms), (0, test.fixture.now_ms));
        assert_eq!(closed.attributes.unwrap_or_default().crc_format, format(64));
        test.fixture.apply(0);
        let old = name(format!(".snapshot/{}/a", test.model.snapshots.keys().next().unwrap()).as_bytes());
        assert_eq!(stat::status(&test.fixture.view(), &test.address, Some(&old)).unwrap().modified_ms, created_ms);
    }
}

#[test]
fn retried_concat_appends_nothing() {
    let mut test = Test::new(0);
    let (address, repeat) = (test.address.clone(), Some(ErrorCode::PreconditionFailed));
    test.expect("put", Command::CommitKey(put(address.clone(), b"a", "o", "")), None);
    for (label, concat_id, replace_content, expected_error) in [
        ("concat", 7, false, None),
        ("repeat", 7, false, repeat),
        ("plain append", 0, false, None),
        ("late repeat", 7, false, repeat),
        ("another concat", 8, false, None),
        ("repeat of the other concat", 8, false, repeat),
        ("truncate", 0, true, None),
        ("same concat after truncate", 8, false, None),
    ] {
        let lease = open_a(&mut test, OpenMode::Append);
        let offset = if replace_content { 0 } else { status_of_a(&test).length };
        let (blocks, grants) = test.blocks();
        let (length, data) = (7 * blocks.len() as u64, Data::Blocks { blocks, grants, shared: None });
        let Command::SyncFile(sync) = test.sync_command(lease, offset, length, data, true, replace_content) else {
            unreachable!()
        };
        let added =
            test.expect(label, Command::SyncFile(SyncFile { concat_id, ..sync }), expected_error).map_or(0, |_| length);
        assert_eq!(status_of_a(&test).length, offset + added, "{label}");
        test.expect("recover", Command::RecoverLease { address: address.clone(), path: name(b"a") }, None);
    }
}

#[test]
fn append_keeps_content_id_only_for_files_in_blocks() {
    for bytes in ["", "inline"] {
        let mut test = Test::new(0);
        let commit = put(test.address.clone(), b"a", "o", bytes);
        test.expect("put", Command::CommitKey(commit), None);
        let before = status_of_a(&test);
        let lease = open_a(&mut test, OpenMode::Append);
        let in_blocks = close_a(&mut test, lease, 0);
        assert_ne!(in_blocks.content, before.content);
        let lease = open_a(&mut test, OpenMode::Append);
        assert_eq!(close_a(&mut test, lease, in_blocks.length).content, in_blocks.content);
    }
}

/// Merges the last blocks of one file while snapshots come and go. Every snapshot must keep its blocks, and no block
/// may be leaked or have two owners.
#[test]
fn merged_blocks_stay_readable_in_snapshots() {
    for seed in seeds(20) {
        let mut test = Test::new(seed);
        let lease = open_a(&mut test, OpenMode::Create);
        test.model.leases.insert(lease, 0);
        let mut file = File { lease, ..File::default() };
        for step in 0..60 {
            let (blocks, grants) = test.blocks();
            let replaced_blocks = test.fixture.random_below(blocks.len() + 1).min(file.blocks.len());
            file.blocks.truncate(file.blocks.len() - replaced_blocks);
            let (offset, length) = (7 * file.blocks.len() as u64, 7 * blocks.len() as u64);
            file.blocks.extend(blocks.iter().map(|block| block.id));
            file.length = offset + length;
            let sync =
                test.sync_command(lease, offset, length, Data::Blocks { blocks, grants, shared: None }, false, false);
            let Command::SyncFile(sync) = sync else { unreachable!() };
            test.expect("sync", Command::SyncFile(SyncFile { replaced_blocks, ..sync }), None);
            test.model.files.insert("a".into(), file.clone());
            if test.fixture.one_in(2) {
                test.snapshot();
                test.fixture.run(Command::ReclaimSnapshot { limit: 1000 }).unwrap();
            }
            if step % 10 == 9 {
                test.check();
            }
        }
    }
}

#[test]
fn blocks_in_snapshot_are_merged() {
    let mut test = Test::new(1);
    let lease = open_a(&mut test, OpenMode::Create);
    let length = close_a(&mut test, lease, 0).length;
    test.snapshot();
    let lease = open_a(&mut test, OpenMode::Append);
    let resume = Command::ResumeFile { address: test.address.clone(), lease, holder: holder(0), epoch: 0 };
    let Some(Reply::FileOpened(opened)) = test.expect("resume", resume, None) else { panic!() };
    assert_eq!(opened.last_block_lengths.iter().sum::<u64>(), length);

    let (blocks, grants) = test.blocks();
    let new_length = 7 * blocks.len() as u64;
    let sync =
        test.sync_command(lease, length - 7, new_length, Data::Blocks { blocks, grants, shared: None }, false, false);
    let Command::SyncFile(sync) = sync else { unreachable!() };
    test.expect("merge", Command::SyncFile(SyncFile { replaced_blocks: 1, ..sync }), None);
}
