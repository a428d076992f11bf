//! The contents of one sparse file, in the page cache and on the medium.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use rustix::io::Errno;

use crate::random::Random;

/// The unit of caching and of allocation, in bytes.
pub(super) const PAGE: u64 = 4096;
/// The unit that a device writes atomically, in bytes.
const SECTOR: u64 = 512;

/// A page of data, or `None` for a hole.
type Page = Option<Arc<[u8; PAGE as usize]>>;

/// What the medium has in place of a page that was changed in the cache.
#[derive(Clone)]
struct Stored {
    page: Page,
    /// Whether a sync failed to write the page. Linux then marks it clean, so later syncs skip it.
    is_abandoned: bool,
}

/// The state of a file when a sync began. Later writes are not part of the sync.
pub(super) struct SyncPoint {
    version: u64,
    length: u64,
    pages: Vec<(u64, Page)>,
}

#[derive(Clone, Default)]
pub(super) struct Contents {
    /// The pages that reads return, by index. Bytes beyond `length` are zero.
    pages: BTreeMap<u64, Arc<[u8; PAGE as usize]>>,
    stored: BTreeMap<u64, Stored>,
    length: u64,
    stored_length: u64,
    preallocated: u64,
    /// The number of changes, and how many of them are durable.
    version: u64,
    stored_version: u64,
    /// The indexes of the sectors that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
}

/// Splits a range of bytes into page indexes and ranges within these pages.
fn split(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let pages = if range.is_empty() { 0..0 } else { range.start / PAGE..range.end.div_ceil(PAGE) };
    pages.map(move |index| {
        let start = index * PAGE;
        (index, range.start.saturating_sub(start) as usize..(range.end - start).min(PAGE) as usize)
    })
}

impl Contents {
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the space that the file occupies, in bytes.
    pub fn allocated(&self) -> u64 {
        self.preallocated.max(self.pages.len() as u64 * PAGE)
    }

    /// Returns the additional space that a write to `range` needs, in bytes.
    pub fn growth(&self, range: Range<u64>) -> u64 {
        let holes = split(range).filter(|(index, _)| !self.pages.contains_key(index)).count();
        ((self.pages.len() + holes) as u64 * PAGE).saturating_sub(self.allocated())
    }

    pub fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let end = self.length.min(offset + buffer.len() as u64);
        if offset < end && self.unreadable.range(offset / SECTOR..end.div_ceil(SECTOR)).next().is_some() {
            return Err(Errno::IO.into());
        }
        let mut count = 0;
        for (index, part) in split(offset..end) {
            let target = &mut buffer[count..count + part.len()];
            count += part.len();
            match self.pages.get(&index) {
                Some(page) => target.copy_from_slice(&page[part]),
                None => target.fill(0),
            }
        }
        Ok(count)
    }

    pub fn write(&mut self, mut bytes: &[u8], offset: u64) {
        let end = offset + bytes.len() as u64;
        for (index, part) in split(offset..end) {
            let (head, rest) = bytes.split_at(part.len());
            self.mark_dirty(index);
            self.page_mut(index)[part].copy_from_slice(head);
            self.length = self.length.max(end);
            bytes = rest;
        }
    }

    pub fn set_length(&mut self, length: u64) {
        self.punch_hole(length..self.length.next_multiple_of(PAGE));
        self.preallocated = self.preallocated.min(length.next_multiple_of(PAGE));
        self.length = length;
        self.version += 1;
    }

    pub fn preallocate(&mut self, length: u64) {
        self.preallocated = self.preallocated.max(length.next_multiple_of(PAGE));
        self.length = self.length.max(length);
        self.version += 1;
    }

    pub fn punch_hole(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let present = self.pages.range(range.start / PAGE..range.end.div_ceil(PAGE)).map(|(index, _)| *index);
        for index in present.collect::<Vec<_>>() {
            self.mark_dirty(index);
            let start = index * PAGE;
            let part = range.start.saturating_sub(start) as usize..(range.end - start).min(PAGE) as usize;
            if part.len() == PAGE as usize {
                self.pages.remove(&index);
            } else {
                self.page_mut(index)[part].fill(0);
            }
        }
    }

    fn page_mut(&mut self, index: u64) -> &mut [u8; PAGE as usize] {
        Arc::make_mut(self.pages.entry(index).or_insert_with(|| Arc::new([0; PAGE as usize])))
    }

    fn mark_dirty(&mut self, index: u64) {
        let stored = || Stored { page: self.pages.get(&index).cloned(), is_abandoned: false };
        self.stored.entry(index).or_insert_with(stored).is_abandoned = false;
        self.unreadable.retain(|sector| sector * SECTOR / PAGE != index);
        self.version += 1;
    }

    pub fn begin_sync(&self) -> SyncPoint {
        let dirty = self.stored.iter().filter(|(_, stored)| !stored.is_abandoned);
        let pages = dirty.map(|(index, _)| (*index, self.pages.get(index).cloned())).collect();
        SyncPoint { version: self.version, length: self.length, pages }
    }

    pub fn finish_sync(&mut self, point: SyncPoint) {
        if point.version < self.stored_version {
            return;
        }
        (self.stored_version, self.stored_length) = (point.version, point.length);
        for (index, page) in point.pages {
            if self.pages.get(&index).map(Arc::as_ptr) == page.as_ref().map(Arc::as_ptr) {
                self.stored.remove(&index);
            } else if let Some(stored) = self.stored.get_mut(&index) {
                stored.page = page;
            }
        }
    }

    /// Leaves the pages of a failed sync readable, although they will not reach the medium.
    pub fn fail_sync(&mut self, point: &SyncPoint) {
        for (index, _) in &point.pages {
            self.stored.entry(*index).and_modify(|stored| stored.is_abandoned = true);
        }
    }

    /// Returns whether reads return data that a failed sync did not write, and that no later sync will write.
    pub fn has_abandoned_data(&self) -> bool {
        let bytes = |page: Option<&Arc<[u8; PAGE as usize]>>| page.map_or([0; PAGE as usize], |page| **page);
        let mut abandoned = self.stored.iter().filter(|(_, stored)| stored.is_abandoned);
        abandoned.any(|(index, stored)| bytes(stored.page.as_ref()) != bytes(self.pages.get(index)))
    }

    /// Discards the cache. Of the changed sectors, all, none, the first few or a random subset have been written.
    pub fn power_loss(&mut self, random: &Random) {
        if self.stored.is_empty() && self.length == self.stored_length {
            return;
        }
        let (shorter, longer) = (self.length.min(self.stored_length), self.length.max(self.stored_length));
        let between = (random.range(shorter..=longer) / SECTOR * SECTOR).max(shorter);
        let sectors = self.stored.len() as u64 * (PAGE / SECTOR);
        let (mut written_max, probability, length) = match random.below(5) {
            0 => (0, 1.0, self.stored_length),
            1 => (sectors, 1.0, self.length),
            2 => (random.range(0..=sectors), 1.0, self.length),
            3 if self.length > self.stored_length => (sectors, 1.0, between),
            _ => (sectors, 0.7, self.length),
        };
        for (index, stored) in std::mem::take(&mut self.stored) {
            let mut lost = Vec::new();
            for start in (0..PAGE as usize).step_by(SECTOR as usize) {
                if stored.is_abandoned || written_max == 0 || !random.chance(probability) {
                    lost.push(start..start + SECTOR as usize);
                }
                written_max = written_max.saturating_sub(1);
            }
            for sector in lost {
                match &stored.page {
                    Some(page) => self.page_mut(index)[sector.clone()].copy_from_slice(&page[sector]),
                    None if self.pages.contains_key(&index) => self.page_mut(index)[sector].fill(0),
                    None => {}
                }
            }
        }
        self.length = u64::MAX - PAGE;
        self.set_length(length);
        self.stored.clear();
        (self.stored_version, self.stored_length) = (self.version, length);
    }

    /// Returns the offset of a random byte that is not in a hole.
    fn random_offset(&self, random: &Random) -> Option<u64> {
        let start = self.pages.keys().nth(random.below(self.pages.len().max(1) as u64) as usize)? * PAGE;
        Some(start + random.below(PAGE.min(self.length - start)))
    }

    /// Flips a random bit, in the cache and on the medium. Returns its offset, unless the file has no data.
    pub fn flip_bit(&mut self, random: &Random) -> Option<u64> {
        let (offset, mask) = (self.random_offset(random)?, 1_u8 << random.below(8));
        let (index, position) = (offset / PAGE, (offset % PAGE) as usize);
        self.page_mut(index)[position] ^= mask;
        if let Some(Stored { page: Some(page), .. }) = self.stored.get_mut(&index) {
            Arc::make_mut(page)[position] ^= mask;
        }
        Some(offset)
    }

    /// Makes a random sector unreadable. Returns an offset in it, unless the file has no data.
    pub fn lose_sector(&mut self, random: &Random) -> Option<u64> {
        let offset = self.random_offset(random)?;
        self.unreadable.insert(offset / SECTOR);
        Some(offset)
    }
}
