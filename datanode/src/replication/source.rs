//! Lists and reads the blocks of a container on another datanode.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ozone_common::checksum::first_mismatch;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::token::Operations;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::datanode::v1::{ListBlocks, ReadBlock, ReportCorrupt, Request, request, response};
use ozone_rpc::data::{Connection, ConnectionClass, ResponseStream, Target};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::{Replicator, TOKEN_TTL_MS};
use crate::store::{BlockPage, LocalRange, StoredBlock};

/// Number of blocks requested per page of a listing. The source returns fewer if they do not fit into a response.
pub(super) const PAGE_SIZE: u32 = 4096;
/// The timeout for connecting to another datanode, and for a listing for which a client waits.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A read fails if its next chunk does not arrive within this time. A busy source may serve many other reads first.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(300);

/// A container's replica on another datanode.
#[derive(Clone)]
pub(super) struct Source<'a> {
    pub replicator: &'a Replicator,
    pub container: ContainerId,
    pub target: Target,
    /// Whether reads are subject to the replication bandwidth limit. Reads for a waiting client are not.
    pub background: bool,
    /// A permit for each byte that [`super::incoming::IncomingBlock`] may have requested.
    pub in_flight: Arc<Semaphore>,
}

impl Source<'_> {
    async fn connection(&self) -> Result<Arc<Connection>> {
        // A client must not wait behind throttled reads, which hold their connection's credit and read permits.
        let class = if self.background { ConnectionClass::Bulk } else { ConnectionClass::Small };
        self.replicator.client.connection(&self.target, class, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Lists one page of blocks, starting at local ID `first`.
    pub async fn list(&self, first: u32) -> Result<BlockPage> {
        let token = Some(self.replicator.token(Operations::READ, self.container, 0));
        let list = ListBlocks { container: self.container.get(), first, limit: PAGE_SIZE, token, allow_open: false };
        let request = Request { request_id: "copy".into(), op: Some(request::Op::ListBlocks(list)) };
        let connection = self.connection().await?;
        // The listing waits behind the blocks of other tasks.
        let timeout = if self.background { CHUNK_TIMEOUT } else { REQUEST_TIMEOUT };
        let call = connection.call(&request, Bytes::new(), Instant::now() + timeout);
        let (reply, _) = self.replicator.client.unless_down(&connection, call).await?;
        let Some(response::Op::BlockList(list)) = reply.op else {
            return Err(Error::internal("unexpected response to ListBlocks"));
        };
        let block = |stored: ozone_proto::datanode::v1::StoredBlock| {
            let block = self.container.block(stored.local);
            let block = block.ok_or_else(|| Error::invalid(format!("invalid local block ID {}", stored.local)))?;
            Ok(StoredBlock { block, epoch: stored.epoch, length: stored.length, crc32c: stored.crc32c })
        };
        Ok(BlockPage {
            blocks: list.blocks.into_iter().map(block).collect::<Result<_>>()?,
            deleted: list.deleted.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect(),
            next: (list.next != 0).then_some(list.next),
            may_have_lost_blocks: list.damaged,
        })
    }

    async fn for_each_page(&self, mut visit: impl FnMut(BlockPage)) -> Result<()> {
        let mut next = Some(0);
        while let Some(first) = next {
            let page = self.list(first).await?;
            next = page.next;
            visit(page);
        }
        Ok(())
    }

    /// Lists all blocks and deleted ranges as a single page.
    pub async fn list_all(&self) -> Result<BlockPage> {
        let mut all = BlockPage::default();
        self.for_each_page(|page| {
            all.blocks.extend(page.blocks);
            all.deleted.extend(page.deleted);
            all.may_have_lost_blocks |= page.may_have_lost_blocks;
        })
        .await?;
        Ok(all)
    }

    /// Returns all deleted ranges of the source replica.
    pub async fn deleted_ranges(&self) -> Result<Vec<LocalRange>> {
        let mut deleted = Vec::new();
        self.for_each_page(|page| deleted.extend(page.deleted)).await?;
        Ok(deleted)
    }

    /// Starts to read a range of a block. The range should be short, because a read cannot be paused or cancelled.
    pub async fn start_read(&self, stored: &StoredBlock, offset: u32, length: u32) -> Result<ChunkStream<'_>> {
        let connection = self.connection().await?;
        if self.background {
            self.replicator.limiter.acquire(length as usize).await;
        }
        let read = ReadBlock {
            block: stored.block.get(),
            epoch: stored.epoch,
            block_length: stored.length.into(),
            offset: offset.into(),
            length: length.into(),
            token: Some(self.replicator.token(Operations::READ, self.container, 0)),
            shard: 0,
            decode: false,
            background: self.background,
            keeps_cached: false,
        };
        let request = Request { request_id: "copy".into(), op: Some(request::Op::ReadBlock(read)) };
        let bytes = length as usize + 2 * BYTES_PER_CHECKSUM;
        // The read waits for the connection's credit for as long as earlier reads make progress.
        let token_expiry = Instant::now() + Duration::from_millis(TOKEN_TTL_MS);
        let stream = connection.stream(&request, Bytes::new(), bytes, token_expiry).await?;
        Ok(ChunkStream { source: self, block: stored.block, connection, stream })
    }

    /// Reads a range of a block into memory.
    pub async fn read(&self, stored: &StoredBlock, offset: u32, length: u32) -> Result<Bytes> {
        let range = u64::from(offset)..u64::from(offset) + u64::from(length);
        let mut chunks = self.start_read(stored, offset, length).await?;
        let mut read = BytesMut::new();
        let mut end = range.start;
        while end < range.end {
            let chunk = chunks.next().await?;
            end = chunk.offset + chunk.data.len() as u64;
            let from = range.start.saturating_sub(chunk.offset).min(chunk.data.len() as u64) as usize;
            let to = range.end.saturating_sub(chunk.offset).min(chunk.data.len() as u64) as usize;
            if read.is_empty() && to - from == length as usize {
                return Ok(chunk.data.slice(from..to));
            }
            read.extend_from_slice(&chunk.data[from..to]);
        }
        if read.len() != length as usize {
            let text = format!("block {}: {} returned {} of {length} bytes", stored.block, self.target, read.len());
            return Err(Error::internal(text));
        }
        Ok(read.freeze())
    }
}

/// Checks that every block that a source listed but could not return has been deleted since.
///
/// # Errors
/// `BlockNotFound` if a block has no tombstone: the source replica is being removed, or has lost the block.
pub(super) fn check_missing_were_deleted(
    container: ContainerId,
    missing: &[u32],
    deleted: &[LocalRange],
) -> Result<()> {
    match missing.iter().find(|local| !deleted.iter().any(|range| range.contains(**local))) {
        None => Ok(()),
        Some(local) => {
            let text = format!("block {local} of container {container} was listed but not found on the source");
            Err(Error::new(ErrorCode::BlockNotFound, text))
        }
    }
}

/// The chunks that a read from a source returns.
pub(super) struct ChunkStream<'a> {
    source: &'a Source<'a>,
    block: BlockId,
    connection: Arc<Connection>,
    stream: ResponseStream,
}

/// A part of a block that consists of whole checksum windows.
pub(super) struct Chunk {
    pub offset: u64,
    pub crcs: Vec<u32>,
    pub data: Bytes,
}

impl Chunk {
    /// Returns the offset in the block at which the chunk ends.
    pub fn end(&self) -> u32 {
        (self.offset + self.data.len() as u64) as u32
    }
}

impl ChunkStream<'_> {
    /// Receives and verifies the next chunk. Reports a corrupt chunk to the source, which then verifies its replica.
    pub async fn next(&mut self) -> Result<Chunk> {
        let source = self.source;
        let block = self.block;
        let next = source.replicator.client.unless_down(&self.connection, self.stream.next());
        let next = timeout(CHUNK_TIMEOUT, next).await;
        let Some((reply, data)) = next.unwrap_or_else(|_| Err(self.stream.time_out()))? else {
            return Err(Error::internal(format!(
                "block {block}: {} returned fewer bytes than requested",
                source.target
            )));
        };
        let Some(response::Op::ReadData(read)) = reply.op else {
            return Err(Error::internal("unexpected response to ReadBlock"));
        };
        if first_mismatch(&data, &read.crcs).is_some() {
            let token = Some(source.replicator.token(Operations::READ, source.container, 0));
            let report = ReportCorrupt { block: block.get(), offset: read.offset, token };
            let op = Some(request::Op::ReportCorrupt(report));
            self.connection.notify(&Request { request_id: "copy".into(), op });
            let text = format!("block {block}: checksum mismatch in the data from {}", source.target);
            return Err(Error::new(ErrorCode::Corrupt, text));
        }
        if source.background {
            source.replicator.limiter.record_transferred(data.len());
        }
        Ok(Chunk { offset: read.offset, crcs: read.crcs, data })
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;
    use ozone_common::env::Env;
    use ozone_common::id::ClusterId;
    use ozone_common::peer::ClusterSecret;
    use ozone_proto::common::v1::NodeAddress;
    use ozone_rpc::Credentials;
    use tokio::net::TcpListener;

    use super::*;
    use crate::config::Config;
    use crate::disks::Disks;
    use crate::identity::Identity;
    use crate::store::{Options, Owner};
    use crate::throttle::BandwidthLimiter;

    #[tokio::test]
    async fn a_read_for_a_client_does_not_use_the_connection_of_replication() {
        let (dir, env, cluster) = (tempfile::tempdir().unwrap(), Env::system(), ClusterId::from_bytes([7; 16]));
        let config = Config { data: dir.path().into(), reserved: ByteSize::mib(1), ..Config::default() };
        let identity = Identity::load_or_create(&env, &config.data, &[], cluster).unwrap();
        let owner = Owner { cluster, datanode: identity.datanode };
        let disks = Disks::open(&config, identity, owner, Options::default(), &env).unwrap();
        let credentials = Credentials::from(ClusterSecret::new(cluster, [1; 32]));
        let replicator = Replicator::new(&disks, &credentials, owner.datanode, env, BandwidthLimiter::new(1));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let data_port = listener.local_addr().unwrap().port().into();
        let address = NodeAddress { datanode: vec![1; 16].into(), host: "127.0.0.1".into(), data_port };
        let for_repair = replicator.source(ContainerId::new(1).unwrap(), &address).unwrap();
        let for_client = Source { background: false, ..for_repair.clone() };
        let accept_two = async { (listener.accept().await.unwrap(), listener.accept().await.unwrap()) };
        tokio::select! {
            biased;
            _ = accept_two => {}
            _ = futures::future::join(for_repair.list(0), for_client.list(0)) => panic!("both used one connection"),
        }
    }
}
