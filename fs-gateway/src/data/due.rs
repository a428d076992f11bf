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

use crate::state::is_hadoops;

/// Time to wait for the end of the block after a partial packet. A partial packet precedes a flush or the end.
const FLUSH: Duration = Duration::from_millis(2);
/// Time to wait for the next packet after a full packet. A flush can end with a full packet, but the writer may also
/// just be slow.
const SLOW: Duration = Duration::from_millis(200);
/// Minimum number of data bytes in a full packet. With default client settings, a full packet has 64,512.
const FULL: usize = 60 << 10;
/// Number of bytes that are acknowledged together in a stream without flushes, because each response wakes the client.
const BATCH: usize = 512 << 10;
/// Maximum number of delayed acknowledgements. Clients send up to 80 packets without an acknowledgement.
const DUE_MAX: usize = 32;

/// The received packets of a block that are not yet acknowledged.
#[derive(Default)]
pub(super) struct Due {
    seqnos: Vec<i64>,
    /// Data length of the block's first full packet. All full packets have this length.
    full: Option<usize>,
    /// Whether the latest packet is partial.
    is_short: bool,
    /// Whether a client thread has flushed while others were writing. It is then expected to do so again.
    is_flushed: bool,
    /// Whether the client ends a block only after all data is acknowledged. Waiting for the end is then pointless.
    ends_late: bool,
}

impl Due {
    /// Creates an empty list for the client with the given HDFS client name.
    pub fn of(client: &str) -> Self {
        Self { ends_late: is_hadoops(client), ..Self::default() }
    }

    /// Returns how long to wait for the next packet before syncing, or `None` if no acknowledgement is pending.
    pub fn patience(&self) -> Option<Duration> {
        let patience = match self.is_short {
            true if self.ends_late => Duration::ZERO,
            true => FLUSH,
            false => SLOW,
        };
        (!self.seqnos.is_empty()).then_some(patience)
    }

    /// Call when another packet arrives. Removes and returns the packets that can be acknowledged before they are
    /// durable, because no flush waits for them. Returns nothing until these packets fill a batch.
    pub fn settled(&mut self) -> Vec<i64> {
        self.is_flushed |= self.is_short;
        let is_batch = self.seqnos.len() * self.full.unwrap_or(0) >= BATCH;
        if is_batch && !self.is_flushed { std::mem::take(&mut self.seqnos) } else { Vec::new() }
    }

    /// Records a packet with `length` bytes of data. A flush that ends exactly at the end of a full packet cannot be
    /// detected.
    pub fn add(&mut self, seqno: i64, length: usize, stretch: usize) {
        self.seqnos.push(seqno);
        let may_be = length >= FULL && length.is_multiple_of(stretch.max(1));
        self.is_short = !may_be || length != *self.full.get_or_insert(length);
    }

    /// Returns whether so many acknowledgements are pending that the client may soon stop sending.
    pub fn are_many(&self) -> bool {
        self.seqnos.len() >= DUE_MAX
    }

    /// Removes and returns all pending packets. Call once their data has been synced or the write has failed.
    pub fn take(&mut self) -> Vec<i64> {
        self.is_short = false;
        std::mem::take(&mut self.seqnos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: usize = 64_512;

    /// Simulates back-to-back packets of the given lengths. Returns the packets that are acknowledged before a sync.
    fn stream(due: &mut Due, first: i64, lengths: &[usize]) -> Vec<i64> {
        let mut answered = Vec::new();
        for (seqno, length) in (first..).zip(lengths) {
            answered.extend(due.settled());
            due.add(seqno, *length, 512);
        }
        answered
    }

    #[test]
    fn a_plain_stream_is_answered_in_order_but_for_its_latest_packets() {
        for count in 1..100 {
            let mut due = Due::default();
            let answered = stream(&mut due, 0, &vec![USUAL; count]);
            assert_eq!((due.patience(), due.are_many()), (Some(SLOW), false));
            assert_eq!([answered, due.take()].concat(), (0..count as i64).collect::<Vec<_>>());
        }
    }

    #[test]
    fn who_flushes_while_others_write_is_answered_once_that_is_durable() {
        let mut due = Due::default();
        assert!(stream(&mut due, 0, &[USUAL, 100]).is_empty());
        assert_eq!(due.patience(), Some(FLUSH));
        for seqno in 2..40 {
            assert!(stream(&mut due, seqno, &[USUAL]).is_empty(), "a flush may be waiting for packet 1");
            assert_eq!(due.are_many(), seqno >= 31);
        }
        assert_eq!(due.take(), (0..40).collect::<Vec<_>>());
        assert!(stream(&mut due, 40, &[USUAL; 20]).is_empty(), "a later flush may end with a full packet");
    }

    #[test]
    fn large_packets_may_be_flushes_too() {
        for lengths in [[USUAL, 62_000], [USUAL, 61_440], [70_001, 66_003], [70_001, 70_001]] {
            let lengths = [&lengths[..], &[USUAL; 20]].concat();
            assert!(stream(&mut Due::default(), 0, &lengths).is_empty(), "{lengths:?}");
        }
    }

    #[test]
    fn hadoops_client_is_not_kept_waiting_for_an_end_that_it_does_not_send() {
        let mut due = Due::of("DFSClient_NONMAPREDUCE_1_1");
        stream(&mut due, 0, &[100]);
        assert_eq!(due.patience(), Some(Duration::ZERO));
    }
}
