//! A test cluster of fakes, and the invariants that every write to it must satisfy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ozone_client::{CallContext, Client, Config, Identity, Tuning, Written};
use ozone_common::checksum::crc32c;
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::scheme::Scheme;
use ozone_ec::{Layout, Trailer};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{BucketAddress, BucketInfo};
use ozone_rpc::session::{SessionConfig, service};
use ozone_rpc::{channel, listener};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::clock::HANG_TIMEOUT;
use crate::fake_datanode::FakeDatanode;
use crate::fake_om::FakeOm;

pub struct Cluster {
    pub nodes: Vec<Arc<FakeDatanode>>,
    pub om: Arc<FakeOm>,
    pub client: Client,
    /// The replication with which [`Cluster::write`] writes.
    pub replication: &'static str,
    _shutdown: tokio_util::sync::DropGuard,
}

/// A timeout that no test reaches. An operation that waits for it fails the test after [`HANG_TIMEOUT`].
pub const NEVER: TimeSpan = TimeSpan::hours(1);
/// The lag after which a writer with [`lag_tuning`] has dropped a replica.
pub const LAG_MAX: TimeSpan = TimeSpan::secs(2);

/// Returns settings with small blocks, under which no datanode times out.
pub fn tuning() -> Tuning {
    Tuning {
        block_size: ByteSize::kib(2048),
        chunk_size: ByteSize::kib(256),
        read_size: ByteSize::kib(512),
        ..tuning_without_timeouts()
    }
}

/// Returns settings with the default sizes, under which no datanode times out.
pub fn tuning_without_timeouts() -> Tuning {
    Tuning { late_replica: NEVER, late_finish: NEVER, step_timeout: NEVER, connect_timeout: NEVER, ..Tuning::default() }
}

/// Returns settings for tests in which a writer must notice a slow or hung datanode. The soak limits the latency of
/// these tests and runs them alone, so it allows less lag.
pub fn lag_tuning() -> Tuning {
    let lag = if std::env::var_os("OZONE_TEST_LONG").is_some() { TimeSpan::millis(300) } else { LAG_MAX };
    Tuning { late_replica: lag, late_finish: lag, ..tuning() }
}

impl Cluster {
    pub async fn start(nodes: u8, tuning: Tuning) -> Self {
        Self::with_cache(nodes, tuning, ByteSize(0)).await
    }

    pub async fn with_cache(nodes: u8, tuning: Tuning, cache_max: ByteSize) -> Self {
        let secret = ClusterSecret::new(ClusterId::from_bytes([1; 16]), [7; 32]);
        let nodes: Vec<_> = (1..=nodes)
            .map(|number| {
                // A Tokio runtime cannot be started from within another, so use a separate thread.
                std::thread::spawn(move || FakeDatanode::start(number, ClusterId::from_bytes([1; 16]))).join().unwrap()
            })
            .collect();
        let om = FakeOm::new(nodes.iter().map(|node| node.address.clone()).collect());
        let shutdown = CancellationToken::new();
        let config =
            SessionConfig::new("om.Sessions", PeerRole::Om, secret.clone().into(), Env::system(), shutdown.clone());
        let socket = listener::bind("127.0.0.1:0", false).await.unwrap();
        let address = listener::local_address(&socket).unwrap().to_string();
        let router = channel::server().add_service(service(config, om.clone()));
        tokio::spawn(listener::serve(socket, router, shutdown.clone()));
        let config = Config { tuning, cache_max, ..Config::new(vec![address], Identity::Gateway(secret)) };
        let client = Client::connect(config, Env::system()).unwrap();
        Self { nodes, om, client, replication: "RATIS/THREE", _shutdown: shutdown.drop_guard() }
    }

    /// Writes `data` in calls of `write_size` bytes, checks the result, and stores it as the fake OM's only key.
    pub async fn write(&self, data: &[u8], write_size: usize) -> Result<Written, ozone_common::Error> {
        let bucket = BucketInfo { replication: self.replication.to_owned(), ..bucket(0) };
        let mut writer = self.client.writer(&ctx(NEVER.as_millis()), &bucket, None)?;
        let writing = async move {
            for chunk in data.chunks(write_size.max(1)) {
                writer.write(Bytes::copy_from_slice(chunk)).await?;
            }
            writer.finish().await
        };
        let written = timeout(HANG_TIMEOUT, writing).await.expect("the write hung")?;
        self.check(data, &written);
        let mut state = self.om.state.lock();
        state.blocks = written.blocks.clone();
        state.inline = written.inline.clone();
        Ok(written)
    }

    /// Asserts that each block has enough member datanodes, and that each of them stores the block's data and epoch.
    pub fn check(&self, data: &[u8], written: &Written) {
        assert_eq!(written.length, data.len() as u64);
        let mut offset = 0;
        if let Some(inline) = &written.inline {
            assert_eq!(inline, data);
            assert!(written.blocks.is_empty());
            return assert_eq!(written.crc32c, crc32c(data));
        }
        for block in &written.blocks {
            let bytes = &data[offset..offset + block.length as usize];
            offset += bytes.len();
            assert_eq!(block.crc32c, crc32c(bytes), "block {:#x}", block.id);
            // A block keeps its older epoch if the survivors had finished it before another replica was dropped.
            assert!(block.epoch <= self.om.epoch(block.id), "block {:#x}", block.id);
            if let Some(scheme) = self.om.replication(block.id).scheme() {
                self.check_shards(bytes, block, scheme);
                continue;
            }
            let members = self.om.members(block.id);
            assert!(members.len() >= 2, "the block has fewer than min_replicas members");
            for node in self.nodes.iter().filter(|node| members.contains(&node.address.datanode)) {
                let stored =
                    node.stored_block(block.id).unwrap_or_else(|| panic!("{:#x} is not on {}", block.id, node.id));
                assert!(stored.sealed && stored.bytes == bytes, "{:#x} on {}", block.id, node.id);
                assert_eq!(stored.epoch, block.epoch);
            }
            let container = block.id >> ozone_common::id::LOCAL_BITS;
            assert!(written.grants.contains(&container), "the fake OM uses the container id as the grant id");
            assert!(crate::fake_om::local(block.id) >= 1);
        }
        assert_eq!(offset, data.len());
        if !data.is_empty() {
            assert_eq!(written.crc32c, crc32c(data));
        }
    }

    /// Asserts that each member datanode stores the shard for its position, and that all shards have the same trailer.
    fn check_shards(&self, bytes: &[u8], block: &Block, scheme: Scheme) {
        let layout = Layout::new(scheme, block.length);
        let shards = self.om.members(block.id).into_iter().map(|member| {
            let node = self.nodes.iter().find(|node| node.address.datanode == member).unwrap();
            let stored = node.stored_block(block.id).unwrap_or_else(|| panic!("{:#x} is not on {}", block.id, node.id));
            assert!(stored.sealed && stored.epoch == block.epoch);
            stored.bytes
        });
        let shards: Vec<Vec<u8>> = shards.collect();
        assert_eq!(shards.len(), scheme.code().shards());
        let mut crcs = Vec::new();
        for (index, shard) in shards.iter().enumerate() {
            assert_eq!(shard.len() as u64, layout.stored_length(index), "shard {index}");
            crcs.push(crc32c(&shard[..layout.shard_length(index) as usize]));
        }
        for (index, shard) in shards.iter().enumerate() {
            let trailer = Trailer::decode(&shard[layout.shard_length(index) as usize..]);
            assert_eq!(trailer, Some(Trailer { layout, crcs: crcs.clone() }));
        }
        let mut offset = 0;
        while offset < block.length {
            let cell = layout.cell(offset);
            let stored = &shards[cell.shard][cell.offset as usize..][..cell.length as usize];
            assert!(stored == &bytes[offset as usize..][..stored.len()], "shard {} at {}", cell.shard, cell.offset);
            offset += cell.length;
        }
    }

    /// Waits until every unfinished block is abandoned on the live datanodes. An open block would prevent its container
    /// from closing.
    pub async fn assert_no_open_blocks(&self) {
        let is_left_open = |node: &Arc<FakeDatanode>| {
            let state = node.state.lock();
            let open = state.blocks.iter().any(|(block, stored)| !stored.sealed && !state.abandoned.contains(block));
            open && node.is_alive()
        };
        wait_until("all unfinished blocks are abandoned", || !self.nodes.iter().any(is_left_open)).await;
    }

    pub async fn read(&self, range: std::ops::Range<u64>) -> Result<Vec<u8>, ozone_common::Error> {
        // For odd offsets, look up only the requested range, as a gateway does.
        let found = match range.start % 2 {
            0 => self.om.lookup(),
            _ => self.om.lookup_range(range.start, range.end - range.start),
        };
        let mut reader = self.client.reader(&ctx(NEVER.as_millis()), &BucketAddress::default(), &found, range)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = timeout(HANG_TIMEOUT, reader.next()).await.expect("the read hung")? {
            assert!(!chunk.is_empty());
            bytes.extend_from_slice(&chunk);
        }
        assert_eq!(reader.remaining(), 0);
        Ok(bytes)
    }
}

pub fn ctx(ms: u64) -> CallContext {
    CallContext::new("test", None, Duration::from_millis(ms))
}

pub fn bucket(inline_max: u32) -> BucketInfo {
    BucketInfo { replication: "RATIS/THREE".to_owned(), inline_max, ..BucketInfo::default() }
}

/// Returns deterministic test data that varies with the offset.
pub fn pattern(length: usize) -> Vec<u8> {
    let words = (1..=length.div_ceil(8) as u64).map(|i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    let mut bytes = Vec::from_iter(words).into_flattened();
    bytes.truncate(length);
    bytes
}

/// Polls `condition` in real time, so that the wait also works while the clock is frozen.
pub async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + HANG_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{description}");
        tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(2))).await.unwrap();
    }
}
