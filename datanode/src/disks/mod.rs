//! Decides which directories are the datanode's disk volumes, and changes them while the datanode runs.
//!
//! All hosts may share one settings file, so each datanode records its own deviations from `datanode.volumes` in the
//! [`list`]. Every change is recorded before it takes effect. The settings can add a volume, but only a command
//! removes one.

mod commands;
mod hardware;
mod list;
mod location;
mod managers;
pub mod offline;
mod reopen;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use metrics::gauge;
use ozone_common::env::Env;
use ozone_common::id::DiskVolumeId;
use ozone_common::telemetry::Collector;
use ozone_common::{Error, Result};
use ozone_proto::common::v1::Media;
use ozone_proto::scm::v1::{DiskInfo, DiskState};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::hardware::{Devices, HardwareFile};
use self::list::{DiskList, Intent, is_listed};
use self::reopen::Outages;
use crate::background::drain;
use crate::config::Config;
use crate::identity::Identity;
use crate::replica::volumes::task_subject;
use crate::replica_state::Phase;
use crate::store::{Admission, Options, Owner, Store, VolumeConfig, VolumeReport};
use crate::volume::identity::{find, set_drained};
use crate::volume::{DiskVolume, VolumeFolder};
use crate::volume_history;

/// Interval between checks for completed drains and interrupted volumes.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The disk volumes of a running datanode.
pub(crate) struct Disks {
    pub store: Arc<Store>,
    /// Replication tasks hold this lock for reading. The replicas of a returning volume are registered under it.
    pub replication_lock: Arc<tokio::sync::RwLock<()>>,
    env: Env,
    data: PathBuf,
    owner: Owner,
    reserved_bytes: u64,
    /// Held for the whole of a change, so that only one runs at a time.
    identity: Mutex<Identity>,
    /// Changed only under the lock of `identity`, and never held during I/O.
    list: Mutex<DiskList>,
    configured: Mutex<Vec<VolumeFolder>>,
    hardware: Arc<HardwareFile>,
}

/// The replicas on one disk volume.
#[derive(Clone, Copy, Default)]
struct Contents {
    replicas: u64,
    bytes: u64,
    unclosed: u64,
    corrupt: u64,
}

/// Reports the state and the space of each disk volume. Does not access the disks.
fn collect_metrics(store: &Store) {
    let failed = gauge!("ozone_datanode_volumes_failed");
    gauge!("ozone_datanode_copy_bandwidth_bytes").set(store.shared().copy_bandwidth.load(Ordering::Relaxed) as f64);
    for volume in store.usage() {
        let path = volume.path.display().to_string();
        gauge!("ozone_datanode_volume_up", "path" => path.clone()).set(u8::from(volume.failed.is_none()));
        if volume.failed.is_some() {
            failed.increment(1.0);
            continue;
        }
        gauge!("ozone_datanode_volume_capacity_bytes", "path" => path.clone()).set(volume.capacity_bytes as f64);
        gauge!("ozone_datanode_volume_used_bytes", "path" => path.clone()).set(volume.used_bytes as f64);
        gauge!("ozone_datanode_volume_scan_seconds", "path" => path.clone()).set(volume.scan.duration);
        gauge!("ozone_datanode_volume_scan_behind", "path" => path.clone()).set(u8::from(volume.scan.is_behind));
        gauge!("ozone_datanode_volume_compaction_lag_seconds", "path" => path.clone()).set(volume.compaction_lag);
        gauge!("ozone_datanode_volume_available_bytes", "path" => path).set(volume.available_bytes as f64);
    }
}

/// Queries and stores the devices of the volume `id`. Blocks on disk I/O.
fn record_devices(hardware: &HardwareFile, path: &Path, id: DiskVolumeId) {
    if let Err(error) = hardware.update(path, id) {
        tracing::warn!(volume = %path.display(), %error, "failed to record the devices of a disk volume");
    }
}

impl Disks {
    /// Opens the store on the configured disk volumes and all others that were not removed. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if a state file is corrupt or cannot be written, or like [`Store::open`].
    pub fn open(config: &Config, mut identity: Identity, owner: Owner, options: Options, env: &Env) -> Result<Self> {
        let configured = config.volume_folders();
        let reserved_bytes = config.reserved.get();
        let stored = DiskList::load(&*env.disk, &config.data)?;
        let mut list = stored.clone();
        let is_per_disk = options.datanodes_per_host.is_some();
        if stored.entries.is_empty() {
            if is_per_disk && !identity.is_new() {
                // The reinstalled host may since have given the datanode another path, which is no new disk either.
                identity.record_volumes(env, &config.data, configured.iter().map(|folder| folder.path.clone()))?;
            }
            // The copies also name the volumes that the settings of a reinstalled host omit.
            let own = identity.volumes().filter(|path| find(&*env.disk, path, &owner).is_some());
            list = DiskList::recover(&*env.disk, own).unwrap_or(list);
        }
        if is_per_disk {
            identity.record_volumes(env, &config.data, list.follow(&configured).into_iter())?;
        }
        // Release 0.1.0 has no list, and records its volumes only in the identity.
        let unrecorded = identity.volumes().filter(|_| stored.entries.is_empty()).chain([config.default_volume()]);
        list.locate_unlisted(&configured, unrecorded, |path| find(&*env.disk, path, &owner));
        list.unlisted(&configured).filter(|(_, entry)| !entry.is_added).for_each(|(path, _)| log_unlisted(path));
        let volume_config = |VolumeFolder { path, media }| {
            let admission = admission(&list, &identity, &path);
            VolumeConfig { path, media, reserved_bytes, admission }
        };
        let volumes = list.folders(&configured).into_iter().map(volume_config).collect();
        let store = Arc::new(Store::open(volumes, owner, options, env.clone())?);
        let since = volume_history::complete_since(env, &config.data, &store.usage(), identity.is_new())?;
        store.set_complete_since(since);

        list.entries.retain(|path, entry| entry.intent != Intent::Ignore || is_listed(&configured, path));
        let working: Vec<_> = store.shared().volumes().filter(|volume| volume.failure().is_none()).collect();
        for volume in &working {
            let entry = list.place(&volume.path, volume.id);
            entry.mount_point = location::mount_point(&volume.path);
            volume.set_draining(entry.intent == Intent::Drain);
        }
        if list != stored {
            list.save(&*env.disk, &config.data)?;
        }
        identity.record_volumes(env, &config.data, working.iter().map(|volume| volume.path.clone()))?;
        let hardware = HardwareFile::load(env.disk.clone(), &config.data, |id| list.path_of(id).is_some());
        Ok(Self {
            store,
            hardware: Arc::new(hardware),
            replication_lock: Arc::default(),
            env: env.clone(),
            data: config.data.clone(),
            owner,
            reserved_bytes,
            identity: Mutex::new(identity),
            list: Mutex::new(list),
            configured: Mutex::new(configured),
        })
    }

    /// Completes drains, brings interrupted volumes back, and exports the metrics of the volumes. Never returns.
    pub async fn watch(self: Arc<Self>) {
        let store = self.store.clone();
        let _collector = Collector::register(move || collect_metrics(&store));
        let mut outages = Outages::default();
        let mut copies = BTreeMap::new();
        let mut identified = BTreeSet::new();
        let shared = self.store.shared();
        let subject = task_subject(&shared.slots.read());
        let task = shared.options.tasks.add_for("removal of drained disks", &subject, &shared.clock);
        loop {
            outages.follow(&self);
            self.update_copies(&mut copies);
            self.identify_devices(&mut identified);
            let removal = async {
                if !shared.volumes().any(|volume| volume.is_draining()) {
                    return Ok(());
                }
                let disks = self.clone();
                let finished = tokio::task::spawn_blocking(move || disks.finish_drains()).await;
                finished.unwrap_or_else(|error| Err(Error::internal(error.to_string())))
            };
            task.step(removal).await;
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Starts to copy the list to each working volume that lacks it. `copies` has the last write for each volume, by its
    /// number. The writes are not awaited, because a disk may hang.
    fn update_copies(&self, copies: &mut BTreeMap<usize, (DiskList, JoinHandle<()>)>) {
        let list = self.list.lock();
        for volume in self.store.shared().volumes().filter(|volume| volume.failure().is_none()) {
            if copies.get(&volume.number).is_some_and(|(copy, write)| *copy == *list || !write.is_finished()) {
                continue;
            }
            // The task must not hold the volume, or its directory would stay locked after the store has closed.
            let disk = volume.disk.clone();
            let path = volume.path.clone();
            let copy = list.clone();
            let write = tokio::task::spawn_blocking(move || {
                if let Err(error) = copy.save_copy(&*disk, &path) {
                    tracing::warn!(volume = %path.display(), %error, "failed to copy the list of disk volumes");
                }
            });
            copies.insert(volume.number, (list.clone(), write));
        }
    }

    /// Starts to query the devices of each working volume whose number is not in `identified` yet. The queries are not
    /// awaited, because a disk may hang.
    fn identify_devices(&self, identified: &mut BTreeSet<usize>) {
        let working = self.store.shared().volumes().filter(|volume| volume.failure().is_none());
        for volume in working.filter(|volume| identified.insert(volume.number)) {
            let hardware = self.hardware.clone();
            let path = volume.path.clone();
            let id = volume.id;
            tokio::task::spawn_blocking(move || record_devices(&hardware, &path, id));
        }
    }

    /// Starts to store the devices of the volumes, which is allowed once the upgrade is finalized.
    pub fn store_hardware(&self) {
        let hardware = self.hardware.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = hardware.enable() {
                tracing::warn!(%error, "failed to record the devices of the disk volumes");
            }
        });
    }

    /// Returns the last known devices of the volume that belongs at `path`. Does not access the disks.
    pub fn devices(&self, path: &Path) -> Devices {
        let id = self.list.lock().entries.get(path).and_then(|entry| entry.id);
        id.map(|id| self.hardware.get(id)).unwrap_or_default()
    }

    /// Returns whether an admin is removing the working volume at `path`.
    pub fn is_draining(&self, path: &Path) -> bool {
        self.store.shared().volumes().any(|volume| volume.path == path && volume.is_draining())
    }

    fn finish_drains(&self) -> Result<()> {
        let Some(_change) = self.identity.try_lock() else { return Ok(()) };
        let shared = self.store.shared();
        for volume in shared.volumes().filter(|volume| drain::is_complete(shared, volume)) {
            set_drained(&*volume.disk, &volume.path, true).map_err(|error| volume.error(error))?;
            self.forget(volume.number, &volume.path)?;
        }
        Ok(())
    }

    /// Stops using a volume that is drained or has failed, also after a restart.
    fn forget(&self, number: usize, path: &Path) -> Result<()> {
        volume_history::reset(&self.env, &self.data)?;
        self.update_list(|list| list.remove(path))?;
        tracing::info!(volume = %path.display(), "removed a disk volume");
        self.retire(Some(number), path)
    }

    /// Retires the slot of an earlier opening, if there is one, and updates the time since which no volume was lost.
    fn retire(&self, number: Option<usize>, path: &Path) -> Result<()> {
        self.store.set_complete_since(None);
        if let Some(number) = number {
            self.store.shared().retire_volume(number, path);
        }
        let since = volume_history::complete_since(&self.env, &self.data, &self.store.usage(), false)?;
        self.store.set_complete_since(since);
        Ok(())
    }

    /// Changes the list durably. The caller must hold the lock of `identity`.
    fn update_list(&self, change: impl FnOnce(&mut DiskList)) -> Result<()> {
        debug_assert!(self.identity.is_locked(), "changes of the disk list must not overlap");
        let mut list = self.list.lock().clone();
        change(&mut list);
        list.save(&*self.env.disk, &self.data)?;
        *self.list.lock() = list;
        Ok(())
    }

    /// Returns the replicas on each volume, by its number.
    fn contents(&self) -> BTreeMap<usize, Contents> {
        let mut by_volume = BTreeMap::<usize, Contents>::new();
        for replica in self.store.shared().all_replicas() {
            let contents = by_volume.entry(replica.volume).or_default();
            contents.replicas += 1;
            contents.bytes += replica.totals.lock().counts.used;
            let state = replica.state.lock();
            contents.unclosed += u64::from(state.phase != Phase::Closed);
            contents.corrupt += u64::from(state.corruption.is_some());
        }
        by_volume
    }

    /// Returns the free bytes of the volumes that can take the replicas of `volume`, or `None` if there are none.
    fn space_besides(&self, volume: &DiskVolume) -> Option<u64> {
        let others = self.store.shared().volumes().filter(|other| other.number != volume.number);
        let usable = others.filter(|other| other.failure().is_none() && !other.is_draining());
        usable.map(|other| other.available()).reduce(u64::saturating_add)
    }

    /// Describes all disk volumes in path order, including the removed ones. Does not access the disks.
    pub fn describe(&self) -> Vec<DiskInfo> {
        let (list, contents, shared) = (self.list.lock().clone(), self.contents(), self.store.shared());
        let mut disks = BTreeMap::new();
        let devices: Vec<_> = shared.usage().into_iter().filter(|volume| volume.failed.is_none()).collect();
        let same_device = |report: &VolumeReport| {
            let own = report.device?.physical;
            let mut sharing = devices.iter().filter(|other| other.device.is_some_and(|it| it.physical == own));
            let first = sharing.next().filter(|first| first.path != report.path)?;
            Some(format!("on the same device as `{}`, so both count as one disk", first.path.display()))
        };
        for (path, _) in list.entries.iter().filter(|(_, entry)| entry.intent == Intent::Ignore) {
            // REMOVED tells the admin that the disk can be unmounted.
            let (state, detail) = match shared.is_closed(path) {
                true => (DiskState::Removed, ""),
                false => (DiskState::Draining, "waiting for the last disk accesses to end"),
            };
            disks.insert(path.clone(), DiskInfo { state: state.into(), detail: detail.into(), ..DiskInfo::default() });
        }
        for (number, report) in shared.numbered_usage() {
            let contents = contents.get(&number).copied().unwrap_or_default();
            let volume = shared.volume(number).ok();
            let (state, detail) = match &volume {
                None => (DiskState::Failed, report.failed.unwrap_or_default()),
                Some(volume) if volume.is_draining() => (DiskState::Draining, self.drain_obstacle(volume, contents)),
                Some(_) if report.scan.is_behind => {
                    let hours = report.scan.duration.as_secs().div_ceil(3600);
                    (DiskState::Healthy, format!("a scan takes {hours} h, longer than `datanode.scan_interval`"))
                }
                Some(_) => (DiskState::Healthy, same_device(&report).unwrap_or_default()),
            };
            let id = list.entries.get(&report.path).and_then(|entry| entry.id);
            let info = DiskInfo {
                path: String::new(),
                volume: id.map(|id| Bytes::copy_from_slice(id.as_bytes())).unwrap_or_default(),
                state: state.into(),
                detail,
                media: Media::from(report.media).into(),
                capacity: volume.map_or(0, |volume| volume.capacity()),
                available: report.available_bytes,
                replicas: contents.replicas,
                used: contents.bytes,
                hardware: self.devices(&report.path).hardware,
            };
            disks.insert(report.path, info);
        }
        let with_path = |(path, info): (PathBuf, DiskInfo)| DiskInfo {
            path: location::absolute(&path).display().to_string(),
            ..info
        };
        disks.into_iter().map(with_path).collect()
    }

    /// Returns what a drain is waiting for, other than its moves.
    fn drain_obstacle(&self, volume: &DiskVolume, contents: Contents) -> String {
        if self.space_besides(volume).is_none_or(|available| available < contents.bytes) {
            "the other disk volumes lack free space; add a disk".to_owned()
        } else if contents.corrupt > 0 {
            format!("waiting for the SCM to replace {} corrupt replicas", contents.corrupt)
        } else if contents.unclosed > 0 {
            format!("waiting for {} replicas to close", contents.unclosed)
        } else if let Some(container) = volume.duplicates.lock().keys().next() {
            format!("holds a second replica of container {container}, which may have blocks that the first lacks")
        } else {
            String::new()
        }
    }
}

fn log_unlisted(path: &Path) {
    tracing::warn!(
        volume = %path.display(),
        "`datanode.volumes` does not list a disk volume, which stays in use; list it, or drain it with \
         `ozone admin datanode disk remove`"
    );
}

/// Returns which volumes the directory `path` may hold at startup.
fn admission(list: &DiskList, identity: &Identity, path: &Path) -> Admission {
    let was_used = identity.was_used(path);
    let retired = list.retired.iter().copied().collect();
    let is_recorded = list.entries.get(path).is_some_and(|entry| entry.id.is_some());
    if !was_used && !is_recorded {
        let not_new = location::check_mounted(list, path).err().map(|error| error.message);
        return Admission { not_new, known: None, retired };
    }
    let not_new = format!(
        "disk volume `{}` held data of this datanode but is now empty or missing: is its disk mounted?",
        path.display()
    );
    // The IDs are unknown until a volume has been opened by a release that records them.
    let known: Vec<DiskVolumeId> = list.entries.values().filter_map(|entry| entry.id).collect();
    Admission { not_new: Some(not_new), known: is_recorded.then_some(known), retired }
}
