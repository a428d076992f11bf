//! A shard made of others.
//!
//! ```text
//!  lists of all sources ─▶ for each block: its trailer ─▶ stretch after stretch, from as many shards as the code needs ─▶ the checksum that the trailer has of it ─▶ final
//! ```
//! A source that fails is replaced by another, as long as there are enough. A block that too few sources have was never committed, since a commit waits for all shards: it is left
//! out, where all sources could be asked. So is one that is lost for good where a shard without it is better than none: then the shard is UNHEALTHY. What was deleted anywhere is deleted here.
//!
//! LIMIT: [`BLOCKS_MAX`] blocks at a time, each with one stretch of every source in memory. The lists are held as a whole: 20 bytes a block, and blocks
//! of shards are large.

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

/// LIMIT: blocks made at a time.
const BLOCKS_MAX: usize = 4;
/// Bytes of each shard that are read at a time.
const STRETCH: u64 = 1 << 20;

const _: () = assert!(STRETCH.is_multiple_of(BYTES_PER_CHECKSUM as u64));

/// A shard, from 0, of whoever can be reached.
struct Shard<'a> {
    index: usize,
    source: Source<'a>,
    blocks: BTreeMap<u32, StoredBlock>,
}

/// One block on one shard.
type Part<'a> = (&'a Shard<'a>, &'a StoredBlock);

struct Maker<'a> {
    copier: &'a Copier,
    container: ContainerId,
    codec: Codec,
    /// The shard that is made, from 0.
    wanted: usize,
    shards: Vec<Shard<'a>>,
    /// Some that should be there could not be asked.
    is_unsure: bool,
    /// Some may have lost blocks.
    has_damaged: bool,
    /// Some were out of reach in the middle.
    has_failed: AtomicBool,
    /// Blocks that nobody has enough of may be left out.
    is_partial: bool,
    /// Blocks are added to a closed replica instead of one that is being imported.
    restores: bool,
}

/// Makes the shard with number `wanted`, from 1.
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
        let text = format!("container {container}: {there} shards can be had, {needed} are needed to make another");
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

/// Computes shard `wanted`, from 1, of one block and adds it to the closed replica.
///
/// `parts` are at least as many different shards of the block as the code needs, each with its number.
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
    /// Every block but those that are `deleted`, and then what was deleted by the end. Gives what is wrong with the shard.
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

    /// What was deleted by now. A delete that is done was answered by all members, so that any one knows of it.
    async fn deleted(&self) -> Result<Vec<LocalRange>> {
        let mut last = Error::invalid(format!("no source is named for container {}", self.container));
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
            let why = format!("block {local} of container {}: too few of its shards can be", self.container);
            if self.is_unsure {
                return Err(Error::new(ErrorCode::Unavailable, format!("{why} asked for")));
            }
            if self.has_damaged {
                return Err(Error::new(ErrorCode::Corrupt, format!("{why} had")));
            }
            tracing::info!(container = %self.container, local, "a block that was never written whole is left out");
            return Ok(());
        }
        // Blocks take turns with the sources.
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

    /// The trailer that enough shards agree with; others are left out from then on.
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
                    Error::new(ErrorCode::Corrupt, format!("block {}: its shards do not fit together", stored.block))
                }
                Err(error) => error,
            };
            self.give_up(from, 0, why)?;
        }
    }

    /// Goes on without a source, where there are enough others.
    fn give_up(&self, from: &mut Vec<Part<'_>>, at: usize, error: Error) -> Result<()> {
        if !is_lost(&error) {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        if from.len() <= self.codec.code().data() {
            return Err(error);
        }
        let (shard, _) = from.remove(at);
        tracing::warn!(source = %shard.source.target, %error, "a shard cannot be used to make another");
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
            // Behind a part of a window no other chunk may follow: the trailer comes with it.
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
            let text = format!("block {}: what was made of its shards is not what was lost", writer.block());
            return Err(Error::new(ErrorCode::Corrupt, text));
        }
        Ok(())
    }

    /// Computes `count` bytes from `at` on.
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
        Error::new(ErrorCode::Corrupt, format!("block {}: a shard of {} bytes", stored.block, stored.length))
    })?;
    source.read(stored, at, size).await
}

/// `there` bytes, and zeros behind them.
async fn read_padded(source: &Source<'_>, stored: &StoredBlock, at: u32, there: u32, count: usize) -> Result<Bytes> {
    let bytes = if there == 0 { Bytes::new() } else { source.read(stored, at, there).await? };
    if bytes.len() == count {
        return Ok(bytes);
    }
    let mut padded = BytesMut::from(&bytes[..]);
    padded.resize(count, 0);
    Ok(padded.freeze())
}
