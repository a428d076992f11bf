//! Direct I/O writes (`O_DIRECT`) from buffers of any alignment.
//!
//! Data that is written once and read much later, or on another node, should bypass the page cache: caching it costs a
//! copy and memory, and evicts frequently read pages. The kernel requires the memory address, file offset and length of
//! a direct write to be multiples of the disk's block size. This module passes the caller's aligned pages through
//! unchanged, and copies the rest into an aligned scratch buffer.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;

/// The alignment of file offsets and lengths in direct I/O, in bytes.
pub const DIRECT_ALIGN: usize = 4096;
/// Maximum number of bytes that are copied into the scratch buffer for one write call.
const SCRATCH_BYTES: usize = 1 << 20;

/// One slice of a vectored write.
enum Part<'a> {
    /// Whole, aligned pages in the caller's memory.
    Borrowed(&'a [u8]),
    /// A range of the scratch buffer.
    Copied(Range<usize>),
}

/// A buffer whose contents, from `start` on, are page-aligned.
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

    /// Appends bytes. They must fit in the initial capacity, because a reallocation would break the alignment.
    fn push(&mut self, bytes: &[u8]) {
        assert!(self.bytes.len() + bytes.len() <= self.bytes.capacity(), "the scratch buffer must not reallocate");
        self.bytes.extend_from_slice(bytes);
    }

    fn get(&self, range: &Range<usize>) -> &[u8] {
        &self.bytes[self.start + range.start..self.start + range.end]
    }
}

/// Writes all slices consecutively to a file that was opened with `O_DIRECT`.
///
/// # Errors
/// `InvalidInput` if `offset` or the total length is not a multiple of [`DIRECT_ALIGN`], or any error from the write.
pub(super) fn write(file: &File, slices: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    check_write(slices, offset)?;
    let mut scratch = Scratch::new(total_length(slices).min(SCRATCH_BYTES));
    let mut parts: Vec<Part<'_>> = Vec::new();
    for slice in slices {
        let mut rest: &[u8] = slice;
        while !rest.is_empty() {
            let at_page_boundary = scratch.len().is_multiple_of(DIRECT_ALIGN);
            if scratch.len() >= SCRATCH_BYTES {
                offset += flush(file, &mut scratch, &mut parts, offset)?;
            }
            let whole_pages_length = rest.len() / DIRECT_ALIGN * DIRECT_ALIGN;
            if at_page_boundary && whole_pages_length > 0 && rest.as_ptr().align_offset(DIRECT_ALIGN) == 0 {
                let (whole, after) = rest.split_at(whole_pages_length);
                parts.push(Part::Borrowed(whole));
                rest = after;
                continue;
            }
            // Copy only up to the file's next page boundary, because the following bytes may not need a copy.
            let copy_length = (DIRECT_ALIGN - scratch.len() % DIRECT_ALIGN).min(rest.len());
            let (copied, after) = rest.split_at(copy_length);
            let start = scratch.len();
            scratch.push(copied);
            match parts.last_mut() {
                Some(Part::Copied(range)) if range.end == start => range.end = scratch.len(),
                _ => parts.push(Part::Copied(start..scratch.len())),
            }
            rest = after;
        }
    }
    flush(file, &mut scratch, &mut parts, offset).map(|_| ())
}

/// Rejects a direct write that the kernel would reject as misaligned.
pub(super) fn check_write(slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
    check_range("write", total_length(slices), offset)
}

/// Rejects a direct read that the kernel would reject as misaligned.
#[cfg(feature = "test-util")]
pub(super) fn check_read(buffer: &[u8], offset: u64) -> io::Result<()> {
    if buffer.as_ptr().align_offset(DIRECT_ALIGN) != 0 {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the buffer of a direct read is not page-aligned"));
    }
    check_range("read", buffer.len(), offset)
}

fn check_range(operation: &str, length: usize, offset: u64) -> io::Result<()> {
    if length.is_multiple_of(DIRECT_ALIGN) && offset.is_multiple_of(DIRECT_ALIGN as u64) {
        return Ok(());
    }
    let text =
        format!("direct {operation} of {length} bytes at offset {offset} is not aligned to {DIRECT_ALIGN} bytes");
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

fn total_length(slices: &[IoSlice<'_>]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

/// Writes the collected parts, which consist of whole pages, and returns the number of bytes written.
fn flush(file: &File, scratch: &mut Scratch, parts: &mut Vec<Part<'_>>, offset: u64) -> io::Result<u64> {
    let mut slices: Vec<IoSlice<'_>> = parts
        .iter()
        .map(|part| match part {
            Part::Borrowed(bytes) => IoSlice::new(bytes),
            Part::Copied(range) => IoSlice::new(scratch.get(range)),
        })
        .collect();
    let length = total_length(&slices) as u64;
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

    /// Creates a directory next to the test binary, because the system's temporary directory may be in memory and lack
    /// direct I/O.
    fn temp_dir_on_disk() -> tempfile::TempDir {
        let program = std::env::current_exe().unwrap();
        tempfile::tempdir_in(program.parent().unwrap()).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// The file contains the bytes in order, regardless of the alignment and lengths of the slices.
        #[test]
        fn writes_slices_of_any_alignment(
            cuts in prop::collection::vec((0..3 * DIRECT_ALIGN, prop::sample::select(vec![0, 1, 512, DIRECT_ALIGN - 1])), 1..12),
            large in any::<bool>(),
            page in 0..3_u64,
        ) {
            let dir = temp_dir_on_disk();
            let path = dir.path().join("f");
            let disk = RealDisk;
            disk.open(&path, true).unwrap();
            // Builds a buffer whose slice starts `shift` bytes after a page boundary.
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
    fn rejects_misaligned_writes_and_reports_the_length() {
        let directory = temp_dir_on_disk();
        let path = directory.path().join("f");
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
