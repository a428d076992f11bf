//! Tests the content of snapshot listings against a model, and their cost in rows read.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_kvstore::{Batch, Direction, Read, Result, Rows, Store, Table};
use ozone_proto::om::v1 as om;

use crate::core::command::{Address, Caller, Command, Data, Layout, ObjectMetadata, OpenFile, OpenMode, SyncFile};
use crate::core::queries::{list, read};
use crate::core::test_support::{CoreFixture, address, bucket, client, delete, name, put, seeds};
use crate::core::{CoreError, DirectoryCache, NamespaceView};
use crate::tables::key::{self, KeyRow};
use crate::tables::{decode, encode};

const LAYOUTS: [Layout; 2] = [Layout::ObjectStore, Layout::FileSystemOptimized];

/// Counts scans and the rows that they return.
struct CountingView<'a>(&'a dyn Read, AtomicUsize);

impl Read for CountingView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(table, key)
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Ok(Box::new(self.0.scan(table, start, end, direction)?.inspect(|_| {
            self.1.fetch_add(1, Ordering::Relaxed);
        })))
    }
}

struct SnapshotTest {
    fixture: CoreFixture,
    bucket: Address,
    caches: DirectoryCache,
}

impl SnapshotTest {
    fn new(seed: u64, layout: Layout) -> Self {
        let (mut fixture, bucket_address) = (CoreFixture::new(seed), address(&("vol".to_owned(), "buc".to_owned())));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "o", layout))).unwrap();
        Self { fixture, bucket: bucket_address, caches: DirectoryCache::default() }
    }

    fn put(&mut self, key: &str) {
        self.fixture.run(Command::CommitKey(put(self.bucket.clone(), key.as_bytes(), "o", ""))).unwrap();
    }

    /// Creates a file, and returns its lease.
    fn open(&mut self, path: &str) -> u64 {
        let open = OpenFile {
            call_id: 0,
            address: self.bucket.clone(),
            path: name(path.as_bytes()),
            holder: "writer".into(),
            mode: OpenMode::Create,
            metadata: ObjectMetadata::default(),
            require_parent: false,
        };
        self.fixture.run(Command::OpenFile(open)).unwrap();
        self.fixture.sequence
    }

    fn close_with_data(&mut self, lease: u64) {
        let sync = SyncFile {
            segments: Vec::new(),
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            holder: client(1),
            address: self.bucket.clone(),
            lease,
            offset: 0,
            length: 4,
            data: Data::Inline(Bytes::from_static(b"data")),
            close: true,
            replace_content: true,
            replaced_blocks: 0,
            members: 1,
        };
        self.fixture.run(Command::SyncFile(sync)).unwrap();
    }

    fn snapshot(&mut self, name: &str, create: bool) {
        let (address, name) = (self.bucket.clone(), name.to_owned());
        let caller = Caller { user: "o".into(), groups: Default::default(), admin: true, ..Caller::default() };
        let command = match create {
            true => Command::CreateSnapshot { address, caller, name },
            false => Command::DeleteSnapshot { address, caller, name },
        };
        self.fixture.run(command).unwrap();
    }

    /// Lists a snapshot page by page. Returns its keys and the highest cost of any page.
    fn list(&mut self, snapshot: &str, prefix: &str, limit: u32) -> (Vec<String>, usize) {
        self.fixture.apply(0);
        let root = format!(".snapshot/{snapshot}/");
        let mut request = om::ListKeys { prefix: format!("{root}{prefix}").into(), limit, ..Default::default() };
        let (mut keys, mut cost) = (Vec::new(), 0);
        loop {
            let view = CountingView(&self.fixture.store, AtomicUsize::new(0));
            let page = list::keys(&NamespaceView::cached(&view, &self.caches), &self.bucket, &request).unwrap();
            cost = cost.max(view.1.into_inner());
            keys.extend(page.keys.iter().map(|info| String::from_utf8_lossy(&info.key[root.len()..]).into_owned()));
            if !page.truncated {
                return (keys, cost);
            }
            request.start_after = page.last;
        }
    }

    /// Makes the rows look as if a release without skip pointers had written them.
    fn remove_pointers(&mut self) {
        self.fixture.apply(0);
        let (store, mut batch) = (&self.fixture.store, Batch::new());
        for entry in store.scan(key::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap() {
            let (row_key, value) = entry.unwrap();
            batch.put(
                key::TABLE,
                row_key,
                encode(&{
                    let mut changed: KeyRow = decode(key::TABLE, value).unwrap();
                    changed.identity.skip_to = None;
                    changed
                }),
            );
        }
        store.write(&batch).unwrap();
    }
}

#[test]
fn first_page_does_not_read_keys_written_after_the_snapshot() {
    let orders: [fn(u32) -> u32; 3] = [|n| n, |n| 3000 - n, |n| n * 1237 % 3001];
    for (layout, order) in LAYOUTS.into_iter().flat_map(|layout| orders.map(|order| (layout, order))) {
        let mut test = SnapshotTest::new(1, layout);
        let old = ["d/1000x", "d/2000x"];
        old.iter().for_each(|key| test.put(key));
        test.snapshot("then", true);
        // Before, between and after the old keys.
        (0..3000).for_each(|n| test.put(&format!("d/{:04}", order(n))));
        let (keys, cost) = test.list("then", "", 1000);
        assert_eq!(keys, old);
        assert!(cost < 300, "{layout:?}: {cost}");
    }
}

#[test]
fn a_page_of_overwritten_keys_reads_only_its_own_range() {
    for layout in LAYOUTS {
        let mut test = SnapshotTest::new(1, layout);
        for snapshot in ["first", "second"] {
            (0..1000).for_each(|n| test.put(&format!("{n:04}")));
            test.snapshot(snapshot, true);
        }
        let (keys, cost) = test.list("first", "", 20);
        assert!(keys.len() == 1000 && cost < 100, "{layout:?}: {cost}");
    }
}

#[test]
fn the_rows_of_a_key_in_other_snapshots_are_not_read() {
    let mut test = SnapshotTest::new(1, Layout::ObjectStore);
    for snapshot in 0..300 {
        test.put("hot");
        test.snapshot(&format!("s{snapshot}"), true);
    }
    for snapshot in ["s0", "s150", "s299"] {
        let (keys, cost) = test.list(snapshot, "", 1000);
        assert!(keys == ["hot"] && cost < 40, "{snapshot}: {cost}");
    }
}

#[test]
fn rows_without_pointers_and_rows_of_other_snapshots_are_read_once() {
    for layout in LAYOUTS {
        let mut test = SnapshotTest::new(1, layout);
        test.put("m");
        test.snapshot("then", true);
        let later: Vec<_> = (0..600).flat_map(|n| [format!("a{n}"), format!("z{n}")]).collect();
        later.iter().for_each(|key| test.put(key));
        test.snapshot("later", true);
        later.iter().for_each(|key| test.put(key));
        test.remove_pointers();
        assert_eq!(test.list("then", "", 1000).0, ["m"]);
        test.put("a");
        let (keys, cost) = test.list("then", "", 1000);
        assert!(keys == ["m"] && cost < 150, "{layout:?}: {cost}");
    }
}

#[test]
fn file_that_is_closed_after_a_snapshot_hides_no_key_of_it() {
    for layout in LAYOUTS {
        let mut test = SnapshotTest::new(1, layout);
        test.snapshot("first", true);
        let files: Vec<String> = (0..100).map(|n| format!("{n:03}")).collect();
        let leases: Vec<u64> = files.iter().map(|file| test.open(file)).collect();
        test.put("last");
        test.snapshot("second", true);
        leases.into_iter().for_each(|lease| test.close_with_data(lease));
        assert_eq!(test.list("second", "", 1000).0, [files, vec!["last".to_owned()]].concat(), "{layout:?}");
    }
}

#[test]
fn key_of_a_deleted_snapshot_has_changed_for_a_reader_that_looks_it_up_again() {
    let mut test = SnapshotTest::new(1, Layout::ObjectStore);
    test.put("key");
    let content = test.fixture.sequence;
    test.snapshot("deleted", true);
    test.snapshot("kept", true);
    test.snapshot("deleted", false);
    test.fixture.apply(0);
    let find = |path: &str, content| {
        let view = NamespaceView::cached(&test.fixture.store, &test.caches);
        let selector = read::KeySelector { content, version: None, include_markers: false };
        match read::find_key(&view, &test.bucket, &name(path.as_bytes()), selector) {
            Ok(_) => None,
            Err(CoreError::Rejected(error)) => Some(error.code),
            Err(error) => panic!("{error:?}"),
        }
    };
    assert_eq!(find(".snapshot/kept/key", content), None);
    assert_eq!(find(".snapshot/deleted/key", content), Some(ErrorCode::KeyChanged));
    assert_eq!(find(".snapshot/deleted/key", 0), Some(ErrorCode::KeyNotFound));
}

#[test]
fn listings_match_the_model_after_random_changes() {
    for seed in seeds(6) {
        let mut test = SnapshotTest::new(seed, LAYOUTS[seed as usize % 2]);
        let (mut live, mut snapshots) = (BTreeSet::<String>::new(), Vec::new());
        for round in 0..12 {
            // Use runs of adjacent names that are long enough to create skip pointers and cached gaps.
            let (first, count, deletes) =
                (test.fixture.random_below(900), [3, 40, 400][test.fixture.random_below(3)], test.fixture.one_in(3));
            for key in (first..first + count).map(|n| format!("d{}/{n:04}", n / 600)) {
                if !deletes {
                    test.put(&key);
                    live.insert(key);
                } else if live.remove(&key) {
                    test.fixture.run(delete(test.bucket.clone(), key.as_bytes())).unwrap();
                }
            }
            if test.fixture.one_in(4) && !snapshots.is_empty() {
                let (name, _): (String, _) = snapshots.remove(test.fixture.random_below(snapshots.len()));
                test.snapshot(&name, false);
                test.fixture.run(Command::ReclaimSnapshot { limit: 100 }).unwrap();
            } else {
                test.snapshot(&format!("s{round}"), true);
                snapshots.push((format!("s{round}"), live.clone()));
            }
            if round == 6 {
                test.remove_pointers();
            }
            for (name, keys) in &snapshots {
                let prefix = ["", "d", "d0/", "d1/0", "d0/03", "d0/0555"][test.fixture.random_below(6)];
                let expected: Vec<_> = keys.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
                assert_eq!(test.list(name, prefix, 97).0, expected, "seed {seed}, round {round}, {name}/{prefix}");
            }
        }
    }
}
