//! Builds the block locations that HDFS clients see. An HDFS block is a byte range of a file, of the size that the
//! writer requested, and its locations are gateways (`state/topology.rs`).

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use ozone_client::CallContext;
use ozone_client::fs::Inode;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::common::v1::LocatedBlock as StoredBlock;
use ozone_client::proto::om::v1::KeyFound;
use ozone_common::Error;
use ozone_common::scheme::Scheme;

use super::Call;
use crate::block_token::{BlockClaims, TOKEN_TTL_MS};
use crate::data::unsynced::{Need, settle};
use crate::hadoop::{DatanodeInfo, ExtendedBlock, LocatedBlock, LocatedBlocks};
use crate::state::group_commit::SMALL_FILE_MAX;
use crate::state::topology::WantedBlock;

/// LIMIT: maximum number of HDFS blocks in a file. If the requested block size would exceed this, the gateway reports
/// larger blocks.
pub const BLOCKS_MAX: u64 = 1 << 16;
/// Number of low bits in a block ID that hold the block's index within its file.
const INDEX_BITS: u32 = 20;
/// The `storage_types` value for a disk.
const DISK: u32 = 1;

impl Call {
    /// Returns the call's context with a new deadline, for a step that follows a wait for another gateway.
    pub fn renewed_context(&self) -> CallContext {
        self.ctx.renewed(self.gateway.config.request_timeout.duration())
    }

    /// Makes all flushed data of the file of `lease` visible, which is 0 for a closed file. Returns whether the file may
    /// have grown.
    pub async fn settle_for_read(&self, location: &ResolvedPath, lease: u64) -> Result<bool, Error> {
        match location {
            // Boxed, because few files are read while they are open.
            ResolvedPath::In(bucket, _) if lease != 0 => {
                Box::pin(settle(&self.gateway, &self.ctx, bucket, lease, Need::Read)).await
            }
            _ => Ok(false),
        }
    }

    /// Looks up the real blocks of a range of a file, including all data that its writer has flushed.
    pub async fn locate_flushed(&self, location: &ResolvedPath, offset: u64, length: u64) -> Result<KeyFound, Error> {
        let found = self.fs.locate_range(&self.ctx, location, offset, length).await?;
        if !self.settle_for_read(location, found.info.as_ref().map_or(0, |info| info.lease)).await? {
            return Ok(found);
        }
        Box::pin(self.fs.locate_range(&self.renewed_context(), location, offset, length)).await
    }

    /// Returns all blocks of a file. Looks up the real replicas only if there are several gateways to choose from.
    pub async fn all_blocks(&self, location: &ResolvedPath, file: &Inode) -> LocatedBlocks {
        let stored = match self.gateway.topology.has_others() {
            // The replicas are only a locality hint, so ignore errors. A client that reads the file gets the error
            // then.
            true => {
                // Boxed, because a listing moves this future once for each entry.
                let found = Box::pin(self.fs.locate_range(&self.ctx, location, 0, 0)).await;
                found.map(|found| found.blocks).unwrap_or_default()
            }
            false => Vec::new(),
        };
        self.blocks(location, file, &stored, 0, file.length)
    }

    /// Returns the blocks that overlap `length` bytes from `offset`, which are none if `length` is 0. `stored` lists
    /// the file's real blocks and their replicas, as far as they are known.
    pub fn blocks(
        &self,
        location: &ResolvedPath,
        file: &Inode,
        stored: &[StoredBlock],
        offset: u64,
        length: u64,
    ) -> LocatedBlocks {
        let size = block_size(file);
        let end = offset.saturating_add(length).min(file.length);
        let block = |index: u64, is_read| {
            self.block(location, file, index * size..file.length.min((index + 1) * size), stored, is_read)
        };
        // Listings and schedulers ask for exactly the file. A reader asks for ten blocks before it knows the length.
        let is_read = (offset, length) != (0, file.length);
        let (first, last) = (offset / size, end.div_ceil(size));
        let blocks = Vec::from_iter((first..last).filter(|_| offset < end).map(|index| block(index, is_read)));
        let last_block = match blocks.last() {
            // A copy is cheaper than a second signature.
            Some(listed) if last == file.length.div_ceil(size) => Some(listed.clone()),
            _ => file.length.checked_sub(1).map(|last| block(last / size, false)),
        };
        LocatedBlocks {
            file_length: file.length,
            blocks,
            under_construction: file.lease != 0,
            last_block,
            // The gateway knows the last block's length, so the client need not ask a DataNode for it.
            is_last_block_complete: true,
        }
    }

    fn block(
        &self,
        location: &ResolvedPath,
        file: &Inode,
        range: Range<u64>,
        stored: &[StoredBlock],
        is_read: bool,
    ) -> LocatedBlock {
        let (start, length) = (range.start, range.end - range.start);
        let claims =
            BlockClaims { content: file.content, inode: file.id, length, ..self.block_claims(location, start) };
        // The ID must be stable while the content is unchanged, because a stream compares IDs when it refetches
        // locations.
        let id = block_id(file.content, start, block_size(file));
        let wanted = WantedBlock {
            bytes_by_host: bytes_by_host(stored, range),
            // This gateway has cached the lookup, which is a large part of a short read.
            spread_by: (length > SMALL_FILE_MAX).then_some(id),
            read_length: is_read.then_some(length),
        };
        self.located_block(claims, id, length, self.gateway.topology.for_block(self.addresses, &wanted))
    }

    /// Returns the token claims that identify the block at offset `start` of a file.
    pub fn block_claims(&self, location: &ResolvedPath, start: u64) -> BlockClaims {
        let (bucket, path) = match location {
            ResolvedPath::In(bucket, path) => (bucket.clone(), path.clone()),
            _ => (Default::default(), Bytes::new()),
        };
        BlockClaims {
            volume: bucket.volume,
            bucket: bucket.bucket,
            path,
            start,
            user: self.user.to_string(),
            real_user: self.caller.real_user.as_deref().unwrap_or_default().to_owned(),
            access_key: self.caller.access_key.as_deref().unwrap_or_default().to_owned(),
            delegation_token: self.caller.token.clone(),
            client_address: self.caller.origin.address.to_string(),
            is_secure_transport: self.caller.origin.is_encrypted,
            expires_ms: self.gateway.env.clock.now_ms() + TOKEN_TTL_MS,
            ..BlockClaims::default()
        }
    }

    /// Builds Hadoop's message for a block. The generation stamp holds the block's offset in the file, so any gateway
    /// can compute the next block's offset from the stamp and the length.
    pub fn located_block(
        &self,
        claims: BlockClaims,
        id: u64,
        length: u64,
        datanodes: Vec<DatanodeInfo>,
    ) -> LocatedBlock {
        LocatedBlock {
            b: ExtendedBlock {
                pool_id: self.gateway.block_pool_id.clone(),
                block_id: id,
                generation_stamp: claims.start,
                num_bytes: Some(length),
            },
            offset: claims.start,
            is_cached: vec![false; datanodes.len()],
            storage_types: vec![DISK; datanodes.len()],
            storage_ids: datanodes.iter().map(|datanode| format!("DS-{}", datanode.id.datanode_uuid)).collect(),
            locs: datanodes,
            corrupt: false,
            block_token: self.gateway.sign_block_token(&claims),
        }
    }
}

/// Returns how many bytes of a file's `range` each host can read from its own disks.
pub fn bytes_by_host(stored: &[StoredBlock], range: Range<u64>) -> HashMap<&str, u64> {
    let mut hosts = HashMap::new();
    let first = stored.partition_point(|block| block.offset <= range.start).saturating_sub(1);
    for located in stored[first..].iter().take_while(|block| block.offset < range.end) {
        let end = located.offset + located.block.map_or(0, |block| block.length);
        let bytes = end.min(range.end).saturating_sub(located.offset.max(range.start));
        let (holders, share) = match located.scheme.parse::<Scheme>() {
            Ok(scheme) => (scheme.code().data(), bytes / scheme.code().data() as u64),
            Err(_) => (located.replicas.len().saturating_sub(located.decoders as usize), bytes),
        };
        located.replicas.iter().take(holders).for_each(|node| *hosts.entry(node.host.as_str()).or_default() += share);
    }
    hosts
}

/// Returns the block size in bytes that is reported for a file.
fn block_size(file: &FileStatus) -> u64 {
    file.block_size.max(file.length.div_ceil(BLOCKS_MAX)).max(1)
}

/// Returns the ID of the block at offset `start` of a file with blocks of `size` bytes.
pub fn block_id(file_id: u64, start: u64, size: u64) -> u64 {
    let index = start / size.max(1) % (1 << INDEX_BITS);
    // Stay below 2^63, because Hadoop treats a negative block ID as an erasure-coded block.
    (file_id << INDEX_BITS | index) & i64::MAX as u64
}

/// Returns the ID of the file that a block belongs to.
pub fn file_id_of(block_id: u64) -> u64 {
    block_id >> INDEX_BITS
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::common::v1::{Block, NodeAddress};
    use ozone_client::proto::om::v1::KeyInfo;

    use super::*;

    #[test]
    fn counts_the_bytes_of_all_stored_blocks_in_a_range() {
        let stored = [(0, "", "a b"), (100, "", "b c"), (200, "xor-2-1-1024k", "c d e"), (300, "", "f")];
        let stored = stored.map(|(offset, scheme, hosts)| StoredBlock {
            offset,
            scheme: scheme.into(),
            block: Some(Block { length: 100, ..Block::default() }),
            replicas: hosts.split(' ').map(|host| NodeAddress { host: host.into(), ..Default::default() }).collect(),
            ..StoredBlock::default()
        });
        assert_eq!(bytes_by_host(&stored, 90..300), [("a", 10), ("b", 110), ("c", 150), ("d", 50)].into());
        assert!(bytes_by_host(&[], 0..10).is_empty());
    }

    #[test]
    fn uses_requested_block_size_up_to_block_count_limit() {
        let file = |length, size| FileStatus { block_size: size, ..KeyInfo { length, ..KeyInfo::default() }.into() };
        assert_eq!(block_size(&file(1 << 40, 128 << 20)), 128 << 20);
        assert_eq!(block_size(&file(0, 512)), 512);
        for length in [1 << 40, (1 << 40) + 1] {
            assert!(length / block_size(&file(length, 512)) <= BLOCKS_MAX);
        }
        assert!(block_id(u64::MAX, u64::MAX, 1) <= i64::MAX as u64);
    }
}
