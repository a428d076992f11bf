//! A member's simulated machine: the disk, stores and clock that outlive its process, and its transport.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Disk, Env, ManualClock, Rng, SeededRng};
use ozone_consensus::core::{Envelope, MemberId};
use ozone_consensus::group::stepped::SteppedMember;
use ozone_consensus::group::{FIRST_LAYOUT, GroupConfig, Limits, OpenStore, StopReason};
use ozone_consensus::log_store::LogConfig;
use ozone_consensus::transport::{FetchCallback, Transport};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Store, Table, TableOptions};
use parking_lot::Mutex;

use super::role::{Registers, TABLES};
use crate::clock::Clock;
use crate::rng::SimRng;

const DATA_DIR: &str = "/group";
/// The UTC time in milliseconds at which simulated time starts.
pub(super) const EPOCH_MS: u64 = 1_700_000_000_000;

/// Opens in-memory stores. A member's live store loses its unflushed writes in a crash. Other stores, such as
/// snapshots, are loaded from their files on every open.
struct Stores {
    disk: MemDisk,
    in_use: Mutex<BTreeMap<PathBuf, MemStore>>,
}

impl OpenStore for Stores {
    fn open(&self, dir: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let from_files = || {
            if disk.exists(&dir.join("rows.mem")) {
                return MemStore::open_checkpoint(disk.clone(), dir, tables);
            }
            disk.create_dir_all(dir).map_err(|source| ozone_kvstore::Error::Io { attempted: "open".into(), source })?;
            Ok(MemStore::new(disk.clone(), tables))
        };
        if dir.parent() != Some(Path::new(DATA_DIR)) {
            return Ok(Arc::new(from_files()?));
        }
        let mut in_use = self.in_use.lock();
        in_use.retain(|path, _| disk.exists(path));
        if let Some(store) = in_use.get(dir) {
            return Ok(Arc::new(store.clone()));
        }
        let store = from_files()?;
        in_use.insert(dir.to_path_buf(), store.clone());
        Ok(Arc::new(store))
    }
}

/// A member's outgoing messages and snapshot fetches, queued until the simulator processes them.
#[derive(Default)]
pub(super) struct Outbox {
    pub envelopes: Mutex<Vec<Envelope>>,
    pub fetches: Mutex<Vec<Fetch>>,
}

pub(super) struct Fetch {
    pub from: MemberId,
    pub dir: PathBuf,
    pub done: FetchCallback,
}

/// A member's transport: its outbox, and whether members exchange reports in this run.
struct SimTransport(Arc<Outbox>, bool);

impl Transport for SimTransport {
    fn send(&self, envelope: Envelope) {
        self.0.envelopes.lock().push(envelope);
    }
    fn address(&self, member: MemberId) -> Option<String> {
        Some(member.to_string())
    }
    fn layout(&self, _member: MemberId) -> Option<u32> {
        Some(FIRST_LAYOUT)
    }
    fn delivers_reports(&self) -> bool {
        self.1
    }
    fn fetch(&self, from: MemberId, dir: &Path, done: FetchCallback) {
        self.0.fetches.lock().push(Fetch { from, dir: dir.to_path_buf(), done });
    }
}

pub(super) struct Node {
    pub id: MemberId,
    pub disk: MemDisk,
    stores: Arc<Stores>,
    pub clock: Clock,
    pub env_clock: Arc<ManualClock>,
    env: Env,
    pub outbox: Arc<Outbox>,
    /// Number of times that the process has started.
    pub incarnation: u64,
    pub member: Option<SteppedMember<Registers>>,
    pub wake_at: Option<u64>,
    /// The simulated time until which the process is paused. The process does not notice the pause.
    pub paused_until: u64,
}

impl Node {
    pub fn new(id: MemberId, now_us: u64, rng: &mut SimRng) -> Self {
        let (disk, env_clock) = (MemDisk::new(), Arc::new(ManualClock::at(EPOCH_MS)));
        let env_rng = Arc::new(SeededRng::new(rng.next_u64()));
        let env = Env { clock: env_clock.clone(), rng: env_rng, disk: Arc::new(disk.clone()) };
        let stores = Arc::new(Stores { disk: disk.clone(), in_use: Mutex::default() });
        let (clock, outbox) = (Clock::new(now_us, rng), Arc::default());
        let node = Self {
            id,
            disk,
            stores,
            clock,
            env_clock,
            env,
            outbox,
            incarnation: 0,
            member: None,
            wake_at: None,
            paused_until: 0,
        };
        node.advance_clock(now_us);
        node.env_clock.jump_to(EPOCH_MS + now_us / 1000);
        node
    }

    /// Advances the clock that the member reads to match the simulated time.
    pub fn advance_clock(&self, now_us: u64) {
        use ozone_common::env::Clock as _;
        let (now, current) = (self.clock.read(now_us), self.env_clock.boot());
        self.env_clock.advance(now.saturating_sub(current).as_millis() as u64);
    }

    /// Starts the process on the machine's current disk contents.
    pub fn start(&mut self, founder: MemberId, limits: Limits, has_reports: bool) -> Result<(), StopReason> {
        let config = GroupConfig {
            name: "sim",
            group: [7; 16],
            member: self.id,
            founder,
            dir: PathBuf::from(DATA_DIR),
            tables: TABLES.to_vec(),
            layout: FIRST_LAYOUT,
            reserve_bytes: 0,
            limits,
        };
        self.incarnation += 1;
        self.wake_at = None;
        self.outbox = Arc::default();
        let transport = Arc::new(SimTransport(self.outbox.clone(), has_reports));
        self.member = Some(SteppedMember::open(config, &self.env, self.stores.clone(), transport, Registers)?);
        Ok(())
    }

    /// Simulates a power loss.
    pub fn crash(&mut self, rng: &dyn Rng) {
        self.member = None;
        self.disk.faults.clear();
        self.disk.crash(rng);
        self.stores.in_use.lock().values().for_each(|store| {
            store.crash(rng);
        });
    }
}

/// Returns random limits that are small enough to cause snapshots, log compaction and full batches in a short run.
pub(super) fn random_limits(rng: &mut SimRng) -> Limits {
    Limits {
        queue_max: 64,
        batch_bytes: rng.pick(&[200, 1_000, 4_000]).unwrap_or(200),
        batch_slack_bytes: 2_000,
        batch_commands: rng.pick(&[1, 3, 100]).unwrap_or(1),
        snapshot_log_bytes: rng.pick(&[2_000, 10_000, 1 << 30]).unwrap_or(2_000),
        kept_log_bytes: rng.pick(&[0, 5_000, 20_000]).unwrap_or(0),
        sessions_max: 64,
        log: LogConfig { segment_bytes: 1_500, preallocate_bytes: 512 },
    }
}
