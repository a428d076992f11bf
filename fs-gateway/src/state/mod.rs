//! The state that all connections share. This module imports no protocol module.

pub(crate) mod discovery;
mod fifo_cache;
pub(crate) mod group_commit;
pub(crate) mod inodes;
mod pending_creates;
mod read_load;
mod renames;
mod requests;
pub(crate) mod standby_buffers;
pub(crate) mod stopped_writer;
pub(crate) mod streams;
pub(crate) mod topology;
mod transfers;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ozone_client::CallContext;
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::fs::{FileSystem, Inode};
use ozone_client::memory::Memory;
use ozone_client::proto::om::v1::{BucketAddress, CreateBucket, KeyFound, LookupToken, ResumeFile};
use ozone_client::read::ReadLease;
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_common::keyring::{KeyRing, Purpose};
use ozone_common::replication::Replication;
use ozone_common::telemetry::Protocol;
use ozone_common::{Error, ErrorCode};
use ozone_gssapi::Acceptor;
use ozone_rpc::Credentials;
use ozone_rpc::drain::Drain;
use ozone_rpc::login_throttle::LoginThrottle;
use ozone_rpc::rate_limit::Limiter;
use ozone_rpc::tls::Tls;
use tokio::sync::OnceCell;

use self::fifo_cache::FifoCache;
use self::group_commit::GroupCommit;
use self::inodes::InodeCache;
use self::pending_creates::PendingCreates;
use self::renames::RenameLog;
use self::requests::Requests;
use self::standby_buffers::StandbyBuffers;
use self::stopped_writer::StoppedWriter;
use self::streams::Streams;
use self::topology::Topology;
use self::transfers::Transfers;
use crate::block_token::BlockClaims;
use crate::config::Config;
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::Token;

/// Maximum memory in bytes that one read or write stream uses: the data that `ozone_client` keeps in flight with its
/// default tuning.
pub(crate) const STREAM_MEMORY: u64 = 8 << 20;
/// LIMIT: maximum time for which a connection or a block token keeps working after its delegation token has ended.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A block size must be a positive multiple of this many bytes, because HDFS clients checksum in chunks of this size.
pub(crate) const BLOCK_SIZE_ALIGNMENT: u64 = 512;
/// LIMIT: maximum number of entries in each cache of leases or downloads. The OM is queried again for evicted entries.
const FILES_MAX: usize = 16_384;
/// LIMIT: maximum number of files in the location cache.
const LOCATION_CACHE_MAX: usize = 4_096;
/// LIMIT: maximum number of blocks that a file in the location cache may have.
const CACHED_BLOCKS_MAX: usize = 256;
/// LIMIT: maximum number of responses in the retry cache.
const RETRY_CACHE_MAX: usize = 131_072;

/// A file that a client is writing through this gateway.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenFile {
    /// Length of the file in bytes.
    pub length: u64,
    /// Size of the file's HDFS blocks in bytes.
    pub block_size: u64,
    /// The file's replication, or `None` to use the bucket's.
    pub replication: Option<Replication>,
    /// Whether the file is encrypted.
    pub is_encrypted: bool,
    /// The file's inode ID, or 0 if it is unknown.
    pub inode: u64,
    /// The bytes after replication that the file's quotas allowed when the OM described it.
    pub space_left: Option<u64>,
}

impl OpenFile {
    pub fn new(status: &Inode, space_left: Option<u64>) -> Self {
        Self {
            length: status.length,
            block_size: status.block_size,
            replication: status.kept,
            is_encrypted: status.is_encrypted,
            inode: status.id,
            space_left,
        }
    }
}

impl From<&BlockClaims> for OpenFile {
    /// Describes the file of a write token, at the start of its block.
    fn from(claims: &BlockClaims) -> Self {
        Self {
            length: claims.start,
            block_size: claims.block_size,
            replication: Replication::from_number(claims.replication).ok().filter(|_| claims.replication != 0),
            is_encrypted: claims.is_encrypted,
            inode: claims.inode,
            space_left: None,
        }
    }
}

/// The remaining range of a file that clients read sequentially, with one request per block.
pub(crate) struct Download {
    pub found: Arc<KeyFound>,
    pub lease: Arc<ReadLease>,
    pub range: Range<u64>,
}

/// Returns whether an HDFS client name belongs to Hadoop's Java client.
pub(crate) fn is_hadoop_client(client: &str) -> bool {
    client.starts_with("DFSClient_")
}

/// Identifies a file's content as looked up by an authorized user: user, volume, bucket, path and content ID.
pub(crate) type FileKey = (String, String, String, Bytes, u64);
/// Identifies a call in the retry cache: user, client ID and call ID.
pub(crate) type RetryCacheKey = (Arc<str>, Bytes, i32);

/// The gateway's shared state, which excludes its listeners.
pub(crate) struct Gateway {
    pub fs: FileSystem,
    pub env: Env,
    pub config: Config,
    /// The memory budget for file data in flight.
    pub memory: Memory,
    /// The memory budget for large RPC requests, and for large RPC and WebHDFS responses.
    /// ORDER: a task that holds some of this budget may wait for `memory`, but never the reverse.
    pub message_memory: Memory,
    /// The data that this gateway buffers as the standby of other gateways.
    pub standby_buffers: StandbyBuffers,
    /// The keys that all gateways of a cluster share. It always has a current [`Purpose::HdfsToken`] key.
    pub keys: KeyRing,
    /// Protects the connections between gateways, if the cluster uses certificates.
    pub tls: Option<Tls>,
    /// Verifies Kerberos tickets, if `fs.kerberos.keytab` is set.
    pub kerberos: Option<Acceptor>,
    /// Limits the requests and the bandwidth of each user and bucket.
    pub limiter: Limiter,
    /// Limits wrong passwords of delegation tokens, over HDFS and WebHDFS together.
    pub login_throttle: LoginThrottle,
    /// The counters of Hadoop RPC calls.
    pub rpc_requests: Requests,
    /// The counters of WebHDFS requests.
    pub web_requests: Requests,
    /// The block pool ID, which identifies the cluster to HDFS clients.
    pub block_pool_id: String,
    /// The gateways that are reported to clients as DataNodes.
    pub topology: Topology,
    /// The phases of the gateway's shutdown.
    pub drain: Drain,
    /// The running HDFS block transfers.
    pub transfers: Transfers,
    /// The running block writes.
    pub streams: Streams,
    /// The open files by lease. Each entry includes the bucket, because leases can be guessed: used with another
    /// bucket, a lease must appear to have ended.
    pub open_files: FifoCache<u64, (BucketAddress, OpenFile)>,
    /// Lets the threads of a client that writes many small files share their commits.
    pub group_commit: GroupCommit,
    /// Leases whose file was closed together with its last block. The client calls `complete` for them later.
    pub closed_leases: FifoCache<u64, ()>,
    /// The writers that have lost their lease or exceeded a quota, by lease.
    pub stopped_writers: FifoCache<u64, StoppedWriter>,
    /// Cached block locations, so that the reads of an open stream need no OM call.
    location_cache: FifoCache<FileKey, Arc<KeyFound>>,
    /// Files that clients are reading sequentially.
    pub downloads: FifoCache<FileKey, Weak<Download>>,
    /// The time at which each delegation token of an older block token was last found valid.
    checked_tokens: FifoCache<Bytes, u64>,
    /// Files that WebHDFS clients are about to create.
    pub pending_creates: PendingCreates,
    /// The paths of files whose status was returned recently, by inode ID.
    pub inodes: InodeCache,
    /// Recent renames, which let open streams follow their files.
    pub renames: RenameLog,
    /// The responses of calls that must run at most once. A client that loses its connection retries such a call,
    /// possibly while the first attempt is still running.
    pub retry_cache: FifoCache<RetryCacheKey, Arc<OnceCell<Bytes>>>,
    /// Whether an admin has put this gateway into safe mode (`hdfs dfsadmin -safemode enter`).
    pub safe_mode: AtomicBool,
    /// Held while a large snapshot diff is in memory.
    pub large_diff: Arc<tokio::sync::Mutex<()>>,
    next_request_id: AtomicU64,
    root_created: OnceCell<()>,
}

impl Gateway {
    pub fn new(
        fs: FileSystem,
        env: Env,
        config: Config,
        credentials: &Credentials,
        kerberos: Option<Acceptor>,
        topology: Topology,
    ) -> Arc<Self> {
        Arc::new(Self {
            login_throttle: LoginThrottle::new("fs", env.clock.clone()),
            limiter: Limiter::new(&config.limits, env.clock.clone()),
            rpc_requests: Requests::new("hdfs"),
            web_requests: Requests::new("webhdfs"),
            fs,
            env,
            memory: Memory::new(
                config.memory_max,
                config.request_timeout.duration(),
                metrics::counter!("ozone_fs_memory_waits_total"),
            ),
            message_memory: Memory::new(
                ByteSize(config.memory_max.get() / 2),
                config.request_timeout.duration(),
                metrics::counter!("ozone_fs_message_memory_waits_total"),
            ),
            standby_buffers: StandbyBuffers::new(config.standby_memory_max),
            topology,
            drain: Drain::default(),
            transfers: Transfers::default(),
            streams: Streams::default(),
            group_commit: GroupCommit::new(config.group_commit_delay.duration()),
            config,
            keys: credentials.keys().clone(),
            tls: credentials.tls().cloned(),
            kerberos,
            block_pool_id: format!("BP-{}", credentials.cluster),
            open_files: FifoCache::new(FILES_MAX),
            closed_leases: FifoCache::new(FILES_MAX),
            stopped_writers: FifoCache::new(FILES_MAX),
            location_cache: FifoCache::new(LOCATION_CACHE_MAX),
            downloads: FifoCache::new(FILES_MAX),
            checked_tokens: FifoCache::new(FILES_MAX),
            pending_creates: PendingCreates::new(),
            inodes: InodeCache::new(),
            renames: RenameLog::default(),
            retry_cache: FifoCache::new(RETRY_CACHE_MAX),
            safe_mode: AtomicBool::new(false),
            large_diff: Arc::default(),
            next_request_id: AtomicU64::new(0),
            root_created: OnceCell::new(),
        })
    }

    /// Returns the cached block locations of a file.
    pub fn cached_locations(&self, key: &FileKey) -> Option<Arc<KeyFound>> {
        self.location_cache.get(key)
    }

    /// Drops the cached block locations of a file.
    pub fn forget_locations(&self, key: &FileKey) {
        self.location_cache.remove(key);
    }

    /// Caches the block locations of a file, unless the file has too many blocks.
    pub fn cache_locations(&self, key: FileKey, found: Arc<KeyFound>) {
        if found.blocks.len().max(found.segments.len()) <= CACHED_BLOCKS_MAX {
            self.location_cache.put(key, found);
        }
    }

    /// Returns the current path of the file or directory that has an inode ID, or `None` if there is none.
    pub async fn find_inode(&self, ctx: &CallContext, id: u64) -> Result<Option<ResolvedPath>, Error> {
        if let Some(location) = self.fs.find_inode(ctx, id).await? {
            return Ok(Some(location));
        }
        let Some(cached) = self.inodes.find(id) else { return Ok(None) };
        Ok(self.fs.try_inode(ctx, &cached).await?.filter(|inode| inode.id == id).map(|_| cached))
    }

    /// Records that a file or directory was renamed.
    pub fn record_rename(&self, from: &ResolvedPath, to: &ResolvedPath) {
        self.inodes.record_rename(from, to);
        self.renames.add(from, to, self.env.clock.now_ms());
    }

    /// Resumes the open file that `client` started to write through another gateway. From then on, the OM rejects syncs
    /// from epochs before `epoch`.
    pub async fn resume(&self, claims: &BlockClaims, client: &str, epoch: u64) -> Result<OpenFile, Error> {
        let request = ResumeFile { bucket: Some(claims.address()), lease: claims.lease, holder: client.into(), epoch };
        let opened = self.fs.client().resume_file(&self.block_context(claims), request).await?;
        Ok(OpenFile::new(&opened.info.unwrap_or_default().into(), opened.space_left))
    }

    /// Creates the context for one call on behalf of `user`.
    pub fn context(&self, user: &str) -> CallContext {
        let id = format!("fs-{:x}", self.next_request_id.fetch_add(1, Ordering::Relaxed));
        CallContext::new(id, Some(user.into()), self.config.request_timeout.duration())
    }

    /// Creates the context for one call on behalf of the client to which a block token was issued.
    pub fn block_context(&self, claims: &BlockClaims) -> CallContext {
        let mut ctx = self.context(&claims.user).with_protocol(Protocol::Hdfs, claims.is_secure_transport);
        if let Ok(address) = claims.client_address.parse() {
            ctx = ctx.with_origin(address, "");
        }
        if !claims.access_key.is_empty() {
            ctx = ctx.with_access_key(&claims.access_key);
        }
        if claims.real_user.is_empty() { ctx } else { ctx.with_real_user(&claims.real_user) }
    }

    /// Fails if the delegation token with which a block token was requested has ended.
    pub async fn require_delegation_token(&self, claims: &BlockClaims) -> Result<(), Error> {
        let (identifier, now_ms) = (&claims.delegation_token, self.env.clock.now_ms());
        let is_recent = |checked_ms: u64| Duration::from_millis(now_ms.abs_diff(checked_ms)) <= RECHECK_INTERVAL;
        if identifier.is_empty()
            || is_recent(claims.issued_ms())
            || self.checked_tokens.get(identifier).is_some_and(is_recent)
        {
            return Ok(());
        }
        let (ctx, request) = (self.context(""), LookupToken { identifier: identifier.clone() });
        // Boxed, because this rare case would otherwise enlarge the future of each read.
        Box::pin(self.fs.client().lookup_token(&ctx, request)).await?;
        self.checked_tokens.put(identifier.clone(), now_ms);
        Ok(())
    }

    /// Issues a block token under the current key.
    pub fn sign_block_token(&self, claims: &BlockClaims) -> Token {
        let key = self.keys.current(Purpose::HdfsToken).expect("startup found a key, and an update cannot remove all");
        claims.sign(&key)
    }

    /// Fails if this gateway is in safe mode.
    pub fn check_writable(&self, operation: &str, path: &str) -> HdfsResult<()> {
        match self.safe_mode.load(Ordering::Relaxed) {
            false => Ok(()),
            true => {
                let text = format!("Cannot {operation} {path}. Name node is in safe mode: it was turned on manually");
                Err(HdfsError::new(Exception::SafeMode, text))
            }
        }
    }

    /// Creates the `fs.root` bucket if it does not exist, owned by an admin. The bucket is created on first use
    /// so that a cluster without filesystem clients does not have it.
    pub async fn ensure_root(&self, ctx: &CallContext) -> HdfsResult<()> {
        if self.root_created.initialized() {
            return Ok(());
        }
        let create = async || {
            let Root::Bucket(bucket) = self.config.root()? else { return Ok(()) };
            // A caller who may not see the root cannot tell whether it exists.
            match self.fs.try_status(ctx, &ResolvedPath::In(bucket.clone(), Bytes::new())).await {
                Ok(Some(_)) => return Ok(()),
                Err(error) if error.code != ErrorCode::PermissionDenied => return Err(error),
                _ => {}
            }
            let request = CreateBucket {
                address: Some(bucket),
                layout: "FILE_SYSTEM_OPTIMIZED".into(),
                create_volume: true,
                root_mode: Some(self.config.root_mode()?),
                ..CreateBucket::default()
            };
            match self.fs.client().create_bucket(ctx, request).await {
                Err(error) if error.code != ErrorCode::BucketAlreadyExists => Err(error),
                _ => Ok(()),
            }
        };
        // Boxed, because this rare case would otherwise enlarge the future of every call.
        match Box::pin(self.root_created.get_or_try_init(create)).await {
            Ok(()) => Ok(()),
            Err(error) => Err(error.context(format_args!("fs.root `{}`", self.config.root)).into()),
        }
    }
}
