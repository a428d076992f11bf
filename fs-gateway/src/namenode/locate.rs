//! Builds the block locations that HDFS clients see. An HDFS block is a byte range of a file, of the size that the
//! writer requested, and its locations are gateways (`state/topology.rs`).

use bytes::Bytes;
use ozone_client::fs::Inode;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::common::v1::LocatedBlock as StoredBlock;

use super::Call;
use crate::block_token::{BlockClaims, TOKEN_TTL_MS};
use crate::hadoop::{DatanodeInfo, ExtendedBlock, LocatedBlock, LocatedBlocks};

/// LIMIT: maximum number of HDFS blocks in a file. If the requested block size would exceed this, the gateway reports
/// larger blocks.
pub const BLOCKS_MAX: u64 = 1 << 16;
/// Number of low bits in a block ID that hold the block's index within its file.
const INDEX_BITS: u32 = 20;
/// The `storage_types` value for a disk.
const DISK: u32 = 1;

impl Call {
    /// Returns all blocks of a file. Looks up the real replicas only if there are several gateways to choose from.
    pub async fn all_blocks(&self, location: &ResolvedPath, file: &Inode) -> LocatedBlocks {
        let stored = match self.gateway.topology.has_others() {
            // The replicas are only a locality hint, so ignore errors. A client that reads the file gets the error
            // then.
            true => {
                // Boxed, because a listing moves this future once for each entry.
                let found = Box::pin(self.fs.locate(&self.ctx, location, 0, 0)).await;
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
        let (size, end) = (block_size(file), offset.saturating_add(length).min(file.length));
        let block = |index: u64| self.block(location, file, index * size, size.min(file.length - index * size), stored);
        let (first, last) = (offset / size, end.div_ceil(size));
        let blocks: Vec<_> = if offset < end { (first..last).map(block).collect() } else { Vec::new() };
        let last_block = match blocks.last() {
            // A copy is cheaper than a second signature.
            Some(listed) if last == file.length.div_ceil(size) => Some(listed.clone()),
            _ => file.length.checked_sub(1).map(|last| block(last / size)),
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
        start: u64,
        length: u64,
        stored: &[StoredBlock],
    ) -> LocatedBlock {
        let claims =
            BlockClaims { content: file.content, inode: file.id, length, ..self.block_claims(location, start) };
        // The ID must be stable while the content is unchanged, because a stream compares IDs when it refetches
        // locations.
        let id = block_id(file.content, start, block_size(file));
        let first = stored[..stored.partition_point(|block| block.offset <= start)].last();
        let has_replica = |host: &str| first.is_some_and(|block| block.replicas.iter().any(|node| node.host == host));
        self.located_block(claims, id, length, self.gateway.topology.for_block(self.addresses, has_replica))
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
            block_token: self.gateway.sign_block_token(claims),
        }
    }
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
    use ozone_client::proto::om::v1::KeyInfo;

    use super::*;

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
