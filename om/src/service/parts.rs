//! The parts of a running OM. Each serves one subject, and holds only the state and the other parts that it uses.
//!
//! A part may hold only parts that are declared before it, so calls between them form no cycle.

use std::sync::Arc;

use ozone_common::keyring::KeyRing;
use ozone_common::token::TokenKey;
use ozone_kms::Kms;
use ozone_rpc::rate_limit::Limiter;
use parking_lot::Mutex;

use super::inline_limit::InlineLimit;
use super::{Shared, allowance, authorization, grant, read_placement, site_work, status, usage, work, write_streams};
use crate::background::key_use::KeyUses;
use crate::blocks::grant_pool::{GrantPool, PoolSettings};
use crate::blocks::location_cache::LocationCache;
use crate::blocks::read_leases::ReadLeases;
use crate::blocks::tokens::TokenIssuer;
use crate::log::Log;
use crate::secret_cipher::SecretCipher;

/// Decides who a caller is and what it may do, and serves ACLs.
pub(crate) struct AccessService<L> {
    pub shared: Arc<Shared<L>>,
    /// The versioned keys of this OM.
    pub key_ring: KeyRing,
    pub secrets: SecretCipher,
    pub key_uses: KeyUses,
    /// The request limits of native clients.
    pub limiter: Limiter,
    pub(super) authorizer: authorization::Caches,
    pub(super) short_reads: read_placement::ShortReads,
}

/// Users, groups, policies, tenants, access keys and delegation tokens.
pub(crate) struct UserService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
}

/// Grants of block IDs, block locations, block tokens and read leases.
pub(crate) struct BlockService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub pool: Arc<GrantPool>,
    pub locations: Arc<LocationCache>,
    pub tokens: TokenIssuer,
    pub workers: Arc<work::Workers>,
    pub(super) read_leases: ReadLeases,
    pub(super) failure_reports: grant::FailureReports,
    pub(super) allowances: allowance::Allowances,
}

/// The data keys of encrypted objects.
pub(crate) struct EncryptionService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    /// The source of the master keys of SSE-KMS.
    pub(super) kms: Option<Arc<dyn Kms>>,
}

/// Keys, versions and multipart uploads.
pub(crate) struct KeyService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub blocks: Arc<BlockService<L>>,
    pub encryption: Arc<EncryptionService<L>>,
}

/// Directories, open files and their write streams.
pub(crate) struct FileService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub blocks: Arc<BlockService<L>>,
    pub encryption: Arc<EncryptionService<L>>,
    pub(super) streams: Mutex<write_streams::Streams>,
}

/// The work that gateways lease, and the jobs that have stopped.
pub(crate) struct WorkService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub blocks: Arc<BlockService<L>>,
    pub keys: Arc<KeyService<L>>,
    pub workers: Arc<work::Workers>,
}

/// Consistency checks and their repairs.
pub(crate) struct FsckService<L> {
    pub shared: Arc<Shared<L>>,
    pub runs: crate::fsck::Runs,
}

/// Site replication, on both the sending and the receiving side.
pub(crate) struct SiteService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub blocks: Arc<BlockService<L>>,
    pub encryption: Arc<EncryptionService<L>>,
    pub keys: Arc<KeyService<L>>,
    pub fsck: Arc<FsckService<L>>,
    pub(super) state: Mutex<site_work::Sites>,
}

/// Volumes and buckets, with their settings, snapshots and usage.
pub(crate) struct BucketService<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub sites: Arc<SiteService<L>>,
    pub inline_limit: InlineLimit,
    pub(super) space: usage::SpaceCache,
}

/// The OM's status and backups.
pub(crate) struct AdminService<L> {
    pub shared: Arc<Shared<L>>,
    pub(super) write_status: status::WriteStatusCache,
    pub(super) capacity: status::CapacityCache,
}

/// A running OM. It only passes each call to a part.
pub(crate) struct Om<L> {
    pub shared: Arc<Shared<L>>,
    pub access: Arc<AccessService<L>>,
    pub users: UserService<L>,
    pub blocks: Arc<BlockService<L>>,
    pub encryption: Arc<EncryptionService<L>>,
    pub keys: Arc<KeyService<L>>,
    pub files: Arc<FileService<L>>,
    pub work: Arc<WorkService<L>>,
    pub fsck: Arc<FsckService<L>>,
    pub sites: Arc<SiteService<L>>,
    pub buckets: Arc<BucketService<L>>,
    pub admin: AdminService<L>,
}

impl<L: Log> AccessService<L> {
    fn new(shared: Arc<Shared<L>>, key_ring: KeyRing) -> Self {
        Self {
            secrets: SecretCipher::new(key_ring.clone(), shared.env.rng.clone()),
            key_ring,
            key_uses: KeyUses::default(),
            limiter: Limiter::new(&shared.config.limits, shared.env.clock.clone()),
            authorizer: authorization::Caches::new(&shared.config),
            short_reads: read_placement::ShortReads::default(),
            shared,
        }
    }
}

impl<L: Log> BlockService<L> {
    fn new(shared: Arc<Shared<L>>, access: Arc<AccessService<L>>, key_ring: KeyRing) -> Self {
        let Shared { log, config, env, scm, metrics, .. } = &*shared;
        let locations = LocationCache::new(
            scm.clone(),
            env.clock.clone(),
            config.location_cache_ttl.as_millis(),
            metrics.location_misses.clone(),
            metrics.locations.clone(),
        );
        let locations = Arc::new(locations.sized_for(config.store_memory.get(), config.internal_limits));
        let settings = PoolSettings {
            small_blocks: config.pool_small_blocks,
            large_blocks: config.pool_large_blocks,
            ttl_ms: config.pool_ttl.as_millis(),
        };
        let pool = Arc::new(GrantPool::new(
            scm.clone(),
            locations.clone(),
            env.clock.clone(),
            settings,
            metrics.pool_misses.clone(),
            metrics.pool_blocks.clone(),
        ));
        let leader_term = Some(log.state()).filter(|state| state.leader).map(|state| state.term);
        Self {
            pool,
            locations,
            tokens: TokenIssuer::new(TokenKey::rotating(key_ring), config.read_token_ttl.as_millis()),
            workers: Arc::default(),
            read_leases: ReadLeases::new(config.read_token_ttl.duration(), leader_term, env.clock.boot()),
            failure_reports: grant::FailureReports::default(),
            allowances: allowance::Allowances::default(),
            access,
            shared,
        }
    }
}

impl<L: Log> Om<L> {
    /// Creates the parts on top of an open log.
    pub fn new(shared: Shared<L>, key_ring: KeyRing, kms: Option<Arc<dyn Kms>>) -> Self {
        let shared = Arc::new(shared);
        let access = Arc::new(AccessService::new(shared.clone(), key_ring.clone()));
        let users = UserService { shared: shared.clone(), access: access.clone() };
        let blocks = Arc::new(BlockService::new(shared.clone(), access.clone(), key_ring));
        let encryption = Arc::new(EncryptionService { shared: shared.clone(), access: access.clone(), kms });
        let keys = Arc::new(KeyService {
            shared: shared.clone(),
            access: access.clone(),
            blocks: blocks.clone(),
            encryption: encryption.clone(),
        });
        let files = Arc::new(FileService {
            shared: shared.clone(),
            access: access.clone(),
            blocks: blocks.clone(),
            encryption: encryption.clone(),
            streams: Mutex::default(),
        });
        let work = Arc::new(WorkService {
            shared: shared.clone(),
            access: access.clone(),
            blocks: blocks.clone(),
            keys: keys.clone(),
            workers: blocks.workers.clone(),
        });
        let fsck = Arc::new(FsckService { shared: shared.clone(), runs: crate::fsck::Runs::default() });
        let sites = Arc::new(SiteService {
            shared: shared.clone(),
            access: access.clone(),
            blocks: blocks.clone(),
            encryption: encryption.clone(),
            keys: keys.clone(),
            fsck: fsck.clone(),
            state: Mutex::default(),
        });
        let buckets = Arc::new(BucketService {
            shared: shared.clone(),
            access: access.clone(),
            sites: sites.clone(),
            inline_limit: InlineLimit::default(),
            space: usage::SpaceCache::default(),
        });
        let admin = AdminService {
            shared: shared.clone(),
            write_status: status::WriteStatusCache::default(),
            capacity: status::CapacityCache::default(),
        };
        Self { shared, access, users, blocks, encryption, keys, files, work, fsck, sites, buckets, admin }
    }
}
