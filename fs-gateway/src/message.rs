//! Memory limits for single messages: decoding a request with a bounded number of fields, and charging a large response
//! to the gateway's memory budget.

use std::fmt;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use ozone_client::memory::{Memory, Reservation};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::error::{Exception, HdfsError, HdfsResult};

/// Maximum size in bytes of a message that needs no memory reservation. This is also the most that is allocated on the
/// strength of a declared length, before the data arrives.
pub(crate) const UNRESERVED_MAX: usize = 64 << 10;
/// LIMIT: maximum number of fields in a message, counting each list entry as one field. An entry of two encoded bytes
/// can take hundreds of bytes once decoded.
pub(crate) const FIELDS_MAX: usize = 1024;

/// The reason why a message cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub String);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Removes one length-delimited message from `frame` and decodes it, if it has at most `fields_max` fields. Fields of
/// nested messages are not counted, because no request has a list there.
pub(crate) fn decode_limited<M: Message + Default>(frame: &mut Bytes, fields_max: usize) -> Result<M, Malformed> {
    let malformed = |error: prost::DecodeError| Malformed(error.to_string());
    let length = prost::decode_length_delimiter(&mut *frame).map_err(malformed)?;
    if length > frame.remaining() {
        return Err(Malformed(format!(
            "a message of {length} bytes exceeds the {} bytes left in its frame",
            frame.remaining()
        )));
    }
    let message = frame.split_to(length);
    // A field takes at least two bytes, so a small message cannot exceed the limit.
    if length > 2 * fields_max && has_more_fields(&message, fields_max).map_err(malformed)? {
        return Err(Malformed(format!("the message has more than {fields_max} fields and list entries")));
    }
    M::decode(message).map_err(malformed)
}

fn has_more_fields(mut message: &[u8], fields_max: usize) -> Result<bool, prost::DecodeError> {
    for _ in 0..fields_max {
        if message.is_empty() {
            break;
        }
        let (tag, wire_type) = decode_key(&mut message)?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default())?;
    }
    Ok(!message.is_empty())
}

/// Charges a large response to `memory` until the response is dropped. Fails if the memory is not available at once:
/// the response is already allocated, so it would be unaccounted for during a wait.
pub(crate) fn charge_response(response: Bytes, memory: &Memory) -> HdfsResult<Bytes> {
    if response.len() <= UNRESERVED_MAX {
        return Ok(response);
    }
    match memory.reserve(response.len() as u64).now_or_never() {
        Some(Ok(reservation)) => Ok(Bytes::from_owner(ChargedResponse { response, _reservation: reservation })),
        _ => Err(HdfsError::new(Exception::Retriable, "too many large responses are in flight; try again later")),
    }
}

struct ChargedResponse {
    response: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ChargedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_common::config::ByteSize;

    use super::*;

    #[tokio::test]
    async fn large_response_holds_memory_until_dropped_and_never_waits() {
        let memory = Memory::new(ByteSize::mib(1), Duration::from_secs(3600), metrics::Counter::noop());
        let charge = |length: usize| charge_response(vec![0_u8; length].into(), &memory);
        let unsent = charge(2 << 20).expect("a single response may exceed the budget");
        assert_eq!(unsent.len(), 2 << 20);
        assert!(charge(UNRESERVED_MAX + 1).is_err());
        assert!(charge(UNRESERVED_MAX).is_ok());
        drop(unsent);
        assert!(charge(1 << 20).is_ok());
    }
}
