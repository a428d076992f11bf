//! Writing past the page cache, from memory that lies as it happens to.
//!
//! What is written once and read much later, or on another node, costs a copy and a page of memory for each of its pages when it goes through
//! the page cache, and drives out what is read often. The kernel takes such writes only from memory, to places and in lengths that are
//! multiples of the disk's blocks: whole pages of the caller's are given to it as they are, the rest is copied together.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;

/// Places and lengths of direct writes are multiples of this.
pub const DIRECT_ALIGN: usize = 4096;
/// Bytes copied together for one call.
const SCRATCH_BYTES: usize = 1 << 20;

/// A part of one call.
enum Part<'a> {
    /// Whole pages of the caller's.
    Given(&'a [u8]),
    Copied(Range<usize>),
}

/// A vector whose bytes from `start` on lie at a page.
struct Scratch {
    bytes: Vec<u8>,
    start: usize,
}

impl Scratch {
    fn new(capacity: usize) -> Self {
        let mut bytes: Vec<u8> = Vec::with_capacity(capacity + DIRECT_ALIGN);
        let start = bytes.as_ptr().align_offset(DIRECT_ALIGN);
        bytes.resize(start, 0);
        Self { bytes, start }
    }

    fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Takes bytes; they fit into what it was made for, so that it never moves.
    fn push(&mut self, bytes: &[u8]) {
        assert!(self.bytes.len() + bytes.len() <= self.bytes.capacity(), "a scratch buffer keeps its place");
        self.bytes.extend_from_slice(bytes);
    }

    fn get(&self, range: &Range<usize>) -> &[u8] {
        &self.bytes[self.start + range.start..self.start + range.end]
    }
}

/// Writes all of the slices one after another to a file that was opened with `O_DIRECT`.
///
/// # Errors
/// `InvalidInput` where `offset` or the length of all slices together is no multiple of [`DIRECT_ALIGN`]; those of the file.
pub(super) fn write(file: &File, slices: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    check(slices, offset)?;
    let mut scratch = Scratch::new(length(slices).min(SCRATCH_BYTES));
    let mut parts: Vec<Part<'_>> = Vec::new();
    for slice in slices {
        let mut rest: &[u8] = slice;
        while !rest.is_empty() {
            let at_page = scratch.len().is_multiple_of(DIRECT_ALIGN);
            if scratch.len() >= SCRATCH_BYTES {
                offset += flush(file, &mut scratch, &mut parts, offset)?;
            }
            let pages = rest.len() / DIRECT_ALIGN * DIRECT_ALIGN;
            if at_page && pages > 0 && rest.as_ptr().align_offset(DIRECT_ALIGN) == 0 {
                let (whole, after) = rest.split_at(pages);
                parts.push(Part::Given(whole));
                rest = after;
                continue;
            }
            // Up to the next page of the file; what follows may be given as it is.
            let take = (DIRECT_ALIGN - scratch.len() % DIRECT_ALIGN).min(rest.len());
            let (copied, after) = rest.split_at(take);
            let from = scratch.len();
            scratch.push(copied);
            match parts.last_mut() {
                Some(Part::Copied(range)) if range.end == from => range.end = scratch.len(),
                _ => parts.push(Part::Copied(from..scratch.len())),
            }
            rest = after;
        }
    }
    flush(file, &mut scratch, &mut parts, offset).map(|_| ())
}

/// Refuses what the kernel would.
pub(super) fn check(slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
    check_range("write", length(slices), offset)
}

/// Refuses what the kernel would.
#[cfg(feature = "test-util")]
pub(super) fn check_read(buffer: &[u8], offset: u64) -> io::Result<()> {
    if buffer.as_ptr().align_offset(DIRECT_ALIGN) != 0 {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a direct read into memory that begins at no page"));
    }
    check_range("read", buffer.len(), offset)
}

fn check_range(what: &str, length: usize, offset: u64) -> io::Result<()> {
    if length.is_multiple_of(DIRECT_ALIGN) && offset.is_multiple_of(DIRECT_ALIGN as u64) {
        return Ok(());
    }
    let text = format!("a direct {what} of {length} bytes at {offset}: both must be multiples of {DIRECT_ALIGN}");
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

fn length(slices: &[IoSlice<'_>]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

/// Writes what was gathered, all whole pages; says how much it was.
fn flush(file: &File, scratch: &mut Scratch, parts: &mut Vec<Part<'_>>, offset: u64) -> io::Result<u64> {
    let mut slices: Vec<IoSlice<'_>> = parts
        .iter()
        .map(|part| match part {
            Part::Given(bytes) => IoSlice::new(bytes),
            Part::Copied(range) => IoSlice::new(scratch.get(range)),
        })
        .collect();
    let length = length(&slices) as u64;
    super::disk::write_vectored(file, &mut slices, offset)?;
    parts.clear();
    scratch.bytes.truncate(scratch.start);
    Ok(length)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::env::{Disk, RealDisk};

    /// Beside the test program: a temporary folder may be in memory, where nothing is written past the page cache.
    fn folder() -> tempfile::TempDir {
        let program = std::env::current_exe().unwrap();
        tempfile::tempdir_in(program.parent().unwrap()).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// However memory lies and is cut into slices, the file holds the bytes in order.
        #[test]
        fn any_slices_are_written(
            cuts in prop::collection::vec((0..3 * DIRECT_ALIGN, prop::sample::select(vec![0, 1, 512, DIRECT_ALIGN - 1])), 1..12),
            large in any::<bool>(),
            page in 0..3_u64,
        ) {
            let folder = folder();
            let path = folder.path().join("f");
            let disk = RealDisk;
            disk.open(&path, true).unwrap();
            // Pieces of memory, and where in them a slice begins.
            let piece = |(length, shift): (usize, usize)| {
                let mut piece = Scratch::new(length + shift);
                piece.push(&vec![0; shift]);
                piece.push(&(0..length).map(|i| (i * 7 + i / 251) as u8).collect::<Vec<_>>());
                (piece, shift)
            };
            let mut pieces = cuts;
            if large {
                pieces.push((SCRATCH_BYTES + 5 * DIRECT_ALIGN, 8));
            }
            let length: usize = pieces.iter().map(|(length, _)| length).sum();
            pieces.push((length.next_multiple_of(DIRECT_ALIGN) - length, 0));
            let memory: Vec<(Scratch, usize)> = pieces.into_iter().map(piece).collect();
            let slices = || memory.iter().map(|(piece, shift)| piece.get(&(*shift..piece.len()))).collect::<Vec<_>>();
            let offset = page * DIRECT_ALIGN as u64;
            let file = disk.open_direct(&path).unwrap();
            file.write_all_at(&mut slices().into_iter().map(IoSlice::new).collect::<Vec<_>>(), offset).unwrap();
            let found = disk.read(&path).unwrap();
            prop_assert!(found.len() as u64 == offset + slices().concat().len() as u64 || slices().concat().is_empty());
            prop_assert!(found.get(offset as usize..).unwrap_or_default() == slices().concat());
        }
    }

    #[test]
    fn what_the_kernel_would_refuse_is_refused_with_its_numbers() {
        let folder = folder();
        let path = folder.path().join("f");
        RealDisk.open(Path::new(&path), true).unwrap();
        let file = RealDisk.open_direct(&path).unwrap();
        let page = vec![1; DIRECT_ALIGN];
        let error = file.write_all_at(&mut [IoSlice::new(&page[1..])], 0).unwrap_err();
        assert!(error.to_string().contains("4095"), "{error}");
        assert!(file.write_all_at(&mut [IoSlice::new(&page)], 512).is_err());
        file.write_all_at(&mut [IoSlice::new(&page)], 8192).unwrap();
        assert_eq!(file.len().unwrap(), 12288);
    }
}
