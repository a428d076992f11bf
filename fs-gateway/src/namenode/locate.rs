//! Builds the block locations that HDFS clients see. An HDFS block is a byte range of a file, of the size that the
//! writer requested, and its locations are gateways (`state/topology.rs`).

use bytes::Bytes;
use ozone_client::fs::path::Place;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::common::v1::LocatedBlock as StoredBlock;

use super::Call;
use crate::hadoop::{DatanodeInfo, ExtendedBlock, LocatedBlock, LocatedBlocks};
use crate::ticket::{LIFE_MS, Ticket};

/// LIMIT: maximum number of HDFS blocks in a file. If the requested block size would exceed this, the gateway reports
/// larger blocks.
pub const BLOCKS_MAX: u64 = 1 << 16;
/// Number of low bits in a block ID that hold the block's index within its file.
const ORDINAL_BITS: u32 = 20;
/// The `storage_types` value for a disk.
const DISK: u32 = 1;

impl Call {
    /// Returns all blocks of a file. Looks up the real replicas only if there are several gateways to choose from.
    pub async fn all_blocks(&self, place: &Place, file: &FileStatus) -> LocatedBlocks {
        let stored = match self.gateway.topology.has_others() {
            // The replicas are only a locality hint, so ignore errors. A client that reads the file gets the error
            // then.
            true => self.fs.locate(&self.ctx, place, 0, 0).await.map(|found| found.blocks).unwrap_or_default(),
            false => Vec::new(),
        };
        self.blocks(place, file, &stored, 0, file.length)
    }

    /// Returns the blocks that overlap `length` bytes from `offset`, which are none if `length` is 0. `stored` lists
    /// the file's real blocks and their replicas, as far as they are known.
    pub fn blocks(
        &self,
        place: &Place,
        file: &FileStatus,
        stored: &[StoredBlock],
        offset: u64,
        length: u64,
    ) -> LocatedBlocks {
        let (size, end) = (block_size(file), offset.saturating_add(length).min(file.length));
        let block = |number: u64| self.block(place, file, number * size, size.min(file.length - number * size), stored);
        let (first, last) = (offset / size, end.div_ceil(size));
        let blocks = if offset < end { (first..last).map(block).collect() } else { Vec::new() };
        let of_last = file.length.checked_sub(1).map(|last| last / size);
        LocatedBlocks {
            file_length: file.length,
            blocks,
            under_construction: file.lease != 0,
            last_block: of_last.map(block),
            // The gateway knows the last block's length, so the client need not ask a DataNode for it.
            is_last_block_complete: true,
        }
    }

    fn block(&self, place: &Place, file: &FileStatus, start: u64, length: u64, stored: &[StoredBlock]) -> LocatedBlock {
        let ticket = Ticket { content: file.content, length, ..self.ticket(place, start) };
        // The ID must be stable while the content is unchanged, because a stream compares IDs when it refetches
        // locations.
        let id = block_id(file.content, start, block_size(file));
        let first = stored[..stored.partition_point(|block| block.offset <= start)].last();
        let has_replica = |host: &str| first.is_some_and(|block| block.replicas.iter().any(|node| node.host == host));
        self.located(ticket, id, length, self.gateway.topology.near(self.ends, has_replica))
    }

    /// Returns the token claims that identify the block at offset `start` of a file.
    pub fn ticket(&self, place: &Place, start: u64) -> Ticket {
        let (bucket, path) = match place {
            Place::In(bucket, path) => (bucket.clone(), path.clone()),
            _ => (Default::default(), Bytes::new()),
        };
        Ticket {
            volume: bucket.volume,
            bucket: bucket.bucket,
            path,
            start,
            user: self.user.to_string(),
            expires_ms: self.gateway.env.clock.now_ms() + LIFE_MS,
            ..Ticket::default()
        }
    }

    /// Builds Hadoop's message for a block. The generation stamp holds the block's offset in the file, so any gateway
    /// can compute the next block's offset from the stamp and the length.
    pub fn located(&self, ticket: Ticket, id: u64, length: u64, datanodes: Vec<DatanodeInfo>) -> LocatedBlock {
        LocatedBlock {
            b: ExtendedBlock {
                pool_id: self.gateway.pool.clone(),
                block_id: id,
                generation_stamp: ticket.start,
                num_bytes: Some(length),
            },
            offset: ticket.start,
            is_cached: vec![false; datanodes.len()],
            storage_types: vec![DISK; datanodes.len()],
            storage_ids: datanodes.iter().map(|datanode| format!("DS-{}", datanode.id.datanode_uuid)).collect(),
            locs: datanodes,
            corrupt: false,
            block_token: ticket.seal(&self.gateway.key),
        }
    }
}

/// Returns the block size in bytes that is reported for a file.
fn block_size(file: &FileStatus) -> u64 {
    file.block_size.max(file.length.div_ceil(BLOCKS_MAX)).max(1)
}

/// Returns the ID of the block at offset `start` of a file with blocks of `size` bytes.
pub fn block_id(of: u64, start: u64, size: u64) -> u64 {
    let ordinal = start / size.max(1) % (1 << ORDINAL_BITS);
    // Stay below 2^63, because Hadoop treats a negative block ID as an erasure-coded block.
    (of << ORDINAL_BITS | ordinal) & i64::MAX as u64
}

/// Returns the ID of the file that a block belongs to.
pub fn file_of(block_id: u64) -> u64 {
    block_id >> ORDINAL_BITS
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::KeyInfo;

    use super::*;

    #[test]
    fn a_file_has_blocks_of_the_size_that_was_asked_for_or_not_too_many() {
        let file = |length, size| FileStatus { block_size: size, ..KeyInfo { length, ..KeyInfo::default() }.into() };
        assert_eq!(block_size(&file(1 << 40, 128 << 20)), 128 << 20);
        assert_eq!(block_size(&file(0, 512)), 512);
        for length in [1 << 40, (1 << 40) + 1] {
            assert!(length / block_size(&file(length, 512)) <= BLOCKS_MAX);
        }
        assert!(block_id(u64::MAX, u64::MAX, 1) <= i64::MAX as u64);
    }
}
