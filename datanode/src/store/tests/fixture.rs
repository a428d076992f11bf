//! A test fixture: a store on an in-memory disk, without threads. Work runs only when the test calls for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::{PAYLOADS, PayloadLocation};
use ozone_common::checksum::{first_mismatch, windows};
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Disk, Env, ManualClock, SeededRng};
use ozone_common::id::{BlockId, ClusterId, ContainerId, DatanodeId};
use ozone_common::media::Media;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Direction, Read as _, Store as _, Table};
use parking_lot::Mutex;

use crate::background::maintenance::MaintenanceWorker;
use crate::format::row::{BLOCKS, BlockRow, CHUNKS, COUNTS, SEGMENTS, SegmentRow, TABLES, TOMBSTONES, UNFINISHED};
use crate::replica::relocate;
use crate::replica::segment_writer::SegmentWriter;
use crate::store::{
    Durability, LocalRange, NewReplica, OpenBlock, Options, Owner, PutSmall, Read, ReplicaReport, Seal, Store,
    VolumeConfig, Writer,
};
use crate::volume::OpenIndex;

/// Holds the result of a store call once its callback has run.
pub(crate) type PendingResult<T = ()> = Arc<Mutex<Option<Result<T, Error>>>>;

/// Returns an empty result slot and the callback that fills it.
pub(crate) fn pending_result<T: Send + 'static>() -> (PendingResult<T>, impl FnOnce(Result<T, Error>) + Send + 'static)
{
    let slot: PendingResult<T> = Arc::default();
    let callback_slot = slot.clone();
    (slot, move |outcome| {
        assert!(callback_slot.lock().replace(outcome).is_none(), "the callback ran twice");
    })
}

/// Takes the result of a call. Panics if the call has not completed.
pub(crate) fn take_result<T>(pending: &PendingResult<T>) -> Result<T, Error> {
    pending.lock().take().expect("the call should have completed")
}

/// Returns the error code of a call. Panics if the call succeeded.
pub(crate) fn error_code<T: std::fmt::Debug>(outcome: Result<T, Error>) -> ErrorCode {
    outcome.expect_err("the call should have failed").code
}

pub(crate) struct Fixture {
    pub disk: MemDisk,
    /// The index of each volume. The volumes are the directories `/v1`, `/v2` and so on.
    pub indexes: Vec<MemStore>,
    /// A disk volume that fails to open.
    pub broken_volume: Option<usize>,
    /// A disk volume whose open advances the clock by an hour, and then blocks while the mutex is locked.
    pub hanging_volume: Option<(usize, Arc<Mutex<()>>)>,
    /// Number of upcoming index opens after which the index finds the disk full.
    pub full_index_opens: Arc<Mutex<u64>>,
    /// The option for the next startup. By default, only dead space triggers compaction.
    pub compact_after_ms: u64,
    /// The configured media type for the next startup.
    pub media: Option<Media>,
    pub clock: Arc<ManualClock>,
    pub rng: Arc<SeededRng>,
    /// `drop_store` drops the store after the writers and the maintenance workers.
    pub store: Option<Store>,
    pub writers: Vec<SegmentWriter>,
    pub workers: Vec<MaintenanceWorker>,
}

pub(crate) fn container(id: u64) -> ContainerId {
    ContainerId::new(id).expect("a valid id")
}

pub(crate) fn block(id: u64, local: u32) -> BlockId {
    container(id).block(local).expect("a valid local ID")
}

/// Returns test data that differs between blocks and between offsets. The golden files contain it.
pub(crate) fn content(block: BlockId, length: usize) -> Bytes {
    let mut factor = block.get().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut content = vec![0; length];
    // Tests are not optimized, so an iterator or a division here would take much of their time.
    let (bytes, mut offset, mut next_factor_at) = (content.as_mut_slice(), 0, 7);
    while offset < length {
        bytes[offset] = (factor.wrapping_mul(offset as u64 | 1) >> 16) as u8;
        offset += 1;
        if offset == next_factor_at {
            (factor, next_factor_at) = (factor.wrapping_add(1), offset + 7);
        }
    }
    content.into()
}

impl Fixture {
    pub(crate) fn new(seed: u64) -> Self {
        let mut fixture = Self {
            disk: MemDisk::new(),
            indexes: Vec::new(),
            broken_volume: None,
            hanging_volume: None,
            full_index_opens: Arc::default(),
            compact_after_ms: u64::MAX,
            media: None,
            clock: Arc::new(ManualClock::at(1_000_000)),
            rng: Arc::new(SeededRng::new(seed)),
            store: None,
            writers: Vec::new(),
            workers: Vec::new(),
        };
        fixture.add_volume();
        fixture.open();
        fixture
    }

    /// Adds a disk volume, which is used from the next startup on.
    pub(crate) fn add_volume(&mut self) {
        self.indexes.push(MemStore::new(Arc::new(self.disk.clone()), TABLES));
    }

    pub(crate) fn volume_path(number: usize) -> PathBuf {
        PathBuf::from(format!("/v{}", number + 1))
    }

    fn env(&self) -> Env {
        Env { clock: self.clock.clone(), rng: self.rng.clone(), disk: Arc::new(self.disk.clone()) }
    }

    /// Opens the store on the current contents of the disk and the indexes.
    pub(crate) fn open(&mut self) {
        self.try_open().expect("the store should open");
    }

    pub(crate) fn try_open(&mut self) -> Result<(), Error> {
        let config = |number| VolumeConfig {
            path: Self::volume_path(number),
            media: self.media,
            reserved_bytes: 1 << 20,
            admission: Default::default(),
        };
        let configs: Vec<VolumeConfig> = (0..self.indexes.len()).map(config).collect();
        let owner = Owner { cluster: ClusterId::from_bytes([1; 16]), datanode: DatanodeId::from_bytes([2; 16]) };
        let (indexes, disk, broken) = (self.indexes.clone(), self.disk.clone(), self.broken_volume);
        let (full_index_opens, hanging, clock) =
            (self.full_index_opens.clone(), self.hanging_volume.clone(), self.clock.clone());
        let open_index = move |path: &Path| -> ozone_kvstore::Result<Arc<dyn ozone_kvstore::Store>> {
            let number = (0..indexes.len()).find(|number| path.starts_with(Self::volume_path(*number)));
            if number == broken {
                let source = std::io::Error::other("simulated disk failure");
                return Err(ozone_kvstore::Error::Io { attempted: "open an index".into(), source });
            }
            if let Some((_, gate)) = hanging.as_ref().filter(|(hanging, _)| number == Some(*hanging)) {
                clock.advance(3_600_000);
                drop(gate.lock());
            }
            let index = &indexes[number.expect("the path should belong to a volume of this fixture")];
            // The index is in memory, so clear it here if its directory was removed.
            if !disk.exists(path) {
                let created = disk.create_dir_all(path);
                created.map_err(|source| ozone_kvstore::Error::Io { attempted: "create an index".into(), source })?;
                let mut all = Batch::new();
                TABLES.iter().for_each(|(table, _)| all.delete_range(*table, Vec::new(), vec![0xff; 32]));
                index.write(&all)?;
                index.flush()?;
            }
            let mut full_index_opens = full_index_opens.lock();
            index.set_full(*full_index_opens > 0);
            *full_index_opens = full_index_opens.saturating_sub(1);
            Ok(Arc::new(index.clone()))
        };
        // Effectively disable the bandwidth limits, so that tests never pause.
        let options = Options {
            scan_bandwidth: Some(1 << 50),
            compact_after_ms: self.compact_after_ms,
            balancer_bandwidth: Arc::new((1_u64 << 50).into()),
            ..Options::default()
        };
        let open_index: Arc<OpenIndex> = Arc::new(open_index);
        let opened = Store::open_without_threads(&configs, &owner, options, &self.env(), &open_index);
        let (store, writers, workers) = opened?;
        (self.store, self.writers, self.workers) = (Some(store), writers, workers);
        Ok(())
    }

    pub(crate) fn drop_store(&mut self) {
        self.writers.clear();
        self.workers.clear();
        self.store = None;
    }

    /// Shuts the store down cleanly and opens it again.
    pub(crate) fn restart(&mut self) {
        self.run_until_idle();
        for writer in &mut self.writers {
            writer.end_all();
        }
        self.workers.iter().for_each(MaintenanceWorker::shut_down);
        self.indexes.iter().for_each(|index| index.flush().expect("in-memory flush failed"));
        self.drop_store();
        self.open();
    }

    /// Simulates `kill -9` and a restart. The page cache survives, but process memory is lost.
    pub(crate) fn kill(&mut self) {
        self.drop_store();
        self.crash_indexes();
        self.disk.faults.clear();
        self.open();
    }

    pub(crate) fn crash_indexes(&self) {
        self.indexes.iter().for_each(|index| {
            index.crash(&*self.rng);
        });
    }

    /// Simulates a power failure and a restart.
    pub(crate) fn crash(&mut self) {
        self.drop_store();
        self.crash_indexes();
        self.disk.faults.clear();
        self.disk.crash(&*self.rng);
        self.open();
    }

    /// Restarts the store with empty indexes.
    pub(crate) fn lose_index(&mut self) {
        self.drop_store();
        let count = std::mem::take(&mut self.indexes).len();
        (0..count).for_each(|_| self.add_volume());
        self.open();
    }

    pub(crate) fn store(&self) -> &Store {
        self.store.as_ref().expect("the store should be open")
    }

    /// Returns the names of the tasks that are listed as failing.
    pub(crate) fn failing_tasks(&self) -> Vec<String> {
        let tasks = self.store().shared().options.tasks.report().into_iter();
        tasks.filter(|task| task.state() == ozone_proto::scm::v1::TaskState::Failing).map(|task| task.name).collect()
    }

    /// Runs one maintenance tick on every volume, and one step of any replica move.
    pub(crate) fn run_background(&mut self) {
        let shared = self.store().shared().clone();
        for (volume, worker) in shared.volumes().zip(&mut self.workers) {
            worker.tick(volume.tasks.take(Duration::ZERO));
            if volume.failure().is_some() {
                worker.shut_down();
            }
        }
        relocate::advance(&shared);
    }

    /// Runs all queued writes and background work.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..4 {
            while self.writers.iter_mut().any(SegmentWriter::run_once) {}
            self.run_background();
        }
        while self.writers.iter_mut().any(SegmentWriter::run_once) {}
    }

    // ---- Store calls. The `submit_*` methods only queue a call; the others also run it.

    pub(crate) fn submit_put(&self, block: BlockId, epoch: u32, data: &Bytes, durability: Durability) -> PendingResult {
        let (pending, done) = pending_result();
        let members = [Bytes::from_static(&[2; 16])];
        let put = PutSmall {
            block,
            epoch,
            new_replica: NewReplica { members: &members, media: None },
            durability,
            crcs: windows(data),
        };
        self.store().put_small(put, data.clone(), done);
        pending
    }

    pub(crate) fn put(&mut self, block: BlockId, data: &Bytes) -> Result<(), Error> {
        let pending = self.submit_put(block, 1, data, Durability::Disk);
        self.run_until_idle();
        take_result(&pending)
    }

    pub(crate) fn open_block(&self, block: BlockId, epoch: u32) -> Result<Writer, Error> {
        self.store().open_block(OpenBlock {
            block,
            epoch,
            new_replica: Default::default(),
            durability: Durability::Disk,
        })
    }

    pub(crate) fn submit_append(writer: &mut Writer, offset: usize, data: Bytes) -> PendingResult {
        let (pending, done) = pending_result();
        writer.append(offset as u64, windows(&data), data, done);
        pending
    }

    pub(crate) fn append(&mut self, writer: &mut Writer, offset: usize, data: Bytes) -> Result<(), Error> {
        let pending = Self::submit_append(writer, offset, data);
        self.run_until_idle();
        take_result(&pending)
    }

    pub(crate) fn finish(&mut self, writer: Writer, length: usize) -> Result<(), Error> {
        let (pending, done) = pending_result();
        writer.finish(length as u64, done);
        self.run_until_idle();
        take_result(&pending)
    }

    pub(crate) fn submit_seal(&self, block: BlockId, epoch: u32, length: Option<u64>) -> PendingResult<u64> {
        let (pending, done) = pending_result();
        self.store().seal(Seal { block, epoch, length }, done);
        pending
    }

    pub(crate) fn seal(&mut self, block: BlockId, epoch: u32, length: Option<u64>) -> Result<u64, Error> {
        let pending = self.submit_seal(block, epoch, length);
        self.run_until_idle();
        take_result(&pending)
    }

    pub(crate) fn submit_delete(&self, id: u64, first: u32, count: u32, transaction: u64) -> PendingResult {
        let (pending, done) = pending_result();
        self.store().delete(container(id), &[LocalRange { first, count }], transaction, done);
        pending
    }

    pub(crate) fn delete(&mut self, id: u64, first: u32, count: u32, transaction: u64) -> Result<(), Error> {
        let pending = self.submit_delete(id, first, count, transaction);
        self.run_until_idle();
        take_result(&pending)
    }

    pub(crate) fn close(&mut self, id: u64, epoch: u32) -> Result<(), Error> {
        let (pending, done) = pending_result();
        self.store().close_container(container(id), epoch, (&[], 0), done);
        self.run_until_idle();
        take_result(&pending)
    }

    /// Reads a range of a block as a client does: verifies the checksums and trims the data to the range.
    pub(crate) fn read_range(
        &self,
        block: BlockId,
        epoch: u32,
        block_length: u64,
        offset: u64,
        length: u64,
    ) -> Result<Vec<u8>, Error> {
        let mut plan = self.store().read(Read { block, epoch, block_length, offset, length, shard: 0 })?;
        let mut bytes = Vec::new();
        let mut start = None;
        // Every second chunk is read into our own buffer, to check that nothing else is written to it.
        static UNTOUCHED: [u8; 1 << 20] = [0xa5; 1 << 20];
        let mut buffer = PAYLOADS.take(UNTOUCHED.len());
        for number in 0.. {
            buffer.copy_from_slice(&UNTOUCHED);
            let use_buffer = number % 2 == 0;
            let chunk = match plan.next_cached(use_buffer.then_some(&mut buffer[..]))? {
                Some(chunk) => chunk,
                None => plan.next_blocking(use_buffer.then_some(&mut buffer[..]))?,
            };
            let data = match chunk.data {
                PayloadLocation::Own(bytes) => bytes,
                PayloadLocation::Given(length) => {
                    assert!(buffer[length..] == UNTOUCHED[length..], "the read wrote beyond the chunk");
                    Bytes::copy_from_slice(&buffer[..length])
                }
            };
            let expected = *start.get_or_insert(chunk.offset) + bytes.len() as u64;
            assert_eq!(chunk.offset, expected, "chunks must be contiguous");
            assert!(chunk.offset.is_multiple_of(16 << 10) && data.len() <= 1 << 20 && !data.is_empty());
            if first_mismatch(&data, &chunk.crcs).is_some() {
                self.store().report_corrupt(block, chunk.offset);
                return Err(Error::new(ErrorCode::Corrupt, "checksum mismatch"));
            }
            bytes.extend_from_slice(&data);
            if chunk.last {
                break;
            }
        }
        let start = start.unwrap_or(0);
        assert!(start <= offset && start + bytes.len() as u64 <= block_length, "the chunks must lie within the block");
        let from = (offset - start) as usize;
        Ok(bytes[from..from + length as usize].to_vec())
    }

    pub(crate) fn read(&self, block: BlockId, epoch: u32, length: usize) -> Result<Vec<u8>, Error> {
        self.read_range(block, epoch, length as u64, 0, length as u64)
    }

    pub(crate) fn report(&self, id: u64) -> Option<ReplicaReport> {
        self.store().report().into_iter().find(|replica| replica.container == container(id))
    }

    // ---- Invariants

    /// Returns the index rows that must be equal for equal logical states, however the state was reached.
    pub(crate) fn rows(&self) -> BTreeMap<(&'static str, Vec<u8>), Vec<u8>> {
        let mut rows = BTreeMap::new();
        for table in [BLOCKS, CHUNKS, UNFINISHED, TOMBSTONES, SEGMENTS, COUNTS] {
            self.visit(table, |key, value| {
                // Compare only live bytes, because a segment's indexed length depends on when the row was written.
                let value = match table {
                    SEGMENTS => SegmentRow::decode(value).expect("a row").live.to_be_bytes().to_vec(),
                    _ => value.to_vec(),
                };
                let before = rows.insert((table.0, key.to_vec()), value);
                assert!(before.is_none(), "a row exists on two disk volumes: {} {key:02x?}", table.0);
            });
        }
        rows
    }

    fn visit(&self, table: Table, mut visit: impl FnMut(&[u8], &[u8])) {
        let (start, end) = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
        for index in &self.indexes {
            for row in index.scan(table, start, end, Direction::Forward).expect("in-memory scan failed") {
                let (key, value) = row.expect("in-memory scan failed");
                visit(&key, &value);
            }
        }
    }

    /// Asserts that each replica's totals match its index rows.
    pub(crate) fn check_totals(&self) {
        let mut sums: BTreeMap<ContainerId, (u64, u64)> = BTreeMap::new();
        self.visit(BLOCKS, |key, value| {
            let block = BlockId::new(u64::from_be_bytes(key.try_into().expect("8 bytes"))).expect("an id");
            let row = BlockRow::decode(value).expect("a row");
            let sum = sums.entry(block.container()).or_default();
            if row.is_final {
                *sum = (sum.0 + u64::from(row.length), sum.1 + 1);
            }
        });
        for report in self.store().report() {
            let expected = sums.get(&report.container).copied().unwrap_or_default();
            assert_eq!((report.used_bytes, report.block_count), expected, "{}", report.container);
            let shared = self.store().shared();
            let Some(replica) = shared.get(report.container) else { continue };
            let Ok(volume) = shared.volume_of(&replica) else { continue };
            let rows = volume.index.segments(report.container).expect("segment rows should be readable");
            let cached = replica.totals.lock().segments.clone();
            let cached: Vec<_> = cached.into_iter().map(|(number, segment)| (number, segment.row)).collect();
            assert_eq!(cached, rows, "segments of {}", report.container);
        }
    }

    /// Returns the paths of all segment files.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|e| e == "small" || e == "bulk");
        self.disk.files().into_iter().filter(is_segment).collect()
    }

    /// Returns the contents of a file.
    pub(crate) fn file(&self, path: &Path) -> Vec<u8> {
        self.disk.read(path).expect("the file should exist")
    }
}
