//! Reconstructs an erasure-coded shard from the other shards.
//!
//! ```text
//!  list all sources ─▶ per block: read the trailer ─▶ decode range by range ─▶ verify the checksum ─▶ finish
//! ```
//!
//! A source that fails is replaced by another as long as enough remain. A block that too few sources have was never
//! committed, because a commit waits for all shards. It is left out, provided that all sources were reachable. If the
//! command allows a partial result, a permanently lost block is also left out, and the new shard is UNHEALTHY. A block
//! that was deleted on any source is deleted in the new shard. A block without trailers gets a placeholder.
//!
//! LIMIT: [`BLOCKS_MAX`] blocks at a time, each with one range of every source in memory. The complete block lists are
//! in memory too, at 20 bytes per block; erasure-coded blocks are large and therefore few.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt};
use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::checksum::{combine_windows, crc32c_combine, windows};
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Codec, Layout, Trailer};
use ozone_proto::scm::v1::ReplicateContainer;

use super::source::Source;
use super::{Replicator, call_store, describe_lost_blocks, is_lost};
use crate::store::{Durability, LocalRange, OpenBlock, StoredBlock, Writer};

/// LIMIT: maximum number of blocks reconstructed at a time.
const BLOCKS_MAX: usize = 4;
/// Number of bytes read from each shard at a time.
const RANGE_BYTES: u64 = 1 << 20;

const _: () = assert!(RANGE_BYTES.is_multiple_of(BYTES_PER_CHECKSUM as u64));

/// A reachable source with its shard index, counted from 0, and its blocks.
struct Shard<'a> {
    index: usize,
    source: Source<'a>,
    blocks: BTreeMap<u32, StoredBlock>,
}

/// One shard of one block.
type BlockShard<'a> = (&'a Shard<'a>, &'a StoredBlock);

struct Reconstructor<'a> {
    replicator: &'a Replicator,
    container: ContainerId,
    codec: Codec,
    /// Index of the shard to reconstruct, counted from 0.
    target_index: usize,
    shards: Vec<Shard<'a>>,
    /// Whether some sources could not be listed.
    has_unlisted_source: bool,
    /// Whether some sources may have lost blocks.
    has_incomplete_source: bool,
    /// Whether a source became unreachable during the reconstruction.
    has_failed_source: AtomicBool,
    /// Whether blocks with too few surviving shards may be left out.
    allows_partial: bool,
    /// Whether blocks are added to a closed replica instead of one that is being imported.
    is_restore: bool,
}

/// Reconstructs shard number `target_shard`, counted from 1, as a new local replica.
pub(super) async fn reconstruct_shard(
    replicator: &Replicator,
    container: ContainerId,
    target_shard: u32,
    sources: Vec<(u32, Source<'_>)>,
    command: &ReplicateContainer,
) -> Result<()> {
    let scheme: ozone_ec::Scheme = command.scheme.parse()?;
    let mut shards = Vec::new();
    let mut deleted = Vec::new();
    let mut last_error = None;
    let mut has_incomplete_source = false;
    for (number, source) in sources.into_iter().filter(|(number, _)| *number != 0 && *number != target_shard) {
        match source.list_all().await {
            Ok(all) => {
                has_incomplete_source |= all.may_have_lost_blocks;
                let blocks = all.blocks.into_iter().map(|stored| (stored.block.local(), stored)).collect();
                shards.push(Shard { index: number as usize - 1, source, blocks });
                deleted.extend(all.deleted);
            }
            Err(error) => last_error = Some(error),
        }
    }
    let available = shards.len();
    let needed = scheme.code().data();
    if available < needed {
        let text = format!("cannot reconstruct container {container}: {available} shards available, {needed} needed");
        return Err(last_error.map_or_else(|| Error::new(ErrorCode::Unavailable, &*text), |error| error.context(&text)));
    }
    let reconstructor = Reconstructor {
        replicator,
        container,
        codec: Codec::new(scheme.code()),
        target_index: target_shard as usize - 1,
        shards,
        has_unlisted_source: last_error.is_some(),
        has_incomplete_source,
        has_failed_source: AtomicBool::new(false),
        allows_partial: command.partial,
        is_restore: false,
    };
    replicator.import(container, command, reconstructor.reconstruct_all(&deleted)).await
}

/// Reconstructs shard `target_shard`, counted from 1, of one block and adds it to the closed replica.
///
/// `parts` must hold at least as many different shards of the block as the code needs, each with its number.
pub(super) async fn restore(
    replicator: &Replicator,
    code: ozone_ec::Code,
    target_shard: u32,
    block: BlockId,
    parts: Vec<(u32, Source<'_>, StoredBlock)>,
) -> Result<()> {
    debug_assert!(parts.len() >= code.data(), "too few shards to restore block {block}");
    let shards = parts.into_iter().map(|(number, source, stored)| Shard {
        index: number as usize - 1,
        source,
        blocks: [(block.local(), stored)].into(),
    });
    let reconstructor = Reconstructor {
        replicator,
        container: block.container(),
        codec: Codec::new(code),
        target_index: target_shard as usize - 1,
        shards: shards.collect(),
        has_unlisted_source: true,
        has_incomplete_source: false,
        has_failed_source: AtomicBool::new(false),
        allows_partial: false,
        is_restore: true,
    };
    reconstructor.reconstruct_block(block.local()).await
}

impl Reconstructor<'_> {
    /// Reconstructs every block that is not in `deleted`, and then applies the sources' latest deletes. Returns a
    /// description of the shard's defect if blocks were lost.
    async fn reconstruct_all(&self, deleted: &[LocalRange]) -> Result<Option<String>> {
        let mut locals: Vec<u32> = self.shards.iter().flat_map(|shard| shard.blocks.keys().copied()).collect();
        locals.sort_unstable();
        locals.dedup();
        locals.retain(|local| !deleted.iter().any(|range| range.contains(*local)));
        let blocks = locals.into_iter().map(|local| async move {
            match self.reconstruct_block(local).await {
                Err(error) if !self.deleted_ranges().await?.iter().any(|range| range.contains(local)) => {
                    let may_exist_elsewhere =
                        self.has_unlisted_source || self.has_failed_source.load(Ordering::Relaxed);
                    if self.allows_partial && is_lost(&error) && !may_exist_elsewhere {
                        Ok(Some(local))
                    } else {
                        Err(error)
                    }
                }
                _ => Ok(None),
            }
        });
        let lost: Vec<_> = futures::stream::iter(blocks).buffer_unordered(BLOCKS_MAX).try_collect().await?;
        self.replicator.apply_deletes(self.container, &self.deleted_ranges().await?).await?;
        Ok(describe_lost_blocks(&lost.into_iter().flatten().collect::<Vec<u32>>()))
    }

    /// Returns the current deleted ranges from the first source that responds. One source is enough, because a
    /// completed delete was acknowledged by all members.
    async fn deleted_ranges(&self) -> Result<Vec<LocalRange>> {
        let mut last_error = Error::invalid(format!("the command has no source for container {}", self.container));
        for shard in &self.shards {
            match shard.source.deleted_ranges().await {
                Ok(deleted) => return Ok(deleted),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn open_block(&self, StoredBlock { block, epoch, .. }: StoredBlock) -> Result<Writer> {
        let open = OpenBlock { block, epoch, new_replica: Default::default(), durability: Durability::Memory };
        let store = &self.replicator.store;
        if self.is_restore { store.restore_block(block, epoch) } else { store.open_block(open) }
    }

    /// Stores a shard without data or trailer, for a block that is deleted when its grant ends. The SCM may have
    /// counted the block, and would take a replica without it for one that has lost data.
    async fn write_placeholder(&self, stored: StoredBlock) -> Result<()> {
        let mut writer = self.open_block(stored)?;
        let zeros = Bytes::from_static(&[0; BYTES_PER_CHECKSUM]);
        if let Err(error) = call_store(|done| writer.append(0, windows(&zeros), zeros, done)).await {
            writer.abandon();
            return Err(error);
        }
        call_store(|done| writer.finish(BYTES_PER_CHECKSUM as u64, done)).await
    }

    async fn reconstruct_block(&self, local: u32) -> Result<()> {
        let mut parts = Vec::new();
        let mut unfinished = None;
        for (shard, stored) in self.shards.iter().filter_map(|shard| Some((shard, shard.blocks.get(&local)?))) {
            match lacks_trailer(&shard.source, self.codec.code(), stored).await {
                true => unfinished = Some(*stored),
                false => parts.push((shard, stored)),
            }
        }
        if parts.len() < self.codec.code().data() {
            if let Some(stored) = unfinished {
                return self.write_placeholder(stored).await;
            }
            let reason = format!("block {local} of container {}: too few shards", self.container);
            if self.has_unlisted_source {
                return Err(Error::new(ErrorCode::Unavailable, format!("{reason} are reachable")));
            }
            if self.has_incomplete_source {
                return Err(Error::new(ErrorCode::Corrupt, format!("{reason} survive")));
            }
            tracing::info!(container = %self.container, local, "skipping a block that was never completely written");
            return Ok(());
        }
        // Start at a different source for each block, to spread the load.
        let rotation = local as usize % parts.len();
        parts.rotate_left(rotation);
        let (bytes, trailer) = self.read_trailer(&mut parts).await?;
        let mut writer = self.open_block(*parts[0].1)?;
        match self.write_shard(&mut writer, &mut parts, &trailer, bytes).await {
            Ok(()) => call_store(|done| writer.finish(trailer.layout.stored_length(self.target_index), done)).await,
            Err(error) => {
                writer.abandon();
                Err(error)
            }
        }
    }

    /// Finds a trailer that matches the lengths of enough shards, and drops the other shards from `parts`.
    async fn read_trailer(&self, parts: &mut Vec<BlockShard<'_>>) -> Result<(Bytes, Trailer)> {
        let code = self.codec.code();
        loop {
            let (shard, stored) = parts[0];
            let error = match trailer_bytes(&shard.source, code, stored).await {
                Ok(bytes) => {
                    let trailer = Trailer::decode(&bytes).filter(|trailer| trailer.layout.scheme().code() == code);
                    let fits = |(shard, stored): &BlockShard<'_>, layout: Layout| {
                        u64::from(stored.length) == layout.stored_length(shard.index)
                    };
                    if let Some(trailer) = trailer
                        && parts.iter().filter(|part| fits(part, trailer.layout)).count() >= code.data()
                    {
                        parts.retain(|part| fits(part, trailer.layout));
                        return Ok((bytes, trailer));
                    }
                    Error::new(
                        ErrorCode::Corrupt,
                        format!("block {}: the shards are inconsistent with the trailer", stored.block),
                    )
                }
                Err(error) => error,
            };
            self.drop_source(parts, 0, error)?;
        }
    }

    /// Drops a source from `parts`. Returns `error` if too few sources would remain.
    fn drop_source(&self, parts: &mut Vec<BlockShard<'_>>, index: usize, error: Error) -> Result<()> {
        if !is_lost(&error) {
            self.has_failed_source.store(true, Ordering::Relaxed);
        }
        if parts.len() <= self.codec.code().data() {
            return Err(error);
        }
        let (shard, _) = parts.remove(index);
        tracing::warn!(
            source = %shard.source.target,
            %error,
            "failed to read a shard for reconstruction; using another source"
        );
        Ok(())
    }

    async fn write_shard(
        &self,
        writer: &mut Writer,
        parts: &mut Vec<BlockShard<'_>>,
        trailer: &Trailer,
        encoded_trailer: Bytes,
    ) -> Result<()> {
        let length = trailer.layout.shard_length(self.target_index);
        let mut offset = 0;
        let mut crc = 0;
        while offset < length {
            let count = RANGE_BYTES.min(length - offset);
            let decoded = self.decode_range(parts, trailer.layout, offset, count).await?;
            let crcs = windows(&decoded);
            crc = crc32c_combine(crc, combine_windows(&crcs, count), count);
            // No chunk may follow a partial checksum window, so the trailer is appended together with it.
            if count.is_multiple_of(BYTES_PER_CHECKSUM as u64) {
                call_store(|done| writer.append(offset, crcs, decoded.freeze(), done)).await?;
            } else {
                let mut last = BytesMut::from(&decoded[..]);
                last.extend_from_slice(&encoded_trailer);
                let last = last.freeze();
                call_store(|done| writer.append(offset, windows(&last), last, done)).await?;
            }
            offset += count;
        }
        if length.is_multiple_of(BYTES_PER_CHECKSUM as u64) {
            call_store(|done| writer.append(length, windows(&encoded_trailer), encoded_trailer, done)).await?;
        }
        if trailer.crcs.get(self.target_index) != Some(&crc) {
            let text = format!("block {}: checksum mismatch after reconstruction", writer.block());
            return Err(Error::new(ErrorCode::Corrupt, text));
        }
        Ok(())
    }

    /// Reconstructs `count` bytes of the shard, starting at `offset`.
    async fn decode_range(
        &self,
        parts: &mut Vec<BlockShard<'_>>,
        layout: Layout,
        offset: u64,
        count: u64,
    ) -> Result<Buffer> {
        loop {
            let reads = parts.iter().take(self.codec.code().data()).enumerate().map(|(number, part)| async move {
                let (shard, stored) = *part;
                let available = layout.shard_length(shard.index).saturating_sub(offset).min(count);
                let read = read_padded(&shard.source, stored, offset as u32, available as u32, count as usize).await;
                read.map(|bytes| (shard.index, bytes)).map_err(|error| (number, error))
            });
            match futures::future::try_join_all(reads).await {
                Ok(present) => {
                    let mut decoded = PAYLOADS.take(count as usize);
                    self.codec.reconstruct(&present, &mut [(self.target_index, &mut decoded[..])])?;
                    return Ok(decoded);
                }
                Err((failed, error)) => self.drop_source(parts, failed, error)?,
            }
        }
    }
}

/// Returns whether a shard is intact, but was ended before its trailer. A filesystem gateway does that to recover the
/// data of another one. Such a shard has only whole checksum windows, and its block cannot have been committed.
async fn lacks_trailer(source: &Source<'_>, code: ozone_ec::Code, stored: &StoredBlock) -> bool {
    // After an error, the shard counts as a source, and the next read of it reports the error.
    stored.length.is_multiple_of(BYTES_PER_CHECKSUM as u32)
        && (stored.length == 0
            || trailer_bytes(source, code, stored).await.is_ok_and(|end| Trailer::decode(&end).is_none()))
}

async fn trailer_bytes(source: &Source<'_>, code: ozone_ec::Code, stored: &StoredBlock) -> Result<Bytes> {
    let size = Trailer::size(code) as u32;
    let offset = stored.length.checked_sub(size).ok_or_else(|| {
        Error::new(
            ErrorCode::Corrupt,
            format!("block {}: a shard of {} bytes is too short", stored.block, stored.length),
        )
    })?;
    source.read(stored, offset, size).await
}

/// Reads `available` bytes at `offset` and pads them with zeros to `count` bytes.
async fn read_padded(
    source: &Source<'_>,
    stored: &StoredBlock,
    offset: u32,
    available: u32,
    count: usize,
) -> Result<Bytes> {
    let bytes = if available == 0 { Bytes::new() } else { source.read(stored, offset, available).await? };
    if bytes.len() == count {
        return Ok(bytes);
    }
    let mut padded = BytesMut::from(&bytes[..]);
    padded.resize(count, 0);
    Ok(padded.freeze())
}
