//! Files that clients are about to create.
//!
//! Hadoop's `create` returns once the head of its second request is sent, and its caller expects the file to be there. The first request, which is only sent on, tells
//! that this will come: the same user's reads of that path wait for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::fifo_cache::FifoCache;

/// How long after the first request the second is waited for; it may never come.
const PATIENCE: Duration = Duration::from_secs(1);
/// LIMIT: files remembered.
const FILES_MAX: usize = 16_384;

/// User and path.
type Name = (Arc<str>, String);

/// See the module.
pub(crate) struct Announced(FifoCache<Name, (Instant, CancellationToken)>);

impl Announced {
    pub fn new() -> Self {
        Self(FifoCache::new(FILES_MAX))
    }

    /// A client was told where to create a file.
    pub fn begin(&self, name: Name) {
        self.0.put(name, (Instant::now() + PATIENCE, CancellationToken::new()));
    }

    /// It is there, or cannot be made.
    pub fn end(&self, name: &Name) {
        if let Some((_, ended)) = self.0.get(name) {
            ended.cancel();
        }
    }

    /// Waits for that.
    pub async fn wait(&self, name: &Name) {
        if let Some((until, ended)) = self.0.get(name) {
            // Else the path is answered for as it is.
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
