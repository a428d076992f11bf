//! Memory that a client shares with a datanode on the same host. The disk writes read data directly into it, so the CPU
//! never copies the data.
//!
//! ```text
//!  client: creates the memory (a memfd) ── descriptor, once ──▶ datanode maps it too
//!          lends free slots with a read ── slot numbers ──────▶ reads from the disk into them
//!          slots as `Bytes`, free again when dropped ◀───────── slot number and length
//! ```
//!
//! The memory belongs to the client. A client that misuses it or never frees its slots affects no other client. The
//! memory is released when the last `Bytes` that points into it is dropped.
//!
//! It consists of transparent huge pages if the system provides them. A slot is then one page to pin and one I/O
//! segment for the disk, instead of 256.
//!
//! # Why the unsafe code is sound
//! - A mapping lives as long as any of its [`Slot`]s, and a slot has a single owner within a process
//!   ([`SharedMemory::taken`]). Its bytes therefore have either one mutable reference or only shared ones.
//! - No access can raise SIGBUS, because the file can never shrink ([`SharedMemory::attach`] requires that seal) and is
//!   not on hugetlbfs.
//! - The other process can write at any time, which the compiler does not know. A datanode never inspects a slot's
//!   contents. It only lets the disk write there, and every byte is a valid `u8`. A client reads a slot only after the
//!   response, when an honest datanode has finished with it. A dishonest datanode could change bytes after they were
//!   verified. But the client shares its memory only with the datanode's own user (see `local.rs`), and that user could
//!   send false data with matching checksums anyway.

#![expect(unsafe_code, reason = "sharing memory between processes requires mmap and raw pointers")]

use std::ffi::c_void;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags};
use rustix::io::Errno;
use rustix::mm::{Advice, MapFlags, ProtFlags};

/// The size of a slot in bytes. It is the maximum payload of one datanode response and a multiple of the page size.
pub(crate) const SLOT_BYTES: usize = 1 << 20;
/// LIMIT: the number of slots per connection. While no slot is free, read data arrives over the socket.
const SLOTS: usize = u64::BITS as usize;
const MEMORY_BYTES: usize = SLOTS * SLOT_BYTES;
/// The size of a transparent huge page on a system with 4 KiB base pages.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The madvise(2) advice that converts a range to huge pages immediately. Available since Linux 6.1.
const MADV_COLLAPSE: i32 = 25;
/// The statfs(2) file system type of ordinary memfds.
const TMPFS_MAGIC: u64 = 0x0102_1994;

/// A mapping of one connection's shared memory, in either the client or the datanode.
pub(crate) struct SharedMemory {
    start: NonNull<u8>,
    /// A bitmap of the slots that have an owner in this process.
    taken: AtomicU64,
    populated: Mutex<Populated>,
}

/// How much of the memory is backed by pages.
#[derive(Default)]
struct Populated {
    bytes: usize,
    /// Whether the kernel has refused a huge page. The request is not repeated, because it can take long to fail.
    huge_pages_failed: bool,
}

// SAFETY: the mapping is not tied to a thread, and atomic operations on `taken` give each slot a single owner.
unsafe impl Send for SharedMemory {}
// SAFETY: as above.
unsafe impl Sync for SharedMemory {}

/// A slot that this process owns. Dropping it frees the slot.
pub(crate) struct Slot {
    memory: Arc<SharedMemory>,
    number: u8,
}

/// The first `length` bytes of a slot to which the datanode has finished writing.
struct FilledSlot {
    slot: Slot,
    length: usize,
}

/// Encodes the reference that replaces a response's payload: the slot number, then the big-endian length of the data at
/// the start of that slot.
pub(crate) fn encode_slot_ref(number: u8, length: usize) -> Bytes {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    Bytes::copy_from_slice(&[number, a, b, c, d])
}

/// Decodes the slot number and length that [`encode_slot_ref`] wrote.
pub(crate) fn decode_slot_ref(bytes: &[u8]) -> Option<(u8, usize)> {
    let [number, a, b, c, d] = *bytes else { return None };
    Some((number, u32::from_be_bytes([a, b, c, d]) as usize))
}

impl SharedMemory {
    /// Creates the memory and a file descriptor with which another process can map it. Pages are allocated only as
    /// slots are used.
    ///
    /// # Errors
    /// Fails if a system call fails, for example because the kernel is too old for memfds or a sandbox forbids them.
    pub fn create() -> io::Result<(Arc<Self>, OwnedFd)> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = match rustix::fs::memfd_create("ozone-reads", flags | MemfdFlags::NOEXEC_SEAL) {
            // Linux before 6.3 does not support `NOEXEC_SEAL`.
            Err(Errno::INVAL) => rustix::fs::memfd_create("ozone-reads", flags)?,
            result => result?,
        };
        rustix::fs::ftruncate(&file, MEMORY_BYTES as u64)?;
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok((Arc::new(Self::map(&file)?), file))
    }

    /// Maps memory that another process created.
    ///
    /// # Errors
    /// `InvalidInput` if the file is not of the kind that [`SharedMemory::create`] creates, or the error of a failed
    /// system call.
    pub fn attach(file: &OwnedFd) -> io::Result<Arc<Self>> {
        // A peer that can truncate the file could kill this process with SIGBUS, so require the shrink seal, which only
        // memfds can have. Reject hugetlbfs too, because its pages may be unavailable.
        let seals = rustix::fs::fcntl_get_seals(file)?;
        let length = rustix::fs::fstat(file)?.st_size;
        let is_ordinary = rustix::fs::fstatfs(file)?.f_type as u64 == TMPFS_MAGIC;
        if !seals.contains(SealFlags::SHRINK) || !is_ordinary || length != MEMORY_BYTES as i64 {
            let text = format!("invalid shared memory: the file has {length} bytes and the seals {seals:?}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(Arc::new(Self::map(file)?))
    }

    fn map(file: &impl AsFd) -> io::Result<Self> {
        let address_hint = find_aligned_address()?;
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: without `MAP_FIXED`, the kernel chooses a free range, so no existing mapping is affected.
        let start = unsafe { rustix::mm::mmap(address_hint, MEMORY_BYTES, protection, MapFlags::SHARED, file, 0)? };
        let start = NonNull::new(start.cast()).ok_or_else(|| io::Error::other("memory mapped at address 0"))?;
        Ok(Self { start, taken: AtomicU64::new(0), populated: Mutex::default() })
    }

    /// Takes a free slot for the client to lend. The lowest slot is chosen, so that pages are allocated only for as
    /// many slots as are in use at once.
    pub fn take_any(self: &Arc<Self>) -> Option<Slot> {
        let take_first_free = |taken: u64| (taken != u64::MAX).then(|| taken | (taken + 1));
        let before = self.taken.try_update(Ordering::Acquire, Ordering::Relaxed, take_first_free).ok()?;
        let slot = Slot { memory: self.clone(), number: before.trailing_ones() as u8 };
        self.populate((usize::from(slot.number) + 1) * SLOT_BYTES).then_some(slot)
    }

    /// Allocates any missing pages of the first `bytes` bytes. The client does this so that the memory is charged to it
    /// rather than to the datanode.
    fn populate(&self, bytes: usize) -> bool {
        let mut populated = self.populated.lock();
        while populated.bytes < bytes.min(MEMORY_BYTES) {
            // SAFETY: `populated.bytes` is below `MEMORY_BYTES` and both are multiples of `HUGE_PAGE_BYTES`, so a whole
            // huge page from this offset is within the mapping.
            let page = unsafe { self.start.add(populated.bytes) }.as_ptr().cast();
            // SAFETY: the range is mapped, and the advice does not change its contents.
            let advised = unsafe { rustix::mm::madvise(page, HUGE_PAGE_BYTES, Advice::LinuxPopulateWrite) };
            // Linux before 5.14 does not support this advice. Pages are then allocated on first use.
            if !matches!(advised, Ok(()) | Err(Errno::INVAL)) {
                return false;
            }
            if !populated.huge_pages_failed {
                // SAFETY: as above.
                populated.huge_pages_failed = unsafe { libc::madvise(page, HUGE_PAGE_BYTES, MADV_COLLAPSE) } != 0;
            }
            populated.bytes += HUGE_PAGE_BYTES;
        }
        true
    }

    /// Takes the slot that the other process named. Returns `None` if the number is out of range or the slot is already
    /// in use in this process.
    pub fn take(self: &Arc<Self>, number: u8) -> Option<Slot> {
        let bit = 1_u64.checked_shl(u32::from(number))?;
        let is_free = self.taken.fetch_or(bit, Ordering::Acquire) & bit == 0;
        is_free.then(|| Slot { memory: self.clone(), number })
    }
}

/// Returns a free address range for the memory that is aligned to a huge page. If another thread maps the range first,
/// the memory is placed elsewhere and uses small pages.
fn find_aligned_address() -> io::Result<*mut c_void> {
    let anywhere = std::ptr::null_mut();
    let bytes = MEMORY_BYTES + HUGE_PAGE_BYTES;
    // SAFETY: without `MAP_FIXED`, the kernel chooses a free range, so no existing mapping is affected.
    let free = unsafe { rustix::mm::mmap_anonymous(anywhere, bytes, ProtFlags::empty(), MapFlags::PRIVATE)? };
    // SAFETY: the mapping was just created, and nothing refers to it.
    unsafe { rustix::mm::munmap(free, bytes)? };
    Ok(free.map_addr(|address| address.next_multiple_of(HUGE_PAGE_BYTES)))
}

impl Drop for SharedMemory {
    fn drop(&mut self) {
        // SAFETY: `map` created the mapping, and no slot remains, because each slot holds an `Arc` of the memory.
        if let Err(error) = unsafe { rustix::mm::munmap(self.start.as_ptr().cast::<c_void>(), MEMORY_BYTES) } {
            tracing::warn!(%error, "failed to unmap shared memory");
        }
    }
}

impl Slot {
    /// Returns the slot's number, which is the same in both processes.
    pub fn number(&self) -> u8 {
        self.number
    }

    fn bytes(&self) -> NonNull<u8> {
        // SAFETY: `take` and `take_any` return only numbers below `SLOTS`, so the offset is within the mapping.
        unsafe { self.memory.start.add(usize::from(self.number) * SLOT_BYTES) }
    }

    /// Returns the buffer into which a datanode reads. Its existing contents come from the client and must be ignored.
    pub fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: the slot's `SLOT_BYTES` bytes stay mapped while it lives, and it is their only owner. See the module
        // documentation.
        unsafe { std::slice::from_raw_parts_mut(self.bytes().as_ptr(), SLOT_BYTES) }
    }

    /// Returns the first `length` bytes to the client. Call this only after the datanode has reported that it wrote
    /// them. Returns `None` if `length` exceeds the slot size.
    pub fn freeze(self, length: usize) -> Option<Bytes> {
        (length <= SLOT_BYTES).then(|| Bytes::from_owner(FilledSlot { slot: self, length }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.memory.taken.fetch_and(!(1 << self.number), Ordering::Release);
    }
}

impl AsRef<[u8]> for FilledSlot {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `length` is at most `SLOT_BYTES`, which stay mapped while the slot lives. No mutable reference
        // exists, because `self` owns the slot.
        unsafe { std::slice::from_raw_parts(self.slot.bytes().as_ptr(), self.length) }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{ftruncate, memfd_create};

    use super::*;

    #[test]
    fn shares_data_between_mappings_and_frees_slots() {
        let (client, file) = SharedMemory::create().unwrap();
        let datanode = SharedMemory::attach(&file).unwrap();
        drop(file);
        let slots: Vec<Slot> = std::iter::from_fn(|| client.take_any()).collect();
        assert_eq!(slots.len(), SLOTS);
        let mut retained = Vec::new();
        for slot in slots {
            let number = slot.number();
            let mut lent = datanode.take(number).unwrap();
            assert!(datanode.take(number).is_none(), "the slot is in use");
            lent.as_mut()[..5].copy_from_slice(&[number; 5]);
            drop(lent);
            retained.push(slot.freeze(5).unwrap());
        }
        assert!(retained.iter().enumerate().all(|(number, bytes)| bytes[..] == [number as u8; 5]));
        assert!(client.take_any().is_none() && datanode.take(SLOTS as u8).is_none());
        let part = retained.remove(7).slice(1..2);
        assert!(client.take_any().is_none(), "a slice of the slot is still alive");
        drop(part);
        assert_eq!(client.take_any().unwrap().number(), 7);
        assert!(client.take_any().unwrap().freeze(SLOT_BYTES + 1).is_none());
        drop((client, datanode));
        assert_eq!(retained[0][..], [0; 5], "bytes outlive the connection");
    }

    #[test]
    fn maps_only_memory_that_cannot_shrink() {
        let make = |flags, length: usize, seals| {
            let file = memfd_create("test", MemfdFlags::CLOEXEC | flags).unwrap();
            ftruncate(&file, length as u64).unwrap();
            if flags.contains(MemfdFlags::ALLOW_SEALING) {
                rustix::fs::fcntl_add_seals(&file, seals).unwrap();
            }
            file
        };
        let sealing = MemfdFlags::ALLOW_SEALING;
        SharedMemory::attach(&make(sealing, MEMORY_BYTES, SealFlags::SHRINK)).unwrap();
        for file in [
            make(sealing, MEMORY_BYTES, SealFlags::GROW),
            make(MemfdFlags::empty(), MEMORY_BYTES, SealFlags::empty()),
            make(sealing, MEMORY_BYTES - 1, SealFlags::SHRINK),
            make(sealing, 0, SealFlags::SHRINK),
            make(sealing | MemfdFlags::HUGETLB, MEMORY_BYTES, SealFlags::SHRINK),
            std::fs::File::open("/proc/self/exe").unwrap().into(),
            std::fs::File::open("/dev/null").unwrap().into(),
            std::os::unix::net::UnixStream::pair().unwrap().0.into(),
        ] {
            assert!(SharedMemory::attach(&file).is_err(), "{file:?}");
        }
        // A file that is also sealed against writes cannot be mapped. That must be an error now rather than a crash
        // later.
        assert!(SharedMemory::attach(&make(sealing, MEMORY_BYTES, SealFlags::SHRINK | SealFlags::WRITE)).is_err());
    }
}
