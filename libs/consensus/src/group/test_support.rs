//! A minimal role for tests: named counters, with an in-memory store and disk that can simulate a crash.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Disk, Env, ManualClock, Rng, SeededRng};
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Direction, Read, Store, Table, TableOptions};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::inbox::Proposal;
use super::member::{Member, SnapshotMode};
use super::position::Position;
use super::{FIRST_LAYOUT, GroupConfig, Limits, OpenStore, StopReason, open};
use crate::call::Call;
use crate::core::MemberId;
use crate::executor::{Effects, Executor, Stamp};
use crate::log_store::LogConfig;
use crate::transport::NullTransport;

pub(super) const COUNTERS: Table = Table("counter");

/// The counter that stands for work which takes space in order to free more.
pub(super) const MOVES: u8 = 200;

/// A command of the test role.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Command {
    /// Adds to a counter, and replies with the new value and the command's sequence number. The row is padded with
    /// `padding` bytes.
    Add { name: u8, by: u64, padding: usize },
    /// Is rejected unless the counter has this value.
    Expect { name: u8, value: u64 },
    /// Removes all counters.
    Clear,
    /// Fails as if the store were corrupt.
    Fail,
}

/// The hint that a counter was increased.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Added(pub u8);

#[derive(Clone, Copy, Debug)]
pub(super) struct Counters;

fn row(value: u64, padding: usize) -> Bytes {
    let mut row = value.to_be_bytes().to_vec();
    row.resize(8 + padding, 0xee);
    row.into()
}

fn value(row: &[u8]) -> u64 {
    u64::from_be_bytes(row[..8].try_into().expect("a counter's row starts with eight bytes"))
}

pub(super) fn read_counter(view: &dyn Read, name: u8) -> u64 {
    view.get(COUNTERS, &[name]).unwrap().map_or(0, |row| value(&row))
}

/// Returns all counters.
pub(super) fn read_counters(view: &dyn Read) -> BTreeMap<u8, u64> {
    let rows = view.scan(COUNTERS, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
    rows.map(|row| row.map(|(key, row)| (key[0], value(&row))).unwrap()).collect()
}

impl Executor for Counters {
    type Command = Command;
    type Hint = Added;

    fn frees_space(command: &Command) -> bool {
        *command == Command::Clear
    }

    fn may_free_space(command: &Command) -> bool {
        matches!(command, Command::Add { name: MOVES, .. })
    }

    fn execute(&mut self, view: &dyn Read, stamp: Stamp, command: Command) -> ozone_kvstore::Result<Effects<Added>> {
        Ok(match command {
            Command::Add { name, by, padding } => {
                let sum = read_counter(view, name) + by;
                let mut rows = Batch::new();
                rows.put(COUNTERS, vec![name], row(sum, padding));
                Effects::success(rows, reply(sum, stamp.sequence)).with_hint(Added(name))
            }
            Command::Expect { name, value } => {
                let actual = read_counter(view, name);
                if actual == value {
                    Effects::success(Batch::new(), reply(actual, 0))
                } else {
                    Effects::reject(Error::new(ErrorCode::PreconditionFailed, format!("the counter is {actual}")))
                }
            }
            Command::Clear => {
                let mut rows = Batch::new();
                rows.delete_range(COUNTERS, vec![], vec![0xff, 0xff]);
                Effects::success(rows, reply(0, stamp.sequence))
            }
            Command::Fail => {
                return Err(ozone_kvstore::Error::Corrupt { attempted: "test".into(), detail: "broken".into() });
            }
        })
    }
}

/// Encodes a reply with the counter's value and the command's sequence number.
pub(super) fn reply(value: u64, sequence: u64) -> Bytes {
    [value.to_be_bytes(), sequence.to_be_bytes()].concat().into()
}

/// Opens in-memory stores. Returns the same store each time, unless the directory contains a new copy of a snapshot.
#[derive(Clone)]
pub(super) struct MemOpener {
    pub disk: MemDisk,
    pub store: Arc<Mutex<Option<MemStore>>>,
    /// The contents of the snapshot copy that was opened last, because a crash may make its file reappear.
    pub last_snapshot: Arc<Mutex<Vec<u8>>>,
}

impl OpenStore for MemOpener {
    fn open(&self, dir: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let rows = dir.join("rows.mem");
        let mut cached = self.store.lock();
        if disk.exists(&rows) {
            let bytes = disk
                .read(&rows)
                .map_err(|source| ozone_kvstore::Error::Io { attempted: "open a copy".into(), source })?;
            if cached.is_none() || *self.last_snapshot.lock() != bytes {
                *cached = Some(MemStore::open_checkpoint(disk.clone(), dir, tables)?);
                *self.last_snapshot.lock() = bytes;
            }
        }
        disk.create_dir_all(dir).expect("the in-memory disk can create directories");
        let store = cached.get_or_insert_with(|| MemStore::new(disk, tables)).clone();
        Ok(Arc::new(store))
    }
}

/// A single-member group on an in-memory disk, driven one iteration at a time.
pub(super) struct Fixture {
    pub disk: MemDisk,
    pub opener: MemOpener,
    pub clock: Arc<ManualClock>,
    pub env: Env,
    pub limits: Limits,
    pub reserve_bytes: u64,
    /// The latest layout version that the simulated build supports.
    pub layout: u32,
    pub hints: Arc<Mutex<Vec<Added>>>,
}

pub(super) const GROUP_DIR: &str = "/om";

impl Fixture {
    pub fn new(limits: Limits) -> Self {
        let disk = MemDisk::new();
        let clock = Arc::new(ManualClock::at(1_700_000_000_000));
        let env = Env { clock: clock.clone(), rng: Arc::new(SeededRng::new(1)), disk: Arc::new(disk.clone()) };
        let opener = MemOpener { disk: disk.clone(), store: Arc::default(), last_snapshot: Arc::default() };
        Self { disk, opener, clock, env, limits, reserve_bytes: 0, layout: FIRST_LAYOUT, hints: Arc::default() }
    }

    pub fn config(&self) -> GroupConfig {
        GroupConfig {
            name: "test",
            group: [7; 16],
            member: MemberId(1),
            founder: MemberId(1),
            dir: PathBuf::from(GROUP_DIR),
            tables: vec![(COUNTERS, TableOptions::Rows)],
            layout: self.layout,
            reserve_bytes: self.reserve_bytes,
            limits: self.limits,
        }
    }

    pub fn open(&self) -> Result<Member<Counters>, StopReason> {
        let hints = self.hints.clone();
        let on_hint = Box::new(move |hint| hints.lock().push(hint));
        let opener = Arc::new(self.opener.clone());
        open::open(self.config(), &self.env, opener, Arc::new(NullTransport), Counters, on_hint, SnapshotMode::Inline)
    }

    /// Simulates a power failure, which loses all data that is not durable.
    pub fn crash(&self, rng: &dyn Rng) {
        self.disk.faults.clear();
        self.disk.crash(rng);
        if let Some(store) = &*self.opener.store.lock() {
            store.crash(rng);
        }
    }

    pub fn position(&self) -> Option<Position> {
        let store = self.opener.store.lock().clone();
        store.and_then(|store| Position::read(&store).unwrap())
    }

    pub fn client(&self) -> ClientId {
        ClientId::fresh(self.env.clock.now_ms(), &*self.env.rng)
    }
}

/// Returns limits with frequent snapshots and small log files, so that compaction removes nearly all that it may.
pub(super) fn small_limits() -> Limits {
    Limits {
        queue_max: 64,
        batch_bytes: 600,
        batch_slack_bytes: 600,
        batch_commands: 4,
        snapshot_log_bytes: 2_000,
        kept_log_bytes: 20_000,
        sessions_max: 4,
        log: LogConfig { segment_bytes: 1_500, preallocate_bytes: 512 },
    }
}

pub(super) type ReplyReceiver = oneshot::Receiver<Result<Bytes, Error>>;

/// Runs one iteration with these commands.
pub(super) fn run_iteration(
    member: &mut Member<Counters>,
    commands: Vec<(Option<Call>, Command)>,
) -> (Result<(), StopReason>, Vec<ReplyReceiver>) {
    let (mut inputs, mut receivers) = (member.inbox().take(false, None), Vec::new());
    for (call, command) in commands {
        let (reply_tx, reply_rx) = oneshot::channel();
        inputs.proposals.push_back(Proposal { call, command, reply_tx });
        receivers.push(reply_rx);
    }
    (member.run_iteration(inputs), receivers)
}

/// Returns the reply if it has been sent.
pub(super) fn try_reply(receiver: &mut ReplyReceiver) -> Option<Result<Bytes, Error>> {
    receiver.try_recv().ok()
}
