//! Log entries and their payloads.

use bytes::Bytes;

use super::id::EntryId;
use super::membership::{Membership, MembershipError};

/// An entry of the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's contents.
    pub payload: Payload,
}

/// The contents of an entry. It is encoded on disk and on the wire as a kind byte ([`Payload::kind`]) and a body
/// ([`Payload::body`]).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Payload {
    /// The first entry of a leader's term. Committing it also commits the entries of earlier terms.
    Noop,
    /// The group's membership from this entry on.
    Members(Membership),
    /// The effects of a batch of commands. The Raft core does not interpret them.
    Data(Bytes),
    /// A layout version. Later rows and entries may use the formats of this version.
    Layout(u32),
}

/// An error from decoding a stored or received payload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The kind byte is unknown, so the entry is corrupt or was written by a newer version.
    #[error("unknown entry kind {0}; expected 0 (no-op), 1 (members), 2 (data) or 3 (layout)")]
    Kind(u8),
    /// A no-op entry has a body that is not empty.
    #[error("a no-op entry has a body of {0} bytes; it must be empty")]
    Noop(usize),
    /// The body of a layout entry is not four bytes long.
    #[error("a layout entry has a body of {0} bytes; it must have 4")]
    Layout(usize),
    /// A membership entry is invalid.
    #[error("invalid membership entry: {0}")]
    Members(#[from] MembershipError),
}

impl Payload {
    /// Returns the kind byte: 0 for no-op, 1 for members, 2 for data and 3 for layout.
    pub fn kind(&self) -> u8 {
        match self {
            Self::Noop => 0,
            Self::Members(_) => 1,
            Self::Data(_) => 2,
            Self::Layout(_) => 3,
        }
    }

    /// Returns the encoded body. The bytes of a data payload are shared, not copied.
    pub fn body(&self) -> Bytes {
        match self {
            Self::Noop => Bytes::new(),
            Self::Members(members) => members.encode(),
            Self::Data(data) => data.clone(),
            Self::Layout(version) => Bytes::copy_from_slice(&version.to_le_bytes()),
        }
    }

    /// Decodes a payload from the values of [`Payload::kind`] and [`Payload::body`].
    ///
    /// # Errors
    /// Fails if the kind is unknown or the body is invalid for that kind.
    pub fn decode(kind: u8, body: Bytes) -> Result<Self, PayloadError> {
        match kind {
            0 if body.is_empty() => Ok(Self::Noop),
            0 => Err(PayloadError::Noop(body.len())),
            1 => Ok(Self::Members(Membership::decode(&body)?)),
            2 => Ok(Self::Data(body)),
            3 => match body[..].try_into() {
                Ok(version) => Ok(Self::Layout(u32::from_le_bytes(version))),
                Err(_) => Err(PayloadError::Layout(body.len())),
            },
            other => Err(PayloadError::Kind(other)),
        }
    }

    /// Returns the size that counts against byte limits: the length of the body plus a fixed overhead per entry.
    pub fn size_bytes(&self) -> usize {
        /// Approximate size of the kind, term, index and framing. It makes the limits apply to empty entries too.
        const OVERHEAD: usize = 32;
        OVERHEAD
            + match self {
                Self::Noop => 0,
                Self::Layout(_) => 4,
                Self::Members(members) => members.encoded_len(),
                Self::Data(data) => data.len(),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::id::MemberId;

    #[test]
    fn payloads_round_trip() {
        let members = Membership::new([MemberId(1), MemberId(7)], [MemberId(u64::MAX)]).unwrap();
        let data = Payload::Data(Bytes::from_static(b"rows"));
        for payload in [Payload::Noop, Payload::Members(members), data, Payload::Layout(7)] {
            assert_eq!(Payload::decode(payload.kind(), payload.body()), Ok(payload));
        }
    }

    #[test]
    fn rejects_invalid_payloads() {
        assert_eq!(Payload::decode(4, Bytes::new()), Err(PayloadError::Kind(4)));
        assert_eq!(Payload::decode(3, Bytes::new()), Err(PayloadError::Layout(0)));
        assert_eq!(Payload::decode(0, Bytes::from_static(b"x")), Err(PayloadError::Noop(1)));
        assert!(matches!(Payload::decode(1, Bytes::from_static(b"x")), Err(PayloadError::Members(_))));
    }
}
