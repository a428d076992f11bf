//! Reconstructs an erasure-coded shard from the other shards.
//!
//! ```text
//!  list all sources ─▶ per block: read the trailer ─▶ decode range by range ─▶ verify the checksum ─▶ finish
//! ```
//!
//! A source that fails is replaced by another as long as enough remain. A block that too few sources have was never
//! committed, because a commit waits for all shards. It is left out, provided that all sources were reachable. If the
//! command allows a partial result, a permanently lost block is also left out, and the new shard is UNHEALTHY. A block
//! that was deleted on any source is deleted in the new shard.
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
use super::{Copier, answered, flaw, is_lost};
use crate::store::{Durability, LocalRange, OpenBlock, StoredBlock, Writer};

/// LIMIT: maximum number of blocks reconstructed at a time.
const BLOCKS_MAX: usize = 4;
/// Number of bytes read from each shard at a time.
const STRETCH: u64 = 1 << 20;

const _: () = assert!(STRETCH.is_multiple_of(BYTES_PER_CHECKSUM as u64));

/// A reachable source with its shard index, counted from 0, and its blocks.
struct Shard<'a> {
    index: usize,
    source: Source<'a>,
    blocks: BTreeMap<u32, StoredBlock>,
}

/// One shard of one block.
type Part<'a> = (&'a Shard<'a>, &'a StoredBlock);

struct Maker<'a> {
    copier: &'a Copier,
    container: ContainerId,
    codec: Codec,
    /// Index of the shard to reconstruct, counted from 0.
    wanted: usize,
    shards: Vec<Shard<'a>>,
    /// Whether some sources could not be listed.
    is_unsure: bool,
    /// Whether some sources may have lost blocks.
    has_damaged: bool,
    /// Whether a source became unreachable during the reconstruction.
    has_failed: AtomicBool,
    /// Whether blocks with too few surviving shards may be left out.
    is_partial: bool,
    /// Whether blocks are added to a closed replica instead of one that is being imported.
    restores: bool,
}

/// Reconstructs shard number `target_shard`, counted from 1, as a new local replica.
pub(super) async fn make(
    copier: &Copier,
    container: ContainerId,
    wanted: u32,
    sources: Vec<(u32, Source<'_>)>,
    command: &ReplicateContainer,
) -> Result<()> {
    let scheme: ozone_ec::Scheme = command.scheme.parse()?;
    let (mut shards, mut deleted, mut last, mut has_damaged) = (Vec::new(), Vec::new(), None, false);
    for (number, source) in sources.into_iter().filter(|(number, _)| *number != 0 && *number != wanted) {
        match source.list_all().await {
            Ok(all) => {
                has_damaged |= all.is_damaged;
                let blocks = all.blocks.into_iter().map(|stored| (stored.block.local(), stored)).collect();
                shards.push(Shard { index: number as usize - 1, source, blocks });
                deleted.extend(all.deleted);
            }
            Err(error) => last = Some(error),
        }
    }
    let (there, needed) = (shards.len(), scheme.code().data());
    if there < needed {
        let text = format!("cannot reconstruct container {container}: {there} shards available, {needed} needed");
        return Err(last.map_or_else(|| Error::new(ErrorCode::Unavailable, &*text), |error| error.context(&text)));
    }
    let maker = Maker {
        copier,
        container,
        codec: Codec::new(scheme.code()),
        wanted: wanted as usize - 1,
        shards,
        is_unsure: last.is_some(),
        has_damaged,
        has_failed: AtomicBool::new(false),
        is_partial: command.partial,
        restores: false,
    };
    copier.import(container, command, maker.all(&deleted)).await
}

/// Reconstructs shard `target_shard`, counted from 1, of one block and adds it to the closed replica.
///
/// `parts` must hold at least as many different shards of the block as the code needs, each with its number.
pub(super) async fn restore(
    copier: &Copier,
    code: ozone_ec::Code,
    wanted: u32,
    block: BlockId,
    parts: Vec<(u32, Source<'_>, StoredBlock)>,
) -> Result<()> {
    let shards = parts.into_iter().map(|(number, source, stored)| Shard {
        index: number as usize - 1,
        source,
        blocks: [(block.local(), stored)].into(),
    });
    let maker = Maker {
        copier,
        container: block.container(),
        codec: Codec::new(code),
        wanted: wanted as usize - 1,
        shards: shards.collect(),
        is_unsure: true,
        has_damaged: false,
        has_failed: AtomicBool::new(false),
        is_partial: false,
        restores: true,
    };
    maker.block(block.local()).await
}

impl Maker<'_> {
    /// Reconstructs every block that is not in `deleted`, and then applies the sources' latest deletes. Returns a
    /// description of the shard's defect if blocks were lost.
    async fn all(&self, deleted: &[LocalRange]) -> Result<Option<String>> {
        let mut locals: Vec<u32> = self.shards.iter().flat_map(|shard| shard.blocks.keys().copied()).collect();
        locals.sort_unstable();
        locals.dedup();
        locals.retain(|local| !deleted.iter().any(|range| range.contains(*local)));
        let blocks = locals.into_iter().map(|local| async move {
            match self.block(local).await {
                Err(error) if !self.deleted().await?.iter().any(|range| range.contains(local)) => {
                    let is_unsure = self.is_unsure || self.has_failed.load(Ordering::Relaxed);
                    if self.is_partial && is_lost(&error) && !is_unsure { Ok(Some(local)) } else { Err(error) }
                }
                _ => Ok(None),
            }
        });
        let lost: Vec<_> = futures::stream::iter(blocks).buffer_unordered(BLOCKS_MAX).try_collect().await?;
        self.copier.delete(self.container, &self.deleted().await?).await?;
        Ok(flaw(&lost.into_iter().flatten().collect::<Vec<u32>>()))
    }

    /// Returns the current deleted ranges from the first source that responds. One source is enough, because a
    /// completed delete was acknowledged by all members.
    async fn deleted(&self) -> Result<Vec<LocalRange>> {
        let mut last = Error::invalid(format!("the command has no source for container {}", self.container));
        for shard in &self.shards {
            match shard.source.deleted().await {
                Ok(deleted) => return Ok(deleted),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn block(&self, local: u32) -> Result<()> {
        let mut from: Vec<Part<'_>> =
            self.shards.iter().filter_map(|shard| Some((shard, shard.blocks.get(&local)?))).collect();
        if from.len() < self.codec.code().data() {
            let why = format!("block {local} of container {}: too few shards", self.container);
            if self.is_unsure {
                return Err(Error::new(ErrorCode::Unavailable, format!("{why} are reachable")));
            }
            if self.has_damaged {
                return Err(Error::new(ErrorCode::Corrupt, format!("{why} survive")));
            }
            tracing::info!(container = %self.container, local, "skipping a block that was never completely written");
            return Ok(());
        }
        // Start at a different source for each block, to spread the load.
        let turn = local as usize % from.len();
        from.rotate_left(turn);
        let (bytes, trailer) = self.trailer(&mut from).await?;
        let (block, epoch) = (from[0].1.block, from[0].1.epoch);
        let open = OpenBlock { block, epoch, new: Default::default(), durability: Durability::Memory };
        let store = &self.copier.store;
        let mut writer = if self.restores { store.restore_block(block, epoch)? } else { store.open_block(open)? };
        match self.fill(&mut writer, &mut from, &trailer, bytes).await {
            Ok(()) => answered(|done| writer.finish(trailer.layout.stored_length(self.wanted), done)).await,
            Err(error) => {
                writer.abandon();
                Err(error)
            }
        }
    }

    /// Finds a trailer that matches the lengths of enough shards, and drops the other shards from `parts`.
    async fn trailer(&self, from: &mut Vec<Part<'_>>) -> Result<(Bytes, Trailer)> {
        let code = self.codec.code();
        loop {
            let (shard, stored) = from[0];
            let why = match trailer_bytes(&shard.source, code, stored).await {
                Ok(bytes) => {
                    let trailer = Trailer::decode(&bytes).filter(|trailer| trailer.layout.scheme().code() == code);
                    let fits = |(shard, stored): &Part<'_>, layout: Layout| {
                        u64::from(stored.length) == layout.stored_length(shard.index)
                    };
                    if let Some(trailer) = trailer
                        && from.iter().filter(|part| fits(part, trailer.layout)).count() >= code.data()
                    {
                        from.retain(|part| fits(part, trailer.layout));
                        return Ok((bytes, trailer));
                    }
                    Error::new(
                        ErrorCode::Corrupt,
                        format!("block {}: the shards are inconsistent with the trailer", stored.block),
                    )
                }
                Err(error) => error,
            };
            self.give_up(from, 0, why)?;
        }
    }

    /// Drops a source from `parts`. Returns `error` if too few sources would remain.
    fn give_up(&self, from: &mut Vec<Part<'_>>, at: usize, error: Error) -> Result<()> {
        if !is_lost(&error) {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        if from.len() <= self.codec.code().data() {
            return Err(error);
        }
        let (shard, _) = from.remove(at);
        tracing::warn!(
            source = %shard.source.target,
            %error,
            "failed to read a shard for reconstruction; using another source"
        );
        Ok(())
    }

    async fn fill(&self, writer: &mut Writer, from: &mut Vec<Part<'_>>, trailer: &Trailer, end: Bytes) -> Result<()> {
        let length = trailer.layout.shard_length(self.wanted);
        let (mut at, mut crc) = (0, 0);
        while at < length {
            let count = STRETCH.min(length - at);
            let made = self.stretch(from, trailer.layout, at, count).await?;
            let crcs = windows(&made);
            crc = crc32c_combine(crc, combine_windows(&crcs, count), count);
            // No chunk may follow a partial checksum window, so the trailer is appended together with it.
            if count.is_multiple_of(BYTES_PER_CHECKSUM as u64) {
                answered(|done| writer.append(at, crcs, made.freeze(), done)).await?;
            } else {
                let mut last = BytesMut::from(&made[..]);
                last.extend_from_slice(&end);
                let last = last.freeze();
                answered(|done| writer.append(at, windows(&last), last, done)).await?;
            }
            at += count;
        }
        if length.is_multiple_of(BYTES_PER_CHECKSUM as u64) {
            answered(|done| writer.append(length, windows(&end), end, done)).await?;
        }
        if trailer.crcs.get(self.wanted) != Some(&crc) {
            let text = format!("block {}: checksum mismatch after reconstruction", writer.block());
            return Err(Error::new(ErrorCode::Corrupt, text));
        }
        Ok(())
    }

    /// Reconstructs `count` bytes of the shard, starting at `offset`.
    async fn stretch(&self, from: &mut Vec<Part<'_>>, layout: Layout, at: u64, count: u64) -> Result<Buffer> {
        loop {
            let reads = from.iter().take(self.codec.code().data()).enumerate().map(|(number, part)| async move {
                let (shard, stored) = *part;
                let there = layout.shard_length(shard.index).saturating_sub(at).min(count);
                let read = read_padded(&shard.source, stored, at as u32, there as u32, count as usize).await;
                read.map(|bytes| (shard.index, bytes)).map_err(|error| (number, error))
            });
            match futures::future::try_join_all(reads).await {
                Ok(present) => {
                    let mut made = PAYLOADS.take(count as usize);
                    self.codec.reconstruct(&present, &mut [(self.wanted, &mut made[..])])?;
                    return Ok(made);
                }
                Err((failed, error)) => self.give_up(from, failed, error)?,
            }
        }
    }
}

async fn trailer_bytes(source: &Source<'_>, code: ozone_ec::Code, stored: &StoredBlock) -> Result<Bytes> {
    let size = Trailer::size(code) as u32;
    let at = stored.length.checked_sub(size).ok_or_else(|| {
        Error::new(
            ErrorCode::Corrupt,
            format!("block {}: a shard of {} bytes is too short", stored.block, stored.length),
        )
    })?;
    source.read(stored, at, size).await
}

/// Reads `available` bytes at `offset` and pads them with zeros to `count` bytes.
async fn read_padded(source: &Source<'_>, stored: &StoredBlock, at: u32, there: u32, count: usize) -> Result<Bytes> {
    let bytes = if there == 0 { Bytes::new() } else { source.read(stored, at, there).await? };
    if bytes.len() == count {
        return Ok(bytes);
    }
    let mut padded = BytesMut::from(&bytes[..]);
    padded.resize(count, 0);
    Ok(padded.freeze())
}
