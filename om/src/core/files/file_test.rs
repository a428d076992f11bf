//! Compares open files with a simple model, in both bucket layouts. Several writers randomly open, append to, sync and
//! rename files, and lose their leases.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, GrantId};
use ozone_common::replication::Replication;
use ozone_consensus::overlay::View;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op as Reply};

use super::file;
use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::queries::read;
use crate::core::test_support::{Lives, SETTINGS, World, address, bucket, client, name, put, seeds};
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
    /// The sequence number of the command that wrote the file's first bytes.
    since: u64,
    /// The number of the file's blocks that were visible in the latest snapshot taken, even if it has been deleted.
    shown: usize,
}

#[derive(Clone, Default)]
struct Model {
    files: BTreeMap<String, File>,
    /// The writer that holds each lease. The OM keeps the leases in a deleted directory until it frees the directory.
    leases: BTreeMap<u64, usize>,
    renewed_ms: [u64; 2],
    snapshots: BTreeMap<String, BTreeMap<String, File>>,
    /// The unused blocks, as pairs of block ID and grant ID.
    free: Vec<(u64, u64)>,
    granted: BTreeSet<u64>,
    /// Every lease ever issued, so that the test can send syncs for leases that have ended.
    known: Vec<u64>,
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
    world: World,
    model: Model,
    address: Address,
    has_directories: bool,
    container: u64,
    seen: BTreeMap<(&'static str, bool), u32>,
}

fn holder(at: usize) -> String {
    format!("writer-{at}")
}

impl Test {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed);
        let has_directories = seed.is_multiple_of(2);
        let layout = if has_directories { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let address = address(&("vol".into(), "buc".into()));
        world.run(Command::CreateBucket(bucket(address.clone(), "o", layout))).unwrap();
        Self { world, model: Model::default(), address, has_directories, container: 0, seen: BTreeMap::new() }
    }

    fn expect(&mut self, what: &'static str, command: Command, want: Option<ErrorCode>) -> Option<Reply> {
        let described = format!("{command:?}");
        let outcome = self.world.run(command);
        assert_eq!(outcome.as_ref().err(), want.as_ref(), "{described}");
        *self.seen.entry((what, want.is_none())).or_default() += 1;
        outcome.ok()
    }

    fn path(&self) -> String {
        PATHS[self.world.pick(PATHS.len())].to_owned()
    }

    /// Takes one to three blocks of seven bytes each, acquiring a new grant if necessary.
    fn blocks(&mut self) -> (Vec<Block>, Vec<GrantId>) {
        let count = 1 + self.world.pick(3);
        if self.model.free.len() < count {
            self.container += 1;
            let container = self.container;
            let range = GrantRange { container, first_local: 0, count: 40, epoch: 1, epoch_raised: 0 };
            let acquire = AcquireGrant {
                holder: client(0),
                replication: Replication::THREE,
                max_block_length: 100,
                ranges: vec![range],
                life_ms: u64::MAX / 2,
                min_replicas: 2,
            };
            let Ok(Reply::Grant(grant)) = self.world.run(Command::AcquireGrant(acquire)) else {
                panic!("failed to acquire a grant")
            };
            self.model.free = (0..40).map(|at| (container << 24 | at, grant.id)).collect();
            self.model.granted.extend(self.model.free.iter().map(|(block, _)| *block));
        }
        let used: Vec<(u64, u64)> = self.model.free.drain(..count).collect();
        let blocks = used.iter().map(|(id, _)| Block { id: *id, epoch: 1, length: 7, crc32c: 1 }).collect();
        (blocks, vec![GrantId(used[0].1)])
    }

    fn open(&mut self) {
        let (path, writer) = (self.path(), self.world.pick(2));
        let mode = [OpenMode::Create, OpenMode::Overwrite, OpenMode::Append][self.world.pick(3)];
        let there = self.model.files.get(&path).cloned();
        let silent = there
            .as_ref()
            .and_then(|file| self.model.leases.get(&file.lease))
            .is_none_or(|holder| self.model.renewed_ms[*holder] + SETTINGS.lease_soft_limit_ms <= self.world.now_ms);
        let want = match (mode, &there) {
            (OpenMode::Create, Some(_)) => Some(ErrorCode::KeyAlreadyExists),
            (OpenMode::Append, None) => Some(ErrorCode::KeyNotFound),
            (OpenMode::Append, Some(_)) if !silent => Some(ErrorCode::LeaseHeld),
            _ => None,
        };
        let open = OpenFile {
            call: 0,
            address: self.address.clone(),
            path: name(path.as_bytes()),
            holder: holder(writer),
            mode,
            facts: Facts::default(),
            only_last: false,
        };
        let Some(reply) = self.expect("open", Command::OpenFile(open), want) else { return };
        let Reply::FileOpened(opened) = reply else { panic!("{reply:?}") };
        let lease = self.world.sequence;
        let new = File { since: lease, ..File::default() };
        let file = self.model.remove(&path).filter(|_| mode == OpenMode::Append).unwrap_or(new);
        assert_eq!(opened.inline, file.inline.clone().unwrap_or_default());
        assert_eq!(opened.info.unwrap().length, file.length);
        self.model.files.insert(path, File { lease, ..file });
        self.model.leases.insert(lease, writer);
        self.model.renewed_ms[writer] = self.world.now_ms;
        self.model.known.push(lease);
    }

    fn sync(&mut self) {
        let Some(lease) = self.model.known.get(self.world.pick(self.model.known.len().max(1))).copied() else { return };
        let close = self.world.chance(3);
        let (path, file) = match self.model.files.iter().find(|(_, file)| file.lease == lease) {
            Some((path, file)) => (path.clone(), file.clone()),
            None => {
                let sync = self.syncing(lease, 0, 0, Data::Inline(Bytes::new()), true, false);
                // The file was closed, or its directory was deleted.
                let outcome = self.world.run(sync);
                assert!(matches!(outcome, Err(ErrorCode::LeaseEnded | ErrorCode::KeyNotFound)), "{outcome:?}");
                return;
            }
        };
        let told = self.world.chance(5);
        let anew = told || file.length == 0 || file.inline.is_some();
        let replaces = if anew { 0 } else { self.world.pick(3).min(file.blocks.len()) };
        let end = if anew { 0 } else { file.length - 7 * replaces as u64 };
        let since = if anew { self.world.sequence + 1 } else { file.since };
        let mut now = file.clone();
        let (offset, wrong) = if self.world.chance(6) { (end + 1, true) } else { (end, false) };
        let sync = if self.world.chance(3) {
            let bytes = Bytes::from(vec![3; 1 + self.world.pick(9)]);
            let length = bytes.len() as u64;
            now = File { inline: Some(bytes.clone()), length, lease, since, ..File::default() };
            self.syncing(lease, offset, length, Data::Inline(bytes), close, told)
        } else if self.world.chance(4) {
            self.syncing(lease, 77, 0, Data::Blocks { blocks: Vec::new(), grants: Vec::new() }, close, false)
        } else {
            let (blocks, grants) = self.blocks();
            if anew {
                now = File { lease, since, ..File::default() };
            }
            now.blocks.truncate(now.blocks.len() - replaces);
            now.length -= 7 * replaces as u64;
            now.blocks.extend(blocks.iter().map(|block| block.id));
            now.length += 7 * blocks.len() as u64;
            let sync =
                self.syncing(lease, offset, 7 * blocks.len() as u64, Data::Blocks { blocks, grants }, close, told);
            let Command::SyncFile(sync) = sync else { unreachable!() };
            Command::SyncFile(SyncFile { replaces, ..sync })
        };
        let Command::SyncFile(request) = &sync else { unreachable!() };
        let inline = matches!(request.data, Data::Inline(_));
        let refused = request.length != 0 && wrong || inline && (!close || !anew);
        let left = file.blocks.len() - request.replaces;
        let mut shown = self.model.snapshots.values().flat_map(BTreeMap::values).filter(|old| old.since == file.since);
        let is_shown = request.replaces != 0 && shown.any(|old| left < old.blocks.len());
        // The OM cannot always tell that blocks of a deleted snapshot are in no other snapshot. It may then accept or
        // reject the sync, so the test skips this case.
        let was_shown = request.replaces != 0 && left < file.shown && !self.model.snapshots.is_empty();
        let refused = match (refused, is_shown) {
            (true, _) => Some(ErrorCode::InvalidArgument),
            (_, true) => Some(ErrorCode::ContainsSnapshot),
            _ => None,
        };
        let is_open = refused.is_none() && was_shown;
        if (refused.is_some() || is_open)
            && let Data::Blocks { blocks, grants } = &request.data
        {
            let back = blocks.iter().map(|block| (block.id, grants[0].0)).collect::<Vec<_>>();
            self.model.free.splice(..0, back);
        }
        if !is_open && self.expect("sync", sync, refused).is_some() {
            self.model.files.insert(path, now);
            self.model.renewed_ms[self.model.leases[&lease]] = self.world.now_ms;
            if close {
                self.model.close(lease);
            }
        }
    }

    fn syncing(&self, lease: u64, offset: u64, length: u64, data: Data, close: bool, anew: bool) -> Command {
        let (address, holder) = (self.address.clone(), client(0));
        Command::SyncFile(SyncFile {
            epoch: 0,
            concat: 0,
            holder,
            address,
            lease,
            offset,
            length,
            data,
            close,
            anew,
            replaces: 0,
            members: 1,
        })
    }

    fn rename(&mut self) {
        let address = self.address.clone();
        if self.has_directories && self.world.chance(2) {
            // Rename a directory with its contents. The writers keep their leases.
            let (from, to) = if self.world.chance(2) { ("d", "e") } else { ("e", "d") };
            let rename = Rename::plain(address, name(from.as_bytes()), name(to.as_bytes()), true);
            if self.world.run(Command::Rename(rename)).is_ok() {
                let moved = |path: String| match path.split_once('/') {
                    Some((directory, rest)) if directory == from => format!("{to}/{rest}"),
                    _ => path,
                };
                let files = std::mem::take(&mut self.model.files).into_iter();
                self.model.files = files.map(|(path, file)| (moved(path), file)).collect();
            }
            return;
        }
        let (from, to) = (["a", "b"][self.world.pick(2)], ["a", "b"][self.world.pick(2)]);
        let rename = Rename::plain(address, name(from.as_bytes()), name(to.as_bytes()), true);
        let want = (!self.model.files.contains_key(from)).then_some(ErrorCode::KeyNotFound);
        if self.expect("rename", Command::Rename(rename), want).is_some() && from != to {
            self.model.remove(to);
            let file = self.model.files.remove(from).unwrap();
            self.model.files.insert(to.to_owned(), file);
        }
    }

    fn delete(&mut self) {
        let (address, path) = (self.address.clone(), self.path());
        if self.has_directories && self.world.chance(3) {
            let directory = path.split('/').next().unwrap_or_default().to_owned();
            let path = name(directory.as_bytes());
            let delete = Command::DeletePath { address, path, recursive: true, to_trash: false, if_closed_at: 0 };
            if self.world.run(delete).is_ok() {
                let inside = |path: &String| path.split('/').next() == Some(&*directory);
                let gone: Vec<String> = self.model.files.keys().filter(|path| inside(path)).cloned().collect();
                gone.iter().for_each(|path| drop(self.model.remove(path)));
            }
            return;
        }
        let want = (!self.model.files.contains_key(&path)).then_some(ErrorCode::KeyNotFound);
        let delete = crate::core::test_support::delete(address, path.as_bytes());
        if self.expect("delete", delete, want).is_some() {
            self.model.remove(&path);
        }
    }

    fn snapshot(&mut self) {
        let by = Caller { user: "o".into(), ..Caller::default() };
        let (address, at) = (self.address.clone(), format!("snap{}", self.world.pick(3)));
        if self.model.snapshots.remove(&at).is_some() {
            self.expect("snapshot", Command::DeleteSnapshot { address, by, name: at }, None);
            return;
        }
        let new = at.clone();
        self.expect("snapshot", Command::CreateSnapshot { address, by, name: new }, None);
        self.model.files.values_mut().for_each(|file| file.shown = file.blocks.len());
        self.model.snapshots.insert(at, self.model.files.clone());
    }

    fn step(&mut self) {
        self.world.now_ms += self.world.pick(20_000) as u64;
        match self.world.pick(16) {
            0..=3 => self.open(),
            4..=8 => self.sync(),
            9 => self.rename(),
            10 => self.delete(),
            11 => {
                let (path, bytes) = (self.path(), Bytes::from_static(b"whole"));
                self.expect(
                    "put",
                    Command::CommitKey(put(self.address.clone(), path.as_bytes(), "o", bytes.clone())),
                    None,
                );
                self.model.remove(&path);
                let since = self.world.sequence;
                self.model.files.insert(path, File { inline: Some(bytes), length: 5, since, ..File::default() });
            }
            12 => {
                let path = self.path();
                let recover = Command::RecoverLease { address: self.address.clone(), path: name(path.as_bytes()) };
                let lease = self.model.files.get(&path).map(|file| file.lease);
                if self.expect("recover", recover, lease.is_none().then_some(ErrorCode::KeyNotFound)).is_some() {
                    self.model.close(lease.unwrap_or(0));
                }
            }
            13 => {
                let writer = self.world.pick(2);
                self.expect("renew", Command::RenewLease { holder: holder(writer) }, None);
                self.model.renewed_ms[writer] = self.world.now_ms;
            }
            14 => {
                let id = BucketId(
                    find_bucket(&View::new(&self.world.store, &self.world.overlay), &self.address).unwrap().id,
                );
                let files = self.model.known.iter().map(|lease| (id, *lease)).collect();
                self.expect("expire", Command::ExpireLeases { files, silent_ms: HARD_LIMIT_MS }, None);
                let silent = |writer: usize| self.model.renewed_ms[writer] + HARD_LIMIT_MS <= self.world.now_ms;
                let over = self.model.leases.iter().filter(|(_, writer)| silent(**writer)).map(|(lease, _)| *lease);
                over.collect::<Vec<_>>().into_iter().for_each(|lease| self.model.close(lease));
            }
            _ if self.world.chance(2) => self.snapshot(),
            _ => {
                let limit = 1 + self.world.pick(3);
                self.world.run(Command::ReclaimDirectory { limit }).unwrap();
                self.world.run(Command::ReclaimSnapshot { limit }).unwrap();
            }
        }
    }

    fn check_files(&self, folder: &str, files: &BTreeMap<String, File>) {
        for path in PATHS {
            let key = name(format!("{folder}{path}").as_bytes());
            let found = read::find_key(&self.world.view(), &self.address, &key, read::Wanted::default());
            let Some(file) = files.get(path) else {
                assert!(found.is_err(), "{key} should not exist");
                continue;
            };
            let found = read::describe_key(&self.world.store, &key, &found.unwrap(), true).unwrap();
            let blocks = found.blocks.iter().map(|(id, ..)| id.get()).collect();
            let lease = if folder.is_empty() { found.info.lease } else { file.lease };
            let got = File { blocks, inline: found.inline, length: found.info.length, lease, ..file.clone() };
            assert_eq!(got, *file, "{key}");
            let offsets: Vec<u64> = found.blocks.iter().map(|(.., offset)| *offset).collect();
            assert_eq!(offsets, (0..offsets.len() as u64).map(|at| 7 * at).collect::<Vec<_>>());
        }
    }

    fn check(&mut self) {
        self.world.apply(0);
        let store = &self.world.store;
        assert_eq!(invariants::check(store).unwrap(), Vec::<String>::new());
        assert_eq!(
            invariants::check_none_lost(store, &self.model.granted, &BTreeSet::new()).unwrap(),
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
        let want = self
            .model
            .files
            .iter()
            .filter(|(_, file)| file.lease != 0)
            .map(|(path, file)| (path.clone(), (file.lease, holder(self.model.leases[&file.lease]), file.length)));
        assert_eq!(open, want.collect());
    }
}

#[test]
fn random_writers_equal_the_model() {
    let mut seen: BTreeMap<(&'static str, bool), u32> = BTreeMap::new();
    for seed in seeds(120) {
        let mut test = Test::new(seed);
        let mut lives = Lives::new();
        for step in 0..200 {
            test.step();
            let now = test.model.clone();
            if let Some(model) = lives.go_on(&mut test.world, &now) {
                test.model = model;
            }
            if step % 40 == 39 {
                test.check();
            }
        }
        test.check();
        for (kind, count) in test.seen {
            *seen.entry(kind).or_default() += count;
        }
    }
    for what in ["open", "sync", "rename", "delete", "recover"] {
        for done in [true, false] {
            let count = seen.get(&(what, done)).copied().unwrap_or(0);
            assert!(count >= 50, "`{what}` with success={done} ran only {count} times");
        }
    }
}

#[test]
fn a_writer_goes_on_through_another_gateway_and_the_first_adds_nothing_more() {
    for (seed, mode, refusal) in
        [(0, OpenMode::Create, ErrorCode::KeyAlreadyExists), (1, OpenMode::Append, ErrorCode::LeaseHeld)]
    {
        let mut test = Test::new(seed);
        let address = test.address.clone();
        if mode == OpenMode::Append {
            test.expect("put", Command::CommitKey(put(address.clone(), b"a", "o", "")), None);
        }
        let open = |call| {
            let (address, path, facts) = (address.clone(), name(b"a"), Facts::default());
            Command::OpenFile(OpenFile { address, path, holder: holder(0), mode, facts, only_last: false, call })
        };
        let first = test.expect("open", open(7), None);
        assert_eq!(test.expect("retry", open(7), None), first);
        test.expect("another thread of that writer", open(8), Some(refusal));
        let Some(Reply::FileOpened(om::FileOpened { info: Some(om::KeyInfo { lease, .. }), .. })) = first else {
            panic!()
        };

        let resume =
            |writer, epoch| Command::ResumeFile { address: address.clone(), lease, holder: holder(writer), epoch };
        test.expect("another writer", resume(1, 9), Some(ErrorCode::LeaseEnded));
        test.expect("resume", resume(0, 2), None);
        test.expect("resume with epoch 0", resume(0, 0), None);
        let mut offset = 0;
        for (epoch, refusal) in [(1, Some(ErrorCode::StaleEpoch)), (2, None), (3, None)] {
            let (blocks, grants) = test.blocks();
            let (length, data) = (7 * blocks.len() as u64, Data::Blocks { blocks, grants });
            let (holder, address) = (client(0), address.clone());
            let sync = SyncFile {
                holder,
                address,
                lease,
                offset,
                length,
                data,
                close: false,
                anew: false,
                replaces: 0,
                epoch,
                concat: 0,
                members: 1,
            };
            offset += test.expect("sync", Command::SyncFile(sync), refusal).map_or(0, |_| length);
        }
    }
}

/// Opens the file `a` and returns its lease.
fn open_a(test: &mut Test, mode: OpenMode) -> u64 {
    let (address, path, facts) = (test.address.clone(), name(b"a"), Facts::default());
    let open = OpenFile { address, path, holder: holder(0), mode, facts, only_last: false, call: 0 };
    test.expect("open", Command::OpenFile(open), None);
    test.world.sequence
}

/// Adds blocks to the file `a`, closes the file and returns its status.
fn close_a(test: &mut Test, lease: u64, offset: u64) -> om::KeyInfo {
    let (blocks, grants) = test.blocks();
    let sync = test.syncing(lease, offset, 7 * blocks.len() as u64, Data::Blocks { blocks, grants }, true, false);
    test.expect("close", sync, None);
    status_of_a(test)
}

fn status_of_a(test: &Test) -> om::KeyInfo {
    let view = View::new(&test.world.store, &test.world.overlay);
    stat::status(&NamespaceView::uncached(&view), &test.address, Some(&name(b"a"))).unwrap()
}

#[test]
fn a_conditional_delete_spares_a_file_that_was_opened_appended_to_or_replaced() {
    for seed in [0, 1] {
        let mut test = Test::new(seed);
        let (address, changed) = (test.address.clone(), Some(ErrorCode::KeyChanged));
        let delete = |if_closed_at| Command::DeletePath {
            address: address.clone(),
            path: name(b"a"),
            recursive: false,
            to_trash: false,
            if_closed_at,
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
fn a_closed_file_names_its_last_lease_until_it_is_replaced() {
    let mut test = Test::new(0);
    let mut length = 0;
    for mode in [OpenMode::Create, OpenMode::Append, OpenMode::Overwrite] {
        let offset = if mode == OpenMode::Append { length } else { 0 };
        let lease = open_a(&mut test, mode);
        let closed = close_a(&mut test, lease, offset);
        assert_eq!((closed.lease, closed.last_lease), (0, lease));
        length = closed.length;
    }
    let whole = put(test.address.clone(), b"a", "o", "x");
    test.expect("put", Command::CommitKey(whole), None);
    assert_eq!(status_of_a(&test).last_lease, 0);
}

#[test]
fn a_repeated_concat_appends_nothing() {
    let mut test = Test::new(0);
    let (address, repeat) = (test.address.clone(), Some(ErrorCode::PreconditionFailed));
    test.expect("put", Command::CommitKey(put(address.clone(), b"a", "o", "")), None);
    for (what, concat, anew, refusal) in [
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
        let offset = if anew { 0 } else { status_of_a(&test).length };
        let (blocks, grants) = test.blocks();
        let (length, data) = (7 * blocks.len() as u64, Data::Blocks { blocks, grants });
        let Command::SyncFile(sync) = test.syncing(lease, offset, length, data, true, anew) else { unreachable!() };
        let added = test.expect(what, Command::SyncFile(SyncFile { concat, ..sync }), refusal).map_or(0, |_| length);
        assert_eq!(status_of_a(&test).length, offset + added, "{what}");
        test.expect("recover", Command::RecoverLease { address: address.clone(), path: name(b"a") }, None);
    }
}

#[test]
fn an_append_keeps_the_content_number_only_of_a_file_in_blocks() {
    for bytes in ["", "inline"] {
        let mut test = Test::new(0);
        let whole = put(test.address.clone(), b"a", "o", bytes);
        test.expect("put", Command::CommitKey(whole), None);
        let before = status_of_a(&test);
        let lease = open_a(&mut test, OpenMode::Append);
        let in_blocks = close_a(&mut test, lease, 0);
        assert_ne!(in_blocks.content, before.content);
        let lease = open_a(&mut test, OpenMode::Append);
        assert_eq!(close_a(&mut test, lease, in_blocks.length).content, in_blocks.content);
    }
}
