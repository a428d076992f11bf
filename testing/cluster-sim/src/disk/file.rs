//! Open files and directory locks.

use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::path::Path;

use ozone_common::env::{DIRECT_ALIGN, DirectoryLock, Disk, DiskFile};
use rustix::io::Errno;

use super::SimDisk;
use super::contents::{Contents, PAGE};
use super::device::{Access, Device};
use super::file_system::{File, Inode, Owner};

pub(super) struct OpenFile {
    device: Device,
    generation: u64,
    inode: Inode,
    owner: Owner,
    is_direct: bool,
    holds_lock: bool,
}

/// Locks the file `LOCK` in `directory`, as the real disk does.
pub(super) fn lock_directory(disk: &SimDisk, directory: &Path) -> io::Result<DirectoryLock> {
    let path = directory.join("LOCK");
    disk.open(&path, true)?;
    let mut open = OpenFile::new(disk.device(&path), &path, false)?;
    open.with_file(|file| match file.locked_by {
        Some(owner) if owner.is_alive() => Err(Errno::WOULDBLOCK),
        _ => {
            file.locked_by = Some(open.owner);
            Ok(())
        }
    })??;
    open.holds_lock = true;
    Ok(Box::new(open))
}

impl OpenFile {
    pub fn new(device: Device, path: &Path, is_direct: bool) -> io::Result<Self> {
        let owner = Owner::current();
        let inode = device.with(|files| {
            let inode = files.resolve(device.relative(path))?;
            files.with_file(inode, |file| {
                file.opened_by.retain(|other| other.is_alive());
                file.opened_by.push(owner);
                inode
            })
        })?;
        Ok(Self { generation: device.generation(), device, inode, owner, is_direct, holds_lock: false })
    }

    fn with_file<T>(&self, visit: impl FnOnce(&mut File) -> T) -> io::Result<T> {
        self.device.with_open_file(self.generation, self.inode, visit)
    }

    fn with<T>(&self, visit: impl FnOnce(&mut Contents) -> T) -> io::Result<T> {
        self.with_file(|file| visit(&mut file.contents))
    }

    fn check_alignment(&self, values: &[usize]) -> io::Result<()> {
        let is_aligned = values.iter().all(|value| value.is_multiple_of(DIRECT_ALIGN));
        if self.is_direct && !is_aligned { Err(Errno::INVAL.into()) } else { Ok(()) }
    }

    /// Returns the part of a range that lies within the file. It is empty if the device was replaced.
    fn clip(&self, offset: u64, length: usize) -> Range<u64> {
        offset..self.len().unwrap_or(0).clamp(offset, offset + length as u64)
    }

    /// Waits for the device to read a range.
    fn load(&self, range: Range<u64>) -> io::Result<()> {
        self.device.wait_in_queue(|queue, now| match self.is_direct {
            true => queue.transfer(now, self.inode, [range]),
            false => queue.load(now, self.inode, range),
        });
        self.device.access(Access::Read)
    }

    /// Writes the first `count` bytes of `slices`.
    fn write_prefix(&self, slices: &[IoSlice<'_>], mut offset: u64, count: u64) -> io::Result<()> {
        let end = offset + count;
        self.with(|contents| {
            for slice in slices {
                let length = (slice.len() as u64).min(end - offset);
                contents.write(&slice[..length as usize], offset);
                offset += length;
            }
        })
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        // An error means that the device was replaced, which has closed the file.
        let _ = self.with_file(|file| {
            if let Some(position) = file.opened_by.iter().position(|owner| *owner == self.owner) {
                file.opened_by.swap_remove(position);
            }
            if self.holds_lock {
                file.locked_by = None;
            }
        });
    }
}

impl DiskFile for OpenFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.check_alignment(&[buffer.as_ptr().addr(), buffer.len(), offset as usize])?;
        let range = self.clip(offset, buffer.len());
        if self.is_direct || !self.device.is_cache_hit(self.inode, range.clone()) {
            self.load(range)?;
        }
        self.with(|contents| contents.read(buffer, offset))?
    }

    fn read_vectored_at(&self, buffers: &mut [IoSliceMut<'_>], mut offset: u64) -> io::Result<()> {
        // In a queue, all buffers are one request.
        let is_one_request = self.device.has_queue();
        if is_one_request {
            self.load(self.clip(offset, buffers.iter().map(|buffer| buffer.len()).sum()))?;
        }
        for buffer in buffers {
            if is_one_request {
                self.check_alignment(&[buffer.as_ptr().addr(), buffer.len(), offset as usize])?;
                if self.with(|contents| contents.read(buffer, offset))?? < buffer.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            } else {
                self.read_exact_at(buffer, offset)?;
            }
            offset += buffer.len() as u64;
        }
        Ok(())
    }

    fn read_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        if self.is_direct || !self.device.is_cache_hit(self.inode, self.clip(offset, buffer.len())) {
            return Ok(None);
        }
        // An unreadable sector is never in the cache.
        self.with(|contents| contents.read(buffer, offset).ok())
    }

    fn write_all_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let length = slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
        self.check_alignment(&[length as usize, offset as usize])?;
        super::plaintext::forbid(slices, self.device.mount_point());
        if self.is_direct {
            self.device
                .wait_in_queue(|queue, now| queue.transfer(now, self.inode, std::iter::once(offset..offset + length)));
        } else {
            self.device.with_queue(|queue, _| queue.mark_dirty(self.inode, offset..offset + length));
        }
        let outcome = self.device.access(if self.is_direct { Access::DirectWrite } else { Access::BufferedWrite });
        let available = self.device.space().available / PAGE * PAGE;
        let missing = self.with(|contents| contents.growth(offset..offset + length))?.saturating_sub(available);
        // A write that fails has written some whole pages.
        let fitting = ((offset + length).next_multiple_of(PAGE) - missing).saturating_sub(offset).min(length);
        match outcome {
            Ok(()) if missing == 0 => self.write_prefix(slices, offset, length),
            Ok(()) => self.write_prefix(slices, offset, fitting).and(Err(Errno::NOSPC.into())),
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Err(error),
            Err(error) => {
                let end = self.device.random().range(offset..=offset + fitting) / PAGE * PAGE;
                self.write_prefix(slices, offset, end.saturating_sub(offset)).and(Err(error))
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        let point = self.with(|contents| contents.begin_sync())?;
        self.device.wait_in_queue(|queue, now| queue.write_back(now, self.inode));
        match self.device.access(Access::Sync) {
            Ok(()) if self.device.ignores_syncs() => Ok(()),
            Ok(()) => self.with(|contents| contents.finish_sync(point)),
            Err(error) => self.with(|contents| contents.fail_sync(&point)).and(Err(error)),
        }
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.device.access(Access::Metadata)?;
        self.with(|contents| contents.set_length(length))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.device.access(Access::Metadata)?;
        if length.saturating_sub(self.allocated()?) > self.device.space().available {
            return Err(Errno::NOSPC.into());
        }
        self.with(|contents| contents.preallocate(length))
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|contents| contents.length())
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.device.access(Access::Metadata)?;
        // Splitting an extent can allocate a block.
        if self.device.space().available < PAGE {
            return Err(Errno::NOSPC.into());
        }
        self.with(|contents| contents.punch_hole(offset..offset + length))
    }

    fn allocated(&self) -> io::Result<u64> {
        self.with(|contents| contents.allocated())
    }

    fn prefetch(&self, range: Range<u64>) {
        let range = self.clip(range.start, (range.end - range.start) as usize);
        self.device.with_queue(|queue, now| queue.load(now, self.inode, range));
    }
}
