//! The state that all connections share. This module imports no protocol module.

mod fifo_cache;
pub(crate) mod inodes;
mod pending_creates;
mod renames;
pub(crate) mod standby_buffers;
pub(crate) mod topology;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use ozone_client::CallContext;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::{Place, Root};
use ozone_client::fs::status::FileStatus;
use ozone_client::memory::Memory;
use ozone_client::proto::om::v1::{BucketAddress, KeyFound, ResumeFile};
use ozone_client::read::ReadLease;
use ozone_common::Error;
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::replication::Replication;
use ring::hmac;
use tokio::sync::OnceCell;

use self::fifo_cache::FifoCache;
use self::inodes::Inodes;
use self::pending_creates::Announced;
use self::renames::Renames;
use self::standby_buffers::Holdings;
use self::topology::Topology;
use crate::config::Config;
use crate::error::{Answer, Exception, Fault};
use crate::ticket::Ticket;

/// What a stream of bytes takes at most, in either direction: what `ozone_client` keeps on its way, with the usual tuning.
pub(crate) const STREAM: u64 = 8 << 20;
/// A block's size is a multiple of this, from this on, as HDFS's clients need it for their checksums.
pub(crate) const BLOCK_UNIT: u64 = 512;
/// LIMIT: open files, closed ones, located ones and answers remembered. What is forgotten is asked for again.
const FILES_MAX: usize = 16_384;
const LOCATED_MAX: usize = 4_096;
/// LIMIT: blocks of a located file that is remembered.
const LOCATED_BLOCKS_MAX: usize = 256;
const ANSWERS_MAX: usize = 131_072;

/// A file that somebody writes to through this gateway.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenFile {
    /// Bytes that it has.
    pub length: u64,
    /// Bytes of its blocks.
    pub block_size: u64,
    /// How they are kept.
    pub kept: Option<Replication>,
}

impl From<&FileStatus> for OpenFile {
    fn from(status: &FileStatus) -> Self {
        Self { length: status.length, block_size: status.block_size, kept: status.kept }
    }
}

/// The rest of a file that clients read block after block, each with a request of its own.
pub(crate) struct Download {
    pub found: Arc<KeyFound>,
    pub lease: Arc<ReadLease>,
    pub range: Range<u64>,
}

/// Whether a writer's name is that of Hadoop's own client.
pub(crate) fn is_hadoops(client: &str) -> bool {
    client.starts_with("DFSClient_")
}

/// A file's bytes as a user found them, who may read them: user, bucket, path and content name them.
pub(crate) type Named = (String, String, String, Bytes, u64);
/// A call: its user, the client's id, and its number.
pub(crate) type CallName = (Arc<str>, Bytes, i32);

/// The gateway's state, but for its listeners.
pub(crate) struct Gateway {
    pub fs: FileSystem,
    pub env: Env,
    pub config: Config,
    /// The bound on bytes under way.
    pub memory: Memory,
    /// The bound on large requests of RPC, and large answers of it and of WebHDFS. ORDER: who has some may wait for `memory`, never the reverse.
    pub messages: Memory,
    /// What it holds as the standby of others.
    pub holdings: Holdings,
    /// With which block tokens are sealed, the same on every gateway of the cluster.
    pub key: hmac::Key,
    /// The cluster's name to clients of HDFS.
    pub pool: String,
    /// Where bytes are brought and fetched.
    pub topology: Topology,
    /// By lease, each with its bucket. Leases can be guessed, and in another bucket one looks as if it had ended.
    pub open: FifoCache<u64, (BucketAddress, OpenFile)>,
    /// Leases that ended with their file's last block: the client says later that it is done.
    pub closed: FifoCache<u64, ()>,
    /// Leases that their writers are known to have lost.
    pub lost: FifoCache<u64, ()>,
    /// Where files' bytes are, so that reads of an open stream need not ask.
    located: FifoCache<Named, Arc<KeyFound>>,
    /// Files that are being read block after block.
    pub downloads: FifoCache<Named, Weak<Download>>,
    /// Files that clients of WebHDFS are about to create.
    pub announced: Announced,
    /// Files that were described lately.
    pub inodes: Inodes,
    /// Where files went that streams may have open.
    pub renames: Renames,
    /// To calls that must not be made twice: a client that lost its connection repeats them, maybe before the first came to its end.
    pub answers: FifoCache<CallName, Arc<OnceCell<Bytes>>>,
    /// Nothing is changed through this gateway: somebody said so (`hdfs dfsadmin -safemode enter`).
    pub is_read_only: AtomicBool,
    calls: AtomicU64,
    root: OnceCell<()>,
}

impl Gateway {
    pub fn new(
        fs: FileSystem,
        env: Env,
        config: Config,
        key: [u8; 32],
        cluster: ClusterId,
        data_port: u16,
    ) -> Arc<Self> {
        Arc::new(Self {
            fs,
            env,
            memory: Memory::new(
                config.memory_max,
                config.request_timeout.duration(),
                metrics::counter!("ozone_fs_memory_waits_total"),
            ),
            messages: Memory::new(
                ByteSize(config.memory_max.get() / 2),
                config.request_timeout.duration(),
                metrics::counter!("ozone_fs_message_memory_waits_total"),
            ),
            holdings: Holdings::new(config.standby_memory_max),
            topology: Topology::new(data_port, &config.peer_gateways),
            config,
            key: hmac::Key::new(hmac::HMAC_SHA256, &key),
            pool: format!("BP-{cluster}"),
            open: FifoCache::new(FILES_MAX),
            closed: FifoCache::new(FILES_MAX),
            lost: FifoCache::new(FILES_MAX),
            located: FifoCache::new(LOCATED_MAX),
            downloads: FifoCache::new(FILES_MAX),
            announced: Announced::new(),
            inodes: Inodes::new(),
            renames: Renames::default(),
            answers: FifoCache::new(ANSWERS_MAX),
            is_read_only: AtomicBool::new(false),
            calls: AtomicU64::new(0),
            root: OnceCell::new(),
        })
    }

    /// Where a file's bytes are, as the user was told lately.
    pub fn located(&self, name: &Named) -> Option<Arc<KeyFound>> {
        self.located.get(name)
    }

    /// Remembers that, unless it is much.
    pub fn remember(&self, name: Named, found: Arc<KeyFound>) {
        if found.blocks.len() <= LOCATED_BLOCKS_MAX {
            self.located.put(name, found);
        }
    }

    /// A file or directory got another path.
    pub fn renamed(&self, from: &Place, to: &Place) {
        self.inodes.renamed(from, to);
        self.renames.add(from, to, self.env.clock.now_ms());
    }

    /// The file of a ticket, which `client` began through another gateway. Syncs of epochs before `epoch` add nothing to it any more.
    pub async fn resume(&self, ticket: &Ticket, client: &str, epoch: u64) -> Result<OpenFile, Error> {
        let request = ResumeFile { bucket: Some(ticket.address()), lease: ticket.lease, holder: client.into(), epoch };
        let opened = self.fs.client().resume_file(&self.context(&ticket.user), request).await?;
        Ok((&FileStatus::from(opened.info.unwrap_or_default())).into())
    }

    /// For one call of a user.
    pub fn context(&self, user: &str) -> CallContext {
        let id = format!("fs-{:x}", self.calls.fetch_add(1, Ordering::Relaxed));
        CallContext::new(id, Some(user.into()), self.config.request_timeout.duration())
    }

    /// Refuses changes while the gateway is to make none.
    pub fn check_writable(&self, what: &str, path: &str) -> Answer<()> {
        match self.is_read_only.load(Ordering::Relaxed) {
            false => Ok(()),
            true => {
                let text = format!("Cannot {what} {path}. Name node is in safe mode: it was turned on manually");
                Err(Fault::new(Exception::SafeMode, text))
            }
        }
    }

    /// Makes the bucket that `/` is where it is absent, for the first user who comes: whoever has no use for a filesystem does not find one among their buckets.
    pub async fn make_root(&self, ctx: &CallContext) -> Answer<()> {
        let make = async || {
            let Root::Bucket(bucket) = self.config.root()? else { return Ok(()) };
            let place = Place::In(bucket, Bytes::new());
            match self.fs.look(ctx, &place).await? {
                Some(_) => Ok(()),
                None => self.fs.make_directory(ctx, &place, 0o755, false).await,
            }
        };
        match self.root.get_or_try_init(make).await {
            Ok(()) => Ok(()),
            Err(error) => Err(error.context(format_args!("fs.root `{}`", self.config.root)).into()),
        }
    }
}
