//! A model of Hadoop's `DFSOutputStream` and `DataStreamer` for one block.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::data::block_write::Arrival;
use crate::data::may_be_hidden_flush;
use crate::data::pending_acks::BlockExtent;

const CHUNK: u64 = 512;
const PACKET_SIZE: u64 = 64 << 10;

/// What the application does. After the last one, it closes the file.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Action {
    Write(u64),
    Pause(Duration),
    /// Calls `hflush`, or `hsync`.
    Flush {
        is_sync: bool,
    },
    /// Has a second thread call `hflush`, unless its last call is still running.
    FlushBeside,
}

/// A running flush.
#[derive(Clone, Copy, Debug)]
struct Flush {
    /// The last packet that it waits for, and the length of the block with that packet.
    seqno: i64,
    length: u64,
    blocks_writer: bool,
}

pub struct Client {
    script: VecDeque<Action>,
    size: u64,
    window: usize,
    /// The bytes that the application has written, and the offset of the packet that is being filled.
    written: u64,
    packet_start: u64,
    /// The space for which that packet is sized.
    space: u64,
    /// The packets that the gateway has yet to read, and to acknowledge.
    pub in_flight: VecDeque<Arrival>,
    unacknowledged: VecDeque<Arrival>,
    next_seqno: i64,
    sent: u64,
    pub acknowledged: u64,
    pub resumes_at: Instant,
    flush: Option<Flush>,
    /// Whether the block's only `fsync` call was made, and its length if the gateway has yet to serve it.
    has_reported: bool,
    pub report: Option<u64>,
    /// The length up to which flushes have returned.
    pub flushed: u64,
    has_ended: bool,
}

impl Client {
    /// Starts a client. Before release 3.5, a block's first packet is sized for the end of the previous block.
    pub fn new(script: &[Action], block: BlockExtent, window: usize, is_before_3_5: bool, now: Instant) -> Self {
        Self {
            script: script.iter().copied().collect(),
            size: block.size,
            window,
            written: 0,
            packet_start: 0,
            space: if is_before_3_5 && block.start != 0 { 0 } else { block.size },
            in_flight: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            next_seqno: 0,
            sent: 0,
            acknowledged: 0,
            resumes_at: now,
            flush: None,
            has_reported: false,
            report: None,
            flushed: 0,
            has_ended: false,
        }
    }

    pub fn written(&self) -> u64 {
        self.written
    }

    /// Takes acknowledgements, which must come in order.
    pub fn acknowledge(&mut self, seqnos: Vec<i64>) {
        for seqno in seqnos {
            let packet = self.unacknowledged.pop_front().unwrap();
            assert_eq!(packet.seqno, seqno);
            self.acknowledged = packet.range.end;
        }
    }

    /// Runs until the client must wait.
    pub fn advance(&mut self, now: Instant) {
        loop {
            self.end_flush();
            let is_blocked = self.flush.is_some_and(|flush| flush.blocks_writer);
            if is_blocked || now < self.resumes_at || self.unacknowledged.len() >= self.window || self.has_ended {
                return;
            }
            match self.script.front().copied().filter(|_| self.written < self.size) {
                Some(Action::Write(count)) => self.write(count),
                Some(Action::Pause(duration)) => {
                    self.resumes_at = now + duration;
                    self.script.pop_front();
                }
                Some(Action::Flush { .. }) if self.flush.is_some() => return,
                Some(action) => {
                    self.script.pop_front();
                    if self.flush.is_none() {
                        self.begin_flush(action == Action::Flush { is_sync: true }, action != Action::FlushBeside);
                    }
                }
                None if self.sent < self.written => self.send(false, false),
                None if !self.unacknowledged.is_empty() || self.flush.is_some() => return,
                None => {
                    self.packet_start = self.written;
                    self.send(false, true);
                    self.has_ended = true;
                }
            }
        }
    }

    fn write(&mut self, count: u64) {
        let chunks = (self.space.min(PACKET_SIZE).saturating_sub(33) / (CHUNK + 4)).max(1);
        let end = self.size.min(self.packet_start + chunks * CHUNK);
        let taken = count.min(end - self.written);
        self.written += taken;
        self.script.pop_front();
        if taken < count {
            self.script.push_front(Action::Write(count - taken));
        }
        if self.written == end {
            self.send(false, false);
            self.space = self.size - self.written;
        }
    }

    fn send(&mut self, wants_sync: bool, is_last: bool) {
        let seqno = self.next_seqno;
        let range = self.packet_start..self.written;
        let packet = Arrival { seqno, range, bytes_per_checksum: CHUNK as usize, wants_sync, is_last };
        self.in_flight.push_back(packet.clone());
        self.unacknowledged.push_back(packet);
        self.next_seqno += 1;
        self.sent = self.written;
        // The next packet repeats a partial chunk.
        self.packet_start = self.written / CHUNK * CHUNK;
    }

    fn begin_flush(&mut self, is_sync: bool, blocks_writer: bool) {
        if self.sent < self.written || is_sync && self.written != 0 {
            self.send(is_sync, false);
        }
        self.flush = Some(Flush { seqno: self.next_seqno - 1, length: self.written, blocks_writer });
    }

    fn end_flush(&mut self) {
        let Some(flush) = self.flush else { return };
        if self.unacknowledged.front().is_some_and(|packet| packet.seqno <= flush.seqno) {
            return;
        }
        if flush.length != 0 && !std::mem::replace(&mut self.has_reported, true) {
            self.report = Some(self.acknowledged).filter(|length| may_be_hidden_flush(*length));
        }
        if self.report.is_none() {
            self.flushed = flush.length;
            self.flush = None;
        }
    }
}
