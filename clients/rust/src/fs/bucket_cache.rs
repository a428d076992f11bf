//! A cache of bucket properties. Every writer needs its bucket's replication, which rarely changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;
use ozone_proto::om::v1::{BucketAddress, BucketInfo, InfoBucket};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::Client;
use crate::context::CallContext;

/// How long an entry stays valid. A stale entry is safe, because the OM validates each commit against the current
/// bucket.
const TTL: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of cached buckets.
const BUCKETS_MAX: usize = 1024;

/// Recently fetched bucket properties, by volume and bucket name. Clones share the cache.
#[derive(Clone, Default)]
pub(super) struct BucketCache(Arc<Mutex<HashMap<(String, String), (Instant, BucketInfo)>>>);

impl BucketCache {
    pub async fn get(&self, client: &Client, ctx: &CallContext, address: &BucketAddress) -> Result<BucketInfo, Error> {
        let name = (address.volume.clone(), address.bucket.clone());
        let now = Instant::now();
        if let Some((fetched_at, info)) = self.0.lock().get(&name)
            && *fetched_at + TTL > now
        {
            return Ok(info.clone());
        }
        let info = client.info_bucket(ctx, InfoBucket { address: Some(address.clone()) }).await?;
        let mut cache = self.0.lock();
        if cache.len() >= BUCKETS_MAX {
            cache.retain(|_, (fetched_at, _)| *fetched_at + TTL > now);
            if cache.len() >= BUCKETS_MAX {
                cache.clear();
            }
        }
        cache.insert(name, (now, info.clone()));
        Ok(info)
    }
}
