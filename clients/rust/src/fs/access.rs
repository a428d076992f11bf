//! Asks the OM whether the caller has a permission, without using it.

use ozone_common::Error;
use ozone_proto::om::v1 as om;

use super::FileSystem;
use super::path::ResolvedPath;
use crate::context::CallContext;

impl FileSystem {
    /// Checks that the caller has the permission bits `access` on a file or directory: 4 for read, 2 for write and 1
    /// for execute. Does not check that the path exists.
    ///
    /// # Errors
    /// `PermissionDenied` if a policy, a native ACL or the POSIX permissions deny the access.
    pub async fn check_access(&self, ctx: &CallContext, location: &ResolvedPath, access: u32) -> Result<(), Error> {
        let read = access & 4 != 0;
        let write = access & 2 != 0;
        let execute = access & 1 != 0;
        let request = om::CheckAccess { object: acl_object(location), read, write, execute, delete: false };
        self.client.check_access(ctx, request).await.map(drop)
    }

    /// Checks that the caller may remove a file, and also read it if `read` is set.
    ///
    /// # Errors
    /// The same as [`FileSystem::check_access`].
    pub async fn check_removable(&self, ctx: &CallContext, location: &ResolvedPath, read: bool) -> Result<(), Error> {
        let request = om::CheckAccess { object: acl_object(location), read, delete: true, ..Default::default() };
        self.client.check_access(ctx, request).await.map(drop)
    }
}

fn acl_object(location: &ResolvedPath) -> Option<om::AclObject> {
    match location.clone() {
        ResolvedPath::Top => None,
        ResolvedPath::Volume(volume) => Some(om::AclObject { volume, ..om::AclObject::default() }),
        ResolvedPath::In(om::BucketAddress { volume, bucket }, key) => {
            Some(om::AclObject { volume, bucket, key, prefix: false })
        }
    }
}
