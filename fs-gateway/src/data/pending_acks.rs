//! Decides when to acknowledge the packets of a block write.
//!
//! An HDFS client relies on an acknowledgement for durability only when it waits for one: at the end of a block, or
//! after `hflush`. The protocol does not signal a flush. The gateway therefore delays the acknowledgement of the latest
//! packet until the next packet arrives. If none arrives, the client may be waiting, so the gateway first makes all
//! received data durable and visible to readers.
//!
//! One client thread can also wait for a flush while another continues to write. The gateway detects this from a
//! partial packet that is followed by more packets. From then on, it acknowledges only durable data.

use std::time::Duration;

use crate::state::is_hadoop_client;

/// Time to wait for the end of the block after a partial packet. A partial packet precedes a flush or the end.
const PARTIAL_PACKET_TIMEOUT: Duration = Duration::from_millis(2);
/// Time to wait for the next packet after a full packet. A flush can end with a full packet, but the writer may also
/// just be slow.
const FULL_PACKET_TIMEOUT: Duration = Duration::from_millis(200);
/// Minimum number of data bytes in a full packet. With default client settings, a full packet has 64,512.
const FULL_PACKET_MIN: usize = 60 << 10;
/// Number of bytes that are acknowledged together in a stream without flushes, because each response wakes the client.
const ACK_BATCH_BYTES: usize = 512 << 10;
/// Maximum number of delayed acknowledgements. Clients send up to 80 packets without an acknowledgement.
const PENDING_MAX: usize = 32;

/// The received packets of a block that are not yet acknowledged.
#[derive(Default)]
pub(super) struct PendingAcks {
    seqnos: Vec<i64>,
    /// Data length of the block's first full packet. All full packets have this length.
    full_length: Option<usize>,
    /// Whether the latest packet is partial.
    last_is_partial: bool,
    /// Whether a client thread has flushed while others were writing. It is then expected to do so again.
    has_concurrent_flush: bool,
    /// Whether the client ends a block only after all data is acknowledged. Waiting for the end is then pointless.
    ends_after_acks: bool,
}

impl PendingAcks {
    /// Creates an empty list for the client with the given HDFS client name.
    pub fn for_client(client: &str) -> Self {
        Self { ends_after_acks: is_hadoop_client(client), ..Self::default() }
    }

    /// Returns how long to wait for the next packet before syncing, or `None` if no acknowledgement is pending.
    pub fn sync_delay(&self) -> Option<Duration> {
        let delay = match self.last_is_partial {
            true if self.ends_after_acks => Duration::ZERO,
            true => PARTIAL_PACKET_TIMEOUT,
            false => FULL_PACKET_TIMEOUT,
        };
        (!self.seqnos.is_empty()).then_some(delay)
    }

    /// Call when another packet arrives. Removes and returns the packets that can be acknowledged before they are
    /// durable, because no flush waits for them. Returns nothing until these packets fill a batch.
    pub fn take_early_acks(&mut self) -> Vec<i64> {
        self.has_concurrent_flush |= self.last_is_partial;
        let is_batch = self.seqnos.len() * self.full_length.unwrap_or(0) >= ACK_BATCH_BYTES;
        if is_batch && !self.has_concurrent_flush { std::mem::take(&mut self.seqnos) } else { Vec::new() }
    }

    /// Records a packet with `length` bytes of data. A flush that ends exactly at the end of a full packet cannot be
    /// detected.
    pub fn add(&mut self, seqno: i64, length: usize, bytes_per_checksum: usize) {
        self.seqnos.push(seqno);
        let may_be_full = length >= FULL_PACKET_MIN && length.is_multiple_of(bytes_per_checksum.max(1));
        self.last_is_partial = !may_be_full || length != *self.full_length.get_or_insert(length);
    }

    /// Returns whether so many acknowledgements are pending that the client may soon stop sending.
    pub fn is_at_limit(&self) -> bool {
        self.seqnos.len() >= PENDING_MAX
    }

    /// Removes and returns all pending packets. Call once their data has been synced or the write has failed.
    pub fn take(&mut self) -> Vec<i64> {
        self.last_is_partial = false;
        std::mem::take(&mut self.seqnos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_PACKET: usize = 64_512;

    /// Simulates back-to-back packets of the given lengths. Returns the packets that are acknowledged before a sync.
    fn stream(pending: &mut PendingAcks, first: i64, lengths: &[usize]) -> Vec<i64> {
        let mut acked = Vec::new();
        for (seqno, length) in (first..).zip(lengths) {
            acked.extend(pending.take_early_acks());
            pending.add(seqno, *length, 512);
        }
        acked
    }

    #[test]
    fn acks_stream_in_order_except_latest_packets() {
        for count in 1..100 {
            let mut pending = PendingAcks::default();
            let acked = stream(&mut pending, 0, &vec![DEFAULT_PACKET; count]);
            assert_eq!((pending.sync_delay(), pending.is_at_limit()), (Some(FULL_PACKET_TIMEOUT), false));
            assert_eq!([acked, pending.take()].concat(), (0..count as i64).collect::<Vec<_>>());
        }
    }

    #[test]
    fn concurrent_flush_disables_early_acks() {
        let mut pending = PendingAcks::default();
        assert!(stream(&mut pending, 0, &[DEFAULT_PACKET, 100]).is_empty());
        assert_eq!(pending.sync_delay(), Some(PARTIAL_PACKET_TIMEOUT));
        for seqno in 2..40 {
            assert!(stream(&mut pending, seqno, &[DEFAULT_PACKET]).is_empty(), "a flush may be waiting for packet 1");
            assert_eq!(pending.is_at_limit(), seqno >= 31);
        }
        assert_eq!(pending.take(), (0..40).collect::<Vec<_>>());
        assert!(stream(&mut pending, 40, &[DEFAULT_PACKET; 20]).is_empty(), "a later flush may end with a full packet");
    }

    #[test]
    fn detects_flush_that_ends_with_large_packet() {
        for lengths in [[DEFAULT_PACKET, 62_000], [DEFAULT_PACKET, 61_440], [70_001, 66_003], [70_001, 70_001]] {
            let lengths = [&lengths[..], &[DEFAULT_PACKET; 20]].concat();
            assert!(stream(&mut PendingAcks::default(), 0, &lengths).is_empty(), "{lengths:?}");
        }
    }

    #[test]
    fn syncs_partial_packet_of_hadoop_client_immediately() {
        let mut pending = PendingAcks::for_client("DFSClient_NONMAPREDUCE_1_1");
        stream(&mut pending, 0, &[100]);
        assert_eq!(pending.sync_delay(), Some(Duration::ZERO));
    }
}
