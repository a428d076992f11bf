//! What all parts of the store share: volumes, replicas, and what is to be done in the background.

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

/// LIMIT: blocks waiting to be verified.
const SUSPECTS_MAX: usize = 1024;
/// After a start without one of the disk volumes writers begin no replica for so long: their container may be one of that. The SCM closes what was open before the start, and tells this node of
/// each. LIMIT: where no SCM hears of this node in that time, a late writer may leave a replica with its own blocks alone.
const SETTLING: Duration = Duration::from_secs(30);
/// A replica that grew by this since it was last reported is reported again.
const USED_STEP: u64 = 16 << 20;

/// A volume of the settings.
pub(crate) enum Slot {
    InUse(Arc<DiskVolume>),
    /// It could not be opened.
    Failed {
        path: PathBuf,
        why: String,
    },
}

/// See the module.
pub(crate) struct Shared {
    /// This one.
    pub datanode: DatanodeId,
    pub clock: Arc<dyn Clock>,
    pub options: Options,
    pub slots: Vec<Slot>,
    pub changes: ChangeLog,
    pub sync_seconds: Histogram,
    /// Who waits for the removal of a replica.
    pub removals: Mutex<HashMap<ContainerId, Vec<Done>>>,
    /// The replica that is on its way to another disk volume.
    pub relocation: Mutex<Option<Relocation>>,
    replicas: RwLock<BTreeMap<ContainerId, Arc<Replica>>>,
    /// Replicas of volumes that failed since the start, with those.
    lost: Mutex<HashMap<ContainerId, usize>>,
    stopping: Mutex<bool>,
    stopped: Condvar,
    /// By the clock that runs since the machine started.
    started: Duration,
    /// Since when all volumes have been in use together, UTC milliseconds; `u64::MAX` where that is not known.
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

    /// Volumes that could be opened; they may have failed since.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &Arc<DiskVolume>> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::InUse(volume) => Some(volume),
            Slot::Failed { .. } => None,
        })
    }

    /// The volume of a replica.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub(crate) fn volume_of(&self, replica: &Replica) -> Result<&Arc<DiskVolume>, Error> {
        match self.slots.get(replica.volume) {
            Some(Slot::InUse(volume)) => volume.check().map(|()| volume),
            _ => Err(Error::internal("a replica has no volume")),
        }
    }

    /// All volumes, as reported.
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

    /// A volume was taken out of use: its replicas are lost to this node. Copies of them may come to other volumes.
    pub(crate) fn volume_failed(&self, number: usize) {
        let mut replicas = self.replicas.write();
        let of_volume = replicas.values().filter(|replica| replica.volume == number);
        let lost: Vec<ContainerId> = of_volume.map(|replica| replica.id).collect();
        // ORDER: a late writer must not find neither, and begin another.
        self.lost.lock().extend(lost.iter().map(|id| (*id, number)));
        lost.iter().for_each(|id| drop(replicas.remove(id)));
        drop(replicas);
        // Whoever waits for the removal of one is told.
        lost.iter().for_each(|id| remove::told(self, *id, &Ok(())));
        self.changes.volume(lost.into_iter());
    }

    /// Why a container that was here is not any more, where its volume failed.
    pub(crate) fn lost_volume(&self, container: ContainerId) -> Option<Error> {
        let number = *self.lost.lock().get(&container)?;
        match self.slots.get(number) {
            Some(Slot::InUse(volume)) => volume.check().err(),
            _ => None,
        }
    }

    /// A container whose replica was lost with its disk volume has a whole one again.
    pub(crate) fn is_back(&self, container: ContainerId) {
        self.lost.lock().remove(&container);
    }

    /// The disk failed below an operation, which takes it out of use; unless it is only full, or this process has too many files open: that passes, and what
    /// was refused is tried again.
    pub(crate) fn fail(&self, volume: &DiskVolume, error: &Error) {
        if will_pass(error) {
            tracing::debug!(%error, "not done for want of space, or of open files");
        } else if volume.fail(&error.message) {
            self.volume_failed(volume.number);
        }
    }

    /// Whether all volumes that this node had at a time, UTC milliseconds by another's clock, are in use.
    pub(crate) fn was_complete(&self, then_ms: u64) -> bool {
        let since = self.complete_since.load(Ordering::Relaxed).saturating_add(CLOCK_SKEW_MS);
        since <= then_ms && self.has_all_volumes()
    }

    fn has_all_volumes(&self) -> bool {
        self.slots.iter().all(|slot| matches!(slot, Slot::InUse(volume) if volume.failure().is_none()))
    }

    // ---- replicas

    /// A container's replica.
    pub(crate) fn get(&self, container: ContainerId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&container).cloned()
    }

    /// Whether nothing of a container is left here: its replica was removed, and no disk is away that may have another.
    pub(crate) fn is_gone(&self, container: ContainerId) -> bool {
        self.get(container).is_none() && self.has_removed(container) && self.has_all_volumes()
    }

    /// Whether a replica of a container was removed from here lately.
    pub(crate) fn has_removed(&self, container: ContainerId) -> bool {
        self.volumes().any(|volume| volume.removed.has(container))
    }

    /// [`Shared::get_or_new`] for those who write.
    ///
    /// # Errors
    /// `ContainerNotOpen` where the replica was removed; as there.
    pub(crate) fn for_writer(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        let replica = match self.get(id) {
            Some(replica) => replica,
            None if let Some(error) = self.lost_volume(id) => return Err(error),
            None if self.has_removed(id) => {
                let text = format!("the replica of container {id} was removed from here");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None if self.may_be_away() => {
                let text = format!("container {id} may be on a disk volume that could not be opened");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            None => self.get_or_new(id, epoch, new)?,
        };
        // Who copies names no members.
        if !new.members.is_empty() {
            let mut state = replica.state.lock();
            if state.importing {
                let text = format!("the replica of container {id} is just being copied to here");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            if state.members.is_empty() && state.phase == Phase::Open {
                // A delete or a promise made it; written down when it closes.
                state.members = members(new.members)?;
            }
        }
        Ok(replica)
    }

    /// A replica is no more.
    pub(crate) fn forget(&self, container: ContainerId) {
        self.replicas.write().remove(&container);
    }

    /// Puts a replica in the place of the one that there was.
    pub(crate) fn put(&self, replica: &Arc<Replica>) {
        self.replicas.write().insert(replica.id, replica.clone());
        self.changes.replica(replica.id);
    }

    /// Whether this is what is known as the container's replica.
    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        self.replicas.read().get(&replica.id).is_some_and(|current| std::ptr::eq(&**current, replica))
    }

    /// Makes the folder of a copy of `original` on another disk volume. False where that is not here any more, or something has the place.
    pub(crate) fn take_place(&self, volume: &DiskVolume, original: &Replica, copy: &Replica) -> bool {
        if !self.is_current(original) || !volume.has_place(copy.id) {
            return false;
        }
        let made = volume.disk.create_dir_all(&copy.dir);
        // ORDER: nobody begins a replica in this folder. While the original is here there is none to begin, and afterwards the folder is.
        self.written(volume, "make a replica", made).is_ok() && self.is_current(original)
    }

    /// All replicas, by container.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// The first `most` replicas after a container's.
    pub(crate) fn some_after(&self, after: Option<ContainerId>, most: usize) -> Vec<Arc<Replica>> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.replicas.read().range((after, Bound::Unbounded)).take(most).map(|(_, replica)| replica.clone()).collect()
    }

    /// Whether a container that is not known here may be one of before the start, on a disk volume that is away.
    fn may_be_away(&self) -> bool {
        self.began_without_one() && self.clock.boot().saturating_sub(self.started) < SETTLING
    }

    /// Whether a disk volume could not be opened.
    fn began_without_one(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, Slot::Failed { .. }))
    }

    /// A container's replica, or a new one in memory; its first record makes it on disk.
    ///
    /// # Errors
    /// `DiskFull` where no volume in use has room, `VolumeFailed` where none is in use, `InvalidArgument` for members that are no ids.
    pub(crate) fn get_or_new(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        self.get(id).map_or_else(|| self.begin(id, epoch, new, self.places(id)), Ok)
    }

    /// The same for one that gets no blocks, only deletes or an end: the space that is kept back is for these.
    ///
    /// # Errors
    /// `VolumeFailed`, `InvalidArgument`.
    pub(crate) fn get_or_empty(&self, id: ContainerId, epoch: u32, new: NewReplica<'_>) -> Result<Arc<Replica>, Error> {
        self.get(id).map_or_else(|| self.begin(id, epoch, new, self.sound_places(id).collect()), Ok)
    }

    /// Disk volumes with room for a new replica. They are asked before anybody else is kept waiting, since one may hang.
    pub(crate) fn places(&self, id: ContainerId) -> Vec<&Arc<DiskVolume>> {
        self.sound_places(id).filter(|volume| volume.available() > 0).collect()
    }

    fn sound_places(&self, id: ContainerId) -> impl Iterator<Item = &Arc<DiskVolume>> {
        self.volumes().filter(move |volume| volume.failure().is_none() && volume.has_place(id))
    }

    /// Begins a replica in the best of some places, unless there is one by now.
    ///
    /// # Errors
    /// As [`Shared::get_or_new`].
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
        // ORDER: asked with the replicas held, so that a disk volume that fails from here on takes this one with it.
        places.retain(|volume| volume.failure().is_none());
        let open = |volume: &DiskVolume| {
            let here = replicas.values().filter(|replica| replica.volume == volume.number);
            here.filter(|replica| replica.state.lock().phase == Phase::Open).count()
        };
        let is_other = |volume: &DiskVolume| new.media.is_some_and(|media| media != volume.media);
        let rank = |volume: &&Arc<DiskVolume>| (is_other(volume), open(volume), u64::MAX - volume.available());
        let best = places.into_iter().min_by_key(rank).ok_or_else(|| {
            if self.volumes().all(|volume| volume.failure().is_some()) {
                return Error::new(ErrorCode::VolumeFailed, "no disk volume is in use");
            }
            Error::new(ErrorCode::DiskFull, "no disk volume has room beside its reserve")
        })?;
        let replica = Arc::new(Replica::new(id, best.number, best.container_dir(id), epoch, members));
        // What is begun in the place of one that is away, or was removed, is for deletes and copies: late writers must not find it open.
        let may_be_away = new.members.is_empty() && self.began_without_one();
        if may_be_away || self.lost.lock().contains_key(&id) || self.has_removed(id) {
            replica.state.lock().phase = Phase::Closing { told: false };
        }
        replicas.insert(id, replica.clone());
        Ok(replica)
    }

    /// Makes a replica on disk, where it is not.
    ///
    /// # Errors
    /// `DiskFull`: nothing is lost. `VolumeFailed`: the volume is out of use.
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
        self.written(volume, "make a replica", made)?;
        replica.state.lock().made = true;
        self.changes.replica(replica.id);
        Ok(())
    }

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

    /// Looks whether the manifest of a CLOSED replica reads as it was written; where it does not, it is written again.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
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
            Ok(_) => "it is missing, or another's".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error) => error.to_string(),
            Err(error) => return Err(volume.access_error("read a manifest", &error)),
        };
        tracing::error!(container = %replica.id, volume = %volume.path.display(), what, "the manifest of a replica is damaged; it is written again");
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.written(volume, "write a manifest again", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Writes down that a replica is CLOSED, with its segments.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn save_closed(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        let closed = closed_segments(replica);
        let manifest = self.manifest(replica, Some(closed));
        self.written(volume, "close a replica", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Adds the segments that a merge wrote to the manifest, unless the replica is being moved or removed.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn save_merged(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        if !self.is_current(replica) || replica.state.lock().check_restore(replica.id).is_err() {
            return Ok(());
        }
        let manifest = self.manifest(replica, Some(closed_segments(replica)));
        self.written(volume, "record merged segments", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Writes down that a crash makes a CLOSED replica worth nothing, since it is on another disk volume now.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn save_worthless(&self, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
        let _one = replica.manifest.lock();
        let manifest = Manifest { importing: true, ..self.manifest(replica, Some(closed_segments(replica))) };
        self.written(volume, "give a replica up", manifest.save(&*volume.disk, &replica.dir))
    }

    /// Takes a replica out of use for writers, durably and loudly: something of it is damaged. What is left can be read, and copied once it has closed, which it does by itself.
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
        tracing::error!(container = %replica.id, volume = %volume.path.display(), why = damage.why, "a replica is damaged and quarantined");
        metrics::counter!("ozone_datanode_replicas_quarantined_total").increment(1);
        let closed = (phase == Phase::Closed).then(|| closed_segments(replica));
        let saved = self.manifest(replica, closed).save(&*volume.disk, &replica.dir);
        if let Err(error) = self.written(volume, "quarantine a replica", saved) {
            tracing::error!(container = %replica.id, %error, "the quarantine could not be written down");
        }
        self.may_close(replica);
        self.changes.replica(replica.id);
    }

    // ---- what is to be done

    /// Something was settled: a replica that closes or goes may go on.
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

    /// Reports a replica that grew, and one that got its first block: from then on the SCM notices if it is lost.
    pub(crate) fn note_used(&self, replica: &Replica) {
        let totals = replica.totals.lock();
        let (used, reported) = (totals.counts.used, totals.reported_used);
        let grown = used.abs_diff(reported) >= USED_STEP || reported == 0 && used > 0;
        drop(totals);
        if grown {
            self.changes.replica(replica.id);
        }
    }

    /// A block should be verified.
    pub(crate) fn suspect(&self, block: BlockId, offset: u64) {
        let Some(replica) = self.get(block.container()) else { return };
        self.with_todo(&replica, |todo| {
            let known = todo.suspects.iter().any(|(other, _)| *other == block);
            if !known && todo.suspects.len() < SUSPECTS_MAX {
                todo.suspects.push_back((block, offset));
            }
        });
    }

    /// Something of a replica was deleted; that can wait for the next look.
    pub(crate) fn note_sparse(&self, container: ContainerId) {
        if let Some(replica) = self.get(container)
            && let Ok(volume) = self.volume_of(&replica)
        {
            volume.todo.change_quietly(|todo| todo.sparse.insert(container));
        }
    }

    /// Changes what is to be done on the disk volume of a replica, and wakes who does it. Where the volume is out of use, nothing is.
    pub(crate) fn with_todo<T>(&self, replica: &Replica, change: impl FnOnce(&mut Todo) -> T) {
        if let Ok(volume) = self.volume_of(replica) {
            volume.todo.change(change);
        }
    }

    /// What is left of a replica that nobody finds any more goes, from a time on, UTC milliseconds.
    pub(crate) fn discard(&self, replica: &Arc<Replica>, from_ms: u64) {
        self.with_todo(replica, |todo| todo.discarded.push((replica.clone(), from_ms)));
    }

    /// Has the background's threads end.
    pub(crate) fn stop(&self) {
        *self.stopping.lock() = true;
        self.stopped.notify_all();
        self.volumes().for_each(|volume| {
            volume.index.stop();
            volume.todo.change(|todo| todo.stop = true);
        });
    }

    /// Waits so long, or until the store stops: then it answers true.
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
