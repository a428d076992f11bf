//! The admin commands that add, replace, enable and remove a disk volume. Each can be run again after an
//! interruption. All functions block on disk I/O.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::DiskVolumeId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{DiskAction, ManageDisk};
use parking_lot::MutexGuard;

use super::list::{DiskList, Intent, is_listed};
use super::{Disks, location, log_unlisted, record_devices};
use crate::config::{Config, VOLUMES_MAX};
use crate::identity::Identity;
use crate::store::{Admission, VolumeConfig};
use crate::volume::identity::{self, Contents};
use crate::volume::{DiskVolume, VolumeFolder};

/// LIMIT: how long a command waits for another command, and for a failed volume to close its files.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The current use of a directory.
enum Status {
    Working(Arc<DiskVolume>),
    /// The volume with this number has failed or is missing.
    Failed(usize),
    Unused,
}

/// One change to one directory.
struct Change<'a> {
    disks: &'a Disks,
    identity: MutexGuard<'a, Identity>,
    folder: VolumeFolder,
    force: bool,
    dry_run: bool,
}

impl Disks {
    /// Runs an admin's command. Returns whether it gives up a failed volume, which it does only if `may_give_up`.
    ///
    /// # Errors
    /// `InvalidArgument` if the command is refused, `Overloaded` if it must be retried later, and the errors of
    /// writing the state files and opening the volume.
    pub fn execute(&self, request: &ManageDisk, may_give_up: bool) -> Result<bool> {
        let begin = || {
            let folder = VolumeFolder::try_from(request.path.clone())?;
            location::check_syntax(&folder.path)?;
            self.begin(folder, request.force, request.dry_run)
        };
        match request.action() {
            DiskAction::List => Ok(false),
            DiskAction::Add => begin()?.add().map(|()| false),
            DiskAction::Replace => begin()?.replace(may_give_up).map(|()| true),
            DiskAction::Enable => begin()?.enable().map(|()| false),
            DiskAction::Remove => begin()?.remove(may_give_up),
            DiskAction::Unspecified => {
                Err(Error::new(ErrorCode::NotSupported, "this datanode does not support the disk command"))
            }
        }
    }

    /// Starts to use the directories that reloaded settings add to `datanode.volumes`. Logs each failure.
    pub fn reload(&self, config: &Config) {
        let configured = config.volume_folders();
        let lacks = |one: &[VolumeFolder], other: &[VolumeFolder]| other.iter().any(|it| !is_listed(one, &it.path));
        let before = self.configured.lock().clone();
        if config.datanodes_per_host.is_some() && lacks(&before, &configured) && lacks(&configured, &before) {
            // The disk has another path, so `ozone server` restarts this datanode.
            return;
        }
        let previous = std::mem::replace(&mut *self.configured.lock(), configured.clone());
        let wanted = self.list.lock().folders(&configured);
        let current: Vec<PathBuf> = self.store.usage().into_iter().map(|volume| volume.path).collect();
        for folder in wanted.iter().filter(|folder| !current.contains(&folder.path)) {
            let added = self.begin(folder.path.clone().into(), false, false).and_then(|change| {
                if identity::is_volume(&*self.env.disk, &folder.path) { change.enable() } else { change.add() }
            });
            if let Err(error) = added {
                tracing::error!(volume = %folder.path.display(), %error, "failed to add a disk volume of the settings");
            }
        }
        let is_dropped = |path: &&PathBuf| is_listed(&previous, path) && !is_listed(&configured, path);
        current.iter().filter(is_dropped).for_each(|path| log_unlisted(path));
    }

    /// Opens the volume `id` in place of the interrupted volume `number`. Unlike `disk enable`, this changes nothing
    /// that an admin has decided. Does nothing while a command runs or an old opening is not closed, or if `id` is
    /// another volume. `copy` is the list on the volume.
    ///
    /// # Errors
    /// Fails if a state file cannot be written, or if the volume cannot be opened.
    pub(super) fn reopen(&self, number: usize, path: &Path, id: DiskVolumeId, copy: Option<&DiskList>) -> Result<()> {
        let Some(identity) = self.identity.try_lock() else { return Ok(()) };
        let list = self.list.lock().clone();
        let is_replacement = copy.is_some_and(|copy| list.is_replaced_in(copy, path, id));
        let is_expected = is_replacement || list.expects(path, id);
        // ORDER: check for errors last, because the old opening can record one until it is closed.
        if !is_expected || !self.store.shared().is_closed(path) || !self.is_interrupted(number) {
            return Ok(());
        }
        if is_replacement {
            crate::volume_history::reset(&self.env, &self.data)?;
        }
        if list.path_of(id).is_none() {
            self.update_list(|list| list.place(path, id).mount_point = location::mount_point(path))?;
        }
        let folder = path.to_path_buf().into();
        Change { disks: self, identity, folder, force: false, dry_run: false }.open(id, Some(number))
    }

    fn begin(&self, mut folder: VolumeFolder, force: bool, dry_run: bool) -> Result<Change<'_>> {
        // The settings may give the directory by a relative path.
        let in_use = self.store.usage().into_iter().map(|volume| volume.path);
        let configured: Vec<PathBuf> = self.configured.lock().iter().map(|folder| folder.path.clone()).collect();
        let given = location::absolute(&folder.path);
        let known = in_use.chain(configured).find(|path| location::absolute(path) == given);
        folder.path = known.unwrap_or_else(|| given.components().collect());
        // The admin may have swapped the disk a moment ago. A disk that hangs must not block other commands.
        if let Status::Working(volume) = self.status(&folder.path)
            && let Err(error) = volume.check_present().and_then(|()| volume.probe())
        {
            self.store.shared().handle_disk_error(&volume, &error);
        }
        let busy = || Error::new(ErrorCode::Overloaded, "another disk command is still running; try again later");
        let identity = self.identity.try_lock_for(BUSY_TIMEOUT).ok_or_else(busy)?;
        Ok(Change { disks: self, identity, folder, force, dry_run })
    }

    fn status(&self, path: &Path) -> Status {
        let shared = self.store.shared();
        match shared.numbered_usage().into_iter().rfind(|(_, volume)| volume.path == path) {
            Some((number, _)) => shared.volume(number).map_or(Status::Failed(number), Status::Working),
            None => Status::Unused,
        }
    }

    /// Waits until no earlier volume at `path` has open files.
    fn wait_until_closed(&self, path: &Path) -> Result<()> {
        let shared = self.store.shared();
        let deadline = self.env.clock.boot() + BUSY_TIMEOUT;
        shared.release_failed_volumes();
        while !shared.is_closed(path) {
            if shared.sleep_or_stop(POLL_INTERVAL) || self.env.clock.boot() >= deadline {
                let text = format!(
                    "a request or a hanging disk access still uses the old disk at `{}`; try again later, or restart \
                     the datanode",
                    path.display()
                );
                return Err(Error::new(ErrorCode::Overloaded, text));
            }
        }
        Ok(())
    }
}

impl Change<'_> {
    fn path(&self) -> &Path {
        &self.folder.path
    }

    /// Returns whether the host runs one datanode per disk.
    fn is_per_disk(&self) -> bool {
        self.disks.store.shared().options.datanodes_per_host.is_some()
    }

    fn refuse<T>(&self, reason: impl std::fmt::Display) -> Result<T> {
        Err(Error::invalid(format!("`{}` {reason}", self.path().display())))
    }

    fn add(self) -> Result<()> {
        match self.disks.status(self.path()) {
            Status::Working(volume) if volume.is_draining() => {
                self.refuse("is being removed; `disk enable` cancels that")
            }
            Status::Working(_) => Ok(()),
            Status::Failed(_) if self.identity.was_used(self.path()) => self.refuse(
                "is a disk volume that has failed or is not mounted; use `disk enable` if its data is back, or \
                 `disk replace` for a new disk",
            ),
            Status::Failed(number) => self.create(Some(number), true),
            Status::Unused if self.is_per_disk() && !is_listed(&self.disks.configured.lock(), self.path()) => self
                .refuse(
                    "needs its own datanode, because this host runs one per disk; on that host, add it to \
                     `cluster.disks` and run `systemctl reload ozone`",
                ),
            Status::Unused => self.create(None, true),
        }
    }

    fn replace(self, may_give_up: bool) -> Result<()> {
        match self.disks.status(self.path()) {
            Status::Working(_) => self.refuse("is working; drain it with `disk remove`, then `disk add` the new disk"),
            Status::Failed(number) => self.create(Some(number), may_give_up),
            Status::Unused => self.refuse("is not a disk volume of this datanode; see `disk list` and `disk add`"),
        }
    }

    /// Makes the empty directory a new volume, in place of the failed volume `old`.
    fn create(self, old: Option<usize>, is_permitted: bool) -> Result<()> {
        let disks = self.disks;
        disks.wait_until_closed(self.path())?;
        self.check_location(old)?;
        let before = disks.list.lock().clone();
        match identity::inspect(&*disks.env.disk, self.path(), &disks.owner)? {
            Contents::Empty => {}
            Contents::Foreign(reason) => return self.refuse(reason),
            Contents::Volume(id) if before.retired.contains(&id) => {
                return self
                    .refuse("is not empty: it holds a disk volume that was replaced or removed; empty it first");
            }
            Contents::Volume(_) => return self.refuse("holds data of this datanode; use `disk enable` to keep it"),
        }
        location::check_mounted(&before, self.path())?;
        if !location::absolute(self.path()).parent().is_some_and(|parent| disks.env.disk.exists(parent)) {
            return self.refuse("is in a directory that does not exist; is the disk mounted?");
        }
        if self.dry_run {
            return Ok(());
        }
        self.require_check(is_permitted)?;
        // ORDER: restart the history before the old volume is given up, because a crash may follow.
        if old.is_some() {
            crate::volume_history::reset(&disks.env, &disks.data)?;
        }
        // ORDER: record the ID before the directory has it. After a crash in between, the volume counts as missing.
        let id = DiskVolumeId::random(&*disks.env.rng);
        self.record(id)?;
        if let Err(error) = identity::create(&*disks.env.disk, self.path(), &disks.owner, id) {
            disks.update_list(|list| *list = before)?;
            return self.refuse(format_args!("cannot be written by the datanode's user: {error}"));
        }
        self.open(id, old)
    }

    fn enable(self) -> Result<()> {
        let disks = self.disks;
        let old = match disks.status(self.path()) {
            Status::Working(volume) if volume.is_draining() && !self.dry_run => {
                self.record(volume.id)?;
                volume.set_draining(false);
                return Ok(());
            }
            Status::Working(_) => return Ok(()),
            Status::Failed(number) => Some(number),
            Status::Unused => None,
        };
        disks.wait_until_closed(self.path())?;
        self.check_location(old)?;
        let id = match identity::inspect(&*disks.env.disk, self.path(), &disks.owner)? {
            Contents::Volume(id) => id,
            Contents::Foreign(reason) => return self.refuse(reason),
            Contents::Empty => {
                return self.refuse("is empty or missing: is its disk mounted? For a new disk, use `disk replace`");
            }
        };
        let list = disks.list.lock().clone();
        if let Some(volume) = disks.store.shared().volumes().find(|other| other.id == id && other.failure().is_none()) {
            return self.refuse(format_args!("holds the disk volume that is in use at `{}`", volume.path.display()));
        }
        let expects_other = list.entries.get(self.path()).is_some_and(|entry| entry.id.is_some());
        match list.path_of(id) {
            Some(previous) => disks.wait_until_closed(previous)?,
            None if (expects_other || list.retired.contains(&id)) && !self.force => {
                return self.refuse("holds a disk that was replaced or removed; pass --force if you need its replicas");
            }
            None => {}
        }
        if self.dry_run {
            return Ok(());
        }
        self.record(id)?;
        self.open(id, old)
    }

    /// Returns whether the volume is given up instead of drained.
    fn remove(self, may_give_up: bool) -> Result<bool> {
        let disks = self.disks;
        let is_last = disks.store.usage().len() == 1;
        match disks.status(self.path()) {
            Status::Working(volume) if is_last && self.is_per_disk() => self.leave(&volume, may_give_up).map(|()| true),
            Status::Working(volume) => self.drain(&volume).map(|()| false),
            Status::Failed(_) if is_last && !self.is_per_disk() => {
                self.refuse("is the datanode's only disk volume; replace it, or decommission the datanode")
            }
            Status::Failed(_) if self.dry_run => Ok(true),
            Status::Failed(number) => {
                self.require_check(may_give_up)?;
                disks.forget(number, self.path()).map(|()| true)
            }
            Status::Unused => {
                let intent = disks.list.lock().entries.get(self.path()).map(|entry| entry.intent);
                match intent {
                    Some(Intent::Ignore) => Ok(false),
                    _ => self.refuse("is not a disk volume of this datanode; see `disk list`"),
                }
            }
        }
    }

    /// Gives up the working disk of a datanode that exists only for it. `ozone server` then stops the datanode.
    fn leave(&self, volume: &Arc<DiskVolume>, is_decommissioned: bool) -> Result<()> {
        if self.dry_run {
            return Ok(());
        }
        self.require_check(is_decommissioned)?;
        identity::set_drained(&*volume.disk, &volume.path, true).map_err(|error| volume.error(error))?;
        self.disks.store.shared().handle_disk_error(volume, &volume.error("an admin has removed it"));
        self.disks.forget(volume.number, self.path())
    }

    fn drain(&self, volume: &DiskVolume) -> Result<()> {
        if volume.is_draining() {
            return Ok(());
        }
        let bytes = self.disks.contents().get(&volume.number).map_or(0, |contents| contents.bytes);
        let advice = "add a disk first, or decommission the datanode";
        match self.disks.space_besides(volume) {
            None => return self.refuse(format_args!("is the datanode's last working disk volume; {advice}")),
            Some(available) if available < bytes => {
                return self.refuse(format_args!(
                    "holds {bytes} bytes, but the other disk volumes have only {available} bytes free; {advice}"
                ));
            }
            Some(_) if self.dry_run => return Ok(()),
            Some(_) => {}
        }
        self.disks.update_list(|list| list.place(self.path(), volume.id).intent = Intent::Drain)?;
        volume.set_draining(true);
        tracing::info!(volume = %self.path().display(), bytes, "draining a disk volume");
        Ok(())
    }

    /// Refuses to give up a volume that failed after the SCM had checked the command.
    fn require_check(&self, may_give_up: bool) -> Result<()> {
        if may_give_up { Ok(()) } else { self.refuse("has just failed; run the command again") }
    }

    /// Checks that the directory can be a volume besides the others. `old` is the failed volume that it replaces.
    fn check_location(&self, old: Option<usize>) -> Result<()> {
        let others: Vec<PathBuf> = self.disks.store.usage().into_iter().map(|volume| volume.path).collect();
        if old.is_none() && others.len() >= VOLUMES_MAX {
            return self.refuse(format_args!("cannot be added: a datanode has at most {VOLUMES_MAX} disk volumes"));
        }
        location::check_not_nested(&*self.disks.env.disk, self.path(), &others)
    }

    /// Durably records that the directory holds the volume `id` and is to be used.
    fn record(&self, id: DiskVolumeId) -> Result<()> {
        if let Err(error) = identity::set_drained(&*self.disks.env.disk, self.path(), false) {
            return self.refuse(format_args!("cannot be written by the datanode's user: {error}"));
        }
        let is_configured = is_listed(&self.disks.configured.lock(), self.path());
        self.disks.update_list(|list: &mut DiskList| {
            let entry = list.place(self.path(), id);
            entry.intent = Intent::Use;
            entry.media = self.folder.media.or(entry.media);
            entry.is_added |= !is_configured;
            entry.mount_point = location::mount_point(self.path());
        })
    }

    /// Opens the volume `id` in place of the failed volume `old`.
    fn open(mut self, id: DiskVolumeId, old: Option<usize>) -> Result<()> {
        let disks = self.disks;
        let path = self.folder.path.clone();
        self.identity.record_volumes(&disks.env, &disks.data, std::iter::once(path.clone()))?;
        let configured = disks.configured.lock().clone();
        let folders = disks.list.lock().folders(&configured);
        let media = folders.into_iter().find(|folder| folder.path == path).and_then(|folder| folder.media);
        let not_new = Some(format!("disk volume `{}` was unmounted while it was being opened", path.display()));
        let admission = Admission { not_new, known: Some(vec![id]), retired: Vec::new() };
        let config = VolumeConfig { path: path.clone(), media, reserved_bytes: disks.reserved_bytes, admission };
        if let Some(number) = old {
            // A move that hung may have registered a replica of the old volume since it failed.
            disks.store.shared().handle_volume_failure(number);
        }
        let opened = disks.store.attach(&config, || disks.replication_lock.blocking_write());
        opened.inspect_err(|_| disks.store.set_complete_since(None))?;
        tracing::info!(volume = %path.display(), %id, "started to use a disk volume");
        // The response to the command shows the devices.
        record_devices(&disks.hardware, &path, id);
        if let Status::Working(volume) = disks.status(&path) {
            volume.set_draining(disks.list.lock().entries.get(&path).is_some_and(|it| it.intent == Intent::Drain));
        }
        disks.retire(old, &path)
    }
}
