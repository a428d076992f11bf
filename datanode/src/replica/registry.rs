//! The state that all parts of the store share: disk volumes, replicas and pending background tasks.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;
use std::time::Duration;

use metrics::Histogram;
use ozone_common::env::{Clock, is_unreadable};
use ozone_common::id::{BlockId, ContainerId, DatanodeId};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::background::Task;
use parking_lot::{Condvar, Mutex, RwLock};

use super::changes::ChangeLog;
use super::relocate::Relocation;
use super::volumes::{VolumeSlot, task_subject};
use crate::format::manifest::{Closed, ClosedSegment, Corruption, Manifest};
use crate::replica_state::{Phase, Removal, Replica, parse_members};
use crate::throttle::ClientLoad;
use crate::types::{NewReplica, Options};
use crate::volume::DiskVolume;
use crate::volume::tasks::PendingTasks;
use crate::volume::write_queue::Callback;

/// LIMIT: maximum number of blocks per disk volume that await verification.
const SUSPECTS_MAX: usize = 1024;
/// How long clients cannot create replicas after a startup at which a disk volume failed to open.
///
/// The client's container may already have a replica on the missing volume. During this period, the SCM closes the
/// containers that were open before the startup, and notifies this datanode of each.
///
/// LIMIT: if no SCM hears from this datanode in that time, a late write may create a replica that contains only that
/// client's blocks.
const MISSING_VOLUME_GRACE: Duration = Duration::from_secs(30);
/// A replica is reported again once its size has changed by this many bytes.
const REPORT_THRESHOLD_BYTES: u64 = 16 << 20;

/// The registry of disk volumes and replicas, shared by the store and its threads.
pub(crate) struct Shared {
    /// The ID of this datanode.
    pub datanode: DatanodeId,
    pub clock: Arc<dyn Clock>,
    pub options: Options,
    /// The bytes per second that replication and drains may use now.
    pub copy_bandwidth: Arc<AtomicU64>,
    /// The load to which replication, drains and the disk balancer yield.
    pub client_load: Arc<ClientLoad>,
    pub slots: RwLock<Vec<VolumeSlot>>,
    /// The threads that close released volumes or failed to open one, each with the volume's directory.
    pub(super) closing: Mutex<Vec<(PathBuf, JoinHandle<()>)>>,
    pub changes: ChangeLog,
    pub sync_seconds: Histogram,
    /// The bytes that writes have added to segment files.
    pub written_bytes: metrics::Counter,
    /// Callbacks that wait for the removal of a replica, by container.
    pub removals: Mutex<HashMap<ContainerId, Vec<Callback>>>,
    /// The move to another disk volume that is in progress, if any.
    pub relocation: Mutex<Option<Relocation>>,
    /// The task that makes these moves.
    pub relocation_task: Task,
    pub(super) replicas: RwLock<BTreeMap<ContainerId, Arc<Replica>>>,
    /// Containers whose disk volume has failed since startup, with the number of that volume.
    pub(super) lost: Mutex<HashMap<ContainerId, usize>>,
    stopping: Mutex<bool>,
    stopped: Condvar,
    /// The startup time, by the monotonic boot clock.
    started: Duration,
    /// The time since which all disk volumes have been in use together, in UTC milliseconds, or `u64::MAX` if unknown.
    pub all_volumes_since_ms: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        datanode: DatanodeId,
        clock: Arc<dyn Clock>,
        options: Options,
        slots: Vec<VolumeSlot>,
        replicas: BTreeMap<ContainerId, Arc<Replica>>,
    ) -> Self {
        let shared = Self {
            datanode,
            started: clock.boot(),
            relocation_task: options.tasks.add_for("disk balancing and drains", &task_subject(&slots), &clock),
            clock,
            options,
            copy_bandwidth: Arc::default(),
            client_load: Arc::new(ClientLoad::new(tokio::time::Instant::now())),
            slots: RwLock::new(slots),
            closing: Mutex::default(),
            changes: ChangeLog::default(),
            sync_seconds: metrics::histogram!("ozone_datanode_segment_sync_seconds"),
            written_bytes: metrics::counter!("ozone_datanode_written_bytes_total"),
            removals: Mutex::default(),
            relocation: Mutex::default(),
            replicas: RwLock::new(replicas),
            lost: Mutex::default(),
            stopping: Mutex::new(false),
            stopped: Condvar::new(),
            all_volumes_since_ms: AtomicU64::new(u64::MAX),
        };
        shared.update_copy_bandwidth();
        shared
    }

    // ---- replicas

    /// Returns a container's replica.
    pub(crate) fn get(&self, container: ContainerId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&container).cloned()
    }

    /// Returns whether this datanode certainly has no data of a container: the replica was removed, and no offline disk
    /// could hold another.
    pub(crate) fn is_fully_removed(&self, container: ContainerId) -> bool {
        self.get(container).is_none() && self.was_recently_removed(container) && self.has_all_volumes()
    }

    /// Returns whether a replica of the container was recently removed from this datanode.
    pub(crate) fn was_recently_removed(&self, container: ContainerId) -> bool {
        self.volumes().any(|volume| volume.removed.contains(container))
    }

    /// Returns the replica for a write, creating it like [`Shared::create_replica`] if that is safe.
    ///
    /// # Errors
    /// `ContainerNotOpen` if the replica was removed, may be on an offline volume, or is being imported. Otherwise, the
    /// same as [`Shared::create_replica`].
    pub(crate) fn replica_for_write(
        &self,
        id: ContainerId,
        epoch: u32,
        new: NewReplica<'_>,
    ) -> Result<Arc<Replica>, Error> {
        self.replica_for_write_on(id, epoch, new, || self.candidate_volumes(id))
    }

    /// Works like [`Shared::replica_for_write`], but creates the replica on one of the `candidates`.
    pub(crate) fn replica_for_write_on(
        &self,
        id: ContainerId,
        epoch: u32,
        new: NewReplica<'_>,
        candidates: impl FnOnce() -> Vec<Arc<DiskVolume>>,
    ) -> Result<Arc<Replica>, Error> {
        let replica = match self.get(id) {
            Some(replica) => replica,
            None if let Some(error) = self.lost_replica_error(id) => return Err(error),
            None if self.was_recently_removed(id) => {
                let text = format!("the replica of container {id} was removed from this datanode");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None if self.may_be_on_offline_volume() => {
                let text = format!("container {id} may be on a disk volume that could not be opened");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None => self.create_replica(id, epoch, new, candidates())?,
        };
        // Only client writes list members; replication does not.
        if !new.members.is_empty() {
            let mut state = replica.state.lock();
            if state.importing {
                let text = format!("the replica of container {id} is still being copied to this datanode");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            if state.members.is_empty() && state.phase == Phase::Open {
                // A delete or a promise created this replica without members. The manifest stores them at the close.
                state.members = parse_members(new.members)?;
            }
        }
        Ok(replica)
    }

    /// Removes a replica from the registry. After a hang of its disk, its container may have another, which stays.
    pub(crate) fn unregister(&self, replica: &Arc<Replica>) {
        let mut replicas = self.replicas.write();
        if replicas.get(&replica.id).is_some_and(|current| Arc::ptr_eq(current, replica)) {
            replicas.remove(&replica.id);
        }
    }

    /// Registers a replica, replacing any previous replica of its container.
    pub(crate) fn register(&self, replica: &Arc<Replica>) {
        self.replicas.write().insert(replica.id, replica.clone());
        self.changes.record_replica(replica.id);
    }

    /// Returns whether `replica` is the registered replica of its container.
    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        self.replicas.read().get(&replica.id).is_some_and(|current| std::ptr::eq(&**current, replica))
    }

    /// Creates the directory for a copy of `original` on another disk volume. Returns false if `original` is no longer
    /// registered, or if the directory is already in use or cannot be created.
    pub(crate) fn create_copy_dir(&self, volume: &DiskVolume, original: &Replica, copy: &Replica) -> bool {
        if !self.is_current(original) || !volume.can_create_replica(copy.id) {
            return false;
        }
        let created = volume.disk.create_dir_all(&copy.dir);
        // ORDER: check the original again after creating the directory, so that no new replica can use this directory.
        // While the original is registered, no replica is created; afterwards, the existing directory prevents it.
        self.check_write_result(volume, "create a replica", created).is_ok() && self.is_current(original)
    }

    /// Returns all replicas, ordered by container.
    pub(crate) fn all_replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// Returns the replicas on a disk volume, ordered by container.
    pub(crate) fn replicas_on(&self, volume: &DiskVolume) -> Vec<Arc<Replica>> {
        self.replicas.read().values().filter(|replica| replica.volume == volume.number).cloned().collect()
    }

    /// Returns up to `limit` replicas in container order, starting after the container `after`.
    pub(crate) fn replicas_after(&self, after: Option<ContainerId>, limit: usize) -> Vec<Arc<Replica>> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.replicas.read().range((after, Bound::Unbounded)).take(limit).map(|(_, replica)| replica.clone()).collect()
    }

    /// Returns whether an unknown container may have a replica from before the startup on a disk volume that failed to
    /// open.
    fn may_be_on_offline_volume(&self) -> bool {
        self.has_unopened_volume() && self.clock.boot().saturating_sub(self.started) < MISSING_VOLUME_GRACE
    }

    /// Returns a container's replica, creating it in memory if it will only receive deletes or be closed. Such a
    /// replica may use the reserved space, so full volumes qualify.
    ///
    /// # Errors
    /// `VolumeFailed` if all volumes have failed, and `InvalidArgument` if a member ID is invalid.
    pub(crate) fn get_or_create_empty(
        &self,
        id: ContainerId,
        epoch: u32,
        new: NewReplica<'_>,
    ) -> Result<Arc<Replica>, Error> {
        self.get(id).map_or_else(|| self.create_replica(id, epoch, new, self.healthy_volumes_for(id)), Ok)
    }

    /// Returns the disk volumes that have space for a new replica. Call this before taking any lock, because it
    /// accesses disks that may hang.
    pub(crate) fn candidate_volumes(&self, id: ContainerId) -> Vec<Arc<DiskVolume>> {
        self.healthy_volumes_for(id).into_iter().filter(|volume| volume.available() > 0).collect()
    }

    /// Returns the disk volumes that may get a replica of the container, including the full ones.
    pub(crate) fn healthy_volumes_for(&self, id: ContainerId) -> Vec<Arc<DiskVolume>> {
        let working = self.volumes().filter(|volume| volume.failure().is_none() && !volume.is_draining());
        working.filter(|volume| volume.can_create_replica(id)).collect()
    }

    /// Creates a replica in memory on the best of the `candidates`, or returns the existing replica if there is one by
    /// now. Its first record creates it on disk.
    ///
    /// # Errors
    /// `DiskFull` if there is no candidate, `VolumeFailed` if all volumes have failed, and `InvalidArgument` if a
    /// member ID is invalid.
    pub(crate) fn create_replica(
        &self,
        id: ContainerId,
        epoch: u32,
        new: NewReplica<'_>,
        mut candidates: Vec<Arc<DiskVolume>>,
    ) -> Result<Arc<Replica>, Error> {
        let members = parse_members(new.members)?;
        let mut replicas = self.replicas.write();
        if let Some(replica) = replicas.get(&id) {
            return Ok(replica.clone());
        }
        // ORDER: check for failures while holding the registry lock, so that a volume that fails later also unregisters
        // this replica, and so that a completed drain is final.
        candidates.retain(|volume| volume.failure().is_none() && !volume.is_draining());
        let open_replicas = |volume: &DiskVolume| {
            let on_volume = replicas.values().filter(|replica| replica.volume == volume.number);
            on_volume.filter(|replica| replica.state.lock().phase == Phase::Open).count()
        };
        let has_other_media = |volume: &DiskVolume| new.media.is_some_and(|media| media != volume.media);
        let rank =
            |volume: &Arc<DiskVolume>| (has_other_media(volume), open_replicas(volume), u64::MAX - volume.available());
        let best = candidates.into_iter().min_by_key(rank).ok_or_else(|| {
            if self.volumes().all(|volume| volume.failure().is_some()) {
                return Error::new(ErrorCode::VolumeFailed, "all disk volumes have failed");
            }
            Error::new(ErrorCode::DiskFull, "no disk volume has free space beyond its reserve")
        })?;
        let replica = Arc::new(Replica::new(id, best.number, best.container_dir(id), epoch, members));
        // A replica that stands in for an offline, lost or removed one exists only for deletes and replication. It must
        // not be open, so that late writes are rejected.
        let may_be_offline = new.members.is_empty() && self.has_unopened_volume();
        if may_be_offline || self.lost.lock().contains_key(&id) || self.was_recently_removed(id) {
            replica.state.lock().phase = Phase::Closing { requested: false };
        }
        replicas.insert(id, replica.clone());
        Ok(replica)
    }

    /// Creates the replica's directory and manifest if they do not exist yet.
    ///
    /// # Errors
    /// `DiskFull` or `Overloaded`, which lose no data, or `VolumeFailed`, in which case the volume is out of use.
    pub(crate) fn ensure_on_disk(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        if replica.state.lock().on_disk {
            return Ok(());
        }
        let _guard = replica.manifest_lock.lock();
        if replica.state.lock().on_disk {
            return Ok(());
        }
        if replica.state.lock().removal == Removal::EndingSegments {
            return Err(Error::new(ErrorCode::Overloaded, "the replica is being removed or exchanged"));
        }
        let manifest = self.manifest(replica, None);
        let created =
            volume.disk.create_dir_all(&replica.dir).and_then(|()| manifest.save(&*volume.disk, &replica.dir));
        self.check_write_result(volume, "create a replica", created)?;
        replica.state.lock().on_disk = true;
        self.changes.record_replica(replica.id);
        Ok(())
    }

    /// Converts the result of a disk write, and takes the volume out of use if the error is not transient.
    pub(crate) fn check_write_result(
        &self,
        volume: &DiskVolume,
        attempted: &str,
        outcome: io::Result<()>,
    ) -> Result<(), Error> {
        outcome.map_err(|error| {
            let error = volume.write_error(attempted, &error);
            self.handle_disk_error(volume, &error);
            error
        })
    }

    fn manifest(&self, replica: &Replica, closed: Option<Closed>) -> Manifest {
        let state = replica.state.lock();
        let corruption = state.corruption.as_ref();
        Manifest {
            container: replica.id.get(),
            epoch: state.epoch,
            members: state.members.iter().map(|member| member.as_bytes().to_vec()).collect(),
            unhealthy: corruption.map(|corruption| corruption.reason.clone()).unwrap_or_default(),
            importing: state.importing,
            index_complete: corruption.is_some_and(|corruption| corruption.index_complete),
            closed,
        }
    }

    /// Verifies the manifest of a CLOSED replica, and rewrites it if it is missing or corrupt.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn check_manifest(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _guard = replica.manifest_lock.lock();
        let is_closed = || {
            let state = replica.state.lock();
            state.phase == Phase::Closed && !state.importing
        };
        if !self.is_current(replica) || !is_closed() {
            return Ok(());
        }
        let reason = match Manifest::load(&*volume.disk, &replica.dir) {
            Ok(Some(found)) if found.container() == Some(replica.id) && found.closed.is_some() => return Ok(()),
            Ok(_) => "the manifest is missing, stale or belongs to another container".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error) => error.to_string(),
            Err(error) => return Err(volume.io_error("read a manifest", &error)),
        };
        tracing::error!(
            container = %replica.id,
            volume = %volume.path.display(),
            reason,
            "replica manifest is corrupt; rewriting it"
        );
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.check_write_result(volume, "rewrite a manifest", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Writes a manifest that marks the replica as CLOSED and lists its segments.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_closed(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _guard = replica.manifest_lock.lock();
        let closed = closed_segments(replica);
        let manifest = self.manifest(replica, Some(closed));
        self.check_write_result(volume, "close a replica", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Adds the segments that a merge wrote to the manifest, unless the replica is being moved or removed.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_merged(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _guard = replica.manifest_lock.lock();
        if !self.is_current(replica) || replica.state.lock().check_restore(replica.id).is_err() {
            return Ok(());
        }
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.check_write_result(volume, "record merged segments", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Marks a CLOSED replica as superseded by its copy on another disk volume, so that recovery discards it after a
    /// crash.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_superseded(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _guard = replica.manifest_lock.lock();
        let manifest = Manifest { importing: true, ..self.manifest(replica, Some(closed_segments(replica))) };
        self.check_write_result(volume, "mark a replica as moved", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Quarantines a corrupt replica: rejects further writes, records the corruption in the manifest and logs an error.
    ///
    /// The intact blocks remain readable. The replica closes automatically, and can then serve as a replication source.
    pub(crate) fn quarantine(&self, volume: &DiskVolume, replica: &Replica, corruption: Corruption) {
        let _guard = replica.manifest_lock.lock();
        let phase = {
            let mut state = replica.state.lock();
            if state.corruption.as_ref().is_some_and(|recorded| corruption.index_complete || !recorded.index_complete) {
                return;
            }
            state.corruption = Some(corruption.clone());
            if matches!(state.phase, Phase::Open | Phase::Closing { requested: false }) && !state.importing {
                state.phase = Phase::Closing { requested: true };
            }
            state.phase
        };
        tracing::error!(
            container = %replica.id,
            volume = %volume.path.display(),
            reason = corruption.reason,
            "quarantined a corrupt replica"
        );
        metrics::counter!("ozone_datanode_replicas_quarantined_total").increment(1);
        let closed = (phase == Phase::Closed).then(|| closed_segments(replica));
        let saved = self.manifest(replica, closed).save(&*volume.disk, &replica.dir);
        if let Err(error) = self.check_write_result(volume, "quarantine a replica", saved) {
            tracing::error!(container = %replica.id, %error, "failed to record the quarantine in the manifest");
        }
        self.schedule_close_or_removal(replica);
        self.changes.record_replica(replica.id);
    }

    // ---- background tasks

    /// Schedules the next step of a replica's pending close or removal, for example after its last job has completed.
    pub(crate) fn schedule_close_or_removal(&self, replica: &Replica) {
        let (phase, removal) = {
            let state = replica.state.lock();
            (state.phase, state.removal)
        };
        match removal {
            Removal::NotRequested if phase == (Phase::Closing { requested: true }) => {
                self.update_tasks(replica, |tasks| tasks.closing.insert(replica.id));
            }
            Removal::Requested => self.update_tasks(replica, |tasks| tasks.removing.insert(replica.id)),
            Removal::NotRequested | Removal::EndingSegments => {}
        }
    }

    /// Schedules a report if the replica's size changed significantly or the replica received its first block. From
    /// that first report on, the SCM notices if the replica is lost.
    pub(crate) fn report_if_resized(&self, replica: &Replica) {
        let totals = replica.totals.lock();
        let used = totals.counts.used;
        let reported = totals.reported_used;
        let should_report = used.abs_diff(reported) >= REPORT_THRESHOLD_BYTES || reported == 0 && used > 0;
        drop(totals);
        if should_report {
            self.changes.record_replica(replica.id);
        }
    }

    /// Queues a block for verification in the background.
    pub(crate) fn schedule_verification(&self, block: BlockId, offset: u64) {
        let Some(replica) = self.get(block.container()) else { return };
        self.update_tasks(&replica, |tasks| {
            let is_queued = tasks.suspects.iter().any(|(other, _)| *other == block);
            if !is_queued && tasks.suspects.len() < SUSPECTS_MAX {
                tasks.suspects.push_back((block, offset));
            }
        });
    }

    /// Marks a replica as having dead space to reclaim. The maintenance thread handles it at its next tick.
    pub(crate) fn schedule_reclaim(&self, container: ContainerId) {
        if let Some(replica) = self.get(container)
            && let Ok(volume) = self.volume_of(&replica)
        {
            volume.tasks.update_without_waking(|tasks| tasks.reclaimable.insert(container));
        }
    }

    /// Updates the pending tasks of the replica's disk volume and wakes its maintenance thread. Does nothing if the
    /// volume is out of use.
    pub(crate) fn update_tasks<T>(&self, replica: &Replica, change: impl FnOnce(&mut PendingTasks) -> T) {
        if let Ok(volume) = self.volume_of(replica) {
            volume.tasks.update(change);
        }
    }

    /// Schedules the deletion of an unregistered replica's files, no earlier than `from_ms` (UTC milliseconds).
    pub(crate) fn discard(&self, replica: &Arc<Replica>, from_ms: u64) {
        self.update_tasks(replica, |tasks| tasks.discarded.push((replica.clone(), from_ms)));
    }

    /// Signals the background threads to stop.
    pub(crate) fn stop(&self) {
        *self.stopping.lock() = true;
        self.stopped.notify_all();
        self.volumes().for_each(|volume| {
            volume.index.stop();
            volume.tasks.update(|tasks| tasks.stop = true);
        });
    }

    /// Sleeps for `time` or until the store stops. Returns true if the store is stopping.
    pub(crate) fn sleep_or_stop(&self, time: Duration) -> bool {
        let mut stopping = self.stopping.lock();
        if !*stopping && !time.is_zero() {
            self.stopped.wait_for(&mut stopping, time);
        }
        *stopping
    }
}

fn closed_segments(replica: &Replica) -> Closed {
    let totals = replica.totals.lock();
    let ended = totals.segments.iter().filter(|(_, segment)| !segment.active);
    Closed {
        segments: ended
            .map(|(number, segment)| ClosedSegment { number: *number, length: segment.row.applied })
            .collect(),
    }
}
