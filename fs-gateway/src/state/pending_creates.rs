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
const PATIENCE: Duration = Duration::from_secs(1);
/// LIMIT: maximum number of tracked files.
const FILES_MAX: usize = 16_384;

/// The user and path of a pending create.
type Name = (Arc<str>, String);

/// The pending creates, each with its deadline and a token that is canceled when the create finishes.
pub(crate) struct Announced(FifoCache<Name, (Instant, CancellationToken)>);

impl Announced {
    pub fn new() -> Self {
        Self(FifoCache::new(FILES_MAX))
    }

    /// Records that a client was redirected to create a file.
    pub fn begin(&self, name: Name) {
        self.0.put(name, (Instant::now() + PATIENCE, CancellationToken::new()));
    }

    /// Records that the create succeeded or failed, and wakes the waiting reads.
    pub fn end(&self, name: &Name) {
        if let Some((_, ended)) = self.0.get(name) {
            ended.cancel();
        }
    }

    /// Waits until a pending create of the file finishes or times out.
    pub async fn wait(&self, name: &Name) {
        if let Some((until, ended)) = self.0.get(name) {
            // After a timeout, the read proceeds with the path's current state.
            timeout_at(until, ended.cancelled()).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_who_announced_a_file_waits_for_it_and_not_for_ever() {
        let (announced, name) = (Announced::new(), |user: &str| (user.into(), "/a".to_owned()));
        let waits = |user| announced.wait(&name(user)).now_or_never().is_none();
        announced.begin(name("alice"));
        assert!(waits("alice") && !waits("bob"));
        announced.end(&name("alice"));
        assert!(!waits("alice"));
        announced.begin(name("alice"));
        announced.wait(&name("alice")).await;
    }
}
