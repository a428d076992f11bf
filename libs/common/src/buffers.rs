//! Memory for large payloads, used again: a fresh MiB costs as many page faults and zeroed bytes as what is read into it.
//!
//! All begin at a page, so that disks take and give their bytes without a copy ([`DIRECT_ALIGN`]).

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::env::DIRECT_ALIGN;

/// Bytes of a buffer that is kept: a payload of 1 MiB, and the two pages that its header may lie in.
const KEPT_BYTES: usize = (1 << 20) + 2 * DIRECT_ALIGN;
/// What needs less than this is allocated as it comes: it would hold too much memory.
const KEPT_FROM: usize = KEPT_BYTES / 8;
/// LIMIT: idle buffers that are kept.
const IDLE_MAX: usize = 32;

/// The buffers of this process.
pub static PAYLOADS: Buffers = Buffers { idle: Mutex::new(Vec::new()) };

/// Idle buffers.
pub struct Buffers {
    idle: Mutex<Vec<Memory>>,
}

/// Bytes that begin at a page.
struct Memory {
    bytes: Vec<u8>,
    start: usize,
}

impl Memory {
    fn new(length: usize) -> Self {
        let bytes = vec![0; length + DIRECT_ALIGN];
        Self { start: bytes.as_ptr().align_offset(DIRECT_ALIGN), bytes }
    }
}

/// Memory to read into. What it holds at first is of no meaning: zeros, or what was read into it before.
pub struct Buffer {
    memory: Memory,
    length: usize,
    home: Option<&'static Buffers>,
}

impl Buffers {
    /// `length` bytes.
    pub fn take(&'static self, length: usize) -> Buffer {
        if !(KEPT_FROM..=KEPT_BYTES).contains(&length) {
            return Buffer { memory: Memory::new(length), length, home: None };
        }
        let memory = self.idle.lock().pop().unwrap_or_else(|| Memory::new(KEPT_BYTES));
        Buffer { memory, length, home: Some(self) }
    }
}

impl Buffer {
    /// Its bytes, to be shared and no longer changed.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

/// Memory for a payload: what whoever asked for it has given, where that is large enough, else a buffer.
pub enum Room<'a> {
    /// The asker's own, which begins at a page.
    Given(&'a mut [u8]),
    /// A buffer.
    Own(Buffer),
}

/// Where a payload lies that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Placed {
    /// So many bytes at the begin of the memory that was given.
    Given(usize),
    /// In memory of its own.
    Own(Bytes),
}

impl<'a> Room<'a> {
    /// `length` bytes.
    pub fn new(given: Option<&'a mut [u8]>, length: usize) -> Self {
        match given.and_then(|given| given.get_mut(..length)) {
            Some(given) => Self::Given(given),
            None => Self::Own(PAYLOADS.take(length)),
        }
    }

    /// What was read into it, no longer to be changed.
    pub fn freeze(self) -> Placed {
        match self {
            Self::Given(given) => Placed::Given(given.len()),
            Self::Own(buffer) => Placed::Own(buffer.freeze()),
        }
    }
}

impl Deref for Room<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Given(given) => given,
            Self::Own(buffer) => buffer,
        }
    }
}

impl DerefMut for Room<'_> {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Given(given) => given,
            Self::Own(buffer) => buffer,
        }
    }
}

impl Placed {
    /// Bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Given(length) => *length,
            Self::Own(bytes) => bytes.len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl From<Bytes> for Placed {
    fn from(bytes: Bytes) -> Self {
        Self::Own(bytes)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory.bytes[self.memory.start..][..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory.bytes[self.memory.start..][..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let Some(home) = self.home else { return };
        let mut idle = home.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(Memory { bytes: std::mem::take(&mut self.memory.bytes), start: self.memory.start });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_buffer_is_used_again_and_shows_only_what_was_asked_for() {
        static BUFFERS: Buffers = Buffers { idle: Mutex::new(Vec::new()) };
        let mut first = BUFFERS.take(KEPT_BYTES);
        first.fill(7);
        let first = first.freeze();
        let at = first.as_ptr();
        drop(first);
        let second = BUFFERS.take(KEPT_BYTES / 2);
        assert_eq!((second.as_ptr(), second.len()), (at, KEPT_BYTES / 2));
        for length in [0, 1, KEPT_FROM - 1, KEPT_FROM, KEPT_BYTES, KEPT_BYTES + 1] {
            let buffer = BUFFERS.take(length);
            assert_eq!((buffer.len(), buffer.as_ptr().align_offset(DIRECT_ALIGN)), (length, 0));
        }
        let many: Vec<Buffer> = (0..2 * IDLE_MAX).map(|_| BUFFERS.take(KEPT_FROM)).collect();
        drop(many);
        assert_eq!(BUFFERS.idle.lock().len(), IDLE_MAX);
    }
}
