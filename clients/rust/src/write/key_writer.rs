//! A key's or part's bytes, from the first write to what the caller commits.
//!
//! Memory of one writer: up to 1 MiB buffered, then one chunk being filled and two windows of chunks in flight (a block
//! that is being finished and the next one). A narrow writer ([`KeyWriter::set_narrow`]) holds 128 KiB.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::{crc32c, crc32c_combine, windows_of_pieces};
use ozone_common::limits::{BYTES_PER_CHECKSUM, OBJECT_LENGTH_MAX, SMALL_BLOCK_MAX};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::om::v1::{self as om, BucketInfo};
use ozone_rpc::data::Payload;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::block_writer::{BlockWriter, Pushed};
use super::shard_writer::ShardWriter;
use super::small;
use super::staging::Staging;
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::GrantHold;
use crate::read::copy;

/// Bytes that a narrow writer buffers. Every stripe size is a multiple of this.
const CHUNK_NARROW: usize = 128 << 10;
/// A narrow writer extends or ends a block that has not grown for this long. A datanode whose container is closing
/// discards an open block after 90 s without growth.
const BLOCK_IDLE_MAX: Duration = Duration::from_secs(20);

/// What was written, for the commit.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Written {
    /// Bytes.
    pub length: u64,
    /// Where they are, in order.
    pub blocks: Vec<Block>,
    /// The grants that the blocks come from.
    pub grants: Vec<u64>,
    /// The bytes themselves, where they travel in the commit; there are no blocks then.
    pub inline: Option<Bytes>,
    /// CRC32C of all bytes.
    pub crc32c: u32,
    /// To be kept until the commit is answered: without it the grants may end before.
    pub hold: Hold,
}

impl Written {
    /// `request`, which says the rest, with these bytes; the hold is to be kept until it is answered.
    pub fn into_commit(self, request: om::CommitKey) -> (om::CommitKey, Hold) {
        let Self { length, blocks, grants, inline, crc32c, hold } = self;
        let inline_crc32c = inline.is_some().then_some(crc32c);
        let (is_inline, inline) = (inline.is_some(), inline.unwrap_or_default());
        (om::CommitKey { length, blocks, grants, is_inline, inline, inline_crc32c, ..request }, hold)
    }
}

/// Keeps the grants of written blocks from ending.
#[derive(Default)]
pub struct Hold(Vec<GrantHold>);

impl Clone for Hold {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(GrantHold::share).collect())
    }
}

impl PartialEq for Hold {
    /// What was written is the same whoever holds its grants.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Hold({})", self.0.len())
    }
}

/// A block of chunks.
enum LargeBlock {
    Copies(BlockWriter),
    Shards(ShardWriter),
}

impl LargeBlock {
    async fn open(
        client: &Client,
        ctx: &CallContext,
        kept: Replication,
        durability: Durability,
    ) -> Result<Self, Error> {
        Ok(match kept.scheme() {
            Some(scheme) => Self::Shards(ShardWriter::open(client, ctx, kept, scheme, durability).await?),
            None => Self::Copies(BlockWriter::open(client, ctx, kept, durability).await?),
        })
    }

    fn room(&self) -> u64 {
        match self {
            Self::Copies(block) => block.room(),
            Self::Shards(block) => block.room(),
        }
    }

    async fn chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<Pushed, Error> {
        match self {
            Self::Copies(block) => block.chunk(payload, crcs).await,
            Self::Shards(block) => block.chunk(payload, crcs).await,
        }
    }

    /// In a task of its own: it goes on while the writer waits for bytes.
    fn finish(self) -> Finishing {
        AbortOnDropHandle::new(match self {
            Self::Copies(block) => tokio::spawn(block.finish()),
            Self::Shards(block) => tokio::spawn(block.finish()),
        })
    }
}

type Finishing = AbortOnDropHandle<Result<Option<(Block, GrantHold)>, Error>>;

/// Writes one key or part. Dropped before [`KeyWriter::finish`], nothing becomes visible and its blocks are freed.
pub struct KeyWriter {
    client: Client,
    ctx: CallContext,
    replication: Replication,
    durability: Durability,
    inline_max: usize,
    length: u64,
    /// The first bytes, until it is clear that they are too many for one frame.
    pieces: Payload,
    streaming: bool,
    chunk: Payload,
    block: Option<LargeBlock>,
    /// Bytes of `block`, and when it last grew.
    block_length: u64,
    grown_at: Option<Instant>,
    is_narrow: bool,
    /// Bytes that come before `chunk`. Only a narrow erasure-coded writer has any.
    staging: Staging,
    finishing: Option<Finishing>,
    blocks: Vec<Block>,
    holds: Vec<GrantHold>,
    failure: Option<Error>,
    /// Set while a write runs: one that was dropped in the middle has lost bytes.
    busy: bool,
}

impl Client {
    /// Begins to write a key or part of `bucket`. With a `size_hint` above 1 MiB its first chunk is on the way before the
    /// last of that 1 MiB has come.
    ///
    /// # Errors
    /// `InvalidArgument` where the bucket's replication or durability is not known to this build.
    pub fn writer(&self, ctx: &CallContext, bucket: &BucketInfo, size_hint: Option<u64>) -> Result<KeyWriter, Error> {
        let durability = Durability::try_from(bucket.durability)
            .map_err(|_| Error::invalid(format!("durability {} is not known", bucket.durability)))?;
        Ok(KeyWriter {
            client: self.clone(),
            ctx: ctx.clone(),
            replication: bucket.replication.parse()?,
            durability,
            inline_max: usize::try_from(bucket.inline_max).unwrap_or(0),
            length: 0,
            pieces: Payload::default(),
            streaming: size_hint.is_some_and(|size| size > SMALL_BLOCK_MAX as u64),
            chunk: Payload::default(),
            block: None,
            block_length: 0,
            grown_at: None,
            is_narrow: false,
            staging: Staging::default(),
            finishing: None,
            blocks: Vec::new(),
            holds: Vec::new(),
            failure: None,
            busy: false,
        })
    }
}

impl KeyWriter {
    /// Takes bytes. Waits while the datanodes take what came before.
    ///
    /// Not cancel-safe: dropped in the middle, bytes may be lost, and every further call says so.
    ///
    /// # Errors
    /// `TooLarge` beyond 5 TiB; `Unavailable` where too few replicas are left; else what the OM or datanodes say. After an
    /// error every further call gives it again.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.check()?;
        self.busy = true;
        let outcome = self.take(bytes).await;
        self.conclude(outcome)
    }

    /// Switches between a narrow writer, which holds little memory while its bytes arrive slowly, and one that is built
    /// for throughput. Calling it every few seconds while no bytes arrive lets a narrow writer pause for any time.
    ///
    /// Not cancel-safe, like [`KeyWriter::write`].
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        if !is_narrow && !self.is_narrow {
            return Ok(());
        }
        self.check()?;
        self.busy = true;
        // Boxed, here and below, to keep the rarely used state out of every upload's future.
        let outcome = Box::pin(self.adapt(is_narrow)).await;
        self.conclude(outcome)
    }

    async fn adapt(&mut self, is_narrow: bool) -> Result<(), Error> {
        match (std::mem::replace(&mut self.is_narrow, is_narrow), is_narrow) {
            (_, false) => self.unstage().await,
            (false, true) => self.shrink().await,
            (true, true) => self.tend_idle_block().await,
        }
    }

    /// Sends what is buffered beyond a narrow chunk.
    async fn shrink(&mut self) -> Result<(), Error> {
        self.end_partial_stripe().await?;
        self.streaming |= self.length > CHUNK_NARROW as u64;
        let mut buffered = std::mem::take(&mut self.pieces).into_pieces();
        buffered.extend(std::mem::take(&mut self.chunk).into_pieces());
        for piece in buffered {
            if self.streaming { self.feed_narrow(piece).await? } else { self.pieces.push(piece) }
        }
        // A copy of payload: what is left must not keep the large buffers alive that it arrived in.
        for left in [&mut self.pieces, &mut self.chunk] {
            *left = Bytes::from(left.slices().collect::<Vec<_>>().concat()).into();
        }
        Ok(())
    }

    /// Ends an erasure-coded block that holds the parity of an incomplete stripe.
    async fn end_partial_stripe(&mut self) -> Result<(), Error> {
        let is_partial = |scheme: ozone_ec::Scheme| !self.block_length.is_multiple_of(scheme.stripe_size() as u64);
        if self.replication.scheme().is_some_and(is_partial) { self.end_block().await } else { Ok(()) }
    }

    async fn end_block(&mut self) -> Result<(), Error> {
        if let Some(block) = self.block.take() {
            self.end(block).await?;
        }
        self.settle().await
    }

    async fn tend_idle_block(&mut self) -> Result<(), Error> {
        if self.block.is_none() || self.grown_at.is_some_and(|at| at.elapsed() < BLOCK_IDLE_MAX) {
            return Ok(());
        }
        let whole = self.chunk.len() / BYTES_PER_CHECKSUM * BYTES_PER_CHECKSUM;
        if whole == 0 || self.replication.scheme().is_some() {
            return self.end_block().await;
        }
        let buffered = std::mem::take(&mut self.chunk).into_bytes();
        self.chunk = Bytes::copy_from_slice(&buffered[whole..]).into();
        self.send_narrow(buffered.slice(..whole).into()).await
    }

    fn conclude(&mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        self.busy = false;
        if let Err(error) = &outcome {
            self.failure = Some(error.clone());
            self.block = None;
        }
        outcome
    }

    fn check(&self) -> Result<(), Error> {
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None if self.busy => Err(Error::internal("an earlier write was interrupted; the writer is of no use")),
            None => Ok(()),
        }
    }

    /// Goes on with the deadline of another context: for a caller to whom the bytes came more slowly than the first one allowed.
    pub fn renew(&mut self, ctx: &CallContext) {
        self.ctx = ctx.clone();
    }

    /// Has the bytes in blocks, however few they are.
    pub fn use_blocks(&mut self) {
        self.inline_max = 0;
    }

    /// Bytes taken so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    async fn take(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.length += bytes.len() as u64;
        if self.length > OBJECT_LENGTH_MAX {
            return Err(Error::new(ErrorCode::TooLarge, format!("more than {OBJECT_LENGTH_MAX} bytes")));
        }
        if self.streaming {
            return self.feed(bytes).await;
        }
        // One piece stays as it is; where there are more, small ones are copied together: they may come byte by byte.
        match self.pieces.is_empty() {
            true => self.pieces = bytes.into(),
            false => self.pieces.push(bytes),
        }
        if self.length > (if self.is_narrow { CHUNK_NARROW } else { SMALL_BLOCK_MAX }) as u64 {
            self.streaming = true;
            for piece in std::mem::take(&mut self.pieces).into_pieces() {
                self.feed(piece).await?;
            }
        }
        Ok(())
    }

    async fn feed(&mut self, bytes: Bytes) -> Result<(), Error> {
        if self.is_narrow { Box::pin(self.feed_narrow(bytes)).await } else { self.feed_wide(bytes).await }
    }

    /// Cuts bytes into narrow chunks.
    async fn feed_narrow(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let size = self.client.inner.tuning.chunk_size.as_usize().min(CHUNK_NARROW);
        while !bytes.is_empty() {
            self.chunk.push(bytes.split_to(bytes.len().min(size - self.chunk.len())));
            if self.chunk.len() == size {
                let chunk = std::mem::take(&mut self.chunk);
                self.send_narrow(chunk).await?;
            }
        }
        Ok(())
    }

    /// Sends or stages a chunk, and returns when its memory is free again.
    async fn send_narrow(&mut self, chunk: Payload) -> Result<(), Error> {
        let permit = self.client.inner.write_budgets.chunk(self.replication).await;
        let Some(scheme) = self.replication.scheme() else {
            self.send(chunk).await?;
            if let Some(LargeBlock::Copies(block)) = &mut self.block {
                block.drain().await;
            }
            return Ok(());
        };
        let ctx = self.step();
        self.staging.add(&self.client, &ctx, (self.replication, self.durability), chunk.into_bytes()).await?;
        drop(permit);
        if self.staging.length() >= scheme.stripe_size() as u64 {
            let permit = self.client.inner.write_budgets.stripe(self.replication, self.staging.length()).await?;
            self.unstage().await?;
            let rest = std::mem::take(&mut self.chunk);
            if !rest.is_empty() {
                self.send(rest).await?;
            }
            drop(permit);
            self.end_partial_stripe().await?;
        }
        Ok(())
    }

    /// Reads the staged bytes back and writes them, and then the buffered ones, in chunks of the usual size.
    async fn unstage(&mut self) -> Result<(), Error> {
        if self.staging.length() == 0 {
            return Ok(());
        }
        let (staging, buffered) = (std::mem::take(&mut self.staging), std::mem::take(&mut self.chunk));
        for located in staging.locate(&self.client, &self.step()).await? {
            for piece in copy::read_whole(&self.client, &self.ctx.request_id, &located).await? {
                self.feed_wide(piece.bytes).await?;
            }
        }
        for piece in buffered.into_pieces() {
            self.feed_wide(piece).await?;
        }
        Ok(())
    }

    /// Cuts bytes into chunks.
    async fn feed_wide(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let size = self.client.inner.tuning.chunk_size.as_usize();
        while !bytes.is_empty() {
            self.chunk.push(bytes.split_to(bytes.len().min(size - self.chunk.len())));
            if self.chunk.len() == size {
                let chunk = std::mem::take(&mut self.chunk);
                self.send(chunk).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, chunk: Payload) -> Result<(), Error> {
        let crcs = windows_of_pieces(chunk.slices());
        let size = self.client.inner.tuning.chunk_size.get();
        loop {
            let mut block = match self.block.take() {
                Some(block) => block,
                None => {
                    self.block_length = 0;
                    LargeBlock::open(&self.client, &self.step(), self.replication, self.durability).await?
                }
            };
            if let LargeBlock::Copies(copies) = &mut block {
                copies.set_patient(self.is_narrow);
            }
            let pushed = block.chunk(&chunk, &crcs).await?;
            let full = block.room() < size;
            match pushed {
                Pushed::Taken if full => return self.end(block).await,
                Pushed::Taken => {
                    self.block = Some(block);
                    self.block_length += chunk.len() as u64;
                    self.grown_at = Some(Instant::now());
                    let is_over = self.finishing.as_ref().is_some_and(AbortOnDropHandle::is_finished);
                    return if is_over { self.settle().await } else { Ok(()) };
                }
                Pushed::Broken => self.end(block).await?,
            }
        }
    }

    /// Lets a block finish while the next one is written; at most one at a time.
    async fn end(&mut self, block: LargeBlock) -> Result<(), Error> {
        self.settle().await?;
        self.finishing = Some(block.finish());
        Ok(())
    }

    /// Waits for the block that is being finished.
    async fn settle(&mut self) -> Result<(), Error> {
        if let Some(finishing) = self.finishing.take() {
            let outcome = finishing.await.map_err(|error| Error::internal(format!("finishing a block: {error}")))?;
            self.keep(outcome?);
        }
        Ok(())
    }

    fn keep(&mut self, block: Option<(Block, GrantHold)>) {
        if let Some((block, hold)) = block {
            self.blocks.push(block);
            if self.holds.iter().all(|known| known.id() != hold.id()) {
                self.holds.push(hold);
            }
        }
    }

    /// A stream lasts as long as its caller keeps it going; each step is bounded.
    fn step(&self) -> CallContext {
        self.ctx.renewed(self.client.inner.tuning.step_timeout.duration())
    }

    /// Makes everything durable on the datanodes, as the bucket asks for, and says what to commit.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub async fn finish(mut self) -> Result<Written, Error> {
        self.check()?;
        let mut written = Written { length: self.length, ..Written::default() };
        if self.length == 0 {
            return Ok(written);
        }
        let mut permit = None;
        if self.staging.length() != 0 {
            permit = Some(self.client.inner.write_budgets.stripe(self.replication, self.staging.length()).await?);
            Box::pin(self.unstage()).await?;
        }
        if !self.streaming || self.length <= SMALL_BLOCK_MAX as u64 && self.block.is_none() && self.blocks.is_empty() {
            // A hint may have promised more than came.
            let bytes = match self.streaming {
                true => std::mem::take(&mut self.chunk).into_bytes(),
                false => std::mem::take(&mut self.pieces).into_bytes(),
            };
            if bytes.len() as u64 == self.length {
                if bytes.len() <= self.inline_max {
                    written.crc32c = crc32c(&bytes);
                    written.inline = Some(bytes);
                    return Ok(written);
                }
                let ctx = self.ctx.clone();
                let (block, hold) =
                    small::put(&self.client, &ctx, self.replication.small(), self.durability, bytes).await?;
                self.keep(Some((block, hold)));
                return Ok(self.written(written));
            }
            self.chunk = bytes.into();
        }
        let rest = std::mem::take(&mut self.chunk);
        if !rest.is_empty() {
            if self.block.is_none() && rest.len() <= SMALL_BLOCK_MAX {
                self.settle().await?;
                let ctx = self.step();
                let kept = self.replication.small();
                let tail = small::put(&self.client, &ctx, kept, self.durability, rest.into_bytes()).await?;
                self.keep(Some(tail));
            } else {
                self.send(rest).await?;
            }
        }
        drop(permit);
        self.end_block().await?;
        Ok(self.written(written))
    }

    fn written(&mut self, mut written: Written) -> Written {
        written.blocks = std::mem::take(&mut self.blocks);
        written.grants = self.holds.iter().map(GrantHold::id).collect();
        written.hold = Hold(std::mem::take(&mut self.holds));
        written.crc32c =
            written.blocks.iter().fold(0, |whole, block| crc32c_combine(whole, block.crc32c, block.length));
        debug_assert_eq!(written.blocks.iter().map(|block| block.length).sum::<u64>(), written.length);
        written
    }
}
