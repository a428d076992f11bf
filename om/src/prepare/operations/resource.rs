//! The resource of an operation, as the audit log, rate limits and error messages name it.

use std::fmt;

use bytes::Bytes;
use ozone_common::delegation::Identifier;
use ozone_proto::om::v1 as om;

/// The resource that an operation acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Resource {
    /// The service as a whole.
    Cluster,
    /// A volume.
    Volume(String),
    /// A bucket.
    Bucket(String, String),
    /// A key.
    Key(String, String, Bytes),
    /// A block grant.
    Grant(u64),
    /// A user's secret.
    Secret(String),
    /// A delegation token, by its identifier.
    Token(Bytes),
    /// An identity policy.
    Policy(String),
    /// A user or group.
    Identity(String),
    /// A backup.
    Backup(String),
    /// A remote of site replication.
    Remote(String),
}

pub(super) fn bucket(address: &Option<om::BucketAddress>) -> Resource {
    address.as_ref().map_or(Resource::Cluster, |at| Resource::Bucket(at.volume.clone(), at.bucket.clone()))
}

pub(super) fn bucket_or_volume(address: &Option<om::BucketAddress>) -> Resource {
    match address {
        Some(at) if at.bucket.is_empty() => Resource::Volume(at.volume.clone()),
        _ => bucket(address),
    }
}

/// Returns the target of a restore, or its bucket if it has several.
pub(super) fn restored(request: &om::StartRestore) -> Resource {
    match &request.paths[..] {
        [only] if !only.target().is_empty() => key(&request.bucket, only.target()),
        _ => bucket(&request.bucket),
    }
}

pub(super) fn key(address: &Option<om::BucketAddress>, key: &Bytes) -> Resource {
    address.as_ref().map_or(Resource::Cluster, |at| Resource::Key(at.volume.clone(), at.bucket.clone(), key.clone()))
}

pub(super) fn acl_object(object: &Option<om::AclObject>) -> Resource {
    match object.clone().unwrap_or_default() {
        target if target.bucket.is_empty() => Resource::Volume(target.volume),
        target if target.key.is_empty() => Resource::Bucket(target.volume, target.bucket),
        target => Resource::Key(target.volume, target.bucket, target.key),
    }
}

pub(super) fn usage(request: &om::GetUsage) -> Resource {
    match request {
        om::GetUsage { volume, .. } if volume.is_empty() => Resource::Cluster,
        om::GetUsage { volume, bucket, .. } if bucket.is_empty() => Resource::Volume(volume.clone()),
        om::GetUsage { volume, bucket, prefix, .. } => Resource::Key(volume.clone(), bucket.clone(), prefix.clone()),
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("/"),
            Self::Volume(volume) => write!(f, "/{volume}"),
            Self::Bucket(volume, bucket) => write!(f, "/{volume}/{bucket}"),
            Self::Key(volume, bucket, key) => write!(f, "/{volume}/{bucket}/{}", String::from_utf8_lossy(key)),
            Self::Grant(grant) => write!(f, "grant {grant}"),
            Self::Secret(user) => write!(f, "secret {user}"),
            Self::Token(identifier) => match Identifier::decode(identifier) {
                Ok(token) => write!(f, "{token}"),
                Err(_) => f.write_str("a malformed token"),
            },
            Self::Policy(name) => write!(f, "policy {name}"),
            Self::Identity(name) => write!(f, "identity {name}"),
            Self::Remote(name) => write!(f, "remote {name}"),
            Self::Backup(id) => write!(f, "backup {id}"),
        }
    }
}
