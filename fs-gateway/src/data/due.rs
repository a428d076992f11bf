//! When the packets of a block are answered.
//!
//! A client counts on what was answered only where it waits for that: at the end of a block, or after a flush. It never says that it flushes. So the answer to the
//! latest packet is held back until the next one comes; where none does, the client may be waiting, and all that came is made durable, and everybody's, first.
//! One thread may also wait while another writes on: that shows in a packet that is not full with more behind it, and from then on nothing is answered before it is durable.

use std::time::Duration;

use crate::state::is_hadoops;

/// How long a packet that is not full, so the last before a flush or an end, waits for the end,
const FLUSH: Duration = Duration::from_millis(2);
/// and a full one for the next: a flush may end with it, but the writer may be slow as well.
const SLOW: Duration = Duration::from_millis(200);
/// Bytes of data in a full packet, at least. Those of a client with the usual settings have 64,512.
const FULL: usize = 60 << 10;
/// Bytes of a plain stream that are answered together: each answer wakes the client.
const BATCH: usize = 512 << 10;
/// Answers held back at most; clients send up to 80 packets without any.
const DUE_MAX: usize = 32;

/// Packets whose answers are held back.
#[derive(Default)]
pub(super) struct Due {
    seqnos: Vec<i64>,
    /// Bytes of the block's first full packet: all have as many.
    full: Option<usize>,
    /// The latest is not full.
    is_short: bool,
    /// Somebody flushes while others write, and will do so again.
    is_flushed: bool,
    /// The client ends a block only once all its data was answered, so it is of no use to wait for the end.
    ends_late: bool,
}

impl Due {
    /// Of the client of that name.
    pub fn of(client: &str) -> Self {
        Self { ends_late: is_hadoops(client), ..Self::default() }
    }

    /// How long the next packet is waited for before all is made durable; `None` where nothing is held back.
    pub fn patience(&self) -> Option<Duration> {
        let patience = match self.is_short {
            true if self.ends_late => Duration::ZERO,
            true => FLUSH,
            false => SLOW,
        };
        (!self.seqnos.is_empty()).then_some(patience)
    }

    /// Another packet came: those that nobody can be waiting for, once they are a batch.
    pub fn settled(&mut self) -> Vec<i64> {
        self.is_flushed |= self.is_short;
        let is_batch = self.seqnos.len() * self.full.unwrap_or(0) >= BATCH;
        if is_batch && !self.is_flushed { std::mem::take(&mut self.seqnos) } else { Vec::new() }
    }

    /// A packet of so many bytes, of which each `stretch` has a checksum. A flush that ends where a full packet does cannot be told from none.
    pub fn add(&mut self, seqno: i64, length: usize, stretch: usize) {
        self.seqnos.push(seqno);
        let may_be = length >= FULL && length.is_multiple_of(stretch.max(1));
        self.is_short = !may_be || length != *self.full.get_or_insert(length);
    }

    /// Whether the client may soon wait for answers before it sends more.
    pub fn are_many(&self) -> bool {
        self.seqnos.len() >= DUE_MAX
    }

    /// All of them, once it is known what became of their bytes.
    pub fn take(&mut self) -> Vec<i64> {
        self.is_short = false;
        std::mem::take(&mut self.seqnos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: usize = 64_512;

    /// Packets of these lengths come without a pause; gives those that are answered before they are durable.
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
            assert!(stream(&mut due, seqno, &[USUAL]).is_empty(), "1 may be somebody's flush");
            assert_eq!(due.are_many(), seqno >= 31);
        }
        assert_eq!(due.take(), (0..40).collect::<Vec<_>>());
        assert!(stream(&mut due, 40, &[USUAL; 20]).is_empty(), "it may flush again, and with a full packet");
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
