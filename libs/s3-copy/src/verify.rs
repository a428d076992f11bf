//! Checks that a store without a pair has the versions of a key.

use futures::{StreamExt, TryStreamExt, stream};

use crate::error::Result;
use crate::foreign::{self, Originals};
use crate::listing::{Kind, Listing, Version};
use crate::remote::Remote;
use crate::store::Bucket;

/// LIMIT: the labels of one key that are read at once.
const LABELS_MAX: usize = 8;

/// A version or a delete marker that was sent.
pub struct Original {
    /// Its ID.
    pub id: String,
    /// Its time, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// Whether it is a delete marker.
    pub is_marker: bool,
}

/// What a store lacks of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gap {
    /// All versions.
    Key,
    /// Its current version, or the delete that hides the others.
    Current,
    /// An older version.
    Older,
}

impl Remote {
    /// Looks for the copies of `originals`, which are a key's history, oldest first.
    ///
    /// # Errors
    /// Fails if the store is unreachable, or refuses a listing or a read.
    pub async fn find_gap(&self, bucket: &str, key: &[u8], originals: Vec<Original>) -> Result<Option<Gap>> {
        let bucket = &Bucket::new(&self.store, bucket);
        let version =
            |Original { id, modified_ms, is_marker }| Version { id, modified_ms, is_marker, ..Version::default() };
        let history: Vec<_> = originals.into_iter().map(version).collect();
        let mut copies = Listing::of_key(bucket, Kind::ForeignVersions, key).await?;
        // MinIO shows only the latest version of a folder marker, and of `a/b` beside `a`.
        let shows_history = !copies.is_empty() && !key.ends_with(b"/");
        if copies.is_empty() {
            copies.extend(foreign::unlisted_latest(bucket, key).await?);
        }
        let labels = &Originals::new(&history);
        let count = history.len();
        let find =
            |copy: Version| async move { labels.find(bucket, key, &copy, count).await.map(|origin| origin.index) };
        let is_deleted = copies.last().is_none_or(|latest| latest.is_marker);
        let found: Vec<_> = stream::iter(copies).map(find).buffered(LABELS_MAX).try_collect().await?;
        let mut is_found = vec![false; count];
        found.iter().flatten().for_each(|index| is_found[*index] = true);
        let lacks_any = history.iter().zip(is_found).any(|(version, is_found)| !version.is_marker && !is_found);
        let has_current = match history.last() {
            Some(latest) if !latest.is_marker => found.last() == Some(&Some(count - 1)),
            _ => is_deleted,
        };
        Ok(match () {
            () if found.is_empty() && lacks_any && !(key.ends_with(b"/") && has_current) => Some(Gap::Key),
            () if !has_current => Some(Gap::Current),
            () => (lacks_any && shows_history).then_some(Gap::Older),
        })
    }
}
