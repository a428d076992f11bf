//! Writes the data of a key or part, up to the point at which the caller can commit it.
//!
//! A writer first buffers up to 1 MiB. After that it holds one chunk that is being filled and two windows of chunks in
//! flight: one for the block that is being finished and one for the next. A narrow writer ([`KeyWriter::set_narrow`])
//! holds 128 KiB. A writer that encrypts also holds one frame of 64 KiB.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::{crc32c, crc32c_combine, windows_of_fragments};
use ozone_common::limits::{BYTES_PER_CHECKSUM, OBJECT_LENGTH_MAX, SMALL_BLOCK_MAX};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::om::v1::BucketInfo;
use ozone_rpc::data::Payload;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::call_state::CallState;
use super::encrypt::{Cipher, Content};
use super::large_block::{ChunkOutcome, FinishTask, Finished, LargeBlock};
use super::staging::Staging;
use super::{Unsynced, Written, small};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::GrantHold;
use crate::read::copy;

/// Number of bytes that a narrow writer buffers. Every stripe size is a multiple of this.
const CHUNK_NARROW: usize = 128 << 10;
/// A narrow writer extends or ends a block that has not grown for this long. A datanode whose container is closing
/// discards an open block after 90 s without growth.
const BLOCK_IDLE_MAX: Duration = Duration::from_secs(20);
/// LIMIT: the number of times that the data of a block is moved to another container before the write fails.
const MOVES_MAX: u32 = 4;

/// Writes the data of one key or multipart upload part. Created by [`Client::writer`].
///
/// The data becomes visible only when the result of [`KeyWriter::finish`] is committed. If the writer is dropped before
/// that, its blocks are freed.
pub struct KeyWriter {
    client: Client,
    ctx: CallContext,
    replication: Replication,
    durability: Durability,
    inline_max: usize,
    /// Whether the data extends or replaces stored data. Refusing such a write under overload would fail a whole file.
    is_continuation: bool,
    /// Whether a block is written as replicas if too few datanodes are available for its shards.
    pub(super) allows_fallback: bool,
    pub(super) cipher: Cipher,
    /// The number of bytes to store, after encryption.
    length: u64,
    /// The first bytes, which are buffered until they exceed the size of one frame.
    initial_buffer: Payload,
    streaming: bool,
    chunk: Payload,
    block: Option<LargeBlock>,
    /// The length of `block`, and the time of its last append.
    block_length: u64,
    last_append_at: Option<Instant>,
    is_narrow: bool,
    /// Bytes that come before `chunk`. Only a narrow erasure-coded writer has any.
    staging: Staging,
    finishing: Option<FinishTask>,
    moves_left: u32,
    blocks: Vec<Block>,
    holds: Vec<GrantHold>,
    /// See [`Finished::sources`].
    sources: Vec<GrantHold>,
    calls: CallState,
}

impl Client {
    /// Creates a writer for a key in `bucket`, whose properties come from [`Client::info_bucket`]. If the bucket has a
    /// default encryption, the writer encrypts the data.
    ///
    /// `size_hint` is the expected length, if known. If it exceeds 1 MiB, the writer starts to stream immediately
    /// instead of buffering the first 1 MiB. The hint need not be exact.
    ///
    /// # Errors
    /// `InvalidArgument` if this client does not support the bucket's replication or durability.
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # use ozone_common::Error;
    /// # async fn example(client: &Client, ctx: &CallContext, address: om::BucketAddress) -> Result<(), Error> {
    /// let bucket = client.info_bucket(ctx, om::InfoBucket { address: Some(address.clone()) }).await?;
    /// let mut writer = client.writer(ctx, &bucket, Some(64 << 20))?;
    /// for _ in 0..64 {
    ///     writer.write(vec![0_u8; 1 << 20].into()).await?;
    /// }
    ///
    /// // The upload may have outlasted the original deadline.
    /// let ctx = ctx.renewed(Duration::from_secs(30));
    /// writer.renew(&ctx);
    /// let written = writer.finish().await?;
    ///
    /// let request = om::CommitKey { bucket: Some(address), key: "zeros".into(), ..Default::default() };
    /// let (request, _hold) = written.into_commit(request);
    /// client.commit_key(&ctx, request).await?;
    /// # Ok(()) }
    /// ```
    pub fn writer(&self, ctx: &CallContext, bucket: &BucketInfo, size_hint: Option<u64>) -> Result<KeyWriter, Error> {
        self.writer_with_cipher(ctx, bucket, size_hint, Cipher::for_bucket(bucket))
    }

    pub(super) fn writer_with_cipher(
        &self,
        ctx: &CallContext,
        bucket: &BucketInfo,
        size_hint: Option<u64>,
        cipher: Cipher,
    ) -> Result<KeyWriter, Error> {
        let durability = Durability::try_from(bucket.durability)
            .map_err(|_| Error::invalid(format!("the bucket has an unknown durability: {}", bucket.durability)))?;
        Ok(KeyWriter {
            inline_max: usize::try_from(bucket.inline_max).unwrap_or(0),
            is_continuation: false,
            streaming: size_hint.is_some_and(|size| size > SMALL_BLOCK_MAX as u64),
            cipher,
            ..self.continuing_writer(ctx, bucket.replication.parse()?, durability)
        })
    }

    /// Creates a writer that stores its bytes unchanged, and always in blocks.
    pub(super) fn continuing_writer(
        &self,
        ctx: &CallContext,
        replication: Replication,
        durability: Durability,
    ) -> KeyWriter {
        KeyWriter {
            client: self.clone(),
            ctx: ctx.clone(),
            replication,
            durability,
            inline_max: 0,
            is_continuation: true,
            allows_fallback: true,
            cipher: Cipher::Off(Content::Opaque),
            length: 0,
            initial_buffer: Payload::default(),
            streaming: false,
            chunk: Payload::default(),
            block: None,
            block_length: 0,
            last_append_at: None,
            is_narrow: false,
            staging: Staging::default(),
            finishing: None,
            moves_left: MOVES_MAX,
            blocks: Vec::new(),
            holds: Vec::new(),
            sources: Vec::new(),
            calls: CallState::Idle,
        }
    }

    /// Like [`Client::writer`], for a key that has its own `replication` instead of the bucket's. The commit must name
    /// the same replication in its metadata.
    ///
    /// # Errors
    /// The same as [`Client::writer`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # use ozone_common::{Error, replication::Replication};
    /// # async fn example(client: &Client, ctx: &CallContext, bucket: om::BucketInfo) -> Result<(), Error> {
    /// let replication: Replication = "rs-6-3-1024k".parse()?;
    /// let mut writer = client.writer_with_replication(ctx, &bucket, replication, None)?;
    /// writer.write(vec![0_u8; 8 << 20].into()).await?;
    ///
    /// let meta = Some(om::ObjectMeta { replication: replication.to_string(), ..Default::default() });
    /// let request = om::CommitKey { bucket: bucket.address, key: "archive".into(), meta, ..Default::default() };
    /// let (request, _hold) = writer.finish().await?.into_commit(request);
    /// client.commit_key(ctx, request).await?;
    /// # Ok(()) }
    /// ```
    pub fn writer_with_replication(
        &self,
        ctx: &CallContext,
        bucket: &BucketInfo,
        replication: Replication,
        size_hint: Option<u64>,
    ) -> Result<KeyWriter, Error> {
        self.writer(ctx, &super::with_replication(bucket.clone(), Some(replication)), size_hint)
    }
}

impl KeyWriter {
    /// Appends bytes. Waits if the datanodes have not yet accepted enough of the earlier data.
    ///
    /// Not cancel-safe: if the future is dropped, bytes may be lost, so every further call fails.
    ///
    /// # Errors
    /// - `TooLarge` if the total length exceeds 5 TiB.
    /// - `Unavailable` if so many replicas of a block failed that it cannot be moved.
    /// - Any other error of the OM or a datanode.
    ///
    /// After an error, every further call returns the same error.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.calls.begin()?;
        let outcome = match self.cipher {
            Cipher::Off(_) => self.write_inner(bytes).await,
            _ => Box::pin(self.write_encrypted(bytes)).await,
        };
        self.end_call(outcome)
    }

    async fn write_encrypted(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let ctx = self.step_context();
        self.cipher.start(&self.client, &ctx).await?;
        self.cipher.add_to_checksum(&bytes);
        while let Some(frame) = self.cipher.next_stored(&mut bytes)? {
            self.write_inner(frame).await?;
        }
        Ok(())
    }

    /// Switches between a narrow writer, which uses little memory while data arrives slowly, and a wide writer, which
    /// is optimized for throughput.
    ///
    /// A narrow writer can pause indefinitely if this is called every few seconds while no data arrives.
    ///
    /// Not cancel-safe, like [`KeyWriter::write`].
    ///
    /// # Errors
    /// The same as [`KeyWriter::write`].
    pub async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        if !is_narrow && !self.is_narrow {
            return Ok(());
        }
        self.calls.begin()?;
        // Boxed, here and below, to keep the rarely used state out of every upload's future.
        let outcome = Box::pin(self.apply_mode(is_narrow)).await;
        self.end_call(outcome)
    }

    async fn apply_mode(&mut self, is_narrow: bool) -> Result<(), Error> {
        match (std::mem::replace(&mut self.is_narrow, is_narrow), is_narrow) {
            (_, false) => self.unstage().await,
            (false, true) => self.shrink().await,
            (true, true) => self.flush_idle_block().await,
        }
    }

    /// Sends the buffered data that exceeds one narrow chunk.
    async fn shrink(&mut self) -> Result<(), Error> {
        self.end_partial_stripe().await?;
        self.streaming |= self.length > CHUNK_NARROW as u64;
        let mut buffered = std::mem::take(&mut self.initial_buffer).into_buffers();
        buffered.extend(std::mem::take(&mut self.chunk).into_buffers());
        for fragment in buffered {
            if self.streaming { self.feed_narrow(fragment).await? } else { self.initial_buffer.push(fragment) }
        }
        // A copy of payload: the remaining bytes must not keep alive the large buffers that they arrived in.
        for buffer in [&mut self.initial_buffer, &mut self.chunk] {
            *buffer = Bytes::from(buffer.slices().collect::<Vec<_>>().concat()).into();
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
            self.start_finishing(block).await?;
        }
        self.await_finishing().await
    }

    async fn flush_idle_block(&mut self) -> Result<(), Error> {
        if self.block.is_none() || self.last_append_at.is_some_and(|at| at.elapsed() < BLOCK_IDLE_MAX) {
            return Ok(());
        }
        if self.chunk.len() < BYTES_PER_CHECKSUM || self.replication.scheme().is_some() {
            return self.end_block().await;
        }
        self.send_whole_windows().await
    }

    /// Sends the whole checksum windows of the chunk that is being filled.
    async fn send_whole_windows(&mut self) -> Result<(), Error> {
        let aligned = self.chunk.len() / BYTES_PER_CHECKSUM * BYTES_PER_CHECKSUM;
        if aligned == 0 {
            return Ok(());
        }
        let buffered = std::mem::take(&mut self.chunk).into_bytes();
        self.chunk = Bytes::copy_from_slice(&buffered[aligned..]).into();
        let windows = buffered.slice(..aligned).into();
        if self.is_narrow { self.send_narrow(windows).await } else { self.send(windows).await }
    }

    /// Returns where the written data is.
    pub(super) fn unsynced(&mut self) -> Unsynced {
        if !matches!(self.cipher, Cipher::Off(_)) || self.finishing.is_some() || !self.blocks.is_empty() {
            return Unsynced::Elsewhere;
        }
        let Some(open) = &mut self.block else { return Unsynced::Buffered };
        let pipeline = open.pipeline();
        pipeline.is_kept = true;
        pipeline.process_responses();
        if !pipeline.failed.is_empty() {
            return Unsynced::Elsewhere;
        }
        let block = pipeline.lease.block.get();
        let grant = pipeline.lease.hold.id();
        let is_growing = !pipeline.is_idle();
        Unsynced::InBlock { block, grant, length: open.acknowledged(), is_growing }
    }

    /// Waits until the datanodes have answered all chunks that were sent, or have failed. cancel-safe.
    pub(super) async fn drain(&mut self) {
        if let Some(block) = &mut self.block {
            block.pipeline().drain().await;
        }
    }

    /// Waits until [`KeyWriter::unsynced`] may have changed. cancel-safe.
    pub(super) async fn await_replicas(&mut self) {
        if let Some(block) = &mut self.block {
            block.pipeline().next_response().await;
        }
    }

    /// Starts to send the buffered data without waiting for a full chunk. Less than 16 KiB of it stays behind.
    pub(super) async fn push(&mut self) -> Result<(), Error> {
        self.calls.begin()?;
        let outcome = match self.start_streaming().await {
            Ok(()) => self.send_whole_windows().await,
            failed => failed,
        };
        self.end_call(outcome)
    }

    async fn start_streaming(&mut self) -> Result<(), Error> {
        self.streaming = true;
        for fragment in std::mem::take(&mut self.initial_buffer).into_buffers() {
            self.feed(fragment).await?;
        }
        Ok(())
    }

    fn end_call(&mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        if outcome.is_err() {
            self.block = None;
        }
        self.calls.end(outcome)
    }

    /// Replaces the writer's context, and so its deadline. Call this before [`KeyWriter::finish`] if the data may have
    /// taken longer to arrive than the original deadline allowed.
    pub fn renew(&mut self, ctx: &CallContext) {
        self.ctx = ctx.clone();
    }

    /// Disables inline storage, so that even a small value is written to blocks. This is meant for data that continues
    /// a file, so the write is also exempt from admission control.
    pub fn use_blocks(&mut self) {
        self.inline_max = 0;
        self.is_continuation = true;
    }

    /// Returns the number of bytes written so far.
    pub fn length(&self) -> u64 {
        self.cipher.plaintext_length().unwrap_or(self.length)
    }

    async fn write_inner(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.length += bytes.len() as u64;
        if self.length > OBJECT_LENGTH_MAX {
            return Err(Error::new(
                ErrorCode::TooLarge,
                format!("the object exceeds the maximum of {OBJECT_LENGTH_MAX} bytes"),
            ));
        }
        if self.streaming {
            return self.feed(bytes).await;
        }
        // Keep a single buffer without copying it. Coalesce further small buffers, because data may arrive byte by
        // byte.
        match self.initial_buffer.is_empty() {
            true => self.initial_buffer = bytes.into(),
            false => self.initial_buffer.push(bytes),
        }
        if self.length > (if self.is_narrow { CHUNK_NARROW } else { SMALL_BLOCK_MAX }) as u64 {
            self.start_streaming().await?;
        }
        Ok(())
    }

    async fn feed(&mut self, bytes: Bytes) -> Result<(), Error> {
        if self.is_narrow { Box::pin(self.feed_narrow(bytes)).await } else { self.feed_wide(bytes).await }
    }

    /// Splits bytes into narrow chunks and sends the full ones.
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
        let permit = self.client.inner.write_budgets.chunk_permit(self.replication).await;
        let Some(scheme) = self.replication.scheme() else {
            self.send(chunk).await?;
            self.drain().await;
            return Ok(());
        };
        let ctx = self.step_context();
        self.staging.add(&self.client, &ctx, (self.replication, self.durability), chunk.into_bytes()).await?;
        drop(permit);
        if self.staging.length() >= scheme.stripe_size() as u64 {
            let permit = self.client.inner.write_budgets.stripe_permit(self.replication, self.staging.length()).await?;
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

    /// Reads back the staged bytes and writes them, followed by the buffered bytes, in chunks of the normal size.
    async fn unstage(&mut self) -> Result<(), Error> {
        if self.staging.length() == 0 {
            return Ok(());
        }
        let staging = std::mem::take(&mut self.staging);
        let buffered = std::mem::take(&mut self.chunk);
        for located in staging.locate(&self.client, &self.step_context()).await? {
            for staged in copy::read_whole(&self.client, &self.ctx.request_id, &located).await? {
                self.feed_wide(staged.bytes).await?;
            }
        }
        for fragment in buffered.into_buffers() {
            self.feed_wide(fragment).await?;
        }
        Ok(())
    }

    /// Splits bytes into chunks of the normal size and sends the full ones.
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
        let crcs = windows_of_fragments(chunk.slices());
        let size = self.client.inner.tuning.chunk_size.get();
        loop {
            let mut block = match self.block.take() {
                Some(block) => block,
                None => {
                    self.block_length = 0;
                    let ctx = self.step_context();
                    LargeBlock::open(&self.client, &ctx, self.replication, self.durability, self.allows_fallback)
                        .await?
                }
            };
            if self.moves_left == 0 {
                block.pipeline().search_at = None;
            }
            if self.is_narrow {
                // A slow upload loses little by waiting, and thousands of them may have a block on one datanode.
                let limits = &mut block.pipeline().pace.limits;
                limits.stall = self.client.inner.tuning.late_finish.duration();
                limits.lag = limits.stall;
            }
            let outcome = block.write_chunk(&chunk, &crcs).await?;
            let is_full = block.remaining_capacity() < size;
            match outcome {
                ChunkOutcome::Accepted if is_full => return self.start_finishing(block).await,
                ChunkOutcome::Accepted => {
                    self.block = Some(block);
                    self.block_length += chunk.len() as u64;
                    self.last_append_at = Some(Instant::now());
                    let is_finished = self.finishing.as_ref().is_some_and(AbortOnDropHandle::is_finished);
                    return if is_finished { self.await_finishing().await } else { Ok(()) };
                }
                ChunkOutcome::Rejected => self.start_finishing(block).await?,
            }
        }
    }

    /// Starts to finish a block in the background, and waits for the previous one. That may be moving, and an open block
    /// would not survive a long wait.
    async fn start_finishing(&mut self, block: LargeBlock) -> Result<(), Error> {
        let mover = self.moves_left.checked_sub(1).map(|moves_left| {
            let writer = self.client.continuing_writer(&self.ctx, self.replication, self.durability);
            Box::new(Self { moves_left, allows_fallback: self.allows_fallback, ..writer })
        });
        let finishing = block.finish(mover, self.is_narrow);
        self.await_finishing().await?;
        self.finishing = Some(finishing);
        Ok(())
    }

    /// Waits for the block that is being finished.
    async fn await_finishing(&mut self) -> Result<(), Error> {
        if let Some(finishing) = self.finishing.take() {
            let outcome = finishing
                .await
                .map_err(|error| Error::internal(format!("the task that finishes a block failed: {error}")))?;
            let Finished { blocks, holds, sources } = outcome?;
            self.sources.extend(sources);
            self.add_blocks(blocks, holds);
        }
        Ok(())
    }

    fn add_blocks(&mut self, blocks: impl IntoIterator<Item = Block>, holds: impl IntoIterator<Item = GrantHold>) {
        self.blocks.extend(blocks);
        for hold in holds {
            if self.holds.iter().all(|existing| existing.id() != hold.id()) {
                self.holds.push(hold);
            }
        }
    }

    /// Returns a context with the timeout of one step. The stream as a whole has no time limit.
    fn step_context(&self) -> CallContext {
        self.ctx.renewed(self.client.inner.tuning.step_timeout.duration())
    }

    /// Writes the remaining data, waits until all of it has the bucket's durability, and returns the result to commit.
    ///
    /// # Errors
    /// The same as [`KeyWriter::write`], and `Overloaded` if this client writes more small objects than the datanodes
    /// can store.
    pub async fn finish(mut self) -> Result<Written, Error> {
        self.calls.check()?;
        if let Cipher::Pending(_) = self.cipher {
            Box::pin(self.write_encrypted(Bytes::new())).await?;
        }
        let length = self.length();
        let (last_frame, content) = std::mem::replace(&mut self.cipher, Cipher::Off(Content::Opaque)).finish()?;
        if let Some(frame) = last_frame {
            Box::pin(self.write_inner(frame)).await?;
        }
        let mut written = self.finish_stored().await?;
        written.length = length;
        written.hold.content = content;
        Ok(written)
    }

    async fn finish_stored(&mut self) -> Result<Written, Error> {
        let mut written = Written { length: self.length, ..Written::default() };
        if self.length == 0 {
            return Ok(written);
        }
        let mut permit = None;
        if self.staging.length() != 0 {
            permit =
                Some(self.client.inner.write_budgets.stripe_permit(self.replication, self.staging.length()).await?);
            Box::pin(self.unstage()).await?;
        }
        if !self.streaming || self.length <= SMALL_BLOCK_MAX as u64 && self.block.is_none() && self.blocks.is_empty() {
            // The data may be shorter than the size hint, so a streaming writer can still end up with a small value.
            let bytes = match self.streaming {
                true => std::mem::take(&mut self.chunk).into_bytes(),
                false => std::mem::take(&mut self.initial_buffer).into_bytes(),
            };
            if bytes.len() as u64 == self.length {
                if bytes.len() <= self.inline_max {
                    written.crc32c = crc32c(&bytes);
                    written.inline = Some(bytes);
                    return Ok(written);
                }
                let (block, hold) = self.put_only_block(bytes).await?;
                self.add_blocks([block], [hold]);
                return Ok(self.complete_written(written));
            }
            self.chunk = bytes.into();
        }
        let rest = std::mem::take(&mut self.chunk);
        if !rest.is_empty() {
            if self.block.is_none() && rest.len() <= SMALL_BLOCK_MAX {
                self.await_finishing().await?;
                let ctx = self.step_context();
                let replication = self.replication.small();
                let (tail, hold) =
                    small::put(&self.client, &ctx, replication, self.durability, rest.into_bytes()).await?;
                self.add_blocks([tail], [hold]);
            } else {
                self.send(rest).await?;
            }
        }
        drop(permit);
        self.end_block().await?;
        Ok(self.complete_written(written))
    }

    /// Writes the data as one small block.
    async fn put_only_block(&mut self, bytes: Bytes) -> Result<(Block, GrantHold), Error> {
        let inner = &self.client.inner;
        let replication = self.replication.small();
        // Boxed, so that the future is not stored once for each branch.
        let put = Box::pin(small::put(&self.client, &self.ctx, replication, self.durability, bytes));
        if self.is_continuation {
            return put.await;
        }
        let admission = inner.write_budgets.admission(replication, inner.tuning.step_timeout.duration());
        admission.run(self.ctx.deadline, put).await
    }

    fn complete_written(&mut self, mut written: Written) -> Written {
        written.blocks = std::mem::take(&mut self.blocks);
        written.grants = self.holds.iter().map(GrantHold::id).collect();
        written.hold.grants = self.holds.drain(..).chain(self.sources.drain(..)).collect();
        written.crc32c =
            written.blocks.iter().fold(0, |combined, block| crc32c_combine(combined, block.crc32c, block.length));
        debug_assert_eq!(written.blocks.iter().map(|block| block.length).sum::<u64>(), written.length);
        written
    }
}
