//! Memory that a client shares with a datanode on its own host: the disk puts there what the client reads, and no processor copies it.
//!
//! ```text
//!  client: makes the memory (a memfd) ── descriptor, once ──▶ datanode maps it too
//!          lends free slots with a read ── their numbers ───▶ reads from the disk into them
//!          slots as `Bytes`, free again when dropped ◀─────── which slot, how many bytes
//! ```
//!
//! The memory is the client's: what it does with it, or fails to give back, is missing to nobody else, and it ends with the last `Bytes` of it.
//!
//! It is made of transparent huge pages where the system has some: a slot is then one piece to pin and one segment for the disk, and not 256.
//!
//! # Why the unsafe code is sound
//! - A mapping lives as long as a [`Slot`] of it, and a slot has one owner in a process ([`Memory::taken`]): so there is one reference to
//!   its bytes, or several shared ones.
//! - No access ends in SIGBUS: the file can never shrink ([`Memory::attach`] wants the seal that says so) and is not of hugetlbfs.
//! - The other process can write at any time, which the compiler does not know. A datanode never looks at what is in a slot, it only has
//!   the disk write there; every byte is a valid `u8`. A client looks only after the answer, when an honest datanode is done with the slot. A
//!   dishonest one could change bytes that were verified: the client lets nobody but the datanode's own user map its memory
//!   (`local.rs`), and whoever is that user can hand it false bytes with right checksums anyway.

#![expect(unsafe_code, reason = "memory of two processes can be had from the system only")]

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

/// Bytes of a slot: what one answer of a datanode carries at most, on whole pages.
pub(crate) const SLOT_BYTES: usize = 1 << 20;
/// LIMIT: slots of a connection. What is read while none is free comes over the socket.
const SLOTS: usize = u64::BITS as usize;
const MEMORY_BYTES: usize = SLOTS * SLOT_BYTES;
/// A transparent huge page, where ordinary ones have 4 KiB.
const HUGE_BYTES: usize = 2 << 20;
/// madvise(2), since Linux 6.1: make huge pages of a range now.
const MADV_COLLAPSE: i32 = 25;
/// File system type of ordinary memfds (statfs(2)).
const TMPFS_MAGIC: u64 = 0x0102_1994;

/// A mapping of the memory of one connection, at either end.
pub(crate) struct Memory {
    start: NonNull<u8>,
    /// A bit for each slot that has an owner in this process.
    taken: AtomicU64,
    populated: Mutex<Populated>,
}

/// How far the memory has its pages.
#[derive(Default)]
struct Populated {
    bytes: usize,
    /// The system refused a huge page. It is not asked again, since it may search long before it does.
    stays_small: bool,
}

// SAFETY: the mapping belongs to no thread; who may use which bytes is decided by atomic operations on `taken`.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

/// A slot that this process has taken; free again when dropped.
pub(crate) struct Slot {
    memory: Arc<Memory>,
    number: u8,
}

/// Bytes at the begin of a slot, which nobody writes any more.
struct Filled {
    slot: Slot,
    length: usize,
}

/// What an answer has in place of its payload: the slot's number and, big-endian, how many bytes from its begin on are the payload.
pub(crate) fn encode_place(number: u8, length: usize) -> Bytes {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    Bytes::copy_from_slice(&[number, a, b, c, d])
}

/// Reads what [`encode_place`] wrote.
pub(crate) fn decode_place(bytes: &[u8]) -> Option<(u8, usize)> {
    let [number, a, b, c, d] = *bytes else { return None };
    Some((number, u32::from_be_bytes([a, b, c, d]) as usize))
}

impl Memory {
    /// Makes memory, and the descriptor by which another process can map it. It takes space only as slots are used.
    ///
    /// # Errors
    /// Those of the system; old ones know no memfds, strict ones allow none.
    pub fn create() -> io::Result<(Arc<Self>, OwnedFd)> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = match rustix::fs::memfd_create("ozone-reads", flags | MemfdFlags::NOEXEC_SEAL) {
            // Linux before 6.3 does not know that flag.
            Err(Errno::INVAL) => rustix::fs::memfd_create("ozone-reads", flags)?,
            made => made?,
        };
        rustix::fs::ftruncate(&file, MEMORY_BYTES as u64)?;
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok((Arc::new(Self::map(&file)?), file))
    }

    /// Maps memory that another process made.
    ///
    /// # Errors
    /// `InvalidInput` where it is not as [`Memory::create`] makes it; those of the system.
    pub fn attach(file: &OwnedFd) -> io::Result<Arc<Self>> {
        // Whoever could cut the file could kill us at the next access. Only memfds can have that seal; pages of those of hugetlbfs may be missing.
        let seals = rustix::fs::fcntl_get_seals(file)?;
        let length = rustix::fs::fstat(file)?.st_size;
        let is_ordinary = rustix::fs::fstatfs(file)?.f_type as u64 == TMPFS_MAGIC;
        if !seals.contains(SealFlags::SHRINK) || !is_ordinary || length != MEMORY_BYTES as i64 {
            let text = format!("a descriptor of {length} bytes with {seals:?} is no memory to share");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(Arc::new(Self::map(file)?))
    }

    fn map(file: &impl AsFd) -> io::Result<Self> {
        let (wished, protection) = (free_huge_pages()?, ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: a new mapping, where the system finds room, hurts no other.
        let start = unsafe { rustix::mm::mmap(wished, MEMORY_BYTES, protection, MapFlags::SHARED, file, 0)? };
        let start = NonNull::new(start.cast()).ok_or_else(|| io::Error::other("memory mapped at address 0"))?;
        Ok(Self { start, taken: AtomicU64::new(0), populated: Mutex::default() })
    }

    /// Takes a free slot, for a client to lend. Low ones come first, so that no more of them take space than are used at a time.
    pub fn take_any(self: &Arc<Self>) -> Option<Slot> {
        let first_free = |taken: u64| (taken != u64::MAX).then(|| taken | (taken + 1));
        let before = self.taken.fetch_update(Ordering::Acquire, Ordering::Relaxed, first_free).ok()?;
        let slot = Slot { memory: self.clone(), number: before.trailing_ones() as u8 };
        self.populate((usize::from(slot.number) + 1) * SLOT_BYTES).then_some(slot)
    }

    /// Gives the first `bytes` their pages, where they have none yet: the memory is the client's, so it is the client that it is charged to.
    fn populate(&self, bytes: usize) -> bool {
        let mut populated = self.populated.lock();
        while populated.bytes < bytes.min(MEMORY_BYTES) {
            // SAFETY: both are multiples of HUGE_BYTES, so that many from here on are within the mapping.
            let at = unsafe { self.start.add(populated.bytes) }.as_ptr().cast();
            // SAFETY: the range is mapped; the advice changes no byte.
            let advised = unsafe { rustix::mm::madvise(at, HUGE_BYTES, Advice::LinuxPopulateWrite) };
            // Linux before 5.14 does not know the advice: pages come as they are used.
            if !matches!(advised, Ok(()) | Err(Errno::INVAL)) {
                return false;
            }
            if !populated.stays_small {
                // SAFETY: as above.
                populated.stays_small = unsafe { libc::madvise(at, HUGE_BYTES, MADV_COLLAPSE) } != 0;
            }
            populated.bytes += HUGE_BYTES;
        }
        true
    }

    /// Takes the slot that the other process names; `None` where there is none such, or it is in use here.
    pub fn take(self: &Arc<Self>, number: u8) -> Option<Slot> {
        let bit = 1_u64.checked_shl(u32::from(number))?;
        let is_free = self.taken.fetch_or(bit, Ordering::Acquire) & bit == 0;
        is_free.then(|| Slot { memory: self.clone(), number })
    }
}

/// An address at a huge page from which the memory fits. Where another thread takes it first, the memory lies elsewhere, and keeps small pages.
fn free_huge_pages() -> io::Result<*mut c_void> {
    let (anywhere, bytes) = (std::ptr::null_mut(), MEMORY_BYTES + HUGE_BYTES);
    // SAFETY: a new mapping, where the system finds room, hurts no other.
    let free = unsafe { rustix::mm::mmap_anonymous(anywhere, bytes, ProtFlags::empty(), MapFlags::PRIVATE)? };
    // SAFETY: it was just made, and nobody uses it.
    unsafe { rustix::mm::munmap(free, bytes)? };
    Ok(free.map_addr(|address| address.next_multiple_of(HUGE_BYTES)))
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: `map` made the mapping, and no slot of it is left: each holds the memory.
        if let Err(error) = unsafe { rustix::mm::munmap(self.start.as_ptr().cast::<c_void>(), MEMORY_BYTES) } {
            tracing::warn!(%error, "shared memory stays mapped");
        }
    }
}

impl Slot {
    /// Its number on both sides.
    pub fn number(&self) -> u8 {
        self.number
    }

    fn bytes(&self) -> NonNull<u8> {
        // SAFETY: `take` and `take_any` give numbers below SLOTS only, so this is within the mapping.
        unsafe { self.memory.start.add(usize::from(self.number) * SLOT_BYTES) }
    }

    /// For a datanode: memory to read into. What is there already is the client's business and means nothing.
    pub fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: SLOT_BYTES from `bytes` on are mapped while the slot lives, and it is the only owner; see the module.
        unsafe { std::slice::from_raw_parts_mut(self.bytes().as_ptr(), SLOT_BYTES) }
    }

    /// For a client: the first `length` bytes, once the datanode said that they are there. `None` where a slot has not so many.
    pub fn freeze(self, length: usize) -> Option<Bytes> {
        (length <= SLOT_BYTES).then(|| Bytes::from_owner(Filled { slot: self, length }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.memory.taken.fetch_and(!(1 << self.number), Ordering::Release);
    }
}

impl AsRef<[u8]> for Filled {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `length` is at most SLOT_BYTES, which are mapped while the slot lives; nobody has it mutably, as it is owned here.
        unsafe { std::slice::from_raw_parts(self.slot.bytes().as_ptr(), self.length) }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{ftruncate, memfd_create};

    use super::*;

    #[test]
    fn what_one_side_writes_the_other_reads_and_slots_come_back() {
        let (client, file) = Memory::create().unwrap();
        let datanode = Memory::attach(&file).unwrap();
        drop(file);
        let slots: Vec<Slot> = std::iter::from_fn(|| client.take_any()).collect();
        assert_eq!(slots.len(), SLOTS);
        let mut kept = Vec::new();
        for slot in slots {
            let number = slot.number();
            let mut lent = datanode.take(number).unwrap();
            assert!(datanode.take(number).is_none(), "in use");
            lent.as_mut()[..5].copy_from_slice(&[number; 5]);
            drop(lent);
            kept.push(slot.freeze(5).unwrap());
        }
        assert!(kept.iter().enumerate().all(|(number, bytes)| bytes[..] == [number as u8; 5]));
        assert!(client.take_any().is_none() && datanode.take(SLOTS as u8).is_none());
        let part = kept.remove(7).slice(1..2);
        assert!(client.take_any().is_none(), "a part of it is still held");
        drop(part);
        assert_eq!(client.take_any().unwrap().number(), 7);
        assert!(client.take_any().unwrap().freeze(SLOT_BYTES + 1).is_none());
        drop((client, datanode));
        assert_eq!(kept[0][..], [0; 5], "bytes outlive the connection");
    }

    #[test]
    fn only_memory_that_cannot_shrink_is_mapped() {
        let make = |flags, length: usize, seals| {
            let file = memfd_create("test", MemfdFlags::CLOEXEC | flags).unwrap();
            ftruncate(&file, length as u64).unwrap();
            if flags.contains(MemfdFlags::ALLOW_SEALING) {
                rustix::fs::fcntl_add_seals(&file, seals).unwrap();
            }
            file
        };
        let sealing = MemfdFlags::ALLOW_SEALING;
        Memory::attach(&make(sealing, MEMORY_BYTES, SealFlags::SHRINK)).unwrap();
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
            assert!(Memory::attach(&file).is_err(), "{file:?}");
        }
        // Sealed against writing too, it cannot be mapped; that is an error, not a crash later.
        assert!(Memory::attach(&make(sealing, MEMORY_BYTES, SealFlags::SHRINK | SealFlags::WRITE)).is_err());
    }
}
