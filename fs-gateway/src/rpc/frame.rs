//! Hadoop RPC framing. A frame is a four-byte length followed by length-delimited protobuf messages.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use ozone_client::memory::{Memory, Reservation};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use crate::message::{FIELDS_MAX, Malformed, UNRESERVED_MAX, decode_limited};
use crate::state::STREAM_MEMORY;

/// LIMIT: maximum size of a request in bytes. File requests are small; HDFS's own limit (`ipc.maximum.data.length`, 64
/// MiB) is sized for DataNode block reports.
const FRAME_MAX: usize = STREAM_MEMORY as usize;
/// The reason why a frame could not be read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The connection must be closed: the client disconnected or stalled mid-frame, or no memory is available for the
    /// frame. The client will retry on a new connection.
    Incomplete,
    /// The data is not valid Hadoop RPC.
    Malformed(String),
}

impl std::fmt::Display for FrameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Incomplete => f.write_str("incomplete RPC frame"),
            Self::Malformed(reason) => f.write_str(reason),
        }
    }
}

/// A frame's bytes and, for a large frame, its memory reservation.
pub(crate) type Frame = (Bytes, Option<Reservation>);

/// Reads the body of a frame whose length has already been read. The whole body must arrive within `stall_timeout`, so
/// that a trickling client cannot hold the memory indefinitely.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    length: u32,
    memory: &Memory,
    stall_timeout: Duration,
) -> Result<Frame, FrameError> {
    let length = length as usize;
    if length > FRAME_MAX {
        return Err(FrameError::Malformed(format!("a request of {length} bytes exceeds the maximum of {FRAME_MAX}")));
    }
    let reservation = match length {
        ..=UNRESERVED_MAX => None,
        _ => Some(memory.reserve(length as u64).await.map_err(|_| FrameError::Incomplete)?),
    };
    let mut frame = BytesMut::with_capacity(length.min(UNRESERVED_MAX));
    let deadline = Instant::now() + stall_timeout;
    while frame.len() < length {
        let rest = length - frame.len();
        match timeout_at(deadline, stream.read_buf(&mut (&mut frame).limit(rest))).await {
            Ok(Ok(1..)) => {}
            Ok(Ok(0) | Err(_)) | Err(_) => return Err(FrameError::Incomplete),
        }
    }
    Ok((frame.freeze(), reservation))
}

/// Removes the next message from `frame` and decodes it.
pub(crate) fn decode_next<M: Message + Default>(frame: &mut Bytes) -> Result<M, FrameError> {
    decode_limited(frame, FIELDS_MAX).map_err(|Malformed(reason)| FrameError::Malformed(reason))
}

/// Encodes a frame that consists of `header` and the already encoded `body`.
pub(crate) fn encode(header: &impl Message, body: &[u8]) -> Bytes {
    let header_length = header.encoded_len();
    let length = prost::length_delimiter_len(header_length) + header_length + body.len();
    let mut frame = BytesMut::with_capacity(4 + length);
    frame.put_u32(length as u32);
    header.encode_length_delimited(&mut frame).expect("BytesMut grows as needed");
    frame.put_slice(body);
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::hadoop::{ConcatRequest, RequestHeader};

    #[tokio::test]
    async fn frame_round_trips_and_invalid_frames_fail() {
        let header = RequestHeader {
            method_name: "m".into(),
            declaring_class_protocol_name: "p".into(),
            client_protocol_version: 1,
        };
        let bytes = encode(&header, b"rest");
        let length = bytes.len() as u32 - 4;
        let memory = Memory::new(ByteSize(STREAM_MEMORY), Duration::from_millis(10), metrics::Counter::noop());
        let read = async |mut sent: &[u8], length| read(&mut sent, length, &memory, Duration::from_secs(1)).await;
        let (mut frame, _) = read(&bytes[4..], length).await.unwrap();
        assert_eq!(decode_next::<RequestHeader>(&mut frame).unwrap(), header);
        assert_eq!(frame, &b"rest"[..]);
        assert_eq!(read(&bytes[4..9], length).await.err(), Some(FrameError::Incomplete));
        assert!(matches!(read(&[], 0x7fff_ffff).await, Err(FrameError::Malformed(_))));
        let large = vec![0; FRAME_MAX];
        let first = read(&large, FRAME_MAX as u32).await.unwrap();
        assert_eq!(
            read(&large, FRAME_MAX as u32).await.err(),
            Some(FrameError::Incomplete),
            "the first frame holds all the memory"
        );
        drop(first);
        assert!(read(&large, FRAME_MAX as u32).await.is_ok());
        assert!(decode_next::<RequestHeader>(&mut Bytes::from_static(&[200, 1, 0])).is_err());
    }

    #[tokio::test]
    async fn trickling_frame_times_out() {
        let memory = Memory::new(ByteSize(STREAM_MEMORY), Duration::ZERO, metrics::Counter::noop());
        let (mut client, mut stream) = tokio::io::duplex(1);
        tokio::spawn(async move {
            while client.write_u8(0).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        assert_eq!(
            read(&mut stream, 200, &memory, Duration::from_millis(50)).await.err(),
            Some(FrameError::Incomplete)
        );
    }

    #[test]
    fn rejects_message_with_too_many_entries() {
        for (count, source) in
            [(1, "a".repeat(UNRESERVED_MAX)), (FIELDS_MAX - 1, "/a".into()), (FIELDS_MAX, String::new())]
        {
            let request = ConcatRequest { trg: "/t".into(), srcs: vec![source; count] };
            let mut bytes = Bytes::from(request.encode_length_delimited_to_vec());
            assert_eq!(decode_next::<ConcatRequest>(&mut bytes.clone()).is_ok(), count < FIELDS_MAX);
            assert_eq!(decode_limited::<ConcatRequest>(&mut bytes, count + 1), Ok(request));
        }
    }
}
