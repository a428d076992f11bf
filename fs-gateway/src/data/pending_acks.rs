//! Decides when to acknowledge the packets of a block write.
//!
//! A client waits for an acknowledgement for one of two reasons. At a flush and at the end of a block, it relies on the
//! acknowledgement for durability. Otherwise it has only filled its window of unacknowledged packets. The protocol does
//! not signal `hflush`, so the gateway infers the reason:
//!
//! - A full packet that is followed by another packet probably ends no flush, and is acknowledged *early*: once another
//!   gateway could recover it, but before it is durable.
//! - The latest packet is never acknowledged early. If no other packet follows it, the gateway first makes all received
//!   data durable and visible to readers.
//! - A partial packet ends a flush. If more packets follow it, one client thread may be flushing while another writes.
//!   From then on, the gateway acknowledges only durable data.
//! - Hadoop's client shortens some packets at the boundaries of a block. They count as full ([`BlockExtent`]).
//! - A flush can also end with a full packet. Hadoop's client reports the first flush of each block with `fsync`, and
//!   waits for the response. That call makes the data durable and ends the block's early acknowledgements.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::hadoop::OpWriteBlock;
use crate::state::is_hadoop_client;

/// Time to wait for the end of the block after a partial packet. A partial packet precedes a flush or the end.
const PARTIAL_PACKET_TIMEOUT: Duration = Duration::from_millis(2);
/// Time to wait for the next packet after a full packet. A flush can end with a full packet, but the writer may also
/// just be slow.
const FULL_PACKET_TIMEOUT: Duration = Duration::from_millis(200);
/// Time without a packet after which an incomplete batch is acknowledged, because the client's window may be full.
const STALL_TIMEOUT: Duration = Duration::from_millis(10);
/// The same if the datanodes are the backup, and buffered data must first be pushed to them. It is longer, because
/// every push makes a short chunk.
const PUSH_TIMEOUT: Duration = Duration::from_millis(50);
/// A client that can send more packets ahead than this fills a chunk without a push.
const SMALL_WINDOW_MAX: usize = 20;
/// A client that sends a packet within this time of an acknowledgement is assumed to have waited for it.
const RESUME_TIME_MAX: Duration = Duration::from_millis(20);
/// Maximum time for which the sync of a flushed packet is postponed because more packets keep arriving.
const FLUSH_DELAY_MAX: Duration = Duration::from_millis(200);
/// Minimum number of data bytes in a full packet. With default client settings, a full packet has 64,512.
const FULL_PACKET_MIN: usize = 60 << 10;
/// A shortened packet counts as full only if its length is a multiple of this, as it is with default client settings.
const SHORTENED_UNIT: u64 = 512;
/// The bytes of a packet that Hadoop's client sets aside for the header, and for each checksum.
const HEADER_LENGTH_MAX: u64 = 33;
const CHECKSUM_LENGTH: u64 = 4;
/// Number of packets that are acknowledged together in a steady stream, because each response wakes the client.
const BATCH_PACKETS: usize = 8;
/// Number of bytes that complete a batch of large packets.
const BATCH_BYTES: usize = 512 << 10;
/// Batch size for [`ClientKind::Unflushed`], which is half of that client's window.
const UNFLUSHED_BATCH_PACKETS: usize = 3;
/// Number of packets after which a reduced batch size is raised again, in case the client had only paused.
const PROBE_INTERVAL: usize = 256;
/// Maximum number of acknowledgements that wait for a sync. Hadoop's client sends up to 80 packets without an acknowledgement.
const PENDING_MAX: usize = 32;

/// The way in which a client relies on acknowledgements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientKind {
    /// Hadoop's output stream, which ends a block only after all its data is acknowledged.
    Hadoop,
    /// HBase's `asyncfs`, which sends each packet to every gateway of the pipeline itself. Every packet is a flush.
    FanOut,
    /// colinmarc/hdfs, whose flush only sends the buffered data. It relies on no acknowledgement but the block's last.
    Unflushed,
    /// Any other client. It may wait for a flush, and may end a block without waiting.
    Other,
}

impl ClientKind {
    /// Classifies the sender of a request. `has_standby` is whether the block's pipeline has a second gateway.
    pub fn of(request: &OpWriteBlock, has_standby: bool) -> Self {
        let name = &request.header.client_name;
        match request.targets.is_empty() {
            true if has_standby => Self::FanOut,
            // `asyncfs` uses the name of Hadoop's client, but omits a field that Hadoop's output stream always sets.
            true if is_hadoop_client(name) && request.pinning.is_none() => Self::FanOut,
            _ if is_hadoop_client(name) => Self::Hadoop,
            _ if name.starts_with("go-hdfs-") => Self::Unflushed,
            _ => Self::Other,
        }
    }

    /// Returns whether the client may continue a block at the standby after its gateway has failed.
    pub fn recovers_pipeline(self) -> bool {
        matches!(self, Self::Hadoop | Self::Other)
    }
}

/// Returns whether a flush at this length of a block may have ended with a packet that counts as full. The length is 0
/// if another thread has already begun the next block.
pub(crate) const fn may_be_hidden_flush(length: u64) -> bool {
    length >= FULL_PACKET_MIN as u64 || length.is_multiple_of(SHORTENED_UNIT)
}

/// The place of an HDFS block in its file.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockExtent {
    /// The block's offset in the file.
    pub start: u64,
    /// The length at which the block is full.
    pub size: u64,
}

impl BlockExtent {
    /// Returns whether Hadoop's client cuts a packet to `range` of the block without a flush.
    ///
    /// The client limits each packet, with its header and checksums, to the space that is left in the block. Before 3.5,
    /// it limits a block's first packet to the space that was left in the previous block, which allows one chunk
    /// (HDFS-17293).
    fn is_shortened(self, range: &Range<u64>, chunk: u64) -> bool {
        let length = range.end - range.start;
        let length_for =
            |space: u64| (space.saturating_sub(HEADER_LENGTH_MAX) / (chunk + CHECKSUM_LENGTH)).max(1) * chunk;
        let is_first = range.start == 0 && self.start != 0 && length == length_for(0);
        let is_last = length == length_for(self.size.saturating_sub(range.start));
        (is_first || is_last) && length != 0 && range.end.is_multiple_of(SHORTENED_UNIT)
    }
}

/// The received packets of a block that are not yet acknowledged.
pub(super) struct PendingAcks {
    client: ClientKind,
    block: BlockExtent,
    /// The sequence number of each packet, and the offset in the block at which it ends.
    packets: Vec<(i64, u64)>,
    /// The offset up to which packets were acknowledged.
    acknowledged: u64,
    /// Data length of the block's first full packet. All full packets have this length.
    full_length: Option<usize>,
    /// Whether the latest packet is partial.
    last_is_partial: bool,
    /// The arrival of the first partial packet since the last sync.
    flushed_at: Option<Instant>,
    /// Whether the client may flush at any packet without notice.
    has_concurrent_flush: bool,
    /// Whether the buffered data was pushed to the datanodes since the latest packet.
    is_pushed: bool,
    /// The largest number of packets that the client has sent ahead of their acknowledgements.
    window: usize,
    /// Number of further packets for which batches are reduced to fit `window`.
    small_batches_for: usize,
    /// Number of packets since the last sync.
    unsynced: usize,
    /// The time of the last sync and its number of packets, if the client sent nothing during that sync.
    silent_sync: Option<(Instant, usize)>,
    /// The number of packets after which the client last waited for a sync. It is expected to do so again.
    waits_after: Option<usize>,
}

impl PendingAcks {
    pub fn new(client: ClientKind, block: BlockExtent) -> Self {
        Self {
            client,
            block,
            packets: Vec::new(),
            acknowledged: 0,
            full_length: None,
            last_is_partial: false,
            flushed_at: None,
            has_concurrent_flush: false,
            is_pushed: false,
            window: 0,
            small_batches_for: 0,
            unsynced: 0,
            silent_sync: None,
            waits_after: None,
        }
    }

    pub fn client(&self) -> ClientKind {
        self.client
    }

    /// Returns the offset in the block up to which packets were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Call when another packet arrives.
    pub fn record_arrival(&mut self) {
        self.has_concurrent_flush |= self.last_is_partial && self.client != ClientKind::Unflushed;
        self.window = self.window.max(self.packets.len() + 1);
    }

    /// Call when the client has reported a flush, because it does not report the block's later ones.
    pub fn record_flush(&mut self) {
        self.has_concurrent_flush = true;
    }

    /// Returns whether the latest packet may end a flush that only the client's `fsync` call reveals.
    pub fn may_hide_flush(&self) -> bool {
        self.client == ClientKind::Hadoop && !self.has_concurrent_flush && !self.last_is_partial
    }

    /// Returns whether packets before the latest one may be acknowledged before they are durable.
    pub fn allows_early_acks(&self) -> bool {
        self.packets.len() > 1
            && !self.has_concurrent_flush
            && (!self.last_is_partial || self.client != ClientKind::Hadoop)
    }

    fn take_first(&mut self, count: usize) -> Vec<i64> {
        self.acknowledged = self.packets[..count].last().map_or(self.acknowledged, |(_, end)| *end);
        self.packets.drain(..count).map(|(seqno, _)| seqno).collect()
    }

    /// Removes and returns the packets that end at or before `offset`, except for the latest one. Call this only if
    /// [`Self::allows_early_acks`].
    pub fn take_acks_up_to(&mut self, offset: u64) -> Vec<i64> {
        debug_assert!(!self.has_concurrent_flush, "a packet that may end a flush must wait for a sync");
        self.take_first(
            self.packets
                .iter()
                .take(self.packets.len().saturating_sub(1))
                .take_while(|(_, end)| *end <= offset)
                .count(),
        )
    }

    /// Returns how long to wait for the next packet before pushing the buffered data to the datanodes, or `None` if the
    /// client cannot be waiting for that.
    pub fn push_delay(&self) -> Option<Duration> {
        let may_be_blocked = self.allows_early_acks() && !self.is_pushed && self.packets.len() >= self.window;
        let delay = if self.small_batches_for > 0 { Duration::ZERO } else { PUSH_TIMEOUT };
        (may_be_blocked && self.sync_delay() > Some(delay)).then_some(delay)
    }

    /// Call when no packet has arrived within [`Self::push_delay`].
    pub fn record_push(&mut self) {
        self.is_pushed = true;
        if self.window <= SMALL_WINDOW_MAX && self.small_batches_for == 0 {
            self.small_batches_for = PROBE_INTERVAL;
        }
    }

    /// Call after [`Self::record_arrival`], unless the datanodes are the backup. Removes and returns the packets that can
    /// be acknowledged before they are durable. Returns nothing until these packets fill a batch.
    pub fn take_early_acks(&mut self) -> Vec<i64> {
        let batch = match self.client {
            ClientKind::Unflushed => UNFLUSHED_BATCH_PACKETS,
            _ if self.small_batches_for > 0 => self.window / 2,
            _ => BATCH_PACKETS,
        };
        let count = self.packets.len();
        let is_batch = count >= batch || count * self.full_length.unwrap_or(0) >= BATCH_BYTES;
        self.take_first(if is_batch && !self.has_concurrent_flush { count } else { 0 })
    }

    /// Records a packet with the bytes `range` of the block.
    pub fn add(&mut self, seqno: i64, range: Range<u64>, bytes_per_checksum: usize, now: Instant) {
        let length = (range.end - range.start) as usize;
        if self.unsynced == 0 {
            let waited = self.silent_sync.filter(|(synced_at, _)| now.duration_since(*synced_at) <= RESUME_TIME_MAX);
            self.waits_after = waited.map(|(_, packets)| packets);
        }
        self.packets.push((seqno, range.end));
        self.is_pushed = false;
        self.unsynced += 1;
        self.small_batches_for = self.small_batches_for.saturating_sub(1);
        let may_be_full = self.client != ClientKind::FanOut
            && length >= FULL_PACKET_MIN
            && length.is_multiple_of(bytes_per_checksum.max(1));
        let is_shortened =
            self.client == ClientKind::Hadoop && self.block.is_shortened(&range, bytes_per_checksum as u64);
        self.last_is_partial = !is_shortened && (!may_be_full || length != *self.full_length.get_or_insert(length));
        if self.last_is_partial {
            self.flushed_at.get_or_insert(now);
        }
    }

    /// Records a packet that must never be acknowledged as a success.
    pub fn add_rejected(&mut self, seqno: i64) {
        self.packets.push((seqno, self.acknowledged));
    }

    /// Returns whether the client sent nothing until the last sync was acknowledged, and then continued at once.
    pub fn has_waited_for_sync(&self) -> bool {
        self.waits_after.is_some()
    }

    /// Returns how long to wait for the next packet before [`Self::take_stalled_acks`], or `None` if that has nothing
    /// to return or a sync comes first.
    pub fn stall_delay(&self) -> Option<Duration> {
        (self.allows_early_acks() && self.sync_delay() > Some(STALL_TIMEOUT)).then_some(STALL_TIMEOUT)
    }

    /// Call when no packet has arrived within [`Self::stall_delay`]. Removes and returns all packets but the latest,
    /// and reduces the following batches unless the client is known to send a whole batch ahead.
    pub fn take_stalled_acks(&mut self) -> Vec<i64> {
        debug_assert!(self.allows_early_acks(), "a packet that may end a flush must wait for a sync");
        if self.window <= BATCH_PACKETS {
            self.small_batches_for = PROBE_INTERVAL;
        }
        self.take_first(self.packets.len().saturating_sub(1))
    }

    /// Returns how long to wait for the next packet before syncing, or `None` if no acknowledgement is pending.
    pub fn sync_delay(&self) -> Option<Duration> {
        // These clients send the end of the block only after the acknowledgement, so waiting for the end is pointless.
        let is_flush = self.last_is_partial && matches!(self.client, ClientKind::Hadoop | ClientKind::FanOut);
        let delay = match self.flushed_at {
            _ if is_flush || self.waits_after == Some(self.unsynced) => Duration::ZERO,
            Some(_) => PARTIAL_PACKET_TIMEOUT,
            None => FULL_PACKET_TIMEOUT,
        };
        (!self.packets.is_empty()).then_some(delay)
    }

    /// Returns whether to sync even if more packets are arriving, because the client may soon stop sending or a flush
    /// has been postponed for too long.
    pub fn is_sync_due(&self, now: Instant) -> bool {
        self.has_concurrent_flush && self.packets.len() >= PENDING_MAX
            || self.flushed_at.is_some_and(|at| now.duration_since(at) >= FLUSH_DELAY_MAX)
    }

    /// Removes and returns all pending packets. Call once their data has been synced or the write has failed.
    /// `silent_until` is the current time if no further packet has started to arrive.
    pub fn take(&mut self, silent_until: Option<Instant>) -> Vec<i64> {
        self.silent_sync = silent_until.map(|now| (now, self.unsynced));
        // This flush uses up the block's `fsync` call.
        self.has_concurrent_flush |= self.last_is_partial && self.client == ClientKind::Hadoop;
        self.last_is_partial = false;
        self.flushed_at = None;
        self.unsynced = 0;
        self.take_first(self.packets.len())
    }
}

#[cfg(test)]
#[path = "pending_acks_test.rs"]
mod tests;
