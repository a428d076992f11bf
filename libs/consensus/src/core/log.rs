//! The in-memory part of the log: the term of every entry, all unpersisted entries and a bounded cache of the
//! persisted entries that are still to be applied or replicated.
//!
//! ```text
//! compacted           persisted          submitted     last
//!    |  in the driver's log |  being written  |  unsaved  |
//!    +----------------------+-----------------+-----------+
//!              [ cached tail: at least everything after `persisted` ]
//! ```
//!
//! Invariants: compacted <= persisted <= submitted <= last. The cache is contiguous, ends at `last` and contains all
//! entries after `persisted`.
//!
//! Terms are stored as spans, so their memory use grows with leader changes and not with entries. The core never reads
//! a term from disk.

use std::collections::VecDeque;

use super::entry::Entry;
use super::id::{EntryId, Index, Term};

/// Read access to the driver's durable log. The core uses it for entries that are no longer cached, to serve a lagging
/// follower or to apply entries after a restart.
pub trait ReadLog {
    /// The error of a failed read. The core returns it to the driver, which then stops the member.
    type Error;

    /// Returns the entries `from..=to` in order. The result is limited to `bytes_max`, but contains at least one entry.
    /// The core requests only entries that are persisted and not compacted.
    ///
    /// # Errors
    /// Fails if the entries cannot be read.
    fn read(&self, from: Index, to: Index, bytes_max: usize) -> Result<Vec<Entry>, Self::Error>;
}

/// The terms of all entries after the compaction point.
#[derive(Clone, Debug)]
pub(super) struct LogTerms {
    compacted: EntryId,
    last: Index,
    /// The first index of each term that starts after the compaction point, in ascending order.
    spans: Vec<(Index, Term)>,
}

impl LogTerms {
    pub(super) fn new(compacted: EntryId) -> Self {
        Self { compacted, last: compacted.index, spans: Vec::new() }
    }

    pub(super) fn compacted(&self) -> EntryId {
        self.compacted
    }

    pub(super) fn last(&self) -> EntryId {
        EntryId { term: self.spans.last().map_or(self.compacted.term, |(_, term)| *term), index: self.last }
    }

    /// Returns the term at `index`, or `None` if `index` is before the compaction point or after the last entry.
    pub(super) fn at(&self, index: Index) -> Option<Term> {
        if index < self.compacted.index || index > self.last {
            return None;
        }
        let spans_started = self.spans.partition_point(|(first, _)| *first <= index);
        Some(if spans_started == 0 { self.compacted.term } else { self.spans[spans_started - 1].1 })
    }

    /// Returns the last entry whose index and term are both at most those of `id`.
    ///
    /// If the logs of a leader and a follower conflict at `id`, this is the last entry at which they can still match.
    /// If the search passes the compaction point, the term is unknown and is returned as 0.
    pub(super) fn last_not_after(&self, id: EntryId) -> EntryId {
        let mut index = id.index.min(self.last);
        loop {
            match self.at(index) {
                None => return EntryId { term: Term(0), index },
                Some(term) if term <= id.term => return EntryId { term, index },
                Some(_) => {
                    // Skip the whole span, because all of its entries have the same later term.
                    let spans_started = self.spans.partition_point(|(first, _)| *first <= index);
                    index = if spans_started == 0 {
                        self.compacted.index.previous()
                    } else {
                        self.spans[spans_started - 1].0.previous()
                    };
                }
            }
        }
    }

    pub(super) fn push(&mut self, id: EntryId) {
        assert_eq!(id.index, self.last.next(), "log indexes must be contiguous");
        let previous_term = self.last().term;
        assert!(id.term >= previous_term, "terms must not decrease: {} follows {previous_term}", id.term);
        if id.term > previous_term {
            self.spans.push((id.index, id.term));
        }
        self.last = id.index;
    }

    pub(super) fn truncate_from(&mut self, from: Index) {
        assert!(from > self.compacted.index, "compacted entries are committed and must not be truncated");
        let kept = self.spans.partition_point(|(first, _)| *first < from);
        self.spans.truncate(kept);
        self.last = self.last.min(from.previous());
    }

    pub(super) fn compact_to(&mut self, index: Index) {
        let Some(term) = self.at(index) else { return };
        let spans_started = self.spans.partition_point(|(first, _)| *first <= index);
        self.spans.drain(..spans_started);
        self.compacted = EntryId { term, index };
    }
}

/// The in-memory part of the log. The module documentation describes its regions and invariants.
#[derive(Debug)]
pub(super) struct Log {
    terms: LogTerms,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    persisted: Index,
    /// The last index that an output has passed to the driver for writing.
    submitted: Index,
    /// The outputs that are being written, each with its number and the last index that it makes durable.
    pending_writes: VecDeque<(u64, Index)>,
}

impl Log {
    /// Creates the log from the terms restored at startup. All restored entries are persisted.
    pub(super) fn restored(terms: LogTerms, cache_bytes_max: usize) -> Self {
        let last = terms.last().index;
        Self {
            terms,
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            persisted: last,
            submitted: last,
            pending_writes: VecDeque::new(),
        }
    }

    pub(super) fn last(&self) -> EntryId {
        self.terms.last()
    }

    pub(super) fn compacted(&self) -> EntryId {
        self.terms.compacted()
    }

    pub(super) fn persisted(&self) -> Index {
        self.persisted
    }

    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        self.terms.at(index)
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.terms.at(id.index) == Some(id.term)
    }

    pub(super) fn last_not_after(&self, id: EntryId) -> EntryId {
        self.terms.last_not_after(id)
    }

    /// Returns the first index of each term that starts after the compaction point.
    #[cfg(any(test, feature = "test-util"))]
    pub(super) fn term_starts(&self) -> impl Iterator<Item = Index> + '_ {
        self.terms.spans.iter().map(|(first, _)| *first)
    }

    /// Appends an entry to the end of the log.
    pub(super) fn append(&mut self, entry: Entry) {
        self.terms.push(entry.id);
        self.cache_bytes += entry.payload.size_bytes();
        self.cache.push_back(entry);
    }

    /// Removes the entry at `from` and all later entries.
    pub(super) fn truncate_from(&mut self, from: Index) {
        self.terms.truncate_from(from);
        while self.cache.back().is_some_and(|entry| entry.id.index >= from) {
            self.pop_back();
        }
        self.discard_writes_after(from.previous());
    }

    /// Stops counting entries after `index` as persisted or submitted, even if a pending write of them completes later.
    fn discard_writes_after(&mut self, index: Index) {
        self.persisted = self.persisted.min(index);
        self.submitted = self.submitted.min(index);
        for (_, covered) in &mut self.pending_writes {
            *covered = (*covered).min(index);
        }
    }

    /// Replaces the whole log with a snapshot.
    pub(super) fn reset_to(&mut self, snapshot: EntryId) {
        self.terms = LogTerms::new(snapshot);
        self.cache.clear();
        self.cache_bytes = 0;
        self.discard_writes_after(snapshot.index);
        self.persisted = snapshot.index;
        self.submitted = snapshot.index;
    }

    /// Drops the terms and cached entries up to `index`, which must be persisted.
    pub(super) fn compact_to(&mut self, index: Index) {
        debug_assert!(index <= self.persisted, "entry {index} must be persisted before it is compacted");
        self.terms.compact_to(index);
        self.evict_to(index);
    }

    /// Drops the cached entries up to `index`, except those that are not yet persisted.
    pub(super) fn evict_to(&mut self, index: Index) {
        while self.cache.front().is_some_and(|entry| entry.id.index <= index.min(self.persisted)) {
            self.pop_front();
        }
    }

    #[cfg(test)]
    pub(super) fn cached_entries(&self) -> usize {
        self.cache.len()
    }

    pub(super) fn has_unsaved(&self) -> bool {
        self.submitted < self.last().index
    }

    /// Takes the entries that no output has contained yet.
    pub(super) fn take_unsaved(&mut self) -> Vec<Entry> {
        let last = self.last().index;
        debug_assert!([self.compacted().index, self.persisted, self.submitted, last].is_sorted());
        debug_assert!(self.cache.back().is_none_or(|entry| entry.id.index == last), "the cache must end with the log");
        debug_assert!(self.cache.len() as u64 >= last.0 - self.persisted.0, "unpersisted entries must be cached");
        let from = self.submitted.next();
        self.submitted = last;
        self.read_cached(from, self.submitted, usize::MAX)
    }

    /// Records that the driver is writing output `number`, which covers all entries submitted so far.
    pub(super) fn start_write(&mut self, number: u64) {
        self.pending_writes.push_back((number, self.submitted));
    }

    /// Records that all outputs up to and including `number` are durable, and trims the cache to its limit.
    pub(super) fn finish_write(&mut self, number: u64) {
        while let Some((output, covered)) = self.pending_writes.front().copied() {
            if output > number {
                break;
            }
            self.pending_writes.pop_front();
            self.persisted = self.persisted.max(covered);
        }
        while self.cache_bytes > self.cache_bytes_max
            && self.cache.front().is_some_and(|entry| entry.id.index <= self.persisted)
        {
            self.pop_front();
        }
    }

    /// Returns the entries `from..=to`, from the cache if possible. The result is limited to `bytes_max`, but contains
    /// at least one entry.
    pub(super) fn read<L: ReadLog>(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        disk: &L,
    ) -> Result<Vec<Entry>, L::Error> {
        assert!(
            from > self.compacted().index && from <= to && to <= self.last().index,
            "entries {from} to {to} must be in the log"
        );
        match self.cache.front() {
            Some(first) if first.id.index <= from => Ok(self.read_cached(from, to, bytes_max)),
            first => {
                let to = first.map_or(to, |first| to.min(first.id.index.previous()));
                let entries = disk.read(from, to, bytes_max)?;
                assert!(
                    !entries.is_empty()
                        && entries.iter().zip(from.0..=to.0).all(|(entry, index)| entry.id.index.0 == index),
                    "reading entries {from} to {to} must return a non-empty prefix without gaps"
                );
                let terms_match = entries.iter().all(|entry| self.contains(entry.id));
                assert!(terms_match, "entries {from} to {to} must have the terms with which they were written");
                Ok(entries)
            }
        }
    }

    fn read_cached(&self, from: Index, to: Index, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.cache.front().map(|entry| entry.id.index) else { return Vec::new() };
        let mut bytes = 0;
        let skip = (from.0 - first.0) as usize;
        let count = (to.0 + 1 - from.0) as usize;
        self.cache
            .iter()
            .skip(skip)
            .take(count)
            .enumerate()
            .take_while(|(position, entry)| {
                bytes += entry.payload.size_bytes();
                *position == 0 || bytes <= bytes_max
            })
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= entry.payload.size_bytes();
        }
    }

    fn pop_back(&mut self) {
        if let Some(entry) = self.cache.pop_back() {
            self.cache_bytes -= entry.payload.size_bytes();
        }
    }
}
