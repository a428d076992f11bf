//! Converts between wire types and domain types, validating values on arrival.

use ozone_common::id::{BlockId, ClusterId, ContainerId, DatanodeId};
use ozone_common::media::Media;
use ozone_common::token::{Claims, Operations};
use ozone_common::{Error, ErrorCode, RetryClass};

use crate::common::v1;

impl From<Error> for v1::Error {
    fn from(error: Error) -> Self {
        Self {
            code: error.code as u32,
            message: error.message,
            retry: error.retry as u32,
            leader: error.leader.unwrap_or_default(),
            retry_after_ms: error.retry_after_ms.unwrap_or(0),
        }
    }
}

impl From<v1::Error> for Error {
    fn from(error: v1::Error) -> Self {
        Self {
            code: ErrorCode::from_number(error.code),
            retry: RetryClass::from_number(error.retry),
            message: error.message,
            leader: (!error.leader.is_empty()).then_some(error.leader),
            retry_after_ms: (error.retry_after_ms != 0).then_some(error.retry_after_ms),
        }
    }
}

impl From<Option<Media>> for v1::Media {
    fn from(media: Option<Media>) -> Self {
        match media {
            None => Self::Unspecified,
            Some(Media::Ssd) => Self::Ssd,
            Some(Media::Hdd) => Self::Hdd,
        }
    }
}

impl From<v1::Media> for Option<Media> {
    fn from(media: v1::Media) -> Self {
        match media {
            v1::Media::Unspecified => None,
            v1::Media::Ssd => Some(Media::Ssd),
            v1::Media::Hdd => Some(Media::Hdd),
        }
    }
}

/// Validates a container ID from the wire.
pub fn container_id(id: u64) -> Result<ContainerId, Error> {
    ContainerId::new(id)
        .ok_or_else(|| Error::invalid(format!("invalid container ID {id}: must be nonzero and fit in 39 bits")))
}

/// Validates a block ID from the wire.
pub fn block_id(id: u64) -> Result<BlockId, Error> {
    BlockId::new(id).ok_or_else(|| Error::invalid(format!("invalid block ID {id:#x}: container ID out of range")))
}

/// Validates a datanode ID from the wire.
pub fn datanode_id(bytes: &[u8]) -> Result<DatanodeId, Error> {
    DatanodeId::from_slice(bytes)
}

/// Validates a cluster ID from the wire. Returns `None` if it is empty because the peer does not know its cluster.
pub fn cluster_id(bytes: &[u8]) -> Result<Option<ClusterId>, Error> {
    if bytes.is_empty() { Ok(None) } else { ClusterId::from_slice(bytes).map(Some) }
}

impl v1::Token {
    /// Creates the wire form of signed claims.
    pub fn from_claims(claims: &Claims, mac: &[u8; 16]) -> Self {
        Self {
            operation: claims.operations.0,
            container: claims.container.get(),
            first_local: claims.first_local,
            count: claims.count,
            epoch: claims.epoch,
            expires_ms: claims.expires_ms,
            max_length: claims.max_length,
            mac: bytes::Bytes::copy_from_slice(mac),
        }
    }

    /// Returns the token's claims without verifying them. Use `TokenKey::check` to verify the MAC.
    pub fn claims(&self) -> Result<Claims, Error> {
        Ok(Claims {
            operations: Operations(self.operation),
            container: container_id(self.container)?,
            first_local: self.first_local,
            count: self.count,
            epoch: self.epoch,
            expires_ms: self.expires_ms,
            max_length: self.max_length,
        })
    }
}

/// Unwraps a required field, or returns an `InvalidArgument` error that names it.
pub fn required<T>(field: Option<T>, name: &str) -> Result<T, Error> {
    field.ok_or_else(|| Error::invalid(format!("field `{name}` is missing")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_round_trip_through_the_wire_form() {
        for code in ErrorCode::ALL {
            let mut error = Error::new(*code, "what happened");
            error.leader = Some("127.0.0.1:9862".into());
            error.retry_after_ms = Some(20);
            assert_eq!(Error::from(v1::Error::from(error.clone())), error);
        }
    }
}
