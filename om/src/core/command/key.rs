//! Arguments of the commands that commit, delete and update keys.

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::S3Acl;

use super::Address;
use crate::tables::event::What;
use crate::tables::key::{AttributesRow, ChecksumRow, MetaRow, Pair};
use crate::tables::version::VersionId;

/// What must hold of the key that is there.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Conditions {
    /// There is none.
    pub if_absent: bool,
    /// There is one.
    pub if_present: bool,
    /// Its etag is this: MD5 and number of parts.
    pub if_match: Option<(Bytes, u32)>,
    /// The key must not have this etag; there may be none.
    pub unless: Option<(Bytes, u32)>,
    /// Its generation is this; 0 = any.
    pub if_generation: u64,
}

/// What belongs to an object besides its bytes, as rows hold it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Facts {
    /// MD5; empty where there is none.
    pub etag_md5: Bytes,
    /// N of the suffix.
    pub etag_parts: u32,
    /// As the client named it.
    pub checksum: Option<ChecksumRow>,
    /// A known content type.
    pub content_type: u32,
    /// Headers and user metadata.
    pub meta: Option<MetaRow>,
    /// What only filesystems know.
    pub attributes: Option<AttributesRow>,
    /// How its bytes are kept, where not as its bucket says.
    pub replication: Option<Replication>,
}

/// Where an object's bytes are.
#[derive(Clone, PartialEq, Debug)]
pub enum Data {
    /// In blocks of the writer's grants.
    Blocks {
        /// In order.
        blocks: Vec<Block>,
        /// Where they come from.
        grants: Vec<GrantId>,
    },
    /// Here.
    Inline(Bytes),
}

/// See [`Command::CommitKey`](super::Command::CommitKey).
#[derive(Clone, Debug)]
pub struct CommitKey {
    /// The writer: holder of the grants.
    pub holder: ClientId,
    /// Whose key it is.
    pub owner: String,
    /// The bucket.
    pub address: Address,
    /// Id of the bucket that the bytes were written for; `None` = whichever has the name.
    pub bucket: Option<BucketId>,
    /// The key.
    pub key: KeyName,
    /// Bytes.
    pub length: u64,
    /// What else.
    pub facts: Facts,
    /// The bytes.
    pub data: Data,
    /// Whether they go behind those that the key has.
    pub append: bool,
    /// How the key comes about.
    pub event: What,
    /// Judged now.
    pub conditions: Conditions,
    /// Members of the group now.
    pub members: u32,
}

/// A key, or a version of it.
pub type Named = (KeyName, Option<VersionId>);

/// See [`Command::DeleteKey`](super::Command::DeleteKey).
#[derive(Clone, Debug)]
pub struct DeleteKey {
    /// Its bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// This version of it, for good.
    pub version: Option<VersionId>,
    /// Judged now, where no version is named.
    pub conditions: Conditions,
    /// Whether the key's absence is an error.
    pub must_exist: bool,
    /// Retentions that can be passed by are.
    pub bypass: bool,
}

/// See [`Command::SetMeta`](super::Command::SetMeta).
#[derive(Clone, Debug)]
pub struct SetMeta {
    /// Its bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// This version of it; `None` = the latest.
    pub version: Option<VersionId>,
    /// `KeyChanged` where it has another; 0 = any.
    pub if_generation: u64,
    /// What.
    pub change: MetaChange,
}

/// What belongs to a version of a key, and changes without it.
#[derive(Clone, Debug)]
pub enum MetaChange {
    /// All its tags, sorted by name.
    Tags(Vec<Pair>),
    /// Its S3 ACL.
    S3Acl(S3Acl),
    /// Its lock.
    Lock(LockChange),
}

/// What is `None` stays.
#[derive(Clone, Copy, Debug)]
pub struct LockChange {
    /// Mode and end of its retention.
    pub retention: Option<(u32, u64)>,
    /// Its legal hold.
    pub held: Option<bool>,
    /// A retention that can be passed by is.
    pub bypass: bool,
}
