//! The native and POSIX permissions that an operation requires.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::name::VolumeName;

use super::Operation;
use crate::core::command::{AclTarget, Address};

/// The permissions that an operation requires on one target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequiredAccess {
    /// The resource whose native ACL applies.
    pub target: AclTarget,
    /// The required permission in the native ACL.
    pub right: Right,
    /// The path and the operations that POSIX permissions must allow on it. If `None`, modes give no access, so a
    /// bucket with POSIX permissions requires a grant.
    pub posix: Option<(Bytes, Vec<Operation>)>,
    /// Whether only the ACLs of the volumes and links on the way to the target apply, and not those of its bucket.
    pub(crate) is_reach_only: bool,
    /// Whether WRITE on the target, which is a bucket, can take the place of `right`.
    pub(crate) admits_writers: bool,
}

impl RequiredAccess {
    /// Requires `right` on `target`.
    pub fn new(target: AclTarget, right: Right) -> Self {
        Self { target, right, posix: None, is_reach_only: false, admits_writers: false }
    }

    /// Requires only that the volumes and links on the way to a bucket admit the caller.
    pub fn to_reach(address: Address) -> Self {
        Self { is_reach_only: true, ..Self::new(AclTarget::Bucket(address), Right::Read) }
    }

    /// Requires only that a volume lets the caller pass to the buckets in it.
    pub fn to_pass(volume: VolumeName) -> Self {
        Self { is_reach_only: true, ..Self::new(AclTarget::Volume(volume), Right::Read) }
    }

    /// Adds the operations that POSIX permissions must allow on `path`. An empty path is the bucket's root.
    #[must_use]
    pub fn on_path(self, path: Bytes, operations: impl Into<Vec<Operation>>) -> Self {
        Self { posix: Some((path, operations.into())), ..self }
    }

    /// Returns whether the access concerns a bucket's source. Some permissions on a link apply to the link itself.
    pub(crate) const fn follows_links(&self) -> bool {
        let is_on_name = matches!(self.right, Right::Create | Right::Delete | Right::ReadAcl | Right::WriteAcl);
        !(is_on_name && matches!(self.target, AclTarget::Bucket(_)))
    }

    /// Returns whether the target is a directory to create, whose path need not end in `/`.
    pub(crate) fn makes_directory(&self) -> bool {
        self.posix.as_ref().is_some_and(|(_, operations)| operations.contains(&Operation::MakeDirectory))
    }

    /// Returns whether the target is the destination of a rename.
    pub(crate) fn is_destination(&self) -> bool {
        self.posix.as_ref().is_some_and(|(_, operations)| matches!(operations[..], [Operation::RenameTo { .. }]))
    }

    /// Returns whether a new object may replace the target.
    pub(crate) fn overwrites(&self) -> bool {
        self.posix.as_ref().is_some_and(|(_, operations)| operations.contains(&Operation::Create { replace: true }))
    }

    /// Returns whether a change needs permissions on the directories below its path.
    pub(crate) fn covers_tree(&self) -> bool {
        self.posix.as_ref().is_some_and(|(_, operations)| operations.contains(&Operation::Delete))
    }
}
