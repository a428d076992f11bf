//! Reconstructs one member's part of a packed container from the other members: either a column of small blocks or the
//! parity (docs/internals/formats/packed.md).

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ozone_common::checksum::{combine_windows, windows};
use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Codec, Group, PackedBlock, Scheme};
use ozone_proto::scm::v1::ReplicateContainer;

use super::groups::{Groups, Listing, read_group_trailer};
use super::source::Source;
use super::{BLOCKS_IN_FLIGHT_MAX, Replicator, call_store_with_retry, describe_lost_blocks, is_lost};
use crate::store::{Durability, PutSmall, StoredBlock};

/// The members of a packed container that can serve as sources, each with its shard index, counted from 0.
pub(super) struct Members<'a> {
    container: ContainerId,
    codec: Codec,
    sources: Vec<(usize, Source<'a>)>,
}

impl<'a> Members<'a> {
    pub fn new(container: ContainerId, scheme: Scheme, sources: Vec<(usize, Source<'a>)>) -> Self {
        Self { container, codec: Codec::new(scheme.code()), sources }
    }

    /// Reads the group of a parity block from any parity member that still can. If none can, returns `error`, or a
    /// later error that shows that a member was merely unreachable.
    async fn group_of(&self, parity: &StoredBlock, mut error: Error) -> Result<Group> {
        for (_, source) in self.sources.iter().filter(|(shard, _)| *shard >= self.codec.code().data()) {
            match read_group_trailer(source, parity).await {
                Ok(group) => return Ok(group),
                // Prefer the error of an unreachable member, because that member may still have the trailer.
                Err(other) if is_lost(&error) => error = other,
                Err(_) => {}
            }
        }
        Err(error)
    }

    /// Reconstructs `range` of shard `target_index` of a group from as many other shards as the code needs. A member
    /// that fails is replaced by another as long as enough remain.
    pub async fn reconstruct(&self, group: &Group, target_index: usize, range: Range<u32>) -> Result<Bytes> {
        let needed = self.codec.code().data();
        let mut candidates: Vec<_> = self.sources.iter().filter(|(shard, _)| *shard != target_index).collect();
        // Start at a different member for each group, to spread the load.
        let rotation = group.blocks().first().map_or(0, |first| first.local as usize) % candidates.len().max(1);
        candidates.rotate_left(rotation);
        let mut last_error = None;
        while candidates.len() >= needed {
            let reads = candidates[..needed].iter().enumerate().map(|(index, (shard, source))| {
                let range = range.clone();
                async move {
                    let read = self.read(source, group, *shard, range).await;
                    read.map(|bytes| (*shard, bytes)).map_err(|error| (index, error))
                }
            });
            match futures::future::try_join_all(reads).await {
                Ok(present) => {
                    let mut decoded = vec![0; range.len()];
                    self.codec.reconstruct(&present, &mut [(target_index, &mut decoded[..])])?;
                    return Ok(decoded.into());
                }
                Err((index, error)) => {
                    let (_, source) = candidates.remove(index);
                    tracing::debug!(
                        source = %source.target,
                        %error,
                        "failed to read from a member to reconstruct packed blocks"
                    );
                    // Prefer the error of an unreachable member, because it may have the data that the others lost.
                    last_error = last_error.filter(|before| !is_lost(before)).or(Some(error));
                }
            }
        }
        let text = format!(
            "cannot reconstruct container {}: {} members available, {needed} needed",
            self.container,
            candidates.len()
        );
        Err(last_error.map_or_else(|| Error::new(ErrorCode::Unavailable, &*text), |error| error.context(&text)))
    }

    /// Reads `range` of one member's shard of a group. A short column is padded with zeros.
    async fn read(&self, source: &Source<'_>, group: &Group, shard: usize, range: Range<u32>) -> Result<Vec<u8>> {
        let stored = |PackedBlock { local, epoch, length, crc32c }: PackedBlock| {
            let block = self.container.block(local);
            let block = block
                .ok_or_else(|| Error::invalid(format!("invalid block {local} of container {}", self.container)))?;
            Ok::<_, Error>(StoredBlock { block, epoch, length, crc32c })
        };
        if shard >= self.codec.code().data() {
            let last = group.blocks().last().ok_or_else(|| Error::invalid("the group has no blocks"))?;
            let parity = stored(PackedBlock { length: group.stored_length(), ..*last })?;
            return source.read(&parity, range.start, range.len() as u32).await.map(Vec::from);
        }
        let mut column = vec![0; range.len()];
        let overlapping = group.column_blocks(shard).filter_map(|(offset, member)| {
            let (from, to) = (offset.max(range.start), (offset + member.length).min(range.end));
            (from < to).then_some((member, from, to, offset))
        });
        let reads = overlapping.map(|(member, from, to, offset)| async move {
            source.read(&stored(member)?, from - offset, to - from).await.map(|bytes| (from, bytes))
        });
        let mut reads = futures::stream::iter(reads).buffer_unordered(BLOCKS_IN_FLIGHT_MAX);
        while let Some((from, bytes)) = reads.try_next().await? {
            let from = (from - range.start) as usize;
            column[from..from + bytes.len()].copy_from_slice(&bytes);
        }
        Ok(column)
    }
}

/// Reconstructs the part of the member at `position`, counted from 1. Each source comes with its own position.
pub(super) async fn reconstruct_shard(
    replicator: &Replicator,
    container: ContainerId,
    position: u32,
    sources: Vec<(u32, Source<'_>)>,
    command: &ReplicateContainer,
) -> Result<()> {
    let scheme: Scheme = command.scheme.parse()?;
    let data = scheme.code().data();
    let target_index = position as usize - 1;
    let others = sources.into_iter().filter(|(other, _)| *other != 0 && *other != position);
    let others: Vec<_> = others.map(|(other, source)| (other as usize - 1, source)).collect();
    let members = Members::new(container, scheme, others);
    let mut groups = match members.sources.iter().find(|(shard, _)| *shard >= data) {
        Some((_, source)) => Groups::from_parity(source),
        // If all parity is lost, every column must still exist, and the groups can be formed again.
        None => {
            let listings: Vec<_> = members.sources.iter().map(|(_, source)| Listing::new(source)).collect();
            if listings.len() < data {
                let text = format!(
                    "cannot reconstruct container {container}: no parity and only {} of {data} columns",
                    listings.len()
                );
                return Err(Error::new(ErrorCode::Unavailable, text));
            }
            Groups::FromBlocks { scheme, listings, excluded: &[] }
        }
    };
    let fill = async {
        let mut lost = Vec::new();
        loop {
            let group = match groups.next().await {
                Ok(Some(group)) => group,
                Ok(None) => break,
                Err(error) => {
                    let Some(parity) = groups.take_unreadable().filter(|_| is_lost(&error)) else { return Err(error) };
                    match members.group_of(&parity, error).await {
                        Err(error) if command.partial && is_lost(&error) => {
                            lost.push(parity.block.local());
                            continue;
                        }
                        group => group?,
                    }
                }
            };
            let decoded = match members.reconstruct(&group, target_index, 0..group.parity_length()).await {
                Err(error) if command.partial && is_lost(&error) => {
                    match target_index < data {
                        true => lost.extend(group.column_blocks(target_index).map(|(_, member)| member.local)),
                        false => lost.extend(group.blocks().last().map(|member| member.local)),
                    }
                    continue;
                }
                decoded => decoded?,
            };
            if target_index < data {
                let puts = group.column_blocks(target_index).map(|(offset, member)| {
                    put(
                        replicator,
                        container,
                        member,
                        decoded.slice(offset as usize..(offset + member.length) as usize),
                    )
                });
                futures::stream::iter(puts).buffer_unordered(BLOCKS_IN_FLIGHT_MAX).try_collect::<()>().await?;
            } else if let Some(last) = group.blocks().last() {
                let parity: Bytes = [&decoded[..], &group.trailer()].concat().into();
                let crc32c = combine_windows(&windows(&parity), parity.len() as u64);
                put(replicator, container, PackedBlock { length: parity.len() as u32, crc32c, ..*last }, parity)
                    .await?;
            }
        }
        Ok(describe_lost_blocks(&lost))
    };
    replicator.import(container, command, fill).await
}

/// Verifies a reconstructed block against its checksum and stores it locally.
async fn put(replicator: &Replicator, container: ContainerId, member: PackedBlock, bytes: Bytes) -> Result<()> {
    let block = container
        .block(member.local)
        .ok_or_else(|| Error::invalid(format!("invalid local block ID {}", member.local)))?;
    let crcs = windows(&bytes);
    if combine_windows(&crcs, bytes.len() as u64) != member.crc32c {
        let text = format!("block {block}: checksum mismatch after reconstruction");
        return Err(Error::new(ErrorCode::Corrupt, text));
    }
    let put = || PutSmall {
        block,
        epoch: member.epoch,
        new_replica: Default::default(),
        durability: Durability::Memory,
        crcs: crcs.clone(),
    };
    call_store_with_retry(|done| replicator.store.put_small(put(), bytes.clone(), done)).await
}
