//! Runs the conformance suite on both stores, and tests their state after a crash.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{Rng as _, SeededRng, mem_disk::MemDisk};
use ozone_kvstore::conformance::{self, Model, Step, TABLES};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::rocks::{MemoryBudget, RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Direction, Error, Op, Read, Store, Table, TableOptions};
use proptest::prelude::*;

/// Generates keys from a small alphabet, including 0x00 and 0xff, so that steps often use the same keys.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, b'a', b'b', 0xff]), 0..4)
}

fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
    prop_oneof![key().prop_map(Bound::Included), key().prop_map(Bound::Excluded), Just(Bound::Unbounded)]
}

fn op() -> impl Strategy<Value = Op> {
    let table = (0..TABLES.len()).prop_map(|i| TABLES[i].0);
    let value = prop_oneof![prop::collection::vec(any::<u8>(), 0..8), Just(vec![7; 400])];
    prop_oneof![
        6 => (table.clone(), key(), value).prop_map(|(table, key, value)| Op::Put { table, key: key.into(), value: value.into() }),
        2 => (table.clone(), key()).prop_map(|(table, key)| Op::Delete { table, key: key.into() }),
        1 => (table, key(), key()).prop_map(|(table, a, b)| Op::DeleteRange { table, start: a.into(), end: b.into() }),
    ]
}

fn batch() -> impl Strategy<Value = Batch> {
    prop::collection::vec(op(), 0..6).prop_map(|ops| Batch { ops })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let table = 0..TABLES.len();
    let step = prop_oneof![
        6 => batch().prop_map(Step::Write),
        1 => Just(Step::Flush),
        4 => (table.clone(), bound(), bound(), any::<bool>())
            .prop_map(|(table, start, end, reverse)| Step::Scan { table, start, end, reverse }),
        2 => (table, key(), bound()).prop_map(|(table, prefix, from)| Step::Prefix { table, prefix, from }),
    ];
    prop::collection::vec(step, 0..40)
}

fn mem_store() -> MemStore {
    MemStore::new(Arc::new(MemDisk::new()), &TABLES)
}

fn low_memory_options() -> RocksOptions {
    RocksOptions { memory: MemoryBudget::new(8 << 20, 1 << 20), ..RocksOptions::default() }
}

/// A RocksDB store that owns its temporary directory.
struct TempStore(RocksStore, #[expect(dead_code, reason = "the directory is removed on drop")] tempfile::TempDir);

impl Read for TempStore {
    fn get(&self, table: Table, key: &[u8]) -> ozone_kvstore::Result<Option<Bytes>> {
        self.0.get(table, key)
    }
    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> ozone_kvstore::Result<Vec<Option<Bytes>>> {
        self.0.multi_get(table, keys)
    }
    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: ozone_kvstore::Direction,
    ) -> ozone_kvstore::Result<ozone_kvstore::Rows<'_>> {
        self.0.scan(table, start, end, direction)
    }
}

impl Store for TempStore {
    fn write(&self, batch: &Batch) -> ozone_kvstore::Result<()> {
        self.0.write(batch)
    }
    fn flush(&self) -> ozone_kvstore::Result<()> {
        self.0.flush()
    }
    fn snapshot(&self) -> Box<dyn Read + '_> {
        self.0.snapshot()
    }
    fn checkpoint(&self, path: &Path) -> ozone_kvstore::Result<()> {
        self.0.checkpoint(path)
    }
    fn unflushed_bytes(&self) -> u64 {
        self.0.unflushed_bytes()
    }
}

fn rocks_store() -> TempStore {
    let directory = tempfile::tempdir().unwrap();
    TempStore(RocksStore::open(directory.path(), &TABLES, &low_memory_options()).unwrap(), directory)
}

#[test]
fn both_stores_conform() {
    conformance::suite(|| Box::new(mem_store()));
    conformance::suite(|| Box::new(rocks_store()));
}

#[test]
fn table_size_includes_the_values_of_that_table_only() {
    let (in_memory, on_disk) = (mem_store(), rocks_store());
    let [(rows, _), _, (values, _), _] = TABLES;
    let (rng, mut batch) = (SeededRng::new(1), Batch::new());
    for key in 0..100_u8 {
        // Random bytes, because RocksDB compresses values.
        batch.put(values, vec![key], (0..500).flat_map(|_| rng.next_u64().to_be_bytes()).collect::<Vec<u8>>());
    }
    for store in [&in_memory as &dyn Store, &on_disk.0] {
        store.write(&batch).unwrap();
        store.flush().unwrap();
        let size = store.table_bytes(values).unwrap();
        assert!((400_000..440_000).contains(&size), "{size}");
        assert_eq!(store.table_bytes(rows).unwrap(), 0);
    }
}

/// Deletes all rows, so that one RocksDB instance can serve all cases of a property test.
fn clear(store: &dyn Store) {
    let mut batch = Batch::new();
    for (table, key) in conformance::contents(store).into_keys() {
        batch.delete(table, key);
    }
    store.write(&batch).unwrap();
}

#[test]
fn both_stores_behave_as_the_model() {
    let on_disk = rocks_store();
    let config = ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(steps in steps())| {
        conformance::run(&mem_store(), &steps);
        clear(&on_disk);
        conformance::run(&on_disk, &steps);
    });
}

/// Returns a batch that writes its own number to every table, as a caller writes its log position.
fn numbered_batch(number: u32, value_length: usize) -> Batch {
    let mut batch = Batch::new();
    for (table, _) in TABLES {
        batch.put(table, "position", number.to_be_bytes().to_vec());
        batch.put(table, number.to_be_bytes().to_vec(), vec![number as u8; value_length]);
    }
    batch
}

/// Returns the stored position, after asserting that every table contains exactly the batches up to that position.
fn verified_position(store: &dyn Read, value_length: usize) -> u32 {
    let position = store.get(TABLES[0].0, b"position").unwrap();
    let position = position.map_or(0, |bytes| u32::from_be_bytes(bytes[..].try_into().unwrap()));
    let mut expected = Model::new();
    for number in 1..=position {
        conformance::apply(&mut expected, &numbered_batch(number, value_length));
    }
    assert_eq!(conformance::contents(store), expected, "all tables should contain the prefix up to {position}");
    position
}

#[test]
fn mem_store_crash_keeps_a_prefix_that_includes_the_last_flush() {
    let (mut lost_all, mut lost_none) = (false, false);
    for seed in 0..60 {
        let store = mem_store();
        for number in 1..=10 {
            store.write(&numbered_batch(number, 3)).unwrap();
            if number == 4 {
                store.flush().unwrap();
            }
        }
        let lost = store.crash(&SeededRng::new(seed));
        let position = verified_position(&store, 3);
        assert_eq!(position as usize + lost, 10);
        assert!((4..=10).contains(&position));
        (lost_all, lost_none) = (lost_all || position == 4, lost_none || position == 10);
        store.write(&numbered_batch(position + 1, 3)).unwrap();
        store.flush().unwrap();
        store.crash(&SeededRng::new(seed));
        assert_eq!(verified_position(&store, 3), position + 1);
    }
    assert!(lost_all && lost_none, "some crash should lose all unflushed batches, and some should lose none");
}

/// Copies a running store's files, to simulate the state after `kill -9`.
///
/// The manifest is copied first, because all files that it refers to are complete by then.
fn copy_crash_image(from: &Path, to: &Path) {
    let mut names: Vec<_> = std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.retain(|name| name != "LOCK");
    names.sort_by_key(|name| name.as_encoded_bytes()[0].is_ascii_digit());
    for name in names {
        // RocksDB may delete an obsolete file concurrently.
        if let Err(error) = std::fs::copy(from.join(&name), to.join(&name)) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
}

#[test]
fn killed_rocksdb_contains_exactly_the_flushed_writes() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &TABLES, &RocksOptions::default()).unwrap();
    for number in 1..=10 {
        store.write(&numbered_batch(number, 3)).unwrap();
        if number == 4 {
            store.flush().unwrap();
        }
    }
    let killed = tempfile::tempdir().unwrap();
    copy_crash_image(directory.path(), killed.path());
    let reopened = RocksStore::open(killed.path(), &TABLES, &RocksOptions::default()).unwrap();
    assert_eq!(verified_position(&reopened, 3), 4);
    drop(store);
    let closed = RocksStore::open(directory.path(), &TABLES, &RocksOptions::default()).unwrap();
    assert!(verified_position(&closed, 3) >= 4, "a clean shutdown should keep at least the flushed writes");
}

#[test]
fn automatic_flushes_are_atomic_across_tables() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &TABLES, &low_memory_options()).unwrap();
    let (mut last, mut forced) = (0, 0);
    for number in 1..=60 {
        store.write(&numbered_batch(number, 20_000)).unwrap();
        if number % 15 == 0 {
            let killed = tempfile::tempdir().unwrap();
            // A flush may be in progress. Its files count only once the manifest lists them, and a copy taken during
            // the flush may fail to open.
            copy_crash_image(directory.path(), killed.path());
            if let Ok(reopened) = RocksStore::open(killed.path(), &TABLES, &low_memory_options()) {
                let position = verified_position(&reopened, 20_000);
                assert!(position >= last);
                forced += u32::from(position > last);
                last = position;
            }
        }
    }
    assert!(forced > 0, "writing several MiB to 1 MiB of memtables should force a flush");
}

#[test]
fn scan_over_many_deleted_rows_triggers_a_flush() {
    let directory = tempfile::tempdir().unwrap();
    let table = Table("rows");
    let store =
        RocksStore::open(directory.path(), &[(table, TableOptions::Listing)], &RocksOptions::default()).unwrap();
    let count = || store.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap().count();
    let (mut puts, mut deletes) = (Batch::new(), Batch::new());
    for n in 0..40_000_u32 {
        puts.put(table, n.to_be_bytes().to_vec(), vec![7; 20]);
        if n % 10_000 != 0 {
            deletes.delete(table, n.to_be_bytes().to_vec());
        }
    }
    store.write(&puts).unwrap();
    store.flush().unwrap();
    store.write(&deletes).unwrap();
    let unflushed_before = store.unflushed_bytes();
    assert_eq!(count(), 4);
    let started = std::time::Instant::now();
    while store.unflushed_bytes() > unflushed_before / 2 {
        assert!(
            started.elapsed() < std::time::Duration::from_secs(30),
            "{} bytes are still unflushed",
            store.unflushed_bytes()
        );
        std::thread::yield_now();
    }
    assert_eq!(count(), 4);
}

#[test]
fn checkpoints_open_as_independent_stores() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(MemDisk::new());
    let on_disk = RocksStore::open(&directory.path().join("store"), &TABLES, &low_memory_options()).unwrap();
    let in_memory = MemStore::new(disk.clone(), &TABLES);
    let check = |store: &dyn Store, path: &Path, open: &dyn Fn() -> Box<dyn Store>| {
        store.write(&numbered_batch(1, 300)).unwrap();
        store.checkpoint(path).unwrap();
        store.write(&numbered_batch(2, 300)).unwrap();
        assert!(matches!(store.checkpoint(path), Err(Error::Io { .. })), "an existing path should be rejected");
        let copy = open();
        assert_eq!(verified_position(copy.as_ref(), 300), 1);
        copy.write(&numbered_batch(2, 300)).unwrap();
        copy.write(&numbered_batch(3, 300)).unwrap();
        assert_eq!(
            (verified_position(copy.as_ref(), 300), verified_position(store, 300)),
            (3, 2),
            "the stores should be independent"
        );
    };
    let path = directory.path().join("checkpoint");
    check(&on_disk, &path, &|| Box::new(RocksStore::open(&path, &TABLES, &low_memory_options()).unwrap()));
    let path = Path::new("/checkpoint");
    check(&in_memory, path, &|| Box::new(MemStore::open_checkpoint(disk.clone(), path, &TABLES).unwrap()));

    disk.corrupt(&path.join("rows.mem"), 9, 0x40);
    assert!(matches!(MemStore::open_checkpoint(disk.clone(), path, &TABLES), Err(Error::Corrupt { .. })));
}

#[test]
fn empty_table_of_a_newer_version_allows_a_downgrade_and_another_upgrade() {
    let directory = tempfile::tempdir().unwrap();
    let extra = [&TABLES[..], &[(Table("newer"), TableOptions::Values)]].concat();
    for (round, tables) in [&extra[..], &TABLES[..], &extra[..]].into_iter().enumerate() {
        let store = RocksStore::open(directory.path(), tables, &low_memory_options()).unwrap();
        let rows = store.scan_prefix(TABLES[0].0, b"", Bound::Unbounded).unwrap().count();
        assert_eq!(rows, round);
        let mut batch = Batch::new();
        batch.put(TABLES[0].0, round.to_string(), "value");
        store.write(&batch).unwrap();
        store.flush().unwrap();
    }
}

#[test]
fn distinguishes_corruption_from_unknown_tables() {
    let directory = tempfile::tempdir().unwrap();
    let extra = [&TABLES[..], &[(Table("newer"), TableOptions::Rows)]].concat();
    {
        let store = RocksStore::open(directory.path(), &extra, &low_memory_options()).unwrap();
        let mut batch = numbered_batch(1, 5000);
        batch.put(Table("newer"), "key", "value");
        store.write(&batch).unwrap();
        store.flush().unwrap();
        assert!(
            matches!(RocksStore::open(directory.path(), &extra, &low_memory_options()), Err(Error::Io { .. })),
            "locked"
        );
    }
    match RocksStore::open(directory.path(), &TABLES, &low_memory_options()) {
        Err(Error::UnknownTable { table, .. }) => assert_eq!(table, "newer"),
        other => panic!("{:?}", other.err()),
    }
    for entry in std::fs::read_dir(directory.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|e| e == "sst") {
            let mut bytes = std::fs::read(&path).unwrap();
            let middle = bytes.len() / 3;
            bytes[middle] ^= 0x10;
            #[expect(clippy::disallowed_methods, reason = "the test corrupts the file on purpose")]
            std::fs::write(&path, bytes).unwrap();
        }
    }
    let outcome = RocksStore::open(directory.path(), &extra, &low_memory_options()).and_then(|store| {
        for (table, _) in extra.iter() {
            store.get(*table, &1u32.to_be_bytes())?;
            store
                .scan(*table, Bound::Unbounded, Bound::Unbounded, ozone_kvstore::Direction::Forward)?
                .collect::<Result<Vec<_>, _>>()?;
        }
        Ok(())
    });
    assert!(matches!(outcome, Err(Error::Corrupt { .. })), "{outcome:?}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test injects a fault into the real file system")]
fn hung_store_does_not_block_flushes_of_other_stores() {
    let directory = tempfile::tempdir().unwrap();
    let [hanging, healthy] = ["hanging", "sound"].map(|name| {
        let store = RocksStore::open(&directory.path().join(name), &TABLES, &low_memory_options()).unwrap();
        let mut batch = Batch::new();
        batch.put(TABLES[0].0, &b"key"[..], &b"value"[..]);
        store.write(&batch).unwrap();
        store
    });
    // Create a FIFO for each possible name of the next table file, so that opening it blocks until a reader appears.
    let pipes: Vec<_> = (1..100).map(|number| hanging.path().join(format!("{number:06}.sst"))).collect();
    assert!(std::process::Command::new("mkfifo").args(&pipes).status().unwrap().success());
    let (sender, flushed) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let hung = scope.spawn(|| sender.send(hanging.flush().is_ok()));
        assert!(flushed.recv_timeout(Duration::from_millis(200)).is_err(), "the flush should hang");
        scope.spawn(|| sender.send(healthy.flush().is_ok()));
        let healthy_result = flushed.recv_timeout(Duration::from_secs(30));
        let open = |pipe| std::fs::File::options().read(true).write(true).open(pipe);
        // Unblock the flush by opening the FIFOs, then remove them so that they cannot block a later open.
        let _readers: Vec<_> = pipes.iter().map(open).collect();
        pipes.iter().for_each(|pipe| drop(std::fs::remove_file(pipe)));
        hung.join().unwrap().unwrap();
        assert_eq!(healthy_result, Ok(true));
    });
}
