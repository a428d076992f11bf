//! Stores the labels of replicas, and describes replicas to an SCM that has no record of them
//! (docs/internals/adoption.md).

use bytes::Bytes;
use ozone_common::buffers::PayloadLocation;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Code, Scheme, Trailer};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{LabelState, ReplicaDescription, ReplicaLabel};

use super::{Read, Store};
use crate::format::label;
use crate::format::row::BlockRow;
use crate::replica_state::Removal;

/// LIMIT: the number of blocks from which the replication of a replica without a label is inferred.
const SAMPLE_BLOCKS: usize = 16;

impl Store {
    /// Stores the label of a replica, unless the replica is absent or has a final label. Blocks on disk I/O.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn set_label(&self, new: &ReplicaLabel) -> Result<(), Error> {
        let Some(replica) = self.shared.get(container_id(new.container)?) else { return Ok(()) };
        let volume = self.shared.volume_of(&replica)?;
        // The lock keeps a removal from renaming the directory during the write.
        let _guard = replica.manifest_lock.lock();
        let new_state = label::state(Some(new));
        let is_due = {
            let state = replica.state.lock();
            let is_stored = state.on_disk && !state.importing && state.removal == Removal::NotRequested;
            is_stored && ![LabelState::Final, new_state].contains(&state.label)
        };
        if is_due && self.shared.is_current(&replica) {
            let saved = label::save(&*volume.disk, &replica.dir, new);
            self.shared.check_write_result(&volume, "label a replica", saved)?;
            replica.state.lock().set_label(Some(new));
            self.shared.changes.record_replica(replica.id);
        }
        Ok(())
    }

    /// Returns a replica's members and its label, or else the replication that its blocks indicate. Blocks on disk I/O.
    ///
    /// # Errors
    /// `ContainerNotFound`, `Corrupt` or `VolumeFailed`.
    pub(crate) fn describe_replica(&self, container: ContainerId) -> Result<ReplicaDescription, Error> {
        let replica = self.shared.get(container).ok_or_else(|| super::replicas::replica_not_found(container))?;
        let volume = self.shared.volume_of(&replica)?;
        let members = replica.state.lock().members.clone();
        let label = label::load(&*volume.disk, &replica.dir, container);
        let inferred = match (&label, replica.member_position(self.shared.datanode).checked_sub(1)) {
            (None, Some(index)) => {
                let blocks = volume.index.final_blocks(container, 0, SAMPLE_BLOCKS)?;
                self.infer_redundancy(&blocks, index as usize, members.len())?
            }
            _ => None,
        };
        Ok(ReplicaDescription {
            container: container.get(),
            label,
            members: members.iter().map(|member| Bytes::copy_from_slice(member.as_bytes())).collect(),
            inferred_replication: inferred.map_or(0, |redundancy| Replication::from(redundancy).number()),
        })
    }

    /// Infers the redundancy from some `blocks` of the replica at `index` among `members` datanodes.
    fn infer_redundancy(
        &self,
        blocks: &[(BlockId, BlockRow)],
        index: usize,
        members: usize,
    ) -> Result<Option<Redundancy>, Error> {
        if blocks.is_empty() {
            return Ok(None);
        }
        if let Some(code) = Code::ALL.into_iter().find(|code| code.shards() == members) {
            let trailers = blocks.iter().map(|(block, row)| self.shard_trailer(*block, row, code, index));
            let trailers = trailers.collect::<Result<Vec<_>, _>>()?;
            let rows = || blocks.iter().map(|(_, row)| row).zip(&trailers);
            let mut schemes = trailers.iter().flatten().map(|trailer| trailer.layout.scheme());
            let scheme = schemes.next().filter(|first| schemes.all(|other| other == *first));
            if scheme.is_some() && trailers.iter().all(Option::is_some) {
                return Ok(scheme.map(Redundancy::Ec));
            }
            // A packed container starts at epoch 2 or later. Taking it for full replicas would merge its columns.
            let may_be_packed = |(block, row): &(BlockId, BlockRow)| {
                row.epoch > 1 && (index >= code.data() || code.column(block.local()) == index)
            };
            if blocks.iter().all(may_be_packed) {
                return Ok(None);
            }
            // A shard whose writer died has whole checksum windows and no trailer, and so may a replicated block.
            let may_be_shard = |(row, trailer): (&BlockRow, &Option<Trailer>)| {
                trailer.is_some() || row.length.is_multiple_of(BYTES_PER_CHECKSUM as u32)
            };
            if trailers.iter().any(Option::is_some) && rows().all(may_be_shard) {
                // A user's block may end with a trailer too. Its replicas are identical, so if the trailer's checksums
                // differ, they fail on some replica, which then contradicts the others.
                let has_distinct_crcs = |trailer: &&Trailer| trailer.crcs.iter().any(|crc| *crc != trailer.crcs[0]);
                let decisive = rows().find_map(|(row, it)| Some((row, it.as_ref().filter(has_distinct_crcs)?)));
                let Some((row, trailer)) = decisive else { return Ok(None) };
                let encoded = trailer.encode();
                if row.crc == crc32c_combine(trailer.crcs[index], crc32c(&encoded), encoded.len() as u64) {
                    return Ok(scheme.map(Redundancy::Ec));
                }
            }
        }
        // More than three members hold the small blocks of a code. Its cell size does not affect full replicas.
        let small = Scheme::all().find(|scheme| members > 3 && scheme.code().parity() + 1 == members);
        Ok(Some(match small {
            Some(scheme) => Redundancy::EcSmall(scheme),
            None if members == 1 => Redundancy::One,
            None => Redundancy::Three,
        }))
    }

    /// Returns a block's trailer, if the block has the length of shard `index` of a block with this code.
    fn shard_trailer(
        &self,
        block: BlockId,
        row: &BlockRow,
        code: Code,
        index: usize,
    ) -> Result<Option<Trailer>, Error> {
        let block_length = u64::from(row.length);
        let length = Trailer::size(code) as u64;
        let Some(offset) = block_length.checked_sub(length) else { return Ok(None) };
        let mut plan = self.read(Read { block, epoch: row.epoch, block_length, offset, length, shard: 0 })?;
        let mut tail = Vec::new();
        loop {
            let chunk = plan.next_blocking(None)?;
            let PayloadLocation::Own(data) = chunk.data else {
                return Err(Error::new(ErrorCode::Internal, "a read without a buffer returned no data"));
            };
            super::verify_checksums(block, &data, &chunk.crcs)?;
            tail.extend_from_slice(&data);
            if chunk.last {
                break;
            }
        }
        let trailer = Trailer::decode(&tail[tail.len().saturating_sub(length as usize)..]);
        Ok(trailer.filter(|trailer| trailer.layout.stored_length(index) == block_length))
    }
}
