//! Starts the store, and adds volumes to it later. All disk volumes are opened in parallel, and a volume that fails or
//! hangs is left out.
//!
//! Opening a volume is safe to interrupt at any point, because a crash can do so. After a recoverable error (a corrupt
//! index or a full disk), the volume is therefore simply opened again from the beginning.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DiskVolumeId};
use ozone_common::reserve::{Reserve, SLICES};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::rocks::{MemoryBudget, RocksOptions};
use parking_lot::Mutex;

use crate::background::balancer::Balancer;
use crate::background::maintenance::MaintenanceWorker;
use crate::background::scanner::Scanner;
use crate::background::watchdog;
use crate::disk_error::is_transient;
use crate::format::row::TABLES;
use crate::recovery::open_replicas;
use crate::replica::adopt::adopt;
use crate::replica::registry::Shared;
use crate::replica::relocate;
use crate::replica::segment_writer::SegmentWriter;
use crate::replica::volumes::VolumeSlot;
use crate::replica_state::Replica;
use crate::store::{Options, Owner, Store, VolumeConfig};
use crate::volume::{DiskVolume, IoTracker, OpenError, OpenIndex, VolumeOpener, identity};

/// Interval between checks for whether a volume hangs while it is being opened.
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The part of [`Options::index_bytes`] for unflushed rows. It bounds the records that recovery replays.
const INDEX_WRITE_BYTES: usize = 16 << 20;

type OpenResult = Result<(DiskVolume, Vec<Arc<Replica>>), OpenError>;
/// The directory of each volume among those that are opened together.
type Claims = Arc<Mutex<BTreeMap<DiskVolumeId, PathBuf>>>;

impl Store {
    /// Opens the disk volumes, recovers them and starts the store's threads. Blocks on disk I/O, which can take several
    /// seconds after a crash.
    ///
    /// # Errors
    /// Fails if no volume is usable, if a new volume belongs to another cluster or datanode, or if two directories are
    /// the same volume. If only some volumes fail to open, the store starts and reports them as failed.
    pub fn open(volumes: Vec<VolumeConfig>, owner: Owner, options: Options, env: Env) -> Result<Self, Error> {
        let memory = MemoryBudget::new(options.index_bytes, INDEX_WRITE_BYTES);
        let open_index = move |path: &Path| -> ozone_kvstore::Result<Arc<dyn ozone_kvstore::Store>> {
            let options = RocksOptions { memory: memory.clone(), ..RocksOptions::default() };
            ozone_kvstore::engine().open(path, TABLES, &options)
        };
        let open_index: Arc<OpenIndex> = Arc::new(open_index);
        let opener = VolumeOpener { owner, env, open_index };
        let store = Self::new(open_shared(&volumes, options, &opener)?, opener);
        for volume in store.shared().volumes() {
            store.start_threads(&volume)?;
        }
        let watched = store.shared().clone();
        store.spawn("dn-watch".into(), None, move || watchdog::run(&watched))?;
        let balancer = Balancer::new(store.shared().clone());
        store.spawn("dn-balance".into(), None, move || balancer.run())?;
        Ok(store)
    }

    /// Opens one more volume in a running store. Blocks on disk I/O. Calls must not overlap.
    ///
    /// If the volume has replicas, they are registered while the guard that `pause_replication` returns is held.
    ///
    /// # Errors
    /// Fails if the volume cannot be opened, or if a replica cannot be registered. A new slot then reports the failure,
    /// in place of all earlier slots of the directory.
    pub(crate) fn attach<G>(&self, config: &VolumeConfig, pause_replication: impl FnOnce() -> G) -> Result<(), Error> {
        let shared = self.shared();
        let number = shared.slots.read().len();
        let pending = start_open(number, config, &shared.options, &self.opener, Claims::default())?;
        let (opened, accesses, thread) = pending.wait(shared.options.disk_timeout);
        let outcome = match opened {
            Ok((volume, found)) => self.register(volume, &found, pause_replication),
            Err(OpenError::Foreign(error) | OpenError::Failed(error)) => {
                shared.track_failed_open(config.path.clone(), thread);
                Err(error)
            }
        };
        let Err(error) = &outcome else { return outcome };
        if is_transient(error) {
            accesses.interrupt();
        }
        let earlier: Vec<_> = shared.numbered_usage().into_iter().filter(|(_, it)| it.path == config.path).collect();
        // ORDER: retire the others after adding this slot, so that the directory is never without one.
        shared.slots.write().push(VolumeSlot::unopened(config.path.clone(), error.message.clone(), accesses));
        for (number, _) in earlier {
            if let Ok(volume) = shared.volume(number) {
                shared.handle_disk_error(&volume, &volume.error(&error.message));
            }
            shared.retire_volume(number, &config.path);
        }
        outcome
    }

    /// Puts an opened volume and its replicas into use.
    fn register<G>(
        &self,
        volume: DiskVolume,
        found: &[Arc<Replica>],
        pause_replication: impl FnOnce() -> G,
    ) -> Result<(), Error> {
        let shared = self.shared();
        let _paused = (!found.is_empty()).then(pause_replication);
        if shared.sleep_or_stop(Duration::ZERO) {
            return Err(Error::new(ErrorCode::ShuttingDown, "the datanode is stopping"));
        }
        let volume = Arc::new(volume);
        shared.slots.write().push(VolumeSlot::InUse(volume.clone()));
        shared.changes.record_volume_change(std::iter::empty());
        self.start_threads(&volume)?;
        found.iter().try_for_each(|replica| adopt(shared, replica))
    }

    fn start_threads(&self, volume: &Arc<DiskVolume>) -> Result<(), Error> {
        let shared = self.shared();
        for paged in [false, true] {
            let writer = SegmentWriter::new(shared.clone(), volume.clone(), paged);
            let name = format!("dn-lane-{}", 2 * volume.number + usize::from(paged));
            self.spawn(name, Some(volume), move || writer.run())?;
        }
        let worker = MaintenanceWorker::new(shared.clone(), volume.clone());
        self.spawn("dn-upkeep".into(), Some(volume), move || worker.run())?;
        if shared.options.scan_bandwidth != Some(0) {
            let scanner = Scanner::new(shared.clone(), volume.clone());
            self.spawn("dn-scan".into(), Some(volume), move || scanner.run())?;
        }
        Ok(())
    }
}

/// Starts to open a volume on its own thread, so that a slow disk does not delay the others.
fn start_open(
    number: usize,
    config: &VolumeConfig,
    options: &Options,
    opener: &VolumeOpener,
    claims: Claims,
) -> Result<PendingOpen, Error> {
    let config = config.clone();
    let queue_bytes = options.write_queue_bytes;
    let VolumeOpener { owner, env, open_index } = opener.clone();
    PendingOpen::spawn(env, move |env, accesses| {
        // A volume that is open under two paths would have its replicas discarded as duplicates of themselves.
        let id = identity::load_or_create(env, &config.path, &owner, &config.admission);
        // The right disk may still be mounted, unless the directory was to become a new volume.
        if id.is_err() && config.admission.not_new.is_some() {
            accesses.interrupt();
        }
        let id = id?;
        if let Some(other) = claims.lock().insert(id, config.path.clone()) {
            return Err(OpenError::Foreign(Error::invalid(format!(
                "`{}` and `{}` are the same disk volume; correct the mounts, or list only one in `datanode.volumes`",
                other.display(),
                config.path.display()
            ))));
        }
        let open = || DiskVolume::open(number, &config, &owner, queue_bytes, env, accesses, &*open_index);
        let opened = retry_with_reserve(&config, env, || open_and_recover(env, open));
        opened.inspect_err(|(OpenError::Foreign(error) | OpenError::Failed(error))| match is_transient(error) {
            true => accesses.interrupt(),
            false => accesses.record_error(&error.message),
        })
    })
}

/// Opens the volumes and their replicas.
fn open_shared(configs: &[VolumeConfig], options: Options, opener: &VolumeOpener) -> Result<Arc<Shared>, Error> {
    let mut slots = Vec::new();
    let mut replicas: BTreeMap<ContainerId, Arc<Replica>> = BTreeMap::new();
    // A container can have two local replicas after a crash during a move between volumes, or after a failed disk comes
    // back.
    let mut duplicates = Vec::new();
    let claims = Claims::default();
    let mut failed_opens = Vec::new();
    let pending =
        configs.iter().enumerate().map(|(number, config)| start_open(number, config, &options, opener, claims.clone()));
    let pending = pending.collect::<Result<Vec<_>, _>>()?;
    let opened: Vec<_> = pending.into_iter().map(|task| task.wait(options.disk_timeout)).collect();
    for (config, (opened, accesses, thread)) in configs.iter().zip(opened) {
        match opened {
            Ok((volume, found)) => {
                for replica in found {
                    let (best, duplicate) = match replicas.remove(&replica.id) {
                        None => (replica, None),
                        Some(other) if other.rank() < replica.rank() => (replica, Some(other)),
                        Some(other) => (other, Some(replica)),
                    };
                    replicas.insert(best.id, best);
                    duplicates.extend(duplicate);
                }
                slots.push(VolumeSlot::InUse(Arc::new(volume)));
            }
            Err(OpenError::Foreign(error)) => return Err(error),
            Err(OpenError::Failed(error)) => {
                tracing::error!(
                    volume = %config.path.display(),
                    %error,
                    "failed to open a disk volume; starting without it"
                );
                slots.push(VolumeSlot::unopened(config.path.clone(), error.message, accesses));
                failed_opens.push((config.path.clone(), thread));
            }
        }
    }
    let first_failure = slots.iter().find_map(|slot| match slot {
        VolumeSlot::Failed { report, .. } => report.failed.clone(),
        VolumeSlot::InUse(_) | VolumeSlot::Retired { .. } => None,
    });
    if options.datanodes_per_host.is_none() && !slots.iter().any(|slot| matches!(slot, VolumeSlot::InUse(_))) {
        let reason = first_failure.unwrap_or_else(|| "none is configured".into());
        let advice = "bring a disk back. If all are lost for good, move the data directory aside and start on empty \
                      disks, as a new datanode";
        return Err(Error::new(ErrorCode::VolumeFailed, format!("no usable disk volume: {reason}; {advice}")));
    }
    let shared = Arc::new(Shared::new(opener.owner.datanode, opener.env.clock.clone(), options, slots, replicas));
    failed_opens.into_iter().for_each(|(path, thread)| shared.track_failed_open(path, thread));
    // LIMIT: a disk that starts to hang at this point blocks startup.
    for duplicate in duplicates {
        relocate::resolve_duplicate(&shared, &duplicate);
    }
    // Corrupt replicas close without a command from the SCM.
    shared.all_replicas().iter().for_each(|replica| shared.schedule_close_or_removal(replica));
    Ok(shared)
}

/// A volume that is being opened on its own thread.
struct PendingOpen {
    accesses: Arc<IoTracker>,
    result: mpsc::Receiver<OpenResult>,
    thread: JoinHandle<()>,
}

impl PendingOpen {
    /// Runs `open` on a new thread, with a disk that records every access so that a hang can be detected.
    fn spawn(env: Env, open: impl FnOnce(&Env, &Arc<IoTracker>) -> OpenResult + Send + 'static) -> Result<Self, Error> {
        let accesses = Arc::new(IoTracker::new(env.clock.clone()));
        let env = Env { disk: accesses.wrap(env.disk), ..env };
        let tracked = accesses.clone();
        let (sender, result) = mpsc::sync_channel(1);
        // If the open finishes after it has timed out, the send fails and the volume is closed again.
        let thread = std::thread::Builder::new()
            .name("open-volume".into())
            .spawn(move || drop(sender.send(open(&env, &tracked))));
        let thread = thread
            .map_err(|error| Error::internal(format!("failed to start a thread to open a disk volume: {error}")))?;
        Ok(Self { accesses, result, thread })
    }

    /// Returns the result, the record of the disk accesses, and the thread, which still runs after a timeout.
    fn wait(self, timeout: Duration) -> (OpenResult, Arc<IoTracker>, JoinHandle<()>) {
        (self.receive(timeout), self.accesses, self.thread)
    }

    /// Waits for the result for as long as the open makes progress. Fails if no new disk access starts within
    /// `timeout`. This also detects a hang inside the index, whose accesses are not recorded.
    fn receive(&self, timeout: Duration) -> OpenResult {
        let failed = |text: String| Err(OpenError::Failed(Error::new(ErrorCode::VolumeFailed, text)));
        // A timeout must be seen twice in a row, because the whole process may have been suspended.
        let mut was_overdue = false;
        loop {
            match self.result.recv_timeout(HANG_CHECK_INTERVAL) {
                Ok(opened) => return opened,
                Err(RecvTimeoutError::Disconnected) => return failed("the thread opening the volume panicked".into()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let stalled = self.accesses.since_last_start();
            if was_overdue && stalled >= timeout {
                self.accesses.interrupt();
                return failed(format!("timeout: opening the volume made no progress for {} s", stalled.as_secs()));
            }
            was_overdue = stalled >= timeout;
        }
    }
}

/// Opens a volume and recovers its replicas. Rebuilds the index if it turns out to be corrupt.
fn open_and_recover(env: &Env, open: impl Fn() -> Result<DiskVolume, OpenError>) -> OpenResult {
    let recover = |volume: &DiskVolume| open_replicas(volume, env.clock.now_ms()).map_err(OpenError::Failed);
    let mut volume = open()?;
    let mut found = recover(&volume);
    if found.is_err() && volume.index.is_corrupt() {
        tracing::warn!(volume = %volume.path.display(), "the block index is corrupt; rebuilding it from the segments");
        volume.mark_index_if_corrupt();
        // The old index must be closed before a new one is opened at the same path.
        drop(volume);
        volume = open()?;
        found = recover(&volume);
    }
    let found = found?;
    volume.refresh_space(env.clock.boot()).map_err(|error| OpenError::Failed(volume.error(error)))?;
    volume.index.start_serving();
    Ok((volume, found))
}

/// Retries `attempt` while the disk is full, releasing one more slice of the reserved space each time.
fn retry_with_reserve(config: &VolumeConfig, env: &Env, attempt: impl Fn() -> OpenResult) -> OpenResult {
    for _ in 0..SLICES {
        match attempt() {
            Err(OpenError::Failed(error)) if error.code == ErrorCode::DiskFull => {
                tracing::warn!(
                    volume = %config.path.display(),
                    %error,
                    "failed to open a full disk volume; releasing reserved space and retrying"
                );
                Reserve::new(env.disk.clone(), config.path.clone(), config.reserved_bytes).release_slice();
            }
            opened => return opened,
        }
    }
    attempt()
}

#[cfg(test)]
impl Store {
    /// Opens a store without starting threads. The test runs the segment writers and maintenance workers itself.
    pub(crate) fn open_without_threads(
        configs: &[VolumeConfig],
        owner: &Owner,
        options: Options,
        env: &Env,
        open_index: &Arc<OpenIndex>,
    ) -> Result<(Self, Vec<SegmentWriter>, Vec<MaintenanceWorker>), Error> {
        let opener = VolumeOpener { owner: *owner, env: env.clone(), open_index: open_index.clone() };
        let shared = open_shared(configs, options, &opener)?;
        let mut writers = Vec::new();
        for volume in shared.volumes() {
            writers.extend([false, true].map(|paged| SegmentWriter::new(shared.clone(), volume.clone(), paged)));
        }
        let workers = shared.volumes().map(|volume| MaintenanceWorker::new(shared.clone(), volume)).collect();
        Ok((Self::new(shared, opener), writers, workers))
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::{ClusterId, DatanodeId};

    use super::*;
    use crate::store::Admission;

    #[test]
    fn refuses_a_volume_under_two_paths() {
        let (root, env) = (tempfile::tempdir().unwrap(), Env::system());
        let (real, link) = (root.path().join("real"), root.path().join("link"));
        let owner = Owner { cluster: ClusterId::from_bytes([1; 16]), datanode: DatanodeId::from_bytes([2; 16]) };
        identity::create(&*env.disk, &real, &owner, DiskVolumeId::from_bytes([3; 16])).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let config =
            |path| VolumeConfig { path, media: None, reserved_bytes: 1 << 20, admission: Admission::default() };
        let error = Store::open(vec![config(real), config(link)], owner, Options::default(), env).err().unwrap();
        assert!(error.message.contains("are the same disk volume"), "{error}");
    }

    #[test]
    fn waits_for_a_volume_that_an_earlier_process_has_open() {
        let (root, env) = (tempfile::tempdir().unwrap(), Env::system());
        let owner = Owner { cluster: ClusterId::from_bytes([1; 16]), datanode: DatanodeId::from_bytes([2; 16]) };
        let open = |names: &[&str]| {
            let config = |name| {
                let path = root.path().join(name);
                VolumeConfig { path, media: None, reserved_bytes: 1 << 20, admission: Admission::default() }
            };
            Store::open(names.iter().map(config).collect(), owner, Options::default(), env.clone()).unwrap()
        };
        let _earlier = open(&["held"]);
        assert_eq!(open(&["free", "held"]).shared().interrupted_volumes(), [(1, root.path().join("held"))]);
    }

    #[test]
    fn waits_for_a_missing_volume_but_not_for_one_that_cannot_be_created() {
        let (root, env) = (tempfile::tempdir().unwrap(), Env::system());
        env.disk.write_atomic(&root.path().join("file"), b"").unwrap();
        let owner = Owner { cluster: ClusterId::from_bytes([1; 16]), datanode: DatanodeId::from_bytes([2; 16]) };
        let volumes = [("working", false), ("file/new", false), ("missing", true)].map(|(name, was_used)| {
            let admission = Admission { not_new: was_used.then(|| "not mounted".into()), ..Admission::default() };
            VolumeConfig { path: root.path().join(name), media: None, reserved_bytes: 1 << 20, admission }
        });
        let store = Store::open(volumes.into(), owner, Options::default(), env).unwrap();
        assert_eq!(store.shared().interrupted_volumes(), [(2, root.path().join("missing"))]);
        let failure = store.usage().remove(1).failed.unwrap();
        assert!(failure.contains("could not be created") && !failure.contains("returns by itself"), "{failure}");
    }
}
