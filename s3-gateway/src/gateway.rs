//! The state that all requests share.

use std::sync::Arc;

use ozone_client::Client;
use ozone_client::memory::Memory;
use ozone_client::upload::Uploads;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::keyring::KeyRing;
use ozone_md5::Pool;
use ozone_rpc::rate_limit::Limiter;
use ring::hmac;
use tokio::sync::Semaphore;

use crate::access_log::AccessLog;
use crate::auth::{Authenticator, SecretFetcher, SignatureRules};
use crate::config::Config;
use crate::encryption::Keyring;
use crate::exchange::RequestIds;
use crate::http2::RequestExecutor;
use crate::metrics::Metrics;
use crate::minio::health::Health;
use crate::op::BucketCache;
use crate::sts::OidcProviders;

/// The gateway's shared state, excluding its listeners. `B` is the cluster backend, which tests replace with an
/// in-memory fake.
pub(crate) struct Gateway<B = Client> {
    /// The client through which the gateway calls the cluster.
    pub client: B,
    /// The clock, random number generator and disk.
    pub env: Env,
    /// The gateway's settings.
    pub config: Config,
    /// The memory budget for in-flight request and response bodies.
    pub memory: Memory,
    /// The memory budget of the Iceberg catalog.
    pub catalog_memory: crate::catalog::Budget,
    /// The uncommitted bytes of each user.
    pub uploads: Uploads,
    /// The pool that computes the MD5s of large bodies.
    pub md5: Pool,
    /// Verifies request signatures.
    pub authenticator: Authenticator,
    /// The OpenID Connect providers for external users.
    pub oidc_providers: OidcProviders,
    /// Generates request IDs.
    pub request_ids: RequestIds,
    /// Request and connection metrics.
    pub metrics: Metrics,
    /// Limits the number of concurrent requests to `requests_max`.
    pub request_permits: Semaphore,
    /// Limits the requests and the bandwidth of each user and bucket.
    pub limiter: Limiter,
    /// Spawns and tracks the tasks of HTTP/2 requests.
    pub http2_executor: RequestExecutor,
    /// The phases of the gateway's shutdown.
    pub shutdown: ozone_rpc::drain::Drain,
    /// The key that signs continuation tokens, so that invalid tokens are detected. All gateways of a cluster use the
    /// same key.
    pub token_key: hmac::Key,
    /// The buffer of server access logs.
    pub access_log: AccessLog,
    /// The master keys for server-side encryption.
    pub keyring: Keyring,
    /// The cache of bucket metadata and settings.
    pub buckets: BucketCache,
    /// The state behind MinIO's health URLs.
    pub health: Health,
}

impl<B> Gateway<B> {
    /// Creates the shared state.
    ///
    /// # Errors
    /// `InvalidArgument` if an identity provider's CA file is unreadable or invalid.
    pub fn new(
        client: B,
        env: Env,
        config: Config,
        lookup: SecretFetcher,
        token_key: [u8; 32],
        session_keys: KeyRing,
        keyring: Keyring,
    ) -> Result<Arc<Self>, Error> {
        let secret_ttl = config.secret_cache_ttl.duration();
        Ok(Arc::new(Self {
            authenticator: Authenticator::new(
                lookup,
                env.clock.clone(),
                SignatureRules::from_config(&config),
                secret_ttl,
                session_keys,
            ),
            oidc_providers: OidcProviders::new(&config, &env)?,
            request_ids: RequestIds::new(&*env.rng),
            metrics: Metrics::new(),
            access_log: AccessLog::new(),
            request_permits: Semaphore::new(config.requests_max.min(Semaphore::MAX_PERMITS)),
            limiter: Limiter::new(&config.limits, env.clock.clone()),
            http2_executor: RequestExecutor::default(),
            shutdown: ozone_rpc::drain::Drain::default(),
            catalog_memory: crate::catalog::Budget::new(),
            md5: Pool::default(),
            uploads: Uploads::new(config.uncommitted_max),
            memory: Memory::new(
                config.memory_max,
                config.memory_wait.duration(),
                metrics::counter!("ozone_s3g_memory_waits_total"),
            ),
            token_key: hmac::Key::new(hmac::HMAC_SHA256, &token_key),
            keyring,
            buckets: BucketCache::new(env.clock.clone()),
            health: Health::default(),
            client,
            env,
            config,
        }))
    }
}
