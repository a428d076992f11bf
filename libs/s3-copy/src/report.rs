//! What an import has done, and what it has left out.

use std::sync::atomic::{AtomicU64, Ordering};

/// The result for one version, delete marker, setting or bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The target lacked it.
    Copied,
    /// The target had it with other tags, locks or contents, or it was a marker that the source has removed.
    Updated,
    /// The target already had it.
    Equal,
    /// The target has it, but the source does not, or has another one. It stays.
    Kept,
    /// The target had a copy that the source no longer has.
    Deleted,
    /// It was copied with a change that the user must know.
    Warning,
    /// It could not be copied or compared.
    Failed,
}

/// An outcome with its subject.
#[derive(Clone, Copy, Debug)]
pub struct Finding<'a> {
    /// What has happened, or would happen in a mode that only reads.
    pub outcome: Outcome,
    /// The bucket's name in the source.
    pub bucket: &'a str,
    /// The key, or nothing for the bucket and its settings.
    pub key: &'a [u8],
    /// The version ID, if any.
    pub version: &'a str,
    /// The setting, the difference or the error, if any.
    pub detail: &'a str,
}

/// Counts findings and passes them on. It stores none, because a bucket can have any number.
pub struct Report {
    counts: [AtomicU64; Outcome::Failed as usize + 1],
    bytes: AtomicU64,
    listener: Box<dyn Fn(Finding<'_>) + Send + Sync>,
}

impl Report {
    /// Creates an empty report.
    pub fn new(listener: impl Fn(Finding<'_>) + Send + Sync + 'static) -> Self {
        Self { counts: Default::default(), bytes: AtomicU64::new(0), listener: Box::new(listener) }
    }

    /// Returns the number of findings with this outcome.
    pub fn count(&self, outcome: Outcome) -> u64 {
        self.counts[outcome as usize].load(Ordering::Relaxed)
    }

    /// Returns the bytes of data that were read from the source, or that a dry run would have read.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, finding: Finding<'_>) {
        self.counts[finding.outcome as usize].fetch_add(1, Ordering::Relaxed);
        (self.listener)(finding);
    }

    pub(crate) fn add_bytes(&self, count: u64) {
        self.bytes.fetch_add(count, Ordering::Relaxed);
    }
}
