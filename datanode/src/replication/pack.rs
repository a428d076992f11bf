//! Packs the small blocks of a closed container into a new container that is open only for this purpose. Each block is
//! written to the member that its local ID selects, and the parity of each group of blocks to the parity members
//! (docs/internals/formats/packed.md).
//!
//! To those members, the packing datanode is an ordinary writer. An interrupted attempt does no harm, because the SCM
//! abandons the new container.
//!
//! LIMIT: two groups (60 to 90 MiB) are in memory for each container that is being packed.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ozone_common::checksum::windows;
use ozone_common::id::ContainerId;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::token::Operations;
use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Codec, Group, PackedBlock, Scheme};
use ozone_proto::common::v1::{Durability, Media, NodeAddress};
use ozone_proto::convert::container_id;
use ozone_proto::datanode::v1::{
    AbandonBlock, FinishBlock, NewShard, OpenBlock, PutSmall, Request, Response, WriteChunk, request, response,
};
use ozone_proto::scm::v1::PackContainer;
use ozone_rpc::data::{Connection, ConnectionClass, Target};
use tokio::time::Instant;

use super::groups::{Groups, Listing};
use super::source::{CHUNK_TIMEOUT, REQUEST_TIMEOUT, Source, check_missing_were_deleted};
use super::{BLOCKS_IN_FLIGHT_MAX, OVERLOAD_RETRY_DELAY, Replicator, is_lost, to_target};
use crate::store::{LocalRange, StoredBlock};

struct Packer<'a> {
    replicator: &'a Replicator,
    /// One replica with all blocks or, if `has_columns` is set, one source per column in order.
    sources: &'a [Source<'a>],
    has_columns: bool,
    /// If not empty, the container's loss was accepted, and only these columns have a source.
    remaining_columns: &'a [u32],
    destination: ContainerId,
    epoch: u32,
    members: Vec<Target>,
    member_ids: Vec<Bytes>,
    media: Media,
    scheme: Scheme,
}

/// Executes a pack command.
pub(super) async fn pack(replicator: &Replicator, command: &PackContainer) -> Result<()> {
    let container = container_id(command.container)?;
    let destination = container_id(command.into)?;
    let scheme: Scheme = command.scheme.parse()?;
    let code = scheme.code();
    let sources = command.sources.iter().map(|address| replicator.source(container, address));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let is_salvage = !command.remaining_columns.is_empty();
    let needed = match command.columns {
        _ if is_salvage => command.remaining_columns.len(),
        true => code.data(),
        false => 1,
    };
    if sources.len() < needed || command.members.len() != code.shards() {
        let text = format!(
            "cannot pack container {container}: {} sources and {} members do not match the scheme",
            sources.len(),
            command.members.len()
        );
        return Err(Error::invalid(text));
    }
    let sources = &sources[..needed];
    let packer = Packer {
        replicator,
        sources,
        has_columns: command.columns,
        remaining_columns: &command.remaining_columns,
        destination,
        epoch: command.epoch,
        members: command.members.iter().map(to_target).collect::<Result<_>>()?,
        member_ids: command.members.iter().map(|NodeAddress { datanode, .. }| datanode.clone()).collect(),
        media: command.media(),
        scheme,
    };
    packer.create_replicas(NewShard { bytes: command.shard_bytes, source: command.container }).await?;
    let excluded: Vec<_> =
        command.without.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect();
    let listings = sources.iter().map(if is_salvage { Listing::of_remaining } else { Listing::new }).collect();
    let mut groups = Groups::FromBlocks { scheme, listings, excluded: &excluded };
    let mut missing = Vec::new();
    let mut next = GroupData::new(scheme);
    while let Some(listed) = groups.next().await? {
        for block in packer.read_group(&listed).await? {
            match block {
                Err(local) => missing.push(local),
                Ok((member, bytes)) => {
                    // A deleted block leaves no gap in its group. A later parity rebuild sees only the stored blocks,
                    // and must arrive at the same groups.
                    if !next.group.add(member) {
                        packer.write_group(std::mem::replace(&mut next, GroupData::new(scheme))).await?;
                        if !next.group.add(member) {
                            return Err(Error::invalid(format!("block {} cannot be packed", member.local)));
                        }
                    }
                    next.blocks.push((member, bytes));
                }
            }
        }
    }
    packer.write_group(next).await?;
    if missing.is_empty() {
        return Ok(());
    }
    if is_salvage {
        tracing::warn!(%container, blocks = missing.len(), "left unreadable blocks out of a repacking");
        return Ok(());
    }
    // The original container is deleted after packing, so every missing block must have a tombstone. Columns never have
    // tombstones, because the SCM tracks their deletes.
    let deleted = if command.columns { Vec::new() } else { sources[0].deleted_ranges().await? };
    check_missing_were_deleted(container, &missing, &deleted)
}

/// A group of blocks and their data, from which parity is computed together.
struct GroupData {
    group: Group,
    blocks: Vec<(PackedBlock, Bytes)>,
}

impl GroupData {
    fn new(scheme: Scheme) -> Self {
        Self { group: Group::new(scheme), blocks: Vec::new() }
    }
}

impl Packer<'_> {
    async fn connect(&self, target: &Target) -> Result<Arc<Connection>> {
        self.replicator.client.connection(target, ConnectionClass::Bulk, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Sends a request to a member. It may wait for minutes on a full link, but not for a host that is down.
    async fn call(&self, connection: &Arc<Connection>, request: &Request, payload: Bytes) -> Result<Response> {
        let call = connection.call(request, payload, Instant::now() + CHUNK_TIMEOUT);
        self.replicator.client.unless_down(connection, call).await.map(|(response, _)| response)
    }

    /// Makes every member create its replica, including members that will receive no block.
    async fn create_replicas(&self, shard: NewShard) -> Result<()> {
        // No real block has this ID.
        let block = self.destination.first_block().get();
        let opening = self.members.iter().map(|target| async move {
            let connection = self.connect(target).await?;
            self.call(&connection, &self.open_request(block, Some(shard)), Bytes::new()).await?;
            connection.notify(&new_request(request::Op::AbandonBlock(AbandonBlock { block })));
            Ok::<_, Error>(())
        });
        futures::future::try_join_all(opening).await.map(|_| ())
    }

    fn open_request(&self, block: u64, new_shard: Option<NewShard>) -> Request {
        new_request(request::Op::OpenBlock(OpenBlock {
            block,
            epoch: self.epoch,
            token: Some(self.replicator.token(Operations::WRITE, self.destination, self.epoch)),
            durability: Durability::Memory as i32, // closing the container makes the data durable
            members: self.member_ids.clone(),
            media: self.media as i32,
            new_shard,
        }))
    }

    /// Reads the listed blocks in order. A block that no longer exists yields `Err` with its local ID.
    async fn read_group(&self, listed: &Group) -> Result<Vec<Result<(PackedBlock, Bytes), u32>>> {
        let reads = listed.blocks().iter().copied().map(|member| async move {
            match self.read(member).await {
                Ok(bytes) => Ok(Ok((PackedBlock { epoch: self.epoch, ..member }, bytes))),
                Err(error) if matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted) => {
                    Ok(Err(member.local))
                }
                Err(error) if is_lost(&error) && !self.remaining_columns.is_empty() => Ok(Err(member.local)),
                Err(error) => Err(error),
            }
        });
        futures::stream::iter(reads).buffered(BLOCKS_IN_FLIGHT_MAX).try_collect().await
    }

    /// Writes a group's blocks and their parity.
    async fn write_group(&self, GroupData { group, blocks }: GroupData) -> Result<()> {
        let Some((last, _)) = blocks.last() else { return Ok(()) };
        let last = last.local;
        let parity = self.compute_parity(group, blocks.clone()).await?;
        let code = self.scheme.code();
        let data = blocks.into_iter().map(|(member, bytes)| (code.column(member.local), member.local, bytes));
        let parity = parity.into_iter().zip(code.data()..).map(|(bytes, shard)| (shard, last, bytes));
        let writes = data.chain(parity).map(|(shard, local, bytes)| self.write(shard, local, bytes));
        futures::stream::iter(writes).buffer_unordered(BLOCKS_IN_FLIGHT_MAX).try_for_each(|()| async { Ok(()) }).await
    }

    async fn read(&self, member: PackedBlock) -> Result<Bytes> {
        let column = if self.has_columns { self.scheme.code().column(member.local) } else { 0 };
        let index = match self.remaining_columns {
            [] => Some(column),
            remaining => remaining.iter().position(|other| *other as usize == column),
        };
        let misplaced = || Error::new(ErrorCode::Corrupt, format!("block {} is in the wrong column", member.local));
        let source = &self.sources[index.ok_or_else(misplaced)?];
        let block = source.container.block(member.local);
        let block = block.ok_or_else(|| Error::invalid(format!("invalid local block ID {}", member.local)))?;
        let PackedBlock { epoch, length, crc32c, .. } = member;
        source.read(&StoredBlock { block, epoch, length, crc32c }, 0, length).await
    }

    /// Computes a group's parity blocks, each followed by the group's trailer.
    async fn compute_parity(&self, group: Group, blocks: Vec<(PackedBlock, Bytes)>) -> Result<Vec<Bytes>> {
        let scheme = self.scheme;
        let compute = move || {
            let code = scheme.code();
            let mut columns = vec![Vec::with_capacity(group.parity_length() as usize); code.data()];
            blocks.iter().for_each(|(member, bytes)| columns[code.column(member.local)].extend_from_slice(bytes));
            columns.iter_mut().for_each(|column| column.resize(group.parity_length() as usize, 0));
            let mut parity = vec![vec![0; group.parity_length() as usize]; code.parity()];
            Codec::new(code).encode(&columns, &mut parity)?;
            let trailer = group.trailer();
            Ok(parity.into_iter().map(|cell| [&cell[..], &trailer].concat().into()).collect())
        };
        let computed = tokio::task::spawn_blocking(compute).await;
        computed.map_err(|error| Error::internal(format!("failed to compute the parity of a group: {error}")))?
    }

    /// Writes a block to the member for `shard`, retrying while that member is overloaded.
    async fn write(&self, shard: usize, local: u32, bytes: Bytes) -> Result<()> {
        let target = &self.members[shard];
        let block = self
            .destination
            .block(local)
            .ok_or_else(|| Error::invalid(format!("invalid local block ID {local}")))?
            .get();
        loop {
            let written = match bytes.len() <= SMALL_BLOCK_MAX {
                true => self.put(target, block, &bytes).await,
                false => self.put_in_chunks(target, block, &bytes).await,
            };
            match written {
                Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(OVERLOAD_RETRY_DELAY).await,
                written => {
                    return written.map_err(|error| error.context(format_args!("pack block {local} to {target}")));
                }
            }
        }
    }

    async fn put(&self, target: &Target, block: u64, bytes: &Bytes) -> Result<()> {
        let put = PutSmall {
            block,
            epoch: self.epoch,
            token: Some(self.replicator.token(Operations::WRITE, self.destination, self.epoch)),
            durability: Durability::Memory as i32,
            crcs: windows(bytes),
            members: self.member_ids.clone(),
            media: self.media as i32,
        };
        let request = new_request(request::Op::PutSmall(put));
        self.call(&self.connect(target).await?, &request, bytes.clone()).await.map(|_| ())
    }

    async fn put_in_chunks(&self, target: &Target, block: u64, bytes: &Bytes) -> Result<()> {
        let connection = self.connect(target).await?;
        let call = async |request: &Request, payload: Bytes| self.call(&connection, request, payload).await;
        let Some(response::Op::BlockOpened(opened)) = call(&self.open_request(block, None), Bytes::new()).await?.op
        else {
            return Err(Error::internal(format!("{target}: unexpected response to OpenBlock")));
        };
        let step = (opened.window_bytes as usize).min(SMALL_BLOCK_MAX);
        for (number, chunk) in bytes.chunks(step).enumerate() {
            let offset = number * step;
            let write = WriteChunk { block, offset: offset as u64, crcs: windows(chunk) };
            call(&new_request(request::Op::WriteChunk(write)), bytes.slice(offset..offset + chunk.len())).await?;
        }
        let finish = FinishBlock { block, length: bytes.len() as u64 };
        call(&new_request(request::Op::FinishBlock(finish)), Bytes::new()).await.map(|_| ())
    }
}

fn new_request(op: request::Op) -> Request {
    Request { request_id: "pack".into(), op: Some(op) }
}
