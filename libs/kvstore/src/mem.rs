//! An in-memory store for simulation and tests.
//!
//! The store keeps two versions of its rows: the current rows, and the rows as of the last flush together with the
//! batches written since. [`MemStore::crash`] keeps the flushed rows and a prefix of those batches, as RocksDB does
//! without a write-ahead log. Tables are copy-on-write, so a snapshot or scan costs nothing until the next write.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes};
use ozone_common::env::{Disk, Rng};
use parking_lot::RwLock;

use crate::{Batch, Direction, Error, Op, Read, Result, Row, Rows, Store, Table, TableOptions};

type Map = BTreeMap<Bytes, Bytes>;

/// The name of the file in a checkpoint directory.
const CHECKPOINT_FILE: &str = "rows.mem";
const MAGIC: &[u8; 8] = b"O3MEMKV1";

struct State {
    current: Arc<BTreeMap<Table, Arc<Map>>>,
    durable: BTreeMap<Table, Map>,
    /// The batches written since the last flush, oldest first.
    pending: Vec<Batch>,
    pending_bytes: u64,
}

impl State {
    fn new(durable: BTreeMap<Table, Map>) -> Self {
        let current = durable.iter().map(|(table, rows)| (*table, Arc::new(rows.clone()))).collect();
        Self { current: Arc::new(current), durable, pending: Vec::new(), pending_bytes: 0 }
    }

    /// Applies the first `count` pending batches to the durable rows.
    fn make_durable(&mut self, count: usize) {
        for batch in self.pending.drain(..count) {
            for op in &batch.ops {
                apply(self.durable.entry(op.table()).or_default(), op);
            }
        }
    }
}

fn apply(rows: &mut Map, op: &Op) {
    match op {
        Op::Put { key, value, .. } => {
            rows.insert(key.clone(), value.clone());
        }
        Op::Delete { key, .. } => {
            rows.remove(key);
        }
        Op::DeleteRange { start, end, .. } if start < end => {
            let keys_in_range: Vec<Bytes> =
                rows.range(start.clone()..end.clone()).map(|(key, _)| key.clone()).collect();
            for key in keys_in_range {
                rows.remove(&key);
            }
        }
        Op::DeleteRange { .. } => {}
    }
}

/// An in-memory store. Clones share the same state.
#[derive(Clone)]
pub struct MemStore {
    state: Arc<RwLock<State>>,
    disk: Arc<dyn Disk>,
    full: Arc<AtomicBool>,
}

impl MemStore {
    /// Creates an empty store with the given tables. Checkpoints are written to `disk`.
    pub fn new(disk: Arc<dyn Disk>, tables: &[(Table, TableOptions)]) -> Self {
        let durable = tables.iter().map(|(table, _)| (*table, Map::new())).collect();
        Self { state: Arc::new(RwLock::new(State::new(durable))), disk, full: Arc::default() }
    }

    /// Simulates a full disk. While `full` is set, writes and flushes fail, as in RocksDB after a flush ran out of
    /// space.
    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }

    fn check_space(&self, attempted: &str) -> Result<()> {
        match self.full.load(Ordering::Relaxed) {
            true => Err(Error::Io { attempted: attempted.into(), source: io::ErrorKind::StorageFull.into() }),
            false => Ok(()),
        }
    }

    /// Loads the checkpoint that [`Store::checkpoint`] wrote to `path`. Changes to the new store do not affect the
    /// checkpoint.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is corrupt, or contains a table that is not in `tables`.
    pub fn open_checkpoint(disk: Arc<dyn Disk>, path: &Path, tables: &[(Table, TableOptions)]) -> Result<Self> {
        let attempted = || format!("open checkpoint `{}`", path.display());
        let bytes =
            disk.read(&path.join(CHECKPOINT_FILE)).map_err(|source| Error::Io { attempted: attempted(), source })?;
        let found = decode(&bytes)
            .ok_or_else(|| Error::Corrupt { attempted: attempted(), detail: "the rows cannot be decoded".into() })?;
        let mut durable: BTreeMap<Table, Map> = tables.iter().map(|(table, _)| (*table, Map::new())).collect();
        for (name, rows) in found {
            let Some((table, _)) = tables.iter().find(|(table, _)| table.0 == name) else {
                return Err(Error::UnknownTable { attempted: attempted(), table: name });
            };
            durable.insert(*table, rows);
        }
        Ok(Self { state: Arc::new(RwLock::new(State::new(durable))), disk, full: Arc::default() })
    }

    /// Simulates a crash, in which `rng` chooses the prefix of unflushed batches that survives. Returns the number of
    /// lost batches.
    pub fn crash(&self, rng: &dyn Rng) -> usize {
        let mut state = self.state.write();
        let kept = rng.below(state.pending.len() as u64 + 1) as usize;
        let lost = state.pending.len() - kept;
        state.make_durable(kept);
        let durable = std::mem::take(&mut state.durable);
        *state = State::new(durable);
        lost
    }
}

impl MemStore {
    fn table(&self, table: Table, attempted: &str) -> Result<Arc<Map>> {
        find_table(&self.state.read().current, table, attempted)
    }
}

fn find_table(tables: &BTreeMap<Table, Arc<Map>>, table: Table, attempted: &str) -> Result<Arc<Map>> {
    let unknown = || Error::UnknownTable { attempted: attempted.into(), table: table.0.into() };
    tables.get(&table).cloned().ok_or_else(unknown)
}

impl Read for MemStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.table(table, "read a row")?.get(key).cloned())
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        Ok(scan(self.table(table, "scan rows")?, start, end, direction))
    }
}

impl Store for MemStore {
    fn write(&self, batch: &Batch) -> Result<()> {
        self.check_space("write a batch")?;
        let mut state = self.state.write();
        // Look up all tables before changing any, so that the write is atomic.
        for op in &batch.ops {
            find_table(&state.current, op.table(), "write a batch")?;
        }
        for op in &batch.ops {
            if let Some(rows) = Arc::make_mut(&mut state.current).get_mut(&op.table()) {
                apply(Arc::make_mut(rows), op);
            }
            state.pending_bytes += op.size() as u64;
        }
        state.pending.push(batch.clone());
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        self.check_space("flush writes")?;
        let mut state = self.state.write();
        let count = state.pending.len();
        state.make_durable(count);
        state.pending_bytes = 0;
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Read + '_> {
        Box::new(Snapshot(self.state.read().current.clone()))
    }

    fn checkpoint(&self, path: &Path) -> Result<()> {
        let error =
            |source: io::Error| Error::Io { attempted: format!("write checkpoint `{}`", path.display()), source };
        if self.disk.exists(path) {
            return Err(error(io::ErrorKind::AlreadyExists.into()));
        }
        self.flush()?;
        let current = self.state.read().current.clone();
        self.disk.create_dir_all(path).map_err(error)?;
        self.disk.write_atomic(&path.join(CHECKPOINT_FILE), &encode(&current)).map_err(error)?;
        path.parent().map_or(Ok(()), |parent| self.disk.sync_dir(parent)).map_err(error)
    }

    fn unflushed_bytes(&self) -> u64 {
        self.state.read().pending_bytes
    }
}

struct Snapshot(Arc<BTreeMap<Table, Arc<Map>>>);

impl Read for Snapshot {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(find_table(&self.0, table, "read a row")?.get(key).cloned())
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        Ok(scan(find_table(&self.0, table, "scan rows")?, start, end, direction))
    }
}

/// An iterator that seeks past the previous row at each step, so that it can own the map instead of borrowing it.
struct Scan {
    rows: Arc<Map>,
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    direction: Direction,
}

fn scan(rows: Arc<Map>, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Rows<'static> {
    Box::new(Scan { rows, start: start.map(Bytes::copy_from_slice), end: end.map(Bytes::copy_from_slice), direction })
}

impl Iterator for Scan {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        if is_empty_range(&self.start, &self.end) {
            return None;
        }
        let mut range = self.rows.range((self.start.clone(), self.end.clone()));
        let (key, value) = match self.direction {
            Direction::Forward => range.next()?,
            Direction::Reverse => range.next_back()?,
        };
        let row = (key.clone(), value.clone());
        match self.direction {
            Direction::Forward => self.start = Bound::Excluded(row.0.clone()),
            Direction::Reverse => self.end = Bound::Excluded(row.0.clone()),
        }
        Some(Ok(row))
    }
}

/// Returns whether no key can be within the bounds. `BTreeMap::range` panics on some such bounds.
fn is_empty_range(start: &Bound<Bytes>, end: &Bound<Bytes>) -> bool {
    match (start, end) {
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
        _ => false,
    }
}

// Checkpoint format: the magic bytes and the table count, then each table's name, row count and rows. Each byte string
// is prefixed with its length as a u32. All integers are big-endian.
fn encode(tables: &BTreeMap<Table, Arc<Map>>) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    let put = |out: &mut Vec<u8>, bytes: &[u8]| {
        out.put_u32(bytes.len() as u32);
        out.put_slice(bytes);
    };
    out.put_u32(tables.len() as u32);
    for (table, rows) in tables {
        put(&mut out, table.0.as_bytes());
        out.put_u64(rows.len() as u64);
        for (key, value) in rows.iter() {
            put(&mut out, key);
            put(&mut out, value);
        }
    }
    out
}

fn decode(bytes: &[u8]) -> Option<Vec<(String, Map)>> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let rest = &mut rest;
    let take = |rest: &mut &[u8]| -> Option<Bytes> {
        let length = rest.try_get_u32().ok()? as usize;
        let (head, tail) = rest.split_at_checked(length)?;
        *rest = tail;
        Some(Bytes::copy_from_slice(head))
    };
    let count = rest.try_get_u32().ok()?;
    let mut tables = Vec::new();
    for _ in 0..count {
        let name = String::from_utf8(take(rest)?.to_vec()).ok()?;
        let mut rows = Map::new();
        for _ in 0..rest.try_get_u64().ok()? {
            let key = take(rest)?;
            rows.insert(key, take(rest)?);
        }
        tables.push((name, rows));
    }
    rest.is_empty().then_some(tables)
}
