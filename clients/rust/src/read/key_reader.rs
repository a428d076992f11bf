//! Streams a range of a key.
//!
//! A reader buffers at most `prefetch` reads of `read_size` (2 × 4 MiB by default), regardless of the key's length. For
//! an erasure-coded key it buffers `prefetch` stripes. [`KeyReader::set_window`] lowers that limit.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::checksum::{crc32c, crc32c_combine, windows};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_encryption::FrameDecryptor;
use ozone_proto::common::v1::LocatedBlock;
use ozone_proto::om::v1::{BucketAddress, CrcFormat, KeyFound, KeyInfo, LookupKey, LookupWork};
use ozone_rpc::data::Target;
use tokio::time::{Instant, timeout_at};

use super::decrypt::{self, LastSegment};
use super::fetch::{BlockSource, Fetch, VerifiedChunk, block_name, is_bulk};
use super::lease::{ReadLease, overlaps};
use super::stripe::StripeFetch;
use crate::client::Client;
use crate::context::CallContext;
use crate::flow::NARROW;

/// A token that expires within this time is not used to start a read.
const TOKEN_MARGIN_MS: u64 = 3_000;
/// Time allowed for a caller of [`is_fresh`] to start its read.
const START_WITHIN_MS: u64 = 2_000;
/// Maximum number of lookups without progress, after which the reader returns the last error.
const REFRESHES_MAX: u32 = 3;
const REFRESH_PAUSE: Duration = Duration::from_millis(200);
/// How long a reader waits for the first byte before it checks whether the replicas have moved.
const MOVE_CHECK_AFTER: Duration = Duration::from_secs(3);
/// After its deadline, the wait for the first byte continues while data crosses the links at least this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A request for up to this many bytes is answered whether or not the reader is polled, so it needs no read lease.
const UNLEASED_MAX: u64 = 64 << 10;
/// Datanodes keep a range of up to this many bytes in their page cache. A longer one is a scan, which would only evict.
const CACHED_RANGE_MAX: u64 = 16 << 20;
/// Maximum number of bytes that a reader with a window returns at a time. A stalled connection keeps a copy of one such
/// slice.
const SLICE_MAX: usize = 256 << 10;
/// Reads of at least this size end at a multiple of it, where the chunks and cells of a block end.
const ALIGNED_READ_MIN: u64 = 1 << 20;

/// The running CRC32C of a block that is being read from its first byte.
#[derive(Clone, Copy)]
struct RunningChecksum {
    block: u64,
    length: u64,
    crc32c: u32,
}

/// A verified chunk that is being returned in slices.
#[derive(Default)]
struct CurrentChunk {
    bytes: Bytes,
    /// CRC32C of each 16 KiB of `bytes`, or empty if they are not available.
    windows: Vec<u32>,
    /// Number of bytes that were already returned.
    returned: usize,
    /// The block's checksum up to this chunk, if the block is being read from its first byte.
    before: Option<RunningChecksum>,
}

/// The new locations of a reader's blocks after a refresh.
struct RefreshedLocations {
    found: KeyFound,
    /// The key could not be looked up, so the blocks were located through the read lease.
    is_leased: bool,
}

impl RefreshedLocations {
    fn leased(content: u64, blocks: Vec<LocatedBlock>) -> Self {
        let info = Some(KeyInfo { content, ..KeyInfo::default() });
        Self { found: KeyFound { info, blocks, ..KeyFound::default() }, is_leased: true }
    }
}

/// A read of one range of a block that is in flight.
enum RangeRead {
    Replicated(Fetch),
    ErasureCoded(StripeFetch),
    /// A cache hit. It holds its only chunk until that is returned.
    Cached(Arc<BlockSource>, Option<VerifiedChunk>),
}

impl RangeRead {
    fn source(&self) -> &Arc<BlockSource> {
        match self {
            Self::Replicated(fetch) => fetch.source(),
            Self::ErasureCoded(fetch) => fetch.source(),
            Self::Cached(source, _) => source,
        }
    }

    fn poll_start(&mut self, cx: &mut Context<'_>) {
        match self {
            Self::Replicated(fetch) => fetch.poll_start(cx),
            Self::ErasureCoded(fetch) => fetch.poll_start(cx),
            Self::Cached(..) => {}
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<VerifiedChunk>, Error>> {
        match self {
            Self::Replicated(fetch) => fetch.poll_next(cx),
            Self::ErasureCoded(fetch) => fetch.poll_next(cx),
            Self::Cached(_, chunk) => Poll::Ready(Ok(chunk.take())),
        }
    }
}

/// Streams a range of one generation of a key. Created by [`Client::reader`].
///
/// The reader verifies checksums, decrypts, reads ahead, and fails over between replicas. Once it has returned its
/// first bytes, it can read to the end even if the key is overwritten or deleted, for at most `om.read_lease_max`.
/// Dropping the reader cancels the remaining reads.
pub struct KeyReader {
    client: Client,
    ctx: CallContext,
    bucket: BucketAddress,
    key: Bytes,
    content: u64,
    pub(crate) crc_format: CrcFormat,
    /// The version id in a versioned bucket, with which the key can be looked up after it is overwritten.
    version: String,
    /// The lookup of a worker's copy, which has no user who could look up the key.
    work: Option<Box<LookupWork>>,
    /// Present for an encrypted key. The offsets in the other fields count stored bytes.
    decryptor: Option<Box<FrameDecryptor>>,
    last_segment: Option<LastSegment>,
    sources: Vec<Arc<BlockSource>>,
    inline: Bytes,
    /// Offset in the key of the first byte after `current`.
    position: u64,
    /// Offset in the key at which the range ends.
    end: u64,
    /// Offset in the key up to which fetches are queued.
    planned: u64,
    fetches: VecDeque<RangeRead>,
    running: Option<RunningChecksum>,
    /// The chunk that is being returned. `position` has already advanced past it.
    current: CurrentChunk,
    /// The CRC32Cs of the bytes that were returned last, if the caller requested them and they are available.
    windows: Option<Vec<u32>>,
    /// See [`KeyReader::set_window`].
    window: Option<u64>,
    lease: Option<Arc<ReadLease>>,
    /// The caller owns the lease, and started its download with an earlier reader.
    is_lease_shared: bool,
    token_margin_ms: u64,
    refreshing: Option<BoxFuture<'static, Result<RefreshedLocations, Error>>>,
    refreshes: u32,
    has_started: bool,
}

/// Converts the lookup result of an encrypted key so that a reader returns the stored ciphertext. This is for callers
/// that decrypt the data themselves.
pub fn as_stored(mut found: KeyFound) -> KeyFound {
    if let Some(info) = &mut found.info
        && let Some(encryption) = info.meta.as_mut().and_then(|meta| meta.encryption.take())
    {
        info.length += encryption.overhead;
    }
    found
}

/// Returns whether the tokens in `found` are valid long enough to start a read without another lookup. This is for
/// callers that cache block locations.
pub fn is_fresh(found: &KeyFound, now_ms: u64) -> bool {
    let mut tokens = found.blocks.iter().filter_map(|block| block.token.as_ref());
    tokens.all(|token| token.expires_ms > now_ms.saturating_add(START_WITHIN_MS + TOKEN_MARGIN_MS))
}

impl Client {
    /// Creates a reader for the bytes `range` of a key. `found` is the result of [`Client::lookup_key`] with
    /// `want_data` set.
    ///
    /// # Errors
    /// - The errors of [`check_readable`](super::check_readable), if the key is encrypted.
    /// - `InvalidArgument` if the range extends past the end of the key.
    /// - `Internal` if the blocks in `found` do not cover the range.
    ///
    /// # Examples
    /// Read the last KiB of a key:
    ///
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # use ozone_common::Error;
    /// # async fn example(client: &Client, ctx: &CallContext, address: om::BucketAddress) -> Result<(), Error> {
    /// let request = om::LookupKey {
    ///     bucket: Some(address.clone()),
    ///     key: "events.parquet".into(),
    ///     want_data: true,
    ///     only_range: true,
    ///     last_bytes: 1024,
    ///     ..Default::default()
    /// };
    /// let found = client.lookup_key(ctx, request).await?;
    /// let length = found.info.as_ref().map_or(0, |info| info.length);
    ///
    /// let mut reader = client.reader(ctx, &address, &found, length.saturating_sub(1024)..length)?;
    /// let mut footer: Vec<u8> = Vec::new();
    /// while let Some(bytes) = reader.next().await? {
    ///     footer.extend_from_slice(&bytes);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn reader(
        &self,
        ctx: &CallContext,
        bucket: &BucketAddress,
        found: &KeyFound,
        range: Range<u64>,
    ) -> Result<KeyReader, Error> {
        let mut reader = self.unleased_reader(ctx, bucket, found, range)?;
        reader.take_lease(found);
        Ok(reader)
    }

    /// Like [`Client::reader`], for a range that `lease` covers. The key need not exist any more, and the tokens in
    /// `found` may have expired.
    ///
    /// # Errors
    /// The same as [`Client::reader`].
    pub fn leased_reader(
        &self,
        ctx: &CallContext,
        bucket: &BucketAddress,
        found: &KeyFound,
        range: Range<u64>,
        lease: Arc<ReadLease>,
    ) -> Result<KeyReader, Error> {
        let reader = self.unleased_reader(ctx, bucket, found, range)?;
        Ok(KeyReader { lease: Some(lease), is_lease_shared: true, ..reader })
    }

    fn unleased_reader(
        &self,
        ctx: &CallContext,
        bucket: &BucketAddress,
        found: &KeyFound,
        range: Range<u64>,
    ) -> Result<KeyReader, Error> {
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        if range.start > range.end || range.end > info.length {
            return Err(Error::invalid(format!("invalid range {range:?} for a key of {} bytes", info.length)));
        }
        let (decryptor, range) = decrypt::plan(found, range)?;
        let mut reader = KeyReader {
            client: self.clone(),
            ctx: ctx.clone(),
            bucket: bucket.clone(),
            key: info.key.clone(),
            content: info.content,
            crc_format: info.attributes.as_ref().and_then(|attributes| attributes.crc_format).unwrap_or_default(),
            version: info.version.clone(),
            work: None,
            decryptor,
            last_segment: LastSegment::find(found, range.end),
            sources: Vec::new(),
            inline: Bytes::new(),
            position: range.start,
            end: range.end,
            planned: range.start,
            fetches: VecDeque::new(),
            running: None,
            current: CurrentChunk::default(),
            windows: None,
            window: None,
            lease: None,
            is_lease_shared: false,
            token_margin_ms: TOKEN_MARGIN_MS,
            refreshing: None,
            refreshes: 0,
            has_started: false,
        };
        reader.set_locations(found)?;
        Ok(reader)
    }
}

impl KeyReader {
    /// Returns the next verified bytes, or `None` at the end of the range. The bytes are never empty.
    ///
    /// This method is cancel-safe.
    ///
    /// # Errors
    /// - `KeyChanged` if the key was overwritten and its old blocks can no longer be read. Before the first byte, the
    ///   caller can look up the key again and retry.
    /// - `DeadlineExceeded` if the first byte does not arrive by the context's deadline, unless a full link delays it.
    /// - The last replica's error, if all replicas failed even after their locations were refreshed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.has_started {
            return std::future::poll_fn(|cx| self.poll_next(cx)).await;
        }
        let started = Instant::now();
        let mut deadline = self.ctx.deadline;
        let time = deadline.saturating_duration_since(started).min(PROGRESS_INTERVAL);
        if started + MOVE_CHECK_AFTER < deadline {
            let first = timeout_at(started + MOVE_CHECK_AFTER, std::future::poll_fn(|cx| self.poll_next(cx))).await;
            if let Ok(outcome) = first {
                return outcome;
            }
            // The OM's cache may name only datanodes of a host that has lost power, and requests to those hang. The
            // reads continue during the lookup, because the datanodes may just be slow.
            let lookup = self.look_up_again(Duration::ZERO);
            tokio::select! {
                biased;
                outcome = std::future::poll_fn(|cx| self.poll_next(cx)) => return outcome,
                () = tokio::time::sleep_until(deadline) => {}
                found = lookup => match found {
                    Ok(refreshed) if self.has_moved(&refreshed.found) => {
                        self.relocate(&refreshed).map_err(|error| self.final_error(error))?;
                    }
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "failed to check whether a slow block has moved"),
                },
            }
        }
        loop {
            if let Ok(outcome) = timeout_at(deadline, std::future::poll_fn(|cx| self.poll_next(cx))).await {
                return outcome;
            }
            let is_transferring = self.fetches.front().map(|read| read.source()).is_some_and(|source| {
                source.replicas.iter().any(|target| self.client.is_transferring(target, &source.block, started, time))
            });
            if !is_bulk(self.end - self.position) || !is_transferring {
                return Err(Error::new(ErrorCode::DeadlineExceeded, "timed out waiting for the first byte of the key"));
            }
            deadline = Instant::now() + time;
        }
    }

    /// Like [`KeyReader::next`], but also returns the CRC32C of each 16 KiB, for callers that forward the data. If
    /// possible, these are the checksums that the writer computed.
    ///
    /// # Errors
    /// The same as [`KeyReader::next`].
    pub async fn next_summed(&mut self) -> Result<Option<(Bytes, Vec<u32>)>, Error> {
        self.windows = self.decryptor.is_none().then(Vec::new);
        let Some(bytes) = self.next().await? else { return Ok(None) };
        let crcs = self.windows.take().filter(|crcs| !crcs.is_empty()).unwrap_or_else(|| windows(&bytes));
        Ok(Some((bytes, crcs)))
    }

    /// Returns the number of bytes that are left to read.
    pub fn remaining(&self) -> u64 {
        match &self.decryptor {
            Some(decryptor) => decryptor.remaining(),
            None => self.end - self.position + (self.current.bytes.len() - self.current.returned) as u64,
        }
    }

    /// Limits the read-ahead to about `bytes`, and returns at most 256 KiB at a time from now on. If the limit shrinks,
    /// bytes that were read ahead are dropped and fetched again when they are needed.
    pub fn set_window(&mut self, bytes: u64) {
        if self.window.replace(bytes).is_none_or(|before| before <= bytes) {
            return;
        }
        if let Some(decryptor) = &mut self.decryptor {
            decryptor.shrink();
        }
        let CurrentChunk { bytes, returned, before, .. } = std::mem::take(&mut self.current);
        if returned < bytes.len() {
            self.position -= (bytes.len() - returned) as u64;
            let length = returned as u64;
            self.running = before.map(|before| RunningChecksum {
                length: before.length + length,
                crc32c: crc32c_combine(before.crc32c, crc32c(&bytes[..returned]), length),
                ..before
            });
        }
        self.fetches.clear();
        self.planned = self.position;
    }

    /// Polls for the next bytes like [`KeyReader::next`], for use in a body stream. It does not enforce the deadline
    /// for the first byte.
    ///
    /// # Errors
    /// The same as [`KeyReader::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        while let Some(decryptor) = &mut self.decryptor {
            let bytes = decryptor.decrypt_next()?;
            if bytes.is_some() || decryptor.remaining() == 0 {
                return Poll::Ready(Ok(bytes));
            }
            let fragment = ready!(self.poll_stored(cx))?;
            if let Some(decryptor) = &mut self.decryptor {
                decryptor.push(fragment)?;
            }
        }
        self.poll_stored(cx)
    }

    fn poll_stored(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        loop {
            if !self.current.bytes.is_empty() {
                return Poll::Ready(Ok(Some(self.next_slice())));
            }
            if self.position >= self.end {
                return Poll::Ready(Ok(None));
            }
            if !self.inline.is_empty() {
                let bytes = self.inline.slice(self.position as usize..self.end as usize);
                self.position = self.end;
                return Poll::Ready(Ok(Some(bytes)));
            }
            if let Some(refreshing) = &mut self.refreshing {
                let Poll::Ready(outcome) = refreshing.poll_unpin(cx) else { return Poll::Pending };
                self.refreshing = None;
                if let Err(error) = outcome.and_then(|refreshed| self.relocate(&refreshed)) {
                    return Poll::Ready(Err(self.final_error(error)));
                }
            }
            if let Err(error) = self.plan() {
                return Poll::Ready(Err(error));
            }
            let Some(head) = self.fetches.front_mut() else {
                // The queue can be empty only because a token is about to expire.
                self.refresh(Duration::ZERO);
                continue;
            };
            match head.poll_next(cx) {
                Poll::Ready(Ok(Some(chunk))) => self.accept_chunk(chunk)?,
                Poll::Ready(Ok(None)) => {
                    self.fetches.pop_front();
                }
                Poll::Ready(Err(error)) => {
                    if self.refreshes >= REFRESHES_MAX {
                        return Poll::Ready(Err(self.final_error(error)));
                    }
                    tracing::debug!(
                        error = %error, request_id = self.ctx.id(),
                        "failed to read a block from any replica; refreshing its locations"
                    );
                    self.refresh(REFRESH_PAUSE * self.refreshes);
                }
                Poll::Pending => {
                    for ahead in self.fetches.iter_mut().skip(1) {
                        ahead.poll_start(cx);
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    fn next_slice(&mut self) -> Bytes {
        let CurrentChunk { bytes, windows, returned, .. } = &mut self.current;
        let from = *returned;
        *returned = if self.window.is_some() { bytes.len().min(from + SLICE_MAX) } else { bytes.len() };
        if let Some(output) = &mut self.windows {
            let slice_crcs = windows.get(from / BYTES_PER_CHECKSUM..returned.div_ceil(BYTES_PER_CHECKSUM));
            *output = slice_crcs.unwrap_or_default().to_vec();
        }
        if *returned < bytes.len() {
            return bytes.slice(from..*returned);
        }
        let mut last = std::mem::take(&mut self.current).bytes;
        bytes::Buf::advance(&mut last, from);
        last
    }

    /// Makes `chunk` the current chunk. If a block was read whole, verifies its committed checksum before returning its
    /// last bytes.
    fn accept_chunk(&mut self, chunk: VerifiedChunk) -> Result<(), Error> {
        let range_read =
            self.fetches.front().ok_or_else(|| Error::internal("received a chunk while no read was in flight"))?;
        let source = range_read.source();
        let cache = self.client.inner.cache.as_ref();
        let block_offset = self.position - source.offset;
        let length = chunk.bytes.len() as u64;
        let before = match self.running {
            _ if block_offset == 0 => Some(RunningChecksum { block: source.block.id, length: 0, crc32c: 0 }),
            running => running.filter(|running| running.block == source.block.id && running.length == block_offset),
        };
        let running = before.zip(chunk.crc32c).map(|(before, crc32c)| RunningChecksum {
            length: before.length + length,
            crc32c: if block_offset == 0 { crc32c } else { crc32c_combine(before.crc32c, crc32c, length) },
            ..before
        });
        self.running = running;
        if let Some(running) = running
            && running.length == source.block.length
            && running.crc32c != source.block.crc32c
        {
            if let Some(cache) = cache {
                cache.invalidate(&source.block);
            }
            return Err(Error::new(
                ErrorCode::Corrupt,
                format!("block {} is corrupt: it does not match its committed checksum", block_name(&source.block)),
            )
            .with_retry(if self.has_started { RetryClass::Never } else { RetryClass::Same }));
        }
        if let (Some(cache), RangeRead::Replicated(_) | RangeRead::ErasureCoded(_)) = (cache, range_read) {
            cache.offer(&source.block, block_offset, &chunk);
        }
        self.position += length;
        self.current = CurrentChunk { bytes: chunk.bytes, windows: chunk.windows, returned: 0, before };
        self.has_started = true;
        self.refreshes = 0;
        Ok(())
    }

    /// Returns the maximum number of reads in flight, and the maximum size of each.
    fn read_ahead(&self) -> (usize, u64) {
        let tuning = &self.client.inner.tuning;
        match self.window {
            Some(..=NARROW) => (1, NARROW),
            // The budget counts a stripe as one read, although a stripe of many cells is larger.
            Some(window) if window < (tuning.read_size.get() * tuning.prefetch as u64).min(self.end - self.planned) => {
                (tuning.prefetch, (window / tuning.prefetch as u64).next_multiple_of(BYTES_PER_CHECKSUM as u64))
            }
            _ => (tuning.prefetch, u64::MAX),
        }
    }

    fn take_lease(&mut self, found: &KeyFound) {
        if !self.is_lease_shared && !found.is_inline && (self.lease.is_some() || !self.needs_one_small_request()) {
            self.lease = Some(self.client.lease_stored(found, self.position..self.end));
        }
    }

    /// Returns whether at most one small request fetches the rest of the range. Even a short range can need many,
    /// because each sync of a file ends a block.
    fn needs_one_small_request(&self) -> bool {
        match &self.sources[..] {
            [] => true,
            [source] => {
                let read_size = self.client.inner.tuning.read_size.get();
                let step = source.scheme.map_or(read_size, |scheme| scheme.stripe_size() as u64);
                let first_request_end = source.offset + ((self.position - source.offset) / step + 1) * step;
                self.end <= first_request_end.min(self.position + UNLEASED_MAX)
            }
            _ => false,
        }
    }

    /// Fills the queue of fetches.
    fn plan(&mut self) -> Result<(), Error> {
        let (prefetch, read_max) = self.read_ahead();
        let read_size = self.client.inner.tuning.read_size.get();
        let mut now_ms = None;
        while self.fetches.len() < prefetch && self.planned < self.end {
            let index = self.sources.partition_point(|source| source.end() <= self.planned);
            let Some(source) = self.sources.get(index) else {
                return Err(Error::internal(format!("no block contains byte {} of the key", self.planned)));
            };
            let now_ms = *now_ms.get_or_insert_with(|| self.client.inner.env.clock.now_ms());
            if source.token.expires_ms <= now_ms.saturating_add(self.token_margin_ms) && self.refreshes < REFRESHES_MAX
            {
                return Ok(());
            }
            let from = self.planned - source.offset;
            // End the read at a multiple of the read size or stripe size, so that no checksum window is read twice.
            let step = source.scheme.map_or(read_size, |scheme| scheme.stripe_size() as u64);
            let to = ((from / step + 1) * step).min(source.block.length).min(self.end - source.offset);
            let unit = if read_max < ALIGNED_READ_MIN { BYTES_PER_CHECKSUM as u64 } else { ALIGNED_READ_MIN };
            let to = to.min(from.saturating_add(read_max) / unit * unit);
            let client = &self.client;
            let request_id = &self.ctx.request_id;
            if let Some(chunk) = client.inner.cache.as_ref().and_then(|cache| cache.get(&source.block, from..to)) {
                self.planned += chunk.bytes.len() as u64;
                self.fetches.push_back(RangeRead::Cached(source.clone(), Some(chunk)));
                continue;
            }
            self.fetches.push_back(match source.scheme {
                None => RangeRead::Replicated(Fetch::new(client, request_id, source, from, to)),
                Some(_) => RangeRead::ErasureCoded(StripeFetch::new(client, request_id, source, from, to)),
            });
            self.planned = source.offset + to;
        }
        Ok(())
    }

    /// Makes the reader get new locations and tokens as the worker that has leased the object.
    pub(crate) fn set_work(&mut self, lookup: LookupWork) {
        self.work = Some(Box::new(lookup));
    }

    /// Starts to look up the key again after `pause`, to get current locations and tokens.
    fn refresh(&mut self, pause: Duration) {
        self.refreshes += 1;
        self.refreshing = Some(self.look_up_again(pause));
    }

    /// Returns whether `found` has a replica of the block that is being read on a datanode that the read does not know.
    fn has_moved(&self, found: &KeyFound) -> bool {
        let Some(source) = self.fetches.front().map(RangeRead::source) else { return false };
        let located = found.blocks.iter().find(|located| located.offset == source.offset);
        let is_known = |new: &Target| source.replicas.iter().any(|old| old.datanode == new.datanode);
        located.is_some_and(|located| BlockSource::new(located).is_ok_and(|now| !now.replicas.iter().all(is_known)))
    }

    fn look_up_again(&self, pause: Duration) -> BoxFuture<'static, Result<RefreshedLocations, Error>> {
        let client = self.client.clone();
        let ctx = self.ctx.renewed(client.inner.tuning.step_timeout.duration());
        if let Some(lookup) = self.work.clone() {
            let leased = self.lease.as_ref().map(|lease| lease.blocks(&(self.position..self.end)));
            let content = self.content;
            return async move {
                tokio::time::sleep(pause).await;
                // The read lease comes first, because it bypasses the OM's cache of locations.
                if let Some(leased) = leased {
                    match client.locate_blocks(&ctx, &leased).await {
                        Ok(blocks) => return Ok(RefreshedLocations::leased(content, blocks)),
                        // A copy can take longer than `om.read_lease_max`. The lookup starts a new lease.
                        Err(error) if error.code == ErrorCode::InvalidToken => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(RefreshedLocations { found: client.lookup_work(&ctx, *lookup).await?, is_leased: false })
            }
            .boxed();
        }
        let request = LookupKey {
            bucket: Some(self.bucket.clone()),
            key: self.key.clone(),
            want_data: true,
            content: self.content,
            refresh: true,
            data_offset: self.position,
            data_length: self.end - self.position,
            version: self.version.clone(),
            omit_keys: true,
            only_range: true,
            is_stored_range: true,
            reads_ciphertext: self.last_segment.is_some(),
            ..LookupKey::default()
        };
        // Before the first byte the caller can start again with the key's new content.
        let lease = self.lease.clone().filter(|_| self.has_started || self.is_lease_shared);
        let remaining = self.position..self.end;
        let content = self.content;
        let last_segment = self.last_segment.clone();
        async move {
            tokio::time::sleep(pause).await;
            let found = match (client.lookup_key(&ctx, request).await, last_segment) {
                (Ok(found), Some(segment)) => segment.require(found),
                (found, _) => found,
            };
            let (error, lease) = match (found, lease) {
                (Err(error), Some(lease)) => (error, lease),
                (found, _) => return found.map(|found| RefreshedLocations { found, is_leased: false }),
            };
            let blocks = client.locate_blocks(&ctx, &lease.blocks(&remaining)).await.map_err(|lease_error| {
                error.context(format_args!("the download cannot continue under its read lease ({lease_error})"))
            })?;
            Ok(RefreshedLocations::leased(content, blocks))
        }
        .boxed()
    }

    fn relocate(&mut self, RefreshedLocations { found, is_leased }: &RefreshedLocations) -> Result<(), Error> {
        match &found.info {
            Some(info) if info.content == self.content => {}
            _ => return Err(Error::new(ErrorCode::KeyChanged, "the key was overwritten during the read")),
        }
        self.set_locations(found)?;
        if !is_leased {
            self.take_lease(found);
        }
        // Without this, tokens whose TTL is below the usual margin would be refreshed before every read.
        let expires_ms = self.sources.first().map_or(u64::MAX, |source| source.token.expires_ms);
        let remaining_ms = expires_ms.saturating_sub(self.client.inner.env.clock.now_ms());
        self.token_margin_ms = TOKEN_MARGIN_MS.min(remaining_ms / 2);
        self.fetches.clear();
        self.planned = self.position;
        Ok(())
    }

    fn set_locations(&mut self, found: &KeyFound) -> Result<(), Error> {
        if found.is_inline {
            if (found.inline.len() as u64) < self.end {
                return Err(Error::internal("the inline data from the OM is shorter than the key"));
            }
            self.inline = found.inline.clone();
            return Ok(());
        }
        if self.position == self.end {
            return Ok(());
        }
        // The response may contain only the blocks of the requested range.
        let remaining = self.position..self.end;
        let mut blocks = found.blocks.iter().filter(|located| overlaps(located, &remaining)).peekable();
        let mut next = blocks.peek().map_or(0, |first| first.offset);
        if next > self.position {
            return Err(Error::internal(format!(
                "the key's blocks start at offset {next}, after byte {}",
                self.position
            )));
        }
        self.sources.clear();
        for located in blocks {
            let keeps_cached = self.end - self.position <= CACHED_RANGE_MAX;
            let source = BlockSource { keeps_cached, ..BlockSource::new(located)? };
            if source.offset != next || source.block.length == 0 {
                return Err(Error::internal(format!("the key's blocks have a gap at offset {next}")));
            }
            next = source.end();
            self.sources.push(Arc::new(source));
        }
        if next < self.end {
            return Err(Error::internal(format!("the key's blocks end at offset {next}, before byte {}", self.end)));
        }
        Ok(())
    }

    /// Sets the retry class of a `KeyChanged` error. The caller cannot restart a stream that has already returned
    /// bytes.
    fn final_error(&self, error: Error) -> Error {
        match (error.code, self.has_started) {
            (ErrorCode::KeyChanged, true) => error.with_retry(RetryClass::Never),
            (ErrorCode::KeyChanged, false) => error.with_retry(RetryClass::AfterRefresh),
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::common::v1::Token;

    use super::*;

    #[test]
    fn locations_become_stale_before_reader_rejects_their_tokens() {
        let block = |expires_ms: u64| LocatedBlock {
            token: Some(Token { expires_ms, ..Token::default() }),
            ..LocatedBlock::default()
        };
        let found = KeyFound { blocks: vec![block(90_000), block(60_000)], ..KeyFound::default() };
        let stale_ms = 60_000 - TOKEN_MARGIN_MS - START_WITHIN_MS;
        assert!(is_fresh(&found, stale_ms - 1));
        assert!(!is_fresh(&found, stale_ms));
        assert!(is_fresh(&KeyFound::default(), u64::MAX), "inline bytes need no token");
    }
}
