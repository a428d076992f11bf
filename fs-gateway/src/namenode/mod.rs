//! The NameNode's `ClientProtocol`: the method table, and the call context that all handlers share.

pub(crate) mod admin;
pub(crate) mod attributes;
pub(crate) mod change;
pub(crate) mod delegation;
mod locate;
pub(crate) mod look;
pub(crate) mod snapshot;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_client::CallContext;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::Place;
use ozone_client::fs::status::FileStatus;
use ozone_common::limits::PATH_LENGTH_MAX;
use prost::Message;

use crate::auth::Proof;
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::{self, FsPermission};
use crate::message::{FIELDS_MAX, part_within};
use crate::state::Gateway;
use crate::state::inodes;
use crate::state::topology::Ends;

/// LIMIT: maximum length in bytes of a path in a request, including volume, bucket and snapshot names. Responses repeat
/// the path, some of them once per entry.
const PATH_MAX: usize = PATH_LENGTH_MAX + 1000;

/// The context of one call: the caller, its connection and the gateway.
pub(crate) struct Call {
    pub gateway: Arc<Gateway>,
    /// The filesystem, with the root directory of the endpoint that the client connected to.
    pub fs: FileSystem,
    pub ctx: CallContext,
    pub user: Arc<str>,
    pub proof: Proof,
    pub ends: Ends,
    /// Identifies the call across retries, at any gateway. 0 if the call is read-only or the client sent no client ID.
    pub id: u64,
}

impl Call {
    /// Resolves a path. An inode path may resolve to a location that now has a different file, so the caller must check
    /// the file with [`Self::check_inode`].
    pub fn place(&self, path: &str) -> Answer<Place> {
        if path.len() > PATH_MAX {
            let text = format!("Invalid path name of {} bytes: the maximum is {PATH_MAX}", path.len());
            return Err(Fault::new(Exception::InvalidPath, text));
        }
        match inodes::number(path) {
            Some(number) => self.gateway.inodes.find(number).ok_or_else(|| Fault::missing(path)),
            None => Ok(self.fs.find(path)?),
        }
    }

    /// Fails with `FileNotFound` if `path` is an inode path and `status` belongs to a different file.
    pub fn check_number(&self, path: &str, status: &FileStatus) -> Answer<()> {
        match inodes::number(path).is_none_or(|number| number == status.content) {
            true => Ok(()),
            false => Err(Fault::missing(path)),
        }
    }

    /// Resolves a path and, for an inode path, checks that the file still has that inode ID.
    async fn checked_place(&self, path: &str) -> Answer<Place> {
        let place = self.place(path)?;
        if inodes::number(path).is_some() {
            self.status(&place, path).await?;
        }
        Ok(place)
    }

    /// Resolves a path for `operation`, which modifies it. Fails in safe mode.
    pub async fn place_to(&self, what: &str, path: &str) -> Answer<Place> {
        self.gateway.check_writable(what, path)?;
        self.checked_place(path).await
    }

    /// Resolves the path of an open file for `operation`. Skips the inode check, because the lease identifies the file
    /// even if its inode ID has changed.
    pub fn place_of_lease(&self, what: &str, path: &str) -> Answer<Place> {
        self.gateway.check_writable(what, path)?;
        self.place(path)
    }

    /// Returns the status of a file or directory, which must exist. For an inode path, also checks the inode ID.
    async fn status(&self, place: &Place, path: &str) -> Answer<FileStatus> {
        let status = self.fs.status(&self.ctx, place).await.map_err(|error| Fault::at(error, path))?;
        self.check_number(path, &status)?;
        Ok(status)
    }
}

/// A supported method of `ClientProtocol`.
pub(crate) struct Method {
    pub name: &'static str,
    /// Whether the method must run at most once, even if the client retries the call.
    pub changes: bool,
    pub run: fn(Call, Bytes) -> BoxFuture<'static, Answer<Bytes>>,
}

/// Looks up a method by name.
pub(crate) fn method(name: &str) -> Option<&'static Method> {
    METHODS.binary_search_by(|method| method.name.cmp(name)).ok().map(|at| &METHODS[at])
}

/// LIMIT: maximum number of source files in a `concat`. A multipart upload has one source per part.
const SOURCES_MAX: usize = 16_384;

macro_rules! methods {
    ($($name:literal $kind:ident $handler:path $(, $fields_max:expr)?;)*) => {
        /// All supported methods, sorted by name.
        pub(crate) const METHODS: &[Method] = &[$(Method {
            name: $name,
            changes: methods!(@$kind),
            run: |call, mut request| {
                async move {
                    let request = part_within(&mut request, methods!(@fields $($fields_max)?)).map_err(|error| {
                        Fault::new(Exception::Io, format!(concat!("malformed ", $name, " request: {}"), error))
                    })?;
                    Ok($handler(&call, request).await?.encode_length_delimited_to_vec().into())
                }
                .boxed()
            },
        }),*];
    };
    (@reads) => { false };
    (@changes) => { true };
    (@fields) => { FIELDS_MAX };
    (@fields $max:expr) => { $max };
}

methods! {
    "abandonBlock" reads write::abandon_block;
    "addBlock" reads write::add_block;
    "allowSnapshot" changes snapshot::allow;
    "append" changes write::append;
    "cancelDelegationToken" changes delegation::cancel;
    "checkAccess" reads look::check_access;
    "complete" changes write::complete;
    "concat" changes change::concat, 1 + SOURCES_MAX;
    "create" changes write::create;
    "createSnapshot" changes snapshot::create;
    "delete" changes change::delete;
    "deleteSnapshot" changes snapshot::delete;
    "disallowSnapshot" changes snapshot::disallow;
    "fsync" reads write::fsync;
    "getAclStatus" reads attributes::get_acl;
    "getBlockLocations" reads look::block_locations;
    "getContentSummary" reads look::content_summary;
    "getDataEncryptionKey" reads admin::nothing;
    "getDatanodeReport" reads admin::datanode_report;
    "getDelegationToken" reads delegation::get;
    "getEZForPath" reads look::nothing_at;
    "getErasureCodingPolicies" reads admin::nothing;
    "getErasureCodingPolicy" reads look::nothing_at;
    "getFileInfo" reads look::file_info;
    "getFileLinkInfo" reads look::file_info;
    "getFsECBlockGroupStats" reads admin::coded_stats;
    "getFsReplicatedBlockStats" reads admin::replicated_stats;
    "getFsStats" reads admin::stats;
    "getListing" reads look::listing;
    "getLocatedFileInfo" reads look::located_file_info;
    "getPreferredBlockSize" reads look::block_size;
    "getQuotaUsage" reads look::quota_usage;
    "getServerDefaults" reads admin::server_defaults;
    "getSlowDatanodeReport" reads admin::nothing;
    "getSnapshotDiffReport" reads snapshot::difference;
    "getSnapshotListing" reads snapshot::list;
    "getSnapshottableDirListing" reads snapshot::directories;
    "getStoragePolicies" reads admin::storage_policies;
    "getStoragePolicy" reads look::storage_policy;
    "getXAttrs" reads attributes::get_extended;
    "isFileClosed" reads look::is_closed;
    "listEncryptionZones" reads admin::encryption_zones;
    "listXAttrs" reads attributes::list_extended;
    "mkdirs" changes change::make_directories;
    "modifyAclEntries" changes attributes::modify_acl;
    "msync" reads look::msync;
    "recoverLease" changes write::recover_lease;
    "removeAcl" changes attributes::remove_acl;
    "removeAclEntries" changes attributes::remove_acl_entries;
    "removeDefaultAcl" changes attributes::remove_default_acl;
    "removeXAttr" changes attributes::remove_extended;
    "rename" changes change::rename;
    "rename2" changes change::rename_strictly;
    "renameSnapshot" changes snapshot::rename;
    "renewDelegationToken" changes delegation::renew;
    "renewLease" reads write::renew_lease;
    "reportBadBlocks" reads admin::bad_blocks;
    "setAcl" changes attributes::set_acl;
    "setOwner" changes change::set_owner;
    "setPermission" changes change::set_permission;
    "setQuota" changes admin::set_quota;
    "setReplication" changes change::set_replication;
    "setSafeMode" changes admin::set_safe_mode;
    "setStoragePolicy" changes change::set_storage_policy;
    "setTimes" changes change::set_times;
    "setXAttr" changes attributes::set_extended;
    "truncate" changes change::truncate;
    "unsetStoragePolicy" changes change::unset_storage_policy;
    "updateBlockForPipeline" reads write::update_block;
    "updatePipeline" reads write::update_pipeline;
}

/// Values of `file_type`.
const DIRECTORY: u32 = 1;
const FILE: u32 = 2;
/// A bit of `flags`.
const HAS_ACL: u32 = 1;
/// ID of the storage policy that is reported for every file. The bucket determines the real storage type.
pub(crate) const HOT: u32 = 7;

/// Converts the status of a path that the client requested. The name is left empty, because the client knows it.
fn describe_named(status: &FileStatus) -> hadoop::FileStatus {
    hadoop::FileStatus { path: Bytes::new(), ..describe(status) }
}

/// Converts the status of a directory entry to Hadoop's message.
fn describe(status: &FileStatus) -> hadoop::FileStatus {
    hadoop::FileStatus {
        file_type: if status.is_directory { DIRECTORY } else { FILE },
        path: status.name.clone(),
        length: status.length,
        permission: FsPermission { perm: status.mode },
        owner: status.owner.clone(),
        group: status.group().to_owned(),
        modification_time: status.modified_ms,
        access_time: if status.is_directory { 0 } else { status.accessed_ms },
        block_replication: Some(status.replication),
        blocksize: Some(status.block_size),
        file_id: Some(status.content),
        // The number of direct children is unknown, because the OM counts all depths together. Reporting 0 would mean
        // that the directory is empty.
        children_num: (!status.is_directory).then_some(0),
        flags: Some(if status.has_acl() { HAS_ACL } else { 0 }),
        ..hadoop::FileStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::KeyInfo;
    use ozone_common::name::POSIX_ACL;

    use super::*;

    #[test]
    fn methods_are_found_by_name() {
        assert!(METHODS.is_sorted_by(|a, b| a.name < b.name));
        assert!(method("getFileInfo").is_some_and(|method| !method.changes));
        assert!(method("create").is_some_and(|method| method.changes) && method("nope").is_none());
    }

    #[test]
    fn a_listed_entry_has_the_acl_bit() {
        for (name, flags) in [(POSIX_ACL, HAS_ACL), ("user.colour", 0)] {
            let extended = vec![(name.to_owned(), Bytes::new())];
            let status = FileStatus { extended, ..FileStatus::from(KeyInfo::default()) };
            assert_eq!(describe(&status).flags, Some(flags));
        }
    }
}
