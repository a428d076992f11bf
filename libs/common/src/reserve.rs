//! Disk space kept back, so that what frees space still works when everything else is full.
//!
//! A file takes it for as long as there is enough besides. When little else is left, whoever has it does only what frees something, and has the file's
//! space for that, a slice at a time: others on the same disk must not take for free what was given up. It comes back once there is enough again.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::env::Disk;
use crate::{Error, ErrorCode, RetryClass};

/// Between two looks at the disk.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A reserve is given up in so many slices, and left alone while one of them is free and no more is needed. Reserves on one disk may differ less than this: the slice of one is
/// less than all of another, which sees that the disk is full.
pub const SLICES: u64 = 4;

/// See the module.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    bytes: u64,
    /// What is left of it.
    held: u64,
    short: bool,
    next_look: Duration,
}

impl Reserve {
    /// Of `bytes` in `folder`, where it may be from before. 0: nothing is kept back.
    pub fn new(disk: Arc<dyn Disk>, folder: PathBuf, bytes: u64) -> Self {
        let mut reserve = Self { disk, folder, bytes, held: 0, short: false, next_look: Duration::ZERO };
        let file = reserve.file();
        if reserve.disk.exists(&file) {
            reserve.held = reserve.disk.open(&file, false).and_then(|file| file.allocated()).unwrap_or(0).min(bytes);
        }
        reserve
    }

    fn file(&self) -> PathBuf {
        self.folder.join("reserve")
    }

    /// Whether only what frees space may go on.
    pub const fn is_short(&self) -> bool {
        self.short
    }

    /// The answer to commands that would take space.
    pub fn refusal(&self) -> Error {
        let text = format!(
            "no disk space left in `{}`: until there is, things can only be read and deleted",
            self.folder.display()
        );
        // It takes somebody's hand, which callers had better not wait for.
        Error::new(ErrorCode::DiskFull, text).with_retry(RetryClass::Never)
    }

    /// Looks at the disk, unless that was a moment ago, and takes or gives up space. `needed`: bytes that what frees space is about to write.
    pub fn look(&mut self, now: Duration, needed: impl FnOnce() -> u64) {
        if self.bytes == 0 || now < self.next_look {
            return;
        }
        self.next_look = now + LOOK_EVERY;
        let available = match self.disk.space(&self.folder) {
            Ok(space) => space.available,
            Err(error) => {
                return tracing::warn!(folder = %self.folder.display(), %error, "the free space of the disk cannot be asked for");
            }
        };
        let free = (self.bytes / SLICES).max(needed()).min(self.bytes);
        if self.held < self.bytes && available >= 2 * self.bytes {
            self.take();
        } else if available < free {
            self.give_up(free - available);
        }
        let short = self.held < self.bytes || available < self.bytes;
        if short != self.short {
            self.short = short;
            let (folder, bytes) = (self.folder.display(), self.bytes);
            match short {
                true => {
                    tracing::warn!(%folder, available, bytes, "the disk is full: only what frees space is done")
                }
                false => tracing::info!(%folder, available, "the disk has space again"),
            }
        }
    }

    fn take(&mut self) {
        let path = self.file();
        if let Err(error) = self.disk.open(&path, true).and_then(|file| file.allocate(self.bytes)) {
            // Then the bound on free space has to do.
            tracing::warn!(path = %path.display(), %error, "no disk space can be kept back");
        }
        self.held = self.bytes;
    }

    /// Gives up as much as it takes for `bytes` to be free. Says whether they are.
    pub fn make_room(&mut self, bytes: u64) -> bool {
        loop {
            match self.disk.space(&self.folder) {
                Ok(space) if space.available >= bytes => return true,
                _ if self.give_up_slice() => {}
                _ => return false,
            }
        }
    }

    /// Gives a slice to whoever needs it now. Says whether there was any, so that it is worth trying again.
    pub fn give_up_slice(&mut self) -> bool {
        self.give_up(self.bytes.div_ceil(SLICES))
    }

    fn give_up(&mut self, bytes: u64) -> bool {
        let (folder, left) = (self.folder.display(), self.held.saturating_sub(bytes));
        if left == self.held {
            return false;
        }
        self.short = true;
        self.held = left;
        match self.shrink() {
            Ok(()) => tracing::warn!(%folder, left, "the disk is full: the space kept back is used now"),
            Err(error) => tracing::warn!(%folder, %error, "the disk space kept back cannot be used"),
        }
        true
    }

    fn shrink(&self) -> io::Result<()> {
        match self.held {
            0 => self.disk.remove_file(&self.file()),
            left => self.disk.open(&self.file(), false)?.set_len(left),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::env::mem_disk::MemDisk;

    use super::*;

    /// Looks of `reserve` once others left `free` bytes: whether it is short then, and what is free after.
    fn look(disk: &MemDisk, reserve: &mut Reserve, now: &mut Duration, free: u64) -> (bool, u64) {
        disk.faults.set_available(free);
        *now += LOOK_EVERY;
        reserve.look(*now, || 0);
        (reserve.is_short(), disk.space("/".as_ref()).unwrap().available)
    }

    #[test]
    fn space_is_kept_back_given_up_and_taken_again() {
        let disk = MemDisk::new();
        disk.create_dir_all("/om".as_ref()).unwrap();
        let new = || Reserve::new(Arc::new(disk.clone()), "/om".into(), 100);
        let (mut reserve, mut now) = (new(), Duration::ZERO);
        for (free, short, after) in [
            (1000, false, 900),
            (100, false, 100),
            (99, true, 99),
            (25, true, 25),
            (100, false, 100),
            // A slice is kept free for what frees space.
            (10, true, 25),
            (199, true, 199),
            (200, false, 185),
            (0, true, 25),
            (0, true, 25),
            (0, true, 25),
            (0, true, 25),
            (0, true, 0),
            (200, false, 100),
        ] {
            assert_eq!(look(&disk, &mut reserve, &mut now, free), (short, after), "{free} free");
        }
        disk.faults.set_available(0);
        reserve.look(now + LOOK_EVERY, || 60);
        assert_eq!(disk.space("/".as_ref()).unwrap().available, 60, "as much as is needed");
        assert!(reserve.make_room(75) && !reserve.make_room(101));
        disk.faults.set_available(200);
        reserve.look(now + 2 * LOOK_EVERY, || 0);
        now += 2 * LOOK_EVERY;
        look(&disk, &mut reserve, &mut now, 0);
        let mut after_restart = new();
        for slice in 1..=3 {
            assert!(after_restart.give_up_slice(), "slice {slice} of those that are left");
        }
        assert!(!after_restart.give_up_slice(), "all is gone");
    }

    #[test]
    fn what_one_gives_up_is_no_free_space_to_others_on_the_disk() {
        let disk = MemDisk::new();
        let mut all: Vec<_> = [("/om", 32), ("/scm", 32), ("/dn1", 64), ("/dn2", 64), ("/dn3", 64)]
            .into_iter()
            .map(|(folder, bytes)| {
                disk.create_dir_all(folder.as_ref()).unwrap();
                Reserve::new(Arc::new(disk.clone()), folder.into(), bytes)
            })
            .collect();
        let mut now = Duration::ZERO;
        for reserve in &mut all {
            assert!(!look(&disk, reserve, &mut now, 1000).0);
        }
        disk.faults.set_available(0);
        for round in 0..3 {
            // The last one first: the largest.
            for reserve in all.iter_mut().rev() {
                now += LOOK_EVERY;
                reserve.look(now, || 0);
                assert!(reserve.is_short(), "{} in round {round}", reserve.folder.display());
            }
        }
    }
}
