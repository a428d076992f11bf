//! The writers and readers of the [fake cluster](super::fake_backend).

use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use ozone_client::proto::common::v1 as common;
use ozone_client::upload::Sink;
use ozone_client::{CallContext, Written};
use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode};

use super::backend::{ObjectReader, ObjectWriter};
use super::fake_backend::FakeBackend;
use crate::response::ByteStream;

/// The number of bytes that a reader returns per call.
const FRAGMENT_SIZE: usize = 1000;

pub(crate) struct FakeWriter {
    pub backend: FakeBackend,
    pub bytes: BytesMut,
    pub replication: String,
    pub inline_max: usize,
}

impl Sink for FakeWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.bytes.extend_from_slice(&bytes);
        Ok(())
    }

    async fn set_narrow(&mut self, _: bool) -> Result<(), Error> {
        Ok(())
    }
}

impl ObjectWriter for FakeWriter {
    async fn finish(self, ctx: &CallContext) -> Result<Written, Error> {
        assert!(tokio::time::Instant::now() < ctx.deadline, "a slow body must not use up the write's timeout");
        let gate = self.backend.state.lock().write_gate.clone();
        if let Some(gate) = gate {
            gate.cancelled().await;
        }
        let bytes = self.bytes.freeze();
        let mut written = Written { length: bytes.len() as u64, crc32c: crc32c(&bytes), ..Written::default() };
        if bytes.is_empty() {
            return Ok(written);
        }
        if bytes.len() <= self.inline_max {
            written.inline = Some(bytes);
            return Ok(written);
        }
        let mut state = self.backend.state.lock();
        let id = state.next_sequence();
        written.blocks.push(common::Block { id, epoch: 1, length: written.length, crc32c: written.crc32c });
        state.blocks.insert(id, (self.replication, bytes));
        Ok(written)
    }
}

pub(crate) struct FakeReader {
    pub bytes: Bytes,
    pub position: u64,
    pub fail_at: Option<u64>,
}

impl FakeReader {
    fn next_fragment(&mut self) -> Result<Option<Bytes>, Error> {
        if self.fail_at.is_some_and(|offset| self.position >= offset) {
            return Err(Error::new(ErrorCode::Corrupt, "no replica is readable"));
        }
        if self.bytes.is_empty() {
            return Ok(None);
        }
        let fragment = self.bytes.split_to(self.bytes.len().min(FRAGMENT_SIZE));
        self.position += fragment.len() as u64;
        Ok(Some(fragment))
    }
}

impl ObjectReader for FakeReader {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.next_fragment()
    }
}

impl ByteStream for FakeReader {
    fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        Poll::Ready(self.next_fragment())
    }
    fn remaining(&self) -> u64 {
        self.bytes.len() as u64
    }
}
