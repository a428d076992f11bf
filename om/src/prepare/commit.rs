//! Decodes the flags of a `CommitKey` into its purpose.
//!
//! No other code reads those flags. The permissions of a commit, its condition keys and its command are all derived from
//! the fields of one variant, so a field cannot take effect without being authorized.

use ozone_common::Error;
use ozone_common::acl::Right;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1 as om;

use super::needs::{self, Needs};
use super::{access, convert};
use crate::core::access::WRITE;
use crate::core::command::{Intent, NewObject, Operation};

/// The fields of a request that describe a new object.
#[derive(Clone, Copy)]
pub(crate) struct Description<'a> {
    pub meta: Option<&'a om::ObjectMeta>,
    pub attributes: Option<&'a om::Attributes>,
    pub segments: &'a [om::Segment],
    pub is_plaintext: bool,
    pub origin: i32,
    /// Whether the request only asks for a directory to exist, as S3 clients do for each one on the way to a key.
    pub is_bare_marker: bool,
}

/// Returns whether `meta` has nothing but what S3 clients send with every object.
fn is_bare(meta: &om::ObjectMeta) -> bool {
    let is_routine = |name: &String| name == "content-type" || name == STORAGE_CLASS_HEADER;
    meta.user.is_empty() && meta.tags.is_empty() && meta.acl.is_none() && meta.headers.keys().all(is_routine)
}

/// An [`Intent`] whose fields are not validated yet.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    Put { object: Description<'a>, version: &'a str },
    Replica { object: Description<'a>, write: &'a om::ReplicaWrite },
    Append { checksum: Option<&'a om::Checksum> },
    ExtendInline { replication: &'a str },
}

impl<'a> Purpose<'a> {
    /// Decodes a request. An append ignores most of `meta`, because gateways send the key's current metadata with it.
    ///
    /// # Errors
    /// `InvalidArgument` if the request has the fields of several purposes.
    pub fn of(request: &'a om::CommitKey) -> Result<Self, Error> {
        let meta = request.meta.as_ref();
        let is_encrypted = meta.is_some_and(|meta| meta.encryption.is_some()) || !request.segments.is_empty();
        let replica = request.conditions.as_ref().and_then(|conditions| conditions.replica.as_ref());
        let object = Description {
            meta,
            attributes: request.attributes.as_ref(),
            segments: &request.segments,
            is_plaintext: request.is_plaintext,
            origin: request.origin,
            is_bare_marker: request.key.ends_with(b"/")
                && request.length == 0
                && request.origin() == om::KeyOrigin::Put
                && replica.is_none()
                && meta.is_none_or(is_bare),
        };
        match (request.append, request.extends_inline, replica, request.version.as_str()) {
            (false, false, None, version) => Ok(Self::Put { object, version }),
            (false, false, Some(write), "") => Ok(Self::Replica { object, write }),
            (true, ..) | (_, true, ..) if is_encrypted => Err(Error::invalid("cannot append encrypted data")),
            (true, false, None, "") => Ok(Self::Append { checksum: meta.and_then(|meta| meta.checksum.as_ref()) }),
            (false, true, None, "") => {
                Ok(Self::ExtendInline { replication: meta.map_or("", |meta| &meta.replication) })
            }
            _ => Err(Error::invalid(
                "a commit can have only one of `append`, `extends_inline`, `version` and `conditions.replica`",
            )),
        }
    }

    /// Returns the metadata that the commit gives to its key.
    pub const fn meta(self) -> Option<&'a om::ObjectMeta> {
        match self {
            Self::Put { object, .. } | Self::Replica { object, .. } => object.meta,
            Self::Append { .. } | Self::ExtendInline { .. } => None,
        }
    }

    /// Returns the S3 actions. A replica write needs more, so the core accepts it only if an S3 gateway has allowed it.
    pub fn s3_actions(self, request: &om::CommitKey) -> Result<Needs, Error> {
        Ok(needs::bucket(&request.bucket)?.put(&request.key, self.meta()))
    }

    /// Returns the native ACL and POSIX permissions.
    pub fn required_access(self, om::CommitKey { bucket, key, conditions, .. }: &om::CommitKey) -> access::Required {
        match self {
            Self::Put { object, .. } if object.is_bare_marker => {
                access::create(bucket, key, Operation::MakeDirectory, object.attributes)
            }
            Self::Put { object, .. } | Self::Replica { object, .. } => {
                let replace = !conditions.as_ref().is_some_and(|conditions| conditions.if_absent);
                access::create(bucket, key, Operation::Create { replace }, object.attributes)
            }
            Self::Append { .. } | Self::ExtendInline { .. } => {
                access::key(bucket, key, Right::Write, Operation::Access(WRITE))
            }
        }
    }

    /// Validates the fields. `describe` does so for those that depend on the caller.
    pub fn validate(self, describe: impl FnOnce(Description<'a>) -> Result<NewObject, Error>) -> Result<Intent, Error> {
        Ok(match self {
            Self::Put { object, version } => Intent::Put(describe(object)?, convert::assigned_id(version)?),
            Self::Replica { object, write } => {
                Intent::Replica(describe(object)?, convert::replica_write(write.clone())?)
            }
            Self::Append { checksum } => Intent::Append { checksum: convert::checksum(checksum.cloned())? },
            Self::ExtendInline { replication } => {
                Intent::ExtendInline { replication: convert::replication(replication)? }
            }
        })
    }
}
