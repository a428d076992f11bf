//! Access to the data of an open file that is on datanodes, but not yet synced.
//!
//! The filesystem gateway must acknowledge data before it syncs the file. It acknowledges only what all members of the
//! block have received, so that another gateway can [read that data back](Client::read_unsynced) if this one dies. Of
//! an erasure-coded block, only whole stripes count.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use ozone_common::backoff::Backoff;
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Scheme, Trailer};
use ozone_proto::common::v1::LocatedBlock;
use ozone_proto::datanode::v1::{SealBlock, request, response};
use ozone_rpc::data::ConnectionClass;

use super::pipeline::new_request;
use crate::client::Client;
use crate::context::CallContext;
use crate::read::{BlockSource, copy};

/// Where the data is that was written to a [`FileWriter`](super::FileWriter) since its last sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Unsynced {
    /// None of it is in a block from which it could be read back.
    Buffered,
    /// Its first `length` bytes are on all members of one block, but not durable.
    InBlock {
        /// The block's ID.
        block: u64,
        /// The ID of the grant that contains the block.
        grant: u64,
        /// The number of bytes.
        length: u64,
        /// Whether more is on its way to the members.
        is_growing: bool,
    },
    /// Only a sync can make it safe, because it is encrypted, or because its block has ended.
    Elsewhere,
}

/// The position of a replica or shard in its container, and a length in bytes.
type Member = (usize, u64);

/// Reads the data that a writer has left in an uncommitted block. Created by [`Client::read_unsynced`].
pub struct UnsyncedReader {
    client: Client,
    request_id: Arc<str>,
    source: Arc<BlockSource>,
    position: u64,
}

impl Client {
    /// Seals `block`, which comes from [`Client::get_write_stream`], and returns a reader of as much of it as its
    /// members can provide. The block's writer can no longer append to it.
    ///
    /// # Errors
    /// A datanode's error, if the data may exist but too few members could be sealed.
    pub async fn read_unsynced(&self, ctx: &CallContext, block: &LocatedBlock) -> Result<UnsyncedReader, Error> {
        let mut backoff = Backoff::default();
        loop {
            match self.seal_unsynced(ctx, block).await {
                Err(error) if is_transient(&error) => {
                    backoff.pause(error, ctx.deadline, &*self.inner.env.rng).await?;
                }
                outcome => return outcome,
            }
        }
    }

    async fn seal_unsynced(&self, ctx: &CallContext, block: &LocatedBlock) -> Result<UnsyncedReader, Error> {
        let mut source = BlockSource { has_checksum: false, ..BlockSource::new(block)? };
        let needed = source.scheme.map_or(1, |scheme| scheme.code().data());
        let promises =
            (0..source.replicas.len()).map(async |index| Ok((index, self.seal(ctx, &source, index, None).await?)));
        let mut members = longest_first(join_all(promises.collect::<Vec<_>>()).await, needed)?;
        if source.scheme.is_none() {
            // A replica that failed during the write may be shorter, even than the acknowledged data.
            let longest = members.first().map_or(0, |(_, length)| *length);
            members.retain(|(_, length)| *length == longest);
        }
        let seals: Vec<_> = members.into_iter().map(|member| self.seal_member(ctx, &source, member)).collect();
        let members = longest_first(join_all(seals).await, needed)?;
        let length = members.get(needed - 1).map_or(0, |(_, length)| *length);
        let is_usable = |index: &usize| members.iter().any(|member| member.0 == *index && member.1 >= length);
        let (usable, others): (Vec<usize>, Vec<usize>) = (0..source.replicas.len()).partition(is_usable);
        match source.scheme {
            Some(_) => source.missing_shards = others,
            None => source.replicas = usable.into_iter().map(|index| source.replicas[index].clone()).collect(),
        }
        source.block.length = length;
        Ok(UnsyncedReader {
            client: self.clone(),
            request_id: ctx.request_id.clone(),
            source: Arc::new(source),
            position: 0,
        })
    }

    /// Seals a member with all its bytes. Returns it with the length of the block that these bytes belong to.
    async fn seal_member(&self, ctx: &CallContext, source: &BlockSource, member: Member) -> Result<Member, Error> {
        let (index, length) = member;
        self.seal(ctx, source, index, Some(length)).await?;
        let Some(scheme) = source.scheme else { return Ok(member) };
        let end =
            copy::read_shard_end(self, &ctx.request_id, source, member, Trailer::size(scheme.code()) as u64).await?;
        Ok((index, whole_stripes(scheme, member, &end) * scheme.stripe_size() as u64))
    }

    /// Sends `SealBlock` to the member at `index`, and returns its length.
    async fn seal(
        &self,
        ctx: &CallContext,
        source: &BlockSource,
        index: usize,
        length: Option<u64>,
    ) -> Result<u64, Error> {
        let BlockSource { block, token, .. } = source;
        let target = &source.replicas[index];
        let seal = SealBlock { block: block.id, epoch: block.epoch, length, token: Some(token.clone()) };
        let request = new_request(ctx, request::Op::SealBlock(seal));
        let data = &self.inner.data;
        let deadline = ctx.renewed(self.inner.tuning.late_finish.duration()).deadline;
        let connection = data.connection(target, ConnectionClass::Small, deadline).await?;
        let (response, _) = data.unless_down(&connection, connection.call(&request, Bytes::new(), deadline)).await?;
        match response.op {
            Some(response::Op::BlockSealed(sealed)) => Ok(sealed.length),
            _ => Err(Error::internal(format!("{target}: the response to SealBlock has an unexpected type"))),
        }
    }
}

/// Returns whether the writer has finished the block at a greater length meanwhile, or the member is busy.
fn is_transient(error: &Error) -> bool {
    matches!(error.code, ErrorCode::StaleEpoch | ErrorCode::Overloaded)
}

/// Returns the members that have data, or none if they are fewer than `needed`.
///
/// # Errors
/// In that case, if the failed members may have the missing data. All members had what was acknowledged, so they count
/// as having nothing if more members say so.
fn longest_first(outcomes: Vec<Result<Member, Error>>, needed: usize) -> Result<Vec<Member>, Error> {
    let mut members: Vec<Member> = outcomes.iter().flatten().copied().filter(|(_, length)| *length > 0).collect();
    members.sort_by_key(|(_, length)| Reverse(*length));
    if members.len() >= needed {
        return Ok(members);
    }
    let is_unknown = |error: &&Error| !matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted);
    let unknown: Vec<&Error> =
        outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).filter(is_unknown).collect();
    let may_exist = members.len() + unknown.len() >= needed.max(outcomes.len() - members.len() - unknown.len());
    match unknown.into_iter().max_by_key(|error| is_transient(error)) {
        Some(error) if may_exist => Err(error.clone()),
        _ => Ok(Vec::new()),
    }
}

/// Returns the number of stripes of which a shard has a whole cell. `end` is the shard's last bytes.
///
/// The first data cells of a short stripe are whole too, but too few to decode it. Its other cells are whole only in a
/// shard that has a trailer, which tells the block's length.
fn whole_stripes(scheme: Scheme, (index, length): Member, end: &[u8]) -> u64 {
    match Trailer::decode(end).filter(|trailer| trailer.layout.stored_length(index) == length) {
        Some(trailer) => trailer.layout.length() / scheme.stripe_size() as u64,
        None => length / scheme.cell_size() as u64,
    }
}

impl UnsyncedReader {
    /// Returns the number of bytes that are left to read.
    pub fn remaining(&self) -> u64 {
        self.source.block.length - self.position
    }

    /// Returns the next few MiB or the next stripe, whose window checksums have been verified. The list is empty at the
    /// end of the data.
    ///
    /// # Errors
    /// The last datanode's error, if too many have failed.
    pub async fn next(&mut self) -> Result<Vec<Bytes>, Error> {
        let end = self.source.block.length.min(self.position + copy::step(&self.client, &self.source));
        let chunks = copy::read(&self.client, &self.request_id, &self.source, self.position..end).await?;
        self.position = end;
        Ok(chunks.into_iter().map(|chunk| chunk.bytes).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_given_up_only_if_most_members_lack_it() {
        use ErrorCode::{BlockNotFound as Gone, Overloaded as Busy, Unavailable as Down};
        for (outcomes, needed, expected) in [
            (vec![Ok(5), Err(Down), Ok(9)], 1, Ok(vec![9, 5])),
            (vec![Err(Down), Err(Gone), Ok(0)], 1, Ok(vec![])),
            (vec![Err(Down), Err(Down), Ok(0)], 1, Err(Down)),
            (vec![Ok(5), Err(Busy), Ok(0)], 2, Err(Busy)),
            (vec![Ok(5), Ok(5), Err(Gone), Err(Busy), Err(Down)], 3, Err(Busy)),
            (vec![Ok(5), Ok(0), Ok(0), Ok(0), Err(Down)], 3, Ok(vec![])),
        ] {
            let outcome = |it: &Result<u64, _>| it.map(|length| (0, length)).map_err(|code| Error::new(code, ""));
            let members = longest_first(outcomes.iter().map(outcome).collect(), needed).map_err(|error| error.code);
            let lengths = members.map(|members| members.iter().map(|member| member.1).collect::<Vec<_>>());
            assert_eq!(lengths, expected, "{outcomes:?}");
        }
    }
}
