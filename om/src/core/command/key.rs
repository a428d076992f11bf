//! Arguments of the commands that commit, delete and update keys.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BucketId, ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{ReplicaWrite, S3Acl};

use super::{Address, NewAttributes, SharedBlocks};
use crate::tables::event::EventType;
use crate::tables::key::{ChecksumRow, MetaRow, Pair};
use crate::tables::version::{AssignedId, VersionId};

/// Preconditions on the existing key, which must hold for a command to succeed.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Conditions {
    /// The key must not exist.
    pub if_absent: bool,
    /// The key must exist.
    pub if_present: bool,
    /// The key must have this ETag, given as MD5 and part count.
    pub if_match: Option<(Bytes, u32)>,
    /// The key must either not exist or have an ETag other than this one.
    pub if_none_match: Option<(Bytes, u32)>,
    /// The key must have this generation. 0 skips this check.
    pub if_generation: u64,
    /// The version of another store that a delete or a completed upload copies. A commit has [`Intent::Replica`].
    pub replica: Option<Box<ReplicaWrite>>,
}

/// An object's metadata, in the form in which rows store it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ObjectMetadata {
    /// The MD5 of the ETag, or empty if the object has no ETag.
    pub etag_md5: Bytes,
    /// The part count in the ETag's `-N` suffix, or 0 for no suffix.
    pub etag_parts: u32,
    /// The checksum that the client supplied.
    pub checksum: Option<ChecksumRow>,
    /// The number of a well-known content type in `CONTENT_TYPES`, counted from 1, or 0 for any other type.
    pub content_type: u32,
    /// Headers and user metadata.
    pub meta: Option<MetaRow>,
    /// Filesystem attributes, such as the mode and group.
    pub attributes: Option<NewAttributes>,
    /// The object's replication, if it overrides the bucket's.
    pub replication: Option<Replication>,
}

/// An object's data: either references to blocks or an inline value.
#[derive(Clone, PartialEq, Debug)]
pub enum Data {
    /// The data is stored in blocks.
    Blocks {
        /// The new blocks, in the order of the object's bytes.
        blocks: Vec<Block>,
        /// The grants that contain the blocks.
        grants: Vec<GrantId>,
        /// Further blocks, which another object has.
        shared: Option<Box<SharedBlocks>>,
    },
    /// The data is part of the command and is stored in the OM.
    Inline(Bytes),
}

impl Data {
    /// Adds the blocks that a commit shares with another object.
    ///
    /// # Errors
    /// `InvalidArgument` if there are some, and the data is inline.
    pub(crate) fn share(&mut self, blocks: Option<Box<SharedBlocks>>) -> Result<(), Error> {
        match (self, blocks) {
            (Self::Blocks { shared, .. }, blocks) => *shared = blocks,
            (Self::Inline(_), None) => {}
            (Self::Inline(_), Some(_)) => {
                return Err(Error::invalid("a commit cannot have both blocks and inline bytes"));
            }
        }
        Ok(())
    }
}

/// What the writer of a new object chooses.
#[derive(Clone, Debug)]
pub struct NewObject {
    /// The user who owns the object, or an empty string for the bucket's owner.
    pub owner: String,
    /// The object's metadata.
    pub metadata: ObjectMetadata,
    /// The event type to report in bucket notifications.
    pub event: EventType,
    /// Whether the object is a marker without metadata, which leaves an existing directory as it is.
    pub is_bare_marker: bool,
}

/// The purpose of a commit. An append has no owner, ACL, tags or lock, so it cannot change those of its key.
#[derive(Clone, Debug)]
pub enum Intent {
    /// Creates or replaces an object or a directory marker, with the version ID that the writer may have chosen.
    Put(NewObject, Option<AssignedId>),
    /// Adds a copy of another store's version, with its ID, time, ETag and lock.
    Replica(NewObject, Box<ReplicaWrite>),
    /// Adds blocks to the end of a key.
    Append {
        /// The checksum of the new blocks.
        checksum: Option<ChecksumRow>,
    },
    /// Replaces an inline value with data that begins with it.
    ExtendInline {
        /// The data's replication, if it overrides the bucket's.
        replication: Option<Replication>,
    },
}

impl Intent {
    /// Returns the intent of an ordinary PUT.
    pub fn put(owner: &str, metadata: ObjectMetadata) -> Self {
        Self::Put(NewObject { owner: owner.to_owned(), metadata, event: EventType::Put, is_bare_marker: false }, None)
    }

    /// Returns the replication that the writer has requested.
    pub(crate) const fn replication(&self) -> Option<Replication> {
        match self {
            Self::Put(object, _) | Self::Replica(object, _) => object.metadata.replication,
            Self::ExtendInline { replication } => *replication,
            Self::Append { .. } => None,
        }
    }
}

/// Arguments of [`Command::CommitKey`](super::Command::CommitKey).
#[derive(Clone, Debug)]
pub struct CommitKey {
    /// The client that holds the grants for the blocks.
    pub holder: ClientId,
    /// The bucket that contains the key.
    pub address: Address,
    /// The ID of the bucket for which the data was written. `None` accepts any bucket at `address`.
    pub bucket: Option<BucketId>,
    /// The key's name.
    pub key: KeyName,
    /// The length of the data in bytes.
    pub length: u64,
    /// The object's blocks or inline value.
    pub data: Data,
    /// What to do with the data.
    pub intent: Intent,
    /// Preconditions, checked when the command executes.
    pub conditions: Conditions,
    /// The current number of members in the OM group.
    pub members: u32,
}

/// Arguments of [`Command::RewriteKey`](super::Command::RewriteKey).
#[derive(Clone, Debug)]
pub struct RewriteKey {
    /// The client that holds the grants for the blocks.
    pub holder: ClientId,
    /// The bucket that contains the key.
    pub address: Address,
    /// The key's name.
    pub key: KeyName,
    /// The generation whose data was copied.
    pub generation: u64,
    /// The replication of the new blocks.
    pub replication: Replication,
    /// The new blocks, in the order of the stored bytes.
    pub blocks: Vec<Block>,
    /// The grants that contain the blocks.
    pub grants: Vec<GrantId>,
}

/// Arguments of [`WorkCommand::Rewrite`](super::WorkCommand::Rewrite).
#[derive(Clone, Debug)]
pub struct RewriteWork {
    /// The gateway that holds the grants for the blocks.
    pub holder: ClientId,
    /// The leased row of the work table.
    pub id: ozone_proto::om::v1::WorkId,
    /// If the worker has encrypted the data, its encryption with all segments, also a sole one or those of parts.
    pub encryption: Option<crate::tables::key::EncryptionRow>,
    /// The generation whose data was copied.
    pub generation: u64,
    /// The replication of the new blocks.
    pub replication: Replication,
    /// The new blocks, in the order of the stored bytes.
    pub blocks: Vec<Block>,
    /// The grants that contain the blocks.
    pub grants: Vec<GrantId>,
}

/// A key name with an optional version ID.
pub type KeyAndVersion = (KeyName, Option<VersionId>);

/// Arguments of [`Command::DeleteKey`](super::Command::DeleteKey).
#[derive(Clone, Debug)]
pub struct DeleteKey {
    /// The bucket that contains the key.
    pub address: Address,
    /// The key's name.
    pub key: KeyName,
    /// The version to delete permanently, or `None` to delete the current key.
    pub version: Option<VersionId>,
    /// Preconditions on the key, or on the version if one is given. They are checked when the command executes.
    pub conditions: Conditions,
    /// Whether to fail if the key does not exist.
    pub must_exist: bool,
    /// Whether to bypass governance-mode retention.
    pub bypass: bool,
}

/// Arguments of [`Command::SetMeta`](super::Command::SetMeta).
#[derive(Clone, Debug)]
pub struct SetMeta {
    /// The bucket that contains the key.
    pub address: Address,
    /// The key's name.
    pub key: KeyName,
    /// The version to update, or `None` for the latest.
    pub version: Option<VersionId>,
    /// The command fails with `KeyChanged` unless the key has this generation. 0 skips this check.
    pub if_generation: u64,
    /// The change to apply.
    pub change: MetaChange,
}

/// A change to the metadata of a key version. Such a change does not create a new version.
#[derive(Clone, Debug)]
pub enum MetaChange {
    /// Replaces all tags. The new tags are sorted by name.
    Tags(Vec<Pair>),
    /// Replaces the S3 ACL.
    S3Acl(S3Acl),
    /// Updates the object lock.
    Lock(LockChange),
}

/// An update of a version's object lock. Fields that are `None` are left unchanged.
#[derive(Clone, Copy, Debug)]
pub struct LockChange {
    /// The retention mode, and the end of the retention in milliseconds since the Unix epoch.
    pub retention: Option<(u32, u64)>,
    /// Whether a legal hold is in place.
    pub legal_hold: Option<bool>,
    /// Whether to bypass governance-mode retention.
    pub bypass: bool,
}
