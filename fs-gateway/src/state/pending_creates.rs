//! Tracks the files that WebHDFS clients are about to create.
//!
//! WebHDFS creates a file in two requests, of which the first is only redirected. Hadoop's `create` returns as soon as
//! it has sent the headers of the second request, and its caller then expects the file to exist. The gateway therefore
//! records the first request, and makes the same user's reads of that path wait for the second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::fifo_cache::FifoCache;

/// Maximum time to wait for the second request, which may never arrive, measured from the first.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);
/// LIMIT: maximum number of tracked files.
const FILES_MAX: usize = 16_384;

/// The user and path of a pending create.
type CreateKey = (Arc<str>, String);

/// The pending creates, each with its deadline and a token that is canceled when the create finishes.
pub(crate) struct PendingCreates(FifoCache<CreateKey, (Instant, CancellationToken)>);

impl PendingCreates {
    pub fn new() -> Self {
        Self(FifoCache::new(FILES_MAX))
    }

    /// Records that a client was redirected to create a file.
    pub fn begin(&self, key: CreateKey) {
        self.0.put(key, (Instant::now() + CREATE_TIMEOUT, CancellationToken::new()));
    }

    /// Records that the create succeeded or failed, and wakes the waiting reads.
    pub fn end(&self, key: &CreateKey) {
        if let Some((_, ended)) = self.0.get(key) {
            ended.cancel();
        }
    }

    /// Waits until a pending create of the file finishes or times out.
    pub async fn wait(&self, key: &CreateKey) {
        if let Some((deadline, ended)) = self.0.get(key) {
            // After a timeout, the read proceeds with the path's current state.
            timeout_at(deadline, ended.cancelled()).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_creating_user_waits_and_wait_times_out() {
        let (pending, key) = (PendingCreates::new(), |user: &str| (user.into(), "/a".to_owned()));
        let waits = |user| pending.wait(&key(user)).now_or_never().is_none();
        pending.begin(key("alice"));
        assert!(waits("alice") && !waits("bob"));
        pending.end(&key("alice"));
        assert!(!waits("alice"));
        pending.begin(key("alice"));
        pending.wait(&key("alice")).await;
    }
}
