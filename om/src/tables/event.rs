//! The queue of S3 event notifications that are waiting to be delivered.
//!
//! `event`: bucket id ‖ sequence number ‖ index → [`EventRow`].

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Result, Table};

/// The table of pending events.
pub const TABLE: Table = Table("event");

/// The type of an S3 event. The discriminants are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventType {
    /// A key was written.
    Put = 1,
    /// A multipart upload was completed.
    Complete = 2,
    /// A key or version was permanently deleted.
    Delete = 3,
    /// A delete marker was created.
    DeleteMarker = 4,
    /// A lifecycle rule permanently deleted a key or version.
    Expire = 5,
    /// A lifecycle rule expired a key by creating a delete marker.
    ExpireToMarker = 6,
    /// A key was copied from another key.
    Copy = 7,
    /// A key was uploaded with a browser POST form.
    Post = 8,
}

impl EventType {
    /// Returns the event's name in S3 (S3 User Guide, "Event notification types and destinations").
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "ObjectCreated:Put",
            Self::Complete => "ObjectCreated:CompleteMultipartUpload",
            Self::Delete => "ObjectRemoved:Delete",
            Self::DeleteMarker => "ObjectRemoved:DeleteMarkerCreated",
            Self::Expire => "LifecycleExpiration:Delete",
            Self::ExpireToMarker => "LifecycleExpiration:DeleteMarkerCreated",
            Self::Copy => "ObjectCreated:Copy",
            Self::Post => "ObjectCreated:Post",
        }
    }

    /// Returns the event type with a stored number, or `None` if a later build stored a type that this build does not
    /// know.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|event_type| *event_type as u32 == number)
    }

    /// Returns whether the event is the creation of an object.
    pub const fn is_creation(self) -> bool {
        matches!(self, Self::Put | Self::Complete | Self::Copy | Self::Post)
    }

    /// All event types.
    pub const ALL: [Self; 8] = [
        Self::Put,
        Self::Complete,
        Self::Delete,
        Self::DeleteMarker,
        Self::Expire,
        Self::ExpireToMarker,
        Self::Copy,
        Self::Post,
    ];
}

/// An event that is waiting to be delivered. Tags 1–8 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct EventRow {
    /// The number of the [`EventType`].
    #[prost(uint32, tag = "1")]
    pub event_type: u32,
    /// The name of the affected key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The key's version id, or empty if the bucket never had versioning.
    #[prost(string, tag = "3")]
    pub version: String,
    /// Time of the event, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// Length of the created object, in bytes.
    #[prost(uint64, tag = "5")]
    pub length: u64,
    /// The MD5 in the created object's ETag.
    #[prost(bytes = "bytes", tag = "6")]
    pub etag_md5: Bytes,
    /// The part count in the ETag's suffix `-N`; 0 = no suffix.
    #[prost(uint32, tag = "7")]
    pub etag_parts: u32,
    /// The user that caused the event.
    #[prost(string, tag = "8")]
    pub user: String,
}

/// Returns the row key of an event. `index` distinguishes the events of one command.
pub fn key(bucket: BucketId, sequence: u64, index: u16) -> Vec<u8> {
    [&bucket.get().to_be_bytes()[..], &sequence.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// Returns the bucket and the sequence number in a row key.
pub fn split(key: &[u8]) -> Result<(BucketId, u64)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    Ok((BucketId(bucket), super::split_u64(TABLE, rest)?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = EventRow {
            event_type: EventType::Put as u32,
            key: "k".into(),
            time_ms: 1000,
            length: 5,
            ..EventRow::default()
        };
        crate::tables::test_support::check_example(&row, "event");
        assert_eq!(split(&key(BucketId(7), 9, 1)).unwrap(), (BucketId(7), 9));
    }
}
