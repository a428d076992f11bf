//! Packs the small blocks of a closed container into a new container that is open only for this purpose. Each block is
//! written to the member that its local ID selects, and the parity of each group of blocks to the parity members
//! (docs/internals/formats/packed.md).
//!
//! To those members, the packing datanode is an ordinary writer. An interrupted attempt does no harm, because the SCM
//! abandons the new container.
//!
//! LIMIT: two groups (60 to 90 MiB) are in memory for each container that is being packed.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ozone_common::checksum::windows;
use ozone_common::id::ContainerId;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::token::{Claims, Operations};
use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Codec, Group, Member, Scheme};
use ozone_proto::common::v1::{Durability, Media, NodeAddress, Token};
use ozone_proto::convert::container_id;
use ozone_proto::datanode::v1::{
    AbandonBlock, FinishBlock, OpenBlock, PutSmall, Request, Response, WriteChunk, request, response,
};
use ozone_proto::scm::v1::PackContainer;
use ozone_rpc::data::{Lane, Target};
use tokio::time::Instant;

use super::groups::{Groups, Listing};
use super::source::{PATIENCE, Source, TOKEN_LIFE_MS, check_gone};
use super::{Copier, PAUSE, target};
use crate::store::{LocalRange, StoredBlock};

/// LIMIT: maximum number of concurrent block reads, and of concurrent block writes.
const BLOCKS_MAX: usize = 32;

struct Packer<'a> {
    copier: &'a Copier,
    /// One replica with all blocks or, if `has_columns` is set, one source per column in order.
    sources: &'a [Source<'a>],
    has_columns: bool,
    into: ContainerId,
    epoch: u32,
    members: Vec<Target>,
    ids: Vec<Bytes>,
    media: Media,
    scheme: Scheme,
    token: Token,
}

/// Executes a pack command.
pub(super) async fn pack(copier: &Copier, command: &PackContainer) -> Result<()> {
    let (container, into) = (container_id(command.container)?, container_id(command.into)?);
    let scheme: Scheme = command.scheme.parse()?;
    let code = scheme.code();
    let sources = command.sources.iter().map(|address| copier.source(container, address));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let needed = if command.columns { code.data() } else { 1 };
    if sources.len() < needed || command.members.len() != code.shards() {
        let text = format!(
            "cannot pack container {container}: {} sources and {} members do not match the scheme",
            sources.len(),
            command.members.len()
        );
        return Err(Error::invalid(text));
    }
    let sources = &sources[..needed];
    let claims = Claims {
        operations: Operations::WRITE,
        container: into,
        first_local: 0,
        count: u32::MAX,
        epoch: command.epoch,
        expires_ms: copier.env.clock.now_ms() + TOKEN_LIFE_MS,
        max_length: u64::MAX,
    };
    let packer = Packer {
        copier,
        sources,
        has_columns: command.columns,
        into,
        epoch: command.epoch,
        members: command.members.iter().map(target).collect::<Result<_>>()?,
        ids: command.members.iter().map(|NodeAddress { datanode, .. }| datanode.clone()).collect(),
        media: command.media(),
        scheme,
        token: Token::from_claims(&claims, &copier.key.sign(&claims)),
    };
    packer.begin().await?;
    let without: Vec<_> =
        command.without.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect();
    let listings = sources.iter().map(Listing::new).collect();
    let mut groups = Groups::New { scheme, listings, without: &without };
    let (mut gone, mut next) = (Vec::new(), Part::new(scheme));
    while let Some(listed) = groups.next().await? {
        for block in packer.read_all(&listed).await? {
            match block {
                Err(local) => gone.push(local),
                Ok((member, bytes)) => {
                    // A deleted block leaves no gap in its group. A later parity rebuild sees only the stored blocks,
                    // and must arrive at the same groups.
                    if !next.group.add(member) {
                        packer.write_all(std::mem::replace(&mut next, Part::new(scheme))).await?;
                        if !next.group.add(member) {
                            return Err(Error::invalid(format!("block {} cannot be packed", member.local)));
                        }
                    }
                    next.blocks.push((member, bytes));
                }
            }
        }
    }
    packer.write_all(next).await?;
    if gone.is_empty() {
        return Ok(());
    }
    // The original container is deleted after packing, so every missing block must have a tombstone. Columns never have
    // tombstones, because the SCM tracks their deletes.
    let deleted = if command.columns { Vec::new() } else { sources[0].deleted().await? };
    check_gone(container, &gone, &deleted)
}

/// A group of blocks and their data, from which parity is computed together.
struct Part {
    group: Group,
    blocks: Vec<(Member, Bytes)>,
}

impl Part {
    fn new(scheme: Scheme) -> Self {
        Self { group: Group::new(scheme), blocks: Vec::new() }
    }
}

impl Packer<'_> {
    /// Makes every member create its replica, including members that will receive no block.
    async fn begin(&self) -> Result<()> {
        // No real block has this ID.
        let block = self.into.first_block().get();
        let opening = self.members.iter().map(|target| async move {
            let connection = self.copier.data.connection(target, Lane::Bulk, Instant::now() + PATIENCE).await?;
            connection.call(&self.open(block), Bytes::new(), Instant::now() + PATIENCE).await?;
            connection.notify(&request_of(request::Op::AbandonBlock(AbandonBlock { block })));
            Ok::<_, Error>(())
        });
        futures::future::try_join_all(opening).await.map(|_| ())
    }

    fn open(&self, block: u64) -> Request {
        request_of(request::Op::OpenBlock(OpenBlock {
            block,
            epoch: self.epoch,
            token: Some(self.token.clone()),
            durability: Durability::Memory as i32, // closing the container makes the data durable
            members: self.ids.clone(),
            media: self.media as i32,
        }))
    }

    /// Reads the listed blocks in order. A block that no longer exists yields `Err` with its local ID.
    async fn read_all(&self, listed: &Group) -> Result<Vec<Result<(Member, Bytes), u32>>> {
        let reads = listed.members().iter().copied().map(|member| async move {
            match self.read(member).await {
                Ok(bytes) => Ok(Ok((Member { epoch: self.epoch, ..member }, bytes))),
                Err(error) if matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted) => {
                    Ok(Err(member.local))
                }
                Err(error) => Err(error),
            }
        });
        futures::stream::iter(reads).buffered(BLOCKS_MAX).try_collect().await
    }

    /// Writes a group's blocks and their parity.
    async fn write_all(&self, Part { group, blocks }: Part) -> Result<()> {
        let Some((last, _)) = blocks.last() else { return Ok(()) };
        let last = last.local;
        let parity = self.parity(group, blocks.clone()).await?;
        let code = self.scheme.code();
        let whole = blocks.into_iter().map(|(member, bytes)| (code.column(member.local), member.local, bytes));
        let parity = parity.into_iter().zip(code.data()..).map(|(bytes, shard)| (shard, last, bytes));
        let writes = whole.chain(parity).map(|(shard, local, bytes)| self.write(shard, local, bytes));
        futures::stream::iter(writes).buffer_unordered(BLOCKS_MAX).try_for_each(|()| async { Ok(()) }).await
    }

    async fn read(&self, member: Member) -> Result<Bytes> {
        let column = if self.has_columns { self.scheme.code().column(member.local) } else { 0 };
        let source = &self.sources[column];
        let block = source.container.block(member.local);
        let block = block.ok_or_else(|| Error::invalid(format!("invalid local block ID {}", member.local)))?;
        let Member { epoch, length, crc32c, .. } = member;
        source.read(&StoredBlock { block, epoch, length, crc32c }, 0, length).await
    }

    /// Computes a group's parity blocks, each followed by the group's trailer.
    async fn parity(&self, group: Group, blocks: Vec<(Member, Bytes)>) -> Result<Vec<Bytes>> {
        let scheme = self.scheme;
        let compute = move || {
            let code = scheme.code();
            let mut columns = vec![Vec::with_capacity(group.cell() as usize); code.data()];
            blocks.iter().for_each(|(member, bytes)| columns[code.column(member.local)].extend_from_slice(bytes));
            columns.iter_mut().for_each(|column| column.resize(group.cell() as usize, 0));
            let mut parity = vec![vec![0; group.cell() as usize]; code.parity()];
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
        let block =
            self.into.block(local).ok_or_else(|| Error::invalid(format!("invalid local block ID {local}")))?.get();
        loop {
            let written = match bytes.len() <= SMALL_BLOCK_MAX {
                true => self.put(target, block, &bytes).await,
                false => self.put_in_chunks(target, block, &bytes).await,
            };
            match written {
                Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(PAUSE).await,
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
            token: Some(self.token.clone()),
            durability: Durability::Memory as i32,
            crcs: windows(bytes),
            members: self.ids.clone(),
            media: self.media as i32,
        };
        let deadline = Instant::now() + PATIENCE;
        let request = request_of(request::Op::PutSmall(put));
        self.copier.data.call(target, Lane::Bulk, &request, bytes.clone(), deadline).await.map(|_| ())
    }

    async fn put_in_chunks(&self, target: &Target, block: u64, bytes: &Bytes) -> Result<()> {
        let connection = self.copier.data.connection(target, Lane::Bulk, Instant::now() + PATIENCE).await?;
        let call = async |request: &Request, payload: Bytes| -> Result<Response> {
            connection.call(request, payload, Instant::now() + PATIENCE).await.map(|(response, _)| response)
        };
        let Some(response::Op::BlockOpened(opened)) = call(&self.open(block), Bytes::new()).await?.op else {
            return Err(Error::internal(format!("{target}: unexpected response to OpenBlock")));
        };
        let step = (opened.window_bytes as usize).min(SMALL_BLOCK_MAX);
        for (number, chunk) in bytes.chunks(step).enumerate() {
            let offset = number * step;
            let write = WriteChunk { block, offset: offset as u64, crcs: windows(chunk) };
            call(&request_of(request::Op::WriteChunk(write)), bytes.slice(offset..offset + chunk.len())).await?;
        }
        let finish = FinishBlock { block, length: bytes.len() as u64 };
        call(&request_of(request::Op::FinishBlock(finish)), Bytes::new()).await.map(|_| ())
    }
}

fn request_of(op: request::Op) -> Request {
    Request { request_id: "pack".into(), op: Some(op) }
}
