//! A model of what a gateway's steps act on: the OM's row of the file, the datanodes and the standby.

use std::ops::Range;
use std::time::Duration;

use ozone_client::write::Unsynced;
use ozone_common::{Error, ErrorCode};
use tokio::time::Instant;

use crate::data::block_write::Layout;
use crate::data::settlement::Stream;

pub const FIRST: &str = "first";
pub const SECOND: &str = "second";
/// The bytes of a replicated block that are sent at a time, and the unit that a push can send.
const CHUNK: u64 = 1 << 20;
const CHECKSUM_WINDOW: u64 = 16 << 10;

/// A write stream as the OM stores it.
#[derive(Clone, Debug)]
pub struct Recorded {
    pub gateway: &'static str,
    pub block: Option<u64>,
    pub offset: u64,
}

/// All offsets count from the start of the HDFS block.
#[derive(Clone, Debug)]
pub struct World {
    pub layout: Layout,
    /// The synced length.
    pub length: u64,
    pub stream: Option<Recorded>,
    /// The gateway that has resumed the file last. It fences the other.
    pub writer: &'static str,
    /// The ID of the uncommitted block, which starts at `length`.
    pub block: u64,
    /// The end of the data that the gateway has, that it has sent to the datanodes, and that all of them have.
    pub buffered: u64,
    pub sent: u64,
    pub stored: u64,
    /// When the datanodes respond.
    pub stored_at: Instant,
    pub has_failed_member: bool,
    /// The ranges that wait for the standby, and those that it holds.
    pub queued: Vec<Range<u64>>,
    pub standby: Option<Vec<Range<u64>>>,
}

impl World {
    pub fn new(layout: Layout, has_standby: bool, now: Instant) -> Self {
        Self {
            layout,
            length: 0,
            stream: None,
            writer: FIRST,
            block: 1,
            buffered: 0,
            sent: 0,
            stored: 0,
            stored_at: now,
            has_failed_member: false,
            queued: Vec::new(),
            standby: has_standby.then(Vec::new),
        }
    }

    /// Sends the buffered data to the datanodes as far as it fills whole units. They respond after `delay`.
    pub fn send(&mut self, is_push: bool, now: Instant, delay: Duration) {
        self.advance(now);
        let unit = match self.layout.stripe {
            0 if is_push => CHECKSUM_WINDOW,
            0 => CHUNK,
            stripe => stripe,
        };
        let end = self.sent + (self.buffered - self.sent) / unit * unit;
        if self.sent == self.stored {
            self.stored_at = now + delay;
        }
        self.sent = end;
    }

    pub fn advance(&mut self, now: Instant) {
        if now >= self.stored_at {
            self.stored = self.sent;
        }
    }

    pub fn inspect(&self) -> Unsynced {
        if self.layout.is_encrypted || self.has_failed_member && self.sent > self.length {
            Unsynced::Elsewhere
        } else if self.sent == self.length {
            Unsynced::Buffered
        } else {
            let length = self.stored - self.length;
            let is_growing = self.stored < self.sent;
            Unsynced::InBlock { block: self.block, grant: 0, length, is_growing }
        }
    }

    pub fn sync(&mut self) {
        self.length = self.buffered;
        self.sent = self.buffered;
        self.stored = self.buffered;
        self.block += 1;
        self.has_failed_member = false;
        self.release();
    }

    pub fn release(&mut self) {
        self.queued.clear();
        self.standby.iter_mut().for_each(Vec::clear);
    }

    /// Returns the end of the data in the block that the stream names, unless the file has grown past its start.
    fn stream_block_end(&self) -> Option<u64> {
        let stream = self.stream.as_ref().filter(|stream| stream.block.is_some() && stream.offset == self.length)?;
        Some(if stream.block == Some(self.block) { self.stored } else { self.length })
    }

    fn with_standby(&self, length: u64) -> u64 {
        let ranges = self.standby.iter().flatten();
        ranges.fold(length, |end, range| if range.start <= end { end.max(range.end) } else { end })
    }

    /// Returns the length that a pipeline recovery would restore.
    pub fn recoverable(&self) -> u64 {
        self.with_standby(self.stream_block_end().unwrap_or(self.length))
    }

    /// Returns the stream as the OM reports it.
    pub fn find(&self) -> Option<Stream> {
        let stream = self.stream.as_ref()?;
        Some(Stream {
            gateway: if stream.gateway == self.writer { stream.gateway } else { "" }.to_owned(),
            has_block: self.stream_block_end().is_some(),
            has_standby: self.standby.is_some() && self.layout.needs_standby(),
            synced: self.length,
        })
    }

    /// Appends the block of `stream`, which the caller has found earlier.
    pub fn copy(&mut self, stream: &Stream) -> Result<(), Error> {
        if !stream.gateway.is_empty() && stream.gateway != self.writer {
            return Err(Error::new(ErrorCode::StaleEpoch, "the file was resumed"));
        }
        self.length = self.stream_block_end().ok_or_else(|| Error::invalid("the offset is stale"))?;
        Ok(())
    }

    /// Has the standby append its data, unless the file was resumed after the caller found `stream`.
    pub fn append_standby(&mut self, stream: &Stream) {
        if self.find().is_some_and(|latest| latest.gateway.is_empty() == stream.gateway.is_empty()) {
            self.length = self.with_standby(self.length);
        }
    }
}
