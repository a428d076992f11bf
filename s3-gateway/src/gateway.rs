//! What all requests share.

use std::sync::Arc;

use ozone_client::Client;
use ozone_client::memory::Memory;
use ozone_common::env::Env;
use ozone_md5::Pool;
use ring::hmac;
use tokio::sync::Semaphore;

use crate::access_log::AccessLog;
use crate::auth::{Gate, Lookup};
use crate::body::Drain;
use crate::config::Config;
use crate::encryption::Keys;
use crate::exchange::Ids;
use crate::http2::Requests;
use crate::metrics::Metrics;
use crate::op::BucketCache;
use crate::sts::Provider;

/// The gateway's state, but for its listeners. `B` is the cluster: tests of operations have one in memory.
pub(crate) struct Gateway<B = Client> {
    /// The cluster.
    pub client: B,
    /// Clock, randomness, disk.
    pub env: Env,
    /// The settings.
    pub config: Config,
    /// The bound on bodies under way.
    pub memory: Memory,
    /// Where large bodies' MD5s are computed.
    pub md5: Pool,
    /// Who may come in.
    pub gate: Gate,
    /// Who vouches for people that the cluster does not know.
    pub provider: Option<Provider>,
    /// Ids of requests.
    pub ids: Ids,
    /// What is counted.
    pub metrics: Metrics,
    /// Places of requests that are worked on.
    pub places: Semaphore,
    /// Requests of HTTP/2, which are tasks of their own.
    pub http2_requests: Requests,
    /// Bodies that nobody wants any more.
    pub drain: Drain,
    /// With which continuation tokens are signed, so that garbage is told from them. The same on every gateway of the cluster.
    pub token_key: hmac::Key,
    /// Logs of requests that buckets keep.
    pub access_log: AccessLog,
    /// With which objects are encrypted.
    pub keys: Keys,
    /// Buckets as writes have to know them.
    pub buckets: BucketCache,
}

impl<B> Gateway<B> {
    /// Puts it together.
    pub fn new(
        client: B,
        env: Env,
        config: Config,
        lookup: Lookup,
        token_key: [u8; 32],
        session_key: [u8; 32],
        keys: Keys,
    ) -> Arc<Self> {
        let life = config.secret_cache_ttl.duration();
        Arc::new(Self {
            gate: Gate::new(lookup, env.clock.clone(), config.region.clone(), life, session_key),
            provider: config.oidc.is_set().then(|| Provider::new(config.oidc.clone(), env.clone())),
            ids: Ids::new(&*env.rng),
            metrics: Metrics::new(),
            access_log: AccessLog::new(),
            places: Semaphore::new(config.requests_max.min(Semaphore::MAX_PERMITS)),
            http2_requests: Requests::default(),
            drain: Drain::default(),
            md5: Pool::default(),
            memory: Memory::new(
                config.memory_max,
                config.memory_wait.duration(),
                metrics::counter!("ozone_s3g_memory_waits_total"),
            ),
            token_key: hmac::Key::new(hmac::HMAC_SHA256, &token_key),
            keys,
            buckets: BucketCache::new(env.clock.clone()),
            client,
            env,
            config,
        })
    }
}
