//! Methods of the messages of a restore that the OM and its clients share.

use crate::om::v1::{
    BucketAddress, OtherBucket, RestoreAction, RestoreCounts, RestorePath, RestoreSource, RestoreState, RestoreStatus,
    StartRestore,
};

impl StartRestore {
    /// Returns the request with its snapshot or its time taken from `bucket`.
    #[must_use]
    pub fn with_other_bucket(self, bucket: BucketAddress) -> Self {
        let other = OtherBucket { bucket: Some(bucket), snapshot: self.snapshot, as_of_ms: self.as_of_ms };
        Self { other_bucket: Some(other), snapshot: String::new(), as_of_ms: 0, ..self }
    }
}

impl RestoreCounts {
    /// Returns the number of changes.
    pub const fn total(&self) -> u64 {
        self.created
            .saturating_add(self.replaced)
            .saturating_add(self.updated)
            .saturating_add(self.renamed)
            .saturating_add(self.deleted)
    }

    /// Counts a change that writes a key of `length` bytes.
    pub const fn add(&mut self, action: RestoreAction, length: u64) {
        let count = match action {
            RestoreAction::Unspecified => return,
            RestoreAction::Create => &mut self.created,
            RestoreAction::Replace => &mut self.replaced,
            RestoreAction::Update => &mut self.updated,
            RestoreAction::Rename => &mut self.renamed,
            RestoreAction::Delete => &mut self.deleted,
        };
        *count = count.saturating_add(1);
        self.bytes = self.bytes.saturating_add(length);
    }
}

impl RestorePath {
    /// Returns the path that the restore changes.
    pub fn target(&self) -> &bytes::Bytes {
        if self.to.is_empty() { &self.path } else { &self.to }
    }

    /// Returns the path with which a later restore undoes this one.
    #[must_use]
    pub fn for_undo(&self) -> Self {
        Self { path: self.target().clone(), is_prefix: self.is_prefix, ..Self::default() }
    }
}

impl RestoreSource {
    /// Returns the time whose state the restore brings back.
    pub const fn moment_ms(&self) -> u64 {
        if self.versions_as_of_ms == 0 { self.snapshot_created_ms } else { self.versions_as_of_ms }
    }
}

impl RestoreStatus {
    /// Returns whether the restore may still change the bucket.
    pub fn is_active(&self) -> bool {
        matches!(self.state(), RestoreState::Checking | RestoreState::Running)
    }

    /// Returns why the restore cannot be undone now, if it cannot.
    pub fn obstacle_to_undo(&self) -> Option<&'static str> {
        if self.is_active() {
            return Some("it has not ended; wait for it, or cancel it");
        }
        self.undo_snapshot.is_empty().then_some("it has changed nothing, or its snapshot was deleted")
    }
}
