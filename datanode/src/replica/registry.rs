//! The state that all parts of the store share: disk volumes, replicas and pending background tasks.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::Histogram;
use ozone_common::env::Clock;
use ozone_common::id::{BlockId, ContainerId, DatanodeId, DiskVolumeId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Condvar, Mutex, RwLock};

use super::changes::ChangeLog;
use super::relocate::Relocation;
use super::remove;
use crate::disk_error::{is_unreadable, will_pass};
use crate::format::manifest::{Closed, ClosedSegment, Damage, Manifest};
use crate::replica_state::{Leaving, Phase, Replica, members};
use crate::types::{NewReplica, Options, VolumeReport};
use crate::volume::DiskVolume;
use crate::volume::tasks::Todo;
use crate::volume::write_queue::Done;

/// LIMIT: maximum number of blocks per disk volume that await verification.
const SUSPECTS_MAX: usize = 1024;
/// How long clients cannot create replicas after a startup at which a disk volume failed to open.
///
/// The client's container may already have a replica on the missing volume. During this period, the SCM closes the
/// containers that were open before the startup, and notifies this datanode of each.
///
/// LIMIT: if no SCM hears from this datanode in that time, a late write may create a replica that contains only that
/// client's blocks.
const SETTLING: Duration = Duration::from_secs(30);
/// A replica is reported again once its size has changed by this many bytes.
const USED_STEP: u64 = 16 << 20;

/// A configured disk volume.
pub(crate) enum Slot {
    InUse(Arc<DiskVolume>),
    /// The volume could not be opened.
    Failed {
        path: PathBuf,
        why: String,
    },
}

/// The registry of disk volumes and replicas, shared by the store and its threads.
pub(crate) struct Shared {
    /// The ID of this datanode.
    pub datanode: DatanodeId,
    pub clock: Arc<dyn Clock>,
    pub options: Options,
    pub slots: Vec<Slot>,
    pub changes: ChangeLog,
    pub sync_seconds: Histogram,
    /// Callbacks that wait for the removal of a replica, by container.
    pub removals: Mutex<HashMap<ContainerId, Vec<Done>>>,
    /// The move to another disk volume that is in progress, if any.
    pub relocation: Mutex<Option<Relocation>>,
    replicas: RwLock<BTreeMap<ContainerId, Arc<Replica>>>,
    /// Containers whose disk volume has failed since startup, with the number of that volume.
    lost: Mutex<HashMap<ContainerId, usize>>,
    stopping: Mutex<bool>,
    stopped: Condvar,
    /// The startup time, by the monotonic boot clock.
    started: Duration,
    /// The time since which all disk volumes have been in use together, in UTC milliseconds, or `u64::MAX` if unknown.
    pub complete_since: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        datanode: DatanodeId,
        clock: Arc<dyn Clock>,
        options: Options,
        slots: Vec<Slot>,
        replicas: BTreeMap<ContainerId, Arc<Replica>>,
    ) -> Self {
        Self {
            datanode,
            started: clock.boot(),
            clock,
            options,
            slots,
            changes: ChangeLog::default(),
            sync_seconds: metrics::histogram!("ozone_datanode_segment_sync_seconds"),
            removals: Mutex::default(),
            relocation: Mutex::default(),
            replicas: RwLock::new(replicas),
            lost: Mutex::default(),
            stopping: Mutex::new(false),
            stopped: Condvar::new(),
            complete_since: AtomicU64::new(u64::MAX),
        }
    }

    // ---- volumes

    /// Returns the volumes that opened successfully. They may have failed since.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &Arc<DiskVolume>> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::InUse(volume) => Some(volume),
            Slot::Failed { .. } => None,
        })
    }

    /// Returns the volume that stores a replica.
    ///
    /// # Errors
    /// `VolumeFailed` if the volume is out of use.
    pub(crate) fn volume_of(&self, replica: &Replica) -> Result<&Arc<DiskVolume>, Error> {
        match self.slots.get(replica.volume) {
            Some(Slot::InUse(volume)) => volume.check().map(|()| volume),
            _ => Err(Error::internal("a replica refers to a disk volume that is not open")),
        }
    }

    /// Returns a report for every configured volume.
    pub(crate) fn usage(&self) -> Vec<VolumeReport> {
        let report = |slot: &Slot| match slot {
            Slot::InUse(volume) => volume.report(),
            Slot::Failed { path, why } => VolumeReport {
                id: DiskVolumeId::from_bytes([0; 16]),
                path: path.clone(),
                media: None,
                capacity_bytes: 0,
                used_bytes: 0,
                available_bytes: 0,
                failed: Some(why.clone()),
            },
        };
        self.slots.iter().map(report).collect()
    }

    /// Unregisters the replicas of a volume that was taken out of use. They may later be replicated to other volumes.
    pub(crate) fn volume_failed(&self, number: usize) {
        let mut replicas = self.replicas.write();
        let of_volume = replicas.values().filter(|replica| replica.volume == number);
        let lost: Vec<ContainerId> = of_volume.map(|replica| replica.id).collect();
        // ORDER: mark the replicas as lost before unregistering them. Otherwise a late write could find neither entry
        // and create a new replica.
        self.lost.lock().extend(lost.iter().map(|id| (*id, number)));
        lost.iter().for_each(|id| drop(replicas.remove(id)));
        drop(replicas);
        // Complete any pending removals of these replicas.
        lost.iter().for_each(|id| remove::told(self, *id, &Ok(())));
        self.changes.volume(lost.into_iter());
    }

    /// Returns the volume's error if the container's replica was lost because its volume failed.
    pub(crate) fn lost_volume(&self, container: ContainerId) -> Option<Error> {
        let number = *self.lost.lock().get(&container)?;
        match self.slots.get(number) {
            Some(Slot::InUse(volume)) => volume.check().err(),
            _ => None,
        }
    }

    /// Records that a container whose replica was lost with its disk volume has a complete replica again.
    pub(crate) fn is_back(&self, container: ContainerId) {
        self.lost.lock().remove(&container);
    }

    /// Takes a volume out of use after a disk error, unless the error is transient (a full disk or too many open
    /// files). Operations that hit a transient error are retried.
    pub(crate) fn fail(&self, volume: &DiskVolume, error: &Error) {
        if will_pass(error) {
            tracing::debug!(%error, "disk operation failed: disk full or too many open files");
        } else if volume.fail(&error.message) {
            self.volume_failed(volume.number);
        }
    }

    /// Returns whether all volumes that this datanode had at `then_ms` are still in use. The time is in UTC
    /// milliseconds by another node's clock.
    pub(crate) fn was_complete(&self, then_ms: u64) -> bool {
        let since = self.complete_since.load(Ordering::Relaxed).saturating_add(CLOCK_SKEW_MS);
        since <= then_ms && self.has_all_volumes()
    }

    fn has_all_volumes(&self) -> bool {
        self.slots.iter().all(|slot| matches!(slot, Slot::InUse(volume) if volume.failure().is_none()))
    }

    // ---- replicas

    /// Returns a container's replica.
    pub(crate) fn get(&self, container: ContainerId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&container).cloned()
    }

    /// Returns whether this datanode certainly has no data of a container: the replica was removed, and no offline disk
    /// could hold another.
    pub(crate) fn is_gone(&self, container: ContainerId) -> bool {
        self.get(container).is_none() && self.has_removed(container) && self.has_all_volumes()
    }

    /// Returns whether a replica of the container was recently removed from this datanode.
    pub(crate) fn has_removed(&self, container: ContainerId) -> bool {
        self.volumes().any(|volume| volume.removed.has(container))
    }

    /// Returns the replica for a write, creating it like [`Shared::get_or_create`] if that is safe.
    ///
    /// # Errors
    /// `ContainerNotOpen` if the replica was removed, may be on an offline volume, or is being imported. Otherwise, the
    /// same as [`Shared::get_or_create`].
    pub(crate) fn for_writer(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        let replica = match self.get(id) {
            Some(replica) => replica,
            None if let Some(error) = self.lost_volume(id) => return Err(error),
            None if self.has_removed(id) => {
                let text = format!("the replica of container {id} was removed from this datanode");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None if self.may_be_away() => {
                let text = format!("container {id} may be on a disk volume that could not be opened");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None => self.get_or_new(id, epoch, new)?,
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
                state.members = members(new.members)?;
            }
        }
        Ok(replica)
    }

    /// Removes a replica from the registry.
    pub(crate) fn forget(&self, container: ContainerId) {
        self.replicas.write().remove(&container);
    }

    /// Registers a replica, replacing any previous replica of its container.
    pub(crate) fn put(&self, replica: &Arc<Replica>) {
        self.replicas.write().insert(replica.id, replica.clone());
        self.changes.replica(replica.id);
    }

    /// Returns whether `replica` is the registered replica of its container.
    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        self.replicas.read().get(&replica.id).is_some_and(|current| std::ptr::eq(&**current, replica))
    }

    /// Creates the directory for a copy of `original` on another disk volume. Returns false if `original` is no longer
    /// registered, or if the directory is already in use or cannot be created.
    pub(crate) fn take_place(&self, volume: &DiskVolume, original: &Replica, copy: &Replica) -> bool {
        if !self.is_current(original) || !volume.has_place(copy.id) {
            return false;
        }
        let made = volume.disk.create_dir_all(&copy.dir);
        // ORDER: check the original again after creating the directory, so that no new replica can use this directory.
        // While the original is registered, no replica is created; afterwards, the existing directory prevents it.
        self.written(volume, "create a replica", made).is_ok() && self.is_current(original)
    }

    /// Returns all replicas, ordered by container.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// Returns up to `limit` replicas in container order, starting after the container `after`.
    pub(crate) fn some_after(&self, after: Option<ContainerId>, most: usize) -> Vec<Arc<Replica>> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.replicas.read().range((after, Bound::Unbounded)).take(most).map(|(_, replica)| replica.clone()).collect()
    }

    /// Returns whether an unknown container may have a replica from before the startup on a disk volume that failed to
    /// open.
    fn may_be_away(&self) -> bool {
        self.began_without_one() && self.clock.boot().saturating_sub(self.started) < SETTLING
    }

    /// Returns whether any disk volume failed to open at startup.
    fn began_without_one(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, Slot::Failed { .. }))
    }

    /// Returns a container's replica, creating it in memory if needed. Its first record creates it on disk.
    ///
    /// # Errors
    /// `DiskFull` if no healthy volume has free space, `VolumeFailed` if all volumes have failed, and `InvalidArgument`
    /// if a member ID is invalid.
    pub(crate) fn get_or_new(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        self.get(id).map_or_else(|| self.begin(id, epoch, new, self.places(id)), Ok)
    }

    /// Works like [`Shared::get_or_create`] for a replica that will only receive deletes or be closed. Such a replica
    /// may use the reserved space, so full volumes qualify.
    ///
    /// # Errors
    /// `VolumeFailed` if all volumes have failed, and `InvalidArgument` if a member ID is invalid.
    pub(crate) fn get_or_empty(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        self.get(id).map_or_else(|| self.begin(id, epoch, new, self.sound_places(id).collect()), Ok)
    }

    /// Returns the disk volumes that have space for a new replica. Call this before taking any lock, because it
    /// accesses disks that may hang.
    pub(crate) fn places(&self, id: ContainerId) -> Vec<&Arc<DiskVolume>> {
        self.sound_places(id).filter(|volume| volume.available() > 0).collect()
    }

    fn sound_places(&self, id: ContainerId) -> impl Iterator<Item = &Arc<DiskVolume>> {
        self.volumes().filter(move |volume| volume.failure().is_none() && volume.has_place(id))
    }

    /// Creates a replica in memory on the best of the `candidates`, or returns the existing replica if there is one by
    /// now.
    ///
    /// # Errors
    /// The same as [`Shared::get_or_create`].
    pub(crate) fn begin(
        &self,
        id: ContainerId,
        epoch: u32,
        new: NewReplica<'_>,
        mut places: Vec<&Arc<DiskVolume>>,
    ) -> Result<Arc<Replica>, Error> {
        let members = members(new.members)?;
        let mut replicas = self.replicas.write();
        if let Some(replica) = replicas.get(&id) {
            return Ok(replica.clone());
        }
        // ORDER: check for failures while holding the registry lock, so that a volume that fails later also unregisters
        // this replica.
        places.retain(|volume| volume.failure().is_none());
        let open = |volume: &DiskVolume| {
            let here = replicas.values().filter(|replica| replica.volume == volume.number);
            here.filter(|replica| replica.state.lock().phase == Phase::Open).count()
        };
        let is_other = |volume: &DiskVolume| new.media.is_some_and(|media| media != volume.media);
        let rank = |volume: &&Arc<DiskVolume>| (is_other(volume), open(volume), u64::MAX - volume.available());
        let best = places.into_iter().min_by_key(rank).ok_or_else(|| {
            if self.volumes().all(|volume| volume.failure().is_some()) {
                return Error::new(ErrorCode::VolumeFailed, "all disk volumes have failed");
            }
            Error::new(ErrorCode::DiskFull, "no disk volume has free space beyond its reserve")
        })?;
        let replica = Arc::new(Replica::new(id, best.number, best.container_dir(id), epoch, members));
        // A replica that stands in for an offline, lost or removed one exists only for deletes and replication. It must
        // not be open, so that late writes are rejected.
        let may_be_away = new.members.is_empty() && self.began_without_one();
        if may_be_away || self.lost.lock().contains_key(&id) || self.has_removed(id) {
            replica.state.lock().phase = Phase::Closing { told: false };
        }
        replicas.insert(id, replica.clone());
        Ok(replica)
    }

    /// Creates the replica's directory and manifest if they do not exist yet.
    ///
    /// # Errors
    /// `DiskFull`, in which case no data is lost, or `VolumeFailed`, in which case the volume is out of use.
    pub(crate) fn make(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        if replica.state.lock().made {
            return Ok(());
        }
        let _one = replica.manifest.lock();
        if replica.state.lock().made {
            return Ok(());
        }
        let manifest = self.manifest(replica, None);
        let made = volume.disk.create_dir_all(&replica.dir).and_then(|()| manifest.save(&*volume.disk, &replica.dir));
        self.written(volume, "create a replica", made)?;
        replica.state.lock().made = true;
        self.changes.replica(replica.id);
        Ok(())
    }

    /// Converts the result of a disk write, and takes the volume out of use if the error is not transient.
    fn written(&self, volume: &DiskVolume, attempted: &str, outcome: io::Result<()>) -> Result<(), Error> {
        outcome.map_err(|error| {
            let error = volume.write_error(attempted, &error);
            self.fail(volume, &error);
            error
        })
    }

    fn manifest(&self, replica: &Replica, closed: Option<Closed>) -> Manifest {
        let state = replica.state.lock();
        let damage = state.unhealthy.as_ref();
        Manifest {
            container: replica.id.get(),
            epoch: state.epoch,
            members: state.members.iter().map(|member| member.as_bytes().to_vec()).collect(),
            unhealthy: damage.map(|damage| damage.why.clone()).unwrap_or_default(),
            importing: state.importing,
            lists_all: damage.is_some_and(|damage| damage.lists_all),
            closed,
        }
    }

    /// Verifies the manifest of a CLOSED replica, and rewrites it if it is missing or corrupt.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn check_manifest(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        let is_closed = || {
            let state = replica.state.lock();
            state.phase == Phase::Closed && !state.importing
        };
        if !self.is_current(replica) || !is_closed() {
            return Ok(());
        }
        let what = match Manifest::load(&*volume.disk, &replica.dir) {
            Ok(Some(found)) if found.container() == Some(replica.id) && found.closed.is_some() => return Ok(()),
            Ok(_) => "the manifest is missing, stale or belongs to another container".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error) => error.to_string(),
            Err(error) => return Err(volume.access_error("read a manifest", &error)),
        };
        tracing::error!(
            container = %replica.id,
            volume = %volume.path.display(),
            what,
            "replica manifest is corrupt; rewriting it"
        );
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.written(volume, "rewrite a manifest", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Writes a manifest that marks the replica as CLOSED and lists its segments.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_closed(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        let closed = closed_segments(replica);
        let manifest = self.manifest(replica, Some(closed));
        self.written(volume, "close a replica", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Adds the segments that a merge wrote to the manifest, unless the replica is being moved or removed.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_merged(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        if !self.is_current(replica) || replica.state.lock().check_restore(replica.id).is_err() {
            return Ok(());
        }
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.written(volume, "record merged segments", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Marks a CLOSED replica as superseded by its copy on another disk volume, so that recovery discards it after a
    /// crash.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn save_worthless(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        let manifest = Manifest { importing: true, ..self.manifest(replica, Some(closed_segments(replica))) };
        self.written(volume, "mark a replica as moved", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Quarantines a corrupt replica: rejects further writes, records the corruption in the manifest and logs an error.
    ///
    /// The intact blocks remain readable. The replica closes automatically, and can then serve as a replication source.
    pub(crate) fn quarantine(&self, volume: &DiskVolume, replica: &Replica, damage: Damage) {
        let _one = replica.manifest.lock();
        let phase = {
            let mut state = replica.state.lock();
            if state.unhealthy.as_ref().is_some_and(|known| damage.lists_all || !known.lists_all) {
                return;
            }
            state.unhealthy = Some(damage.clone());
            if matches!(state.phase, Phase::Open | Phase::Closing { told: false }) && !state.importing {
                state.phase = Phase::Closing { told: true };
            }
            state.phase
        };
        tracing::error!(
            container = %replica.id,
            volume = %volume.path.display(),
            reason = damage.why,
            "quarantined a corrupt replica"
        );
        metrics::counter!("ozone_datanode_replicas_quarantined_total").increment(1);
        let closed = (phase == Phase::Closed).then(|| closed_segments(replica));
        let saved = self.manifest(replica, closed).save(&*volume.disk, &replica.dir);
        if let Err(error) = self.written(volume, "quarantine a replica", saved) {
            tracing::error!(container = %replica.id, %error, "failed to record the quarantine in the manifest");
        }
        self.may_close(replica);
        self.changes.replica(replica.id);
    }

    // ---- background tasks

    /// Schedules the next step of a replica's pending close or removal, for example after its last job has completed.
    pub(crate) fn may_close(&self, replica: &Replica) {
        let (phase, leaving) = {
            let state = replica.state.lock();
            (state.phase, state.leaving)
        };
        match leaving {
            Leaving::No if phase == (Phase::Closing { told: true }) => {
                self.with_todo(replica, |todo| todo.closing.insert(replica.id));
            }
            Leaving::Asked => self.with_todo(replica, |todo| todo.leaving.insert(replica.id)),
            Leaving::No | Leaving::Ending => {}
        }
    }

    /// Schedules a report if the replica's size changed significantly or the replica received its first block. From
    /// that first report on, the SCM notices if the replica is lost.
    pub(crate) fn note_used(&self, replica: &Replica) {
        let totals = replica.totals.lock();
        let (used, reported) = (totals.counts.used, totals.reported_used);
        let grown = used.abs_diff(reported) >= USED_STEP || reported == 0 && used > 0;
        drop(totals);
        if grown {
            self.changes.replica(replica.id);
        }
    }

    /// Queues a block for verification in the background.
    pub(crate) fn suspect(&self, block: BlockId, offset: u64) {
        let Some(replica) = self.get(block.container()) else { return };
        self.with_todo(&replica, |todo| {
            let known = todo.suspects.iter().any(|(other, _)| *other == block);
            if !known && todo.suspects.len() < SUSPECTS_MAX {
                todo.suspects.push_back((block, offset));
            }
        });
    }

    /// Marks a replica as having dead space to reclaim. The maintenance thread handles it at its next tick.
    pub(crate) fn note_sparse(&self, container: ContainerId) {
        if let Some(replica) = self.get(container)
            && let Ok(volume) = self.volume_of(&replica)
        {
            volume.todo.change_quietly(|todo| todo.sparse.insert(container));
        }
    }

    /// Updates the pending tasks of the replica's disk volume and wakes its maintenance thread. Does nothing if the
    /// volume is out of use.
    pub(crate) fn with_todo<T>(&self, replica: &Replica, change: impl FnOnce(&mut Todo) -> T) {
        if let Ok(volume) = self.volume_of(replica) {
            volume.todo.change(change);
        }
    }

    /// Schedules the deletion of an unregistered replica's files, no earlier than `from_ms` (UTC milliseconds).
    pub(crate) fn discard(&self, replica: &Arc<Replica>, from_ms: u64) {
        self.with_todo(replica, |todo| todo.discarded.push((replica.clone(), from_ms)));
    }

    /// Signals the background threads to stop.
    pub(crate) fn stop(&self) {
        *self.stopping.lock() = true;
        self.stopped.notify_all();
        self.volumes().for_each(|volume| {
            volume.index.stop();
            volume.todo.change(|todo| todo.stop = true);
        });
    }

    /// Sleeps for `time` or until the store stops. Returns true if the store is stopping.
    pub(crate) fn pause(&self, time: Duration) -> bool {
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
