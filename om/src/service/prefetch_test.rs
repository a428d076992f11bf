//! Tests the prefetch with a store in which the first read of each key takes a millisecond.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, ThreadId};

use bytes::Bytes;
use futures::FutureExt;
use ozone_common::env::ManualClock;
use ozone_kvstore::{Batch, Direction, Read, Result, Rows, Store, Table};
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op};
use parking_lot::Mutex;

use super::service_test::{ServiceFixture, address, client, setup};
use crate::tables::key;

const KEYS: usize = 400;

thread_local! {
    /// The kernel's counter of the bytes that this thread has read from the disk.
    static DISK_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// The cache and the disk below the table `key`.
struct Disk {
    clock: Arc<ManualClock>,
    cached: Mutex<BTreeSet<Vec<u8>>>,
    /// The thread that executes the commands and the probes.
    executor: ThreadId,
    executor_misses: AtomicUsize,
    prefetch_reads: AtomicUsize,
    /// Blocks the next prefetch until the sender is dropped.
    gate: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Disk {
    fn read(&self, row_key: &[u8]) {
        let is_executor = thread::current().id() == self.executor;
        if !is_executor {
            self.prefetch_reads.fetch_add(1, Ordering::SeqCst);
            let gate = self.gate.lock().take();
            if let Some(gate) = gate {
                gate.recv().unwrap_err();
            }
        }
        if self.cached.lock().insert(row_key.to_vec()) {
            self.clock.advance(1);
            DISK_BYTES.set(DISK_BYTES.get() + 4096);
            self.executor_misses.fetch_add(usize::from(is_executor), Ordering::SeqCst);
        }
    }

    fn clear_cache(&self) {
        self.cached.lock().clear();
        self.executor_misses.store(0, Ordering::SeqCst);
    }
}

/// A store or a snapshot whose keys are on `Disk`.
struct OnDisk<R>(R, Arc<Disk>);

impl<R: std::ops::Deref<Target: Read> + Send + Sync> Read for OnDisk<R> {
    fn get(&self, table: Table, row_key: &[u8]) -> Result<Option<Bytes>> {
        if table == key::TABLE {
            self.1.read(row_key);
        }
        self.0.get(table, row_key)
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.0.scan(table, start, end, direction)
    }
}

impl Store for OnDisk<Arc<dyn Store>> {
    fn write(&self, batch: &Batch) -> Result<()> {
        self.0.write(batch)
    }
    fn flush(&self) -> Result<()> {
        self.0.flush()
    }
    fn snapshot(&self) -> Box<dyn Read + '_> {
        Box::new(OnDisk(self.0.snapshot(), self.1.clone()))
    }
    fn checkpoint(&self, path: &Path) -> Result<()> {
        self.0.checkpoint(path)
    }
    fn unflushed_bytes(&self) -> u64 {
        self.0.unflushed_bytes()
    }
}

fn name(number: usize) -> Bytes {
    number.to_string().into()
}

fn put(number: usize) -> Op {
    Op::CommitKey(om::CommitKey { bucket: address(), key: name(number), ..Default::default() })
}

fn delete(number: usize) -> Op {
    Op::DeleteKey(om::DeleteKey { bucket: address(), key: name(number), must_exist: true, ..Default::default() })
}

async fn run_all(fixture: &ServiceFixture, ops: impl IntoIterator<Item = Op>) {
    for op in ops {
        fixture.call(op).await.unwrap();
    }
}

/// Returns an OM with [`KEYS`] keys, none of which is cached.
async fn cold_om() -> (ServiceFixture, Arc<Disk>) {
    let fixture = setup(1000, |config| config.os_groups = false);
    fixture.create_bucket().await;
    run_all(&fixture, (0..KEYS).map(put)).await;
    let disk = Arc::new(Disk {
        clock: fixture.clock.clone(),
        cached: Mutex::default(),
        executor: thread::current().id(),
        executor_misses: AtomicUsize::new(0),
        prefetch_reads: AtomicUsize::new(0),
        gate: Mutex::default(),
    });
    let fixture = fixture.rebuild(|shared| {
        shared.log.store = Arc::new(OnDisk(shared.log.store.clone(), disk.clone()));
        shared.prefetcher.disk_bytes_read = || Some(DISK_BYTES.get());
    });
    (fixture, disk)
}

#[tokio::test]
async fn cold_commands_find_their_rows_in_the_cache() {
    let (fixture, disk) = cold_om().await;
    run_all(&fixture, (0..70).map(put)).await;
    let batch = |first| {
        let keys = (first..first + 100).map(name).collect();
        Op::DeleteKeys(om::DeleteKeys { bucket: address(), keys, ..Default::default() })
    };
    let workloads: [Vec<Op>; 3] =
        [(0..KEYS).map(put).collect(), (0..KEYS).map(delete).collect(), (0..KEYS).step_by(100).map(batch).collect()];
    for ops in workloads {
        disk.clear_cache();
        run_all(&fixture, ops).await;
        assert_eq!(disk.cached.lock().len(), KEYS);
        assert!(disk.executor_misses.load(Ordering::SeqCst) <= KEYS / 50, "only the probes should miss the cache");
        fixture.check_invariants();
    }
}

#[tokio::test]
async fn prefetch_runs_only_while_commands_miss_the_cache() {
    let (fixture, disk) = cold_om().await;
    let prefetch_reads = async |ops: Vec<Op>| {
        run_all(&fixture, ops).await;
        disk.prefetch_reads.swap(0, Ordering::SeqCst)
    };
    assert_eq!(prefetch_reads(vec![put(0); 200]).await, 0);
    assert!(prefetch_reads((1..200).map(put).collect()).await > 100);
    prefetch_reads(vec![put(0); 1500]).await;
    assert_eq!(prefetch_reads(vec![put(0); 200]).await, 0);
}

#[tokio::test]
async fn slow_reads_start_the_prefetch_unless_they_are_known_to_come_from_the_page_cache() {
    let counters: [(fn() -> Option<u64>, bool); 2] = [(|| Some(0), false), (|| None, true)];
    for (disk_bytes_read, expected) in counters {
        let (fixture, disk) = cold_om().await;
        let fixture = fixture.rebuild(|shared| shared.prefetcher.disk_bytes_read = disk_bytes_read);
        run_all(&fixture, (0..KEYS).map(put)).await;
        assert_eq!(disk.prefetch_reads.load(Ordering::SeqCst) > 0, expected);
    }
}

#[tokio::test]
async fn command_waits_for_the_prefetch_of_an_earlier_one_of_its_session() {
    let (fixture, disk) = cold_om().await;
    run_all(&fixture, (0..70).map(put)).await;
    let (open_gate, gate) = mpsc::channel();
    *disk.gate.lock() = Some(gate);
    let snapshot = |name: &str| Op::CreateSnapshot(om::CreateSnapshot { bucket: address(), name: name.into() });
    let mut first = Box::pin(fixture.call(delete(100)));
    let mut second = Box::pin(fixture.call(snapshot("same")));
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());

    let request = OmRequest { op: Some(snapshot("other")), ..Default::default() };
    fixture.call_as(client(2, "alice"), 1, "alice", request).await.unwrap();
    drop(open_gate);
    futures::future::try_join(second, first).await.unwrap();
    assert!(fixture.get(".snapshot/other/100", false).await.is_ok(), "another session should not wait");
    assert!(fixture.get(".snapshot/same/101", false).await.is_ok());
    assert!(fixture.get(".snapshot/same/100", false).await.is_err(), "the snapshot should follow the delete");
}
