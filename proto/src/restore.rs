//! Methods of the messages of a restore that the OM and its clients share.

use crate::om::v1::{RestoreAction, RestoreCounts, RestorePath, RestoreState, RestoreStatus};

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
}

impl RestoreStatus {
    /// Returns whether the restore may still change the bucket.
    pub fn is_active(&self) -> bool {
        matches!(self.state(), RestoreState::Checking | RestoreState::Running)
    }
}
