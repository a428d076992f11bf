//! ClientProtocol: what a name node is asked.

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

/// LIMIT: bytes of a path as it is sent, with room for volume, bucket and snapshot. Answers repeat it, some once for each entry.
const PATH_MAX: usize = PATH_LENGTH_MAX + 1000;

/// One call, and whose it is.
pub(crate) struct Call {
    pub gateway: Arc<Gateway>,
    /// As the client's door shows it.
    pub fs: FileSystem,
    pub ctx: CallContext,
    pub user: Arc<str>,
    pub proof: Proof,
    pub ends: Ends,
    /// The same at whichever gateway the client repeats it; 0 where it changes nothing, or has no name.
    pub id: u64,
}

impl Call {
    /// Finds what a path names. Under a number there may be another file by now: the caller has to compare it.
    pub fn place(&self, path: &str) -> Answer<Place> {
        if path.len() > PATH_MAX {
            let text = format!("Invalid path name of {} bytes: {PATH_MAX} are the most", path.len());
            return Err(Fault::new(Exception::InvalidPath, text));
        }
        match inodes::number(path) {
            Some(number) => self.gateway.inodes.find(number).ok_or_else(|| Fault::missing(path)),
            None => Ok(self.fs.find(path)?),
        }
    }

    /// Refuses what is found under a file's number and is another one by now.
    pub fn check_number(&self, path: &str, status: &FileStatus) -> Answer<()> {
        match inodes::number(path).is_none_or(|number| number == status.content) {
            true => Ok(()),
            false => Err(Fault::missing(path)),
        }
    }

    /// Finds what a path names, and compares the number if it has one.
    async fn checked_place(&self, path: &str) -> Answer<Place> {
        let place = self.place(path)?;
        if inodes::number(path).is_some() {
            self.status(&place, path).await?;
        }
        Ok(place)
    }

    /// The same for a change.
    pub async fn place_to(&self, what: &str, path: &str) -> Answer<Place> {
        self.gateway.check_writable(what, path)?;
        self.checked_place(path).await
    }

    /// The same of a file that is open: its lease says which one is meant, whatever its number is by now.
    pub fn place_of_lease(&self, what: &str, path: &str) -> Answer<Place> {
        self.gateway.check_writable(what, path)?;
        self.place(path)
    }

    /// A file or directory that has to be there, with the number that `path` names, if any.
    async fn status(&self, place: &Place, path: &str) -> Answer<FileStatus> {
        let status = self.fs.status(&self.ctx, place).await.map_err(|error| Fault::at(error, path))?;
        self.check_number(path, &status)?;
        Ok(status)
    }
}

/// A method of the protocol that is served.
pub(crate) struct Method {
    pub name: &'static str,
    /// It must not be made twice when a client repeats it.
    pub changes: bool,
    pub run: fn(Call, Bytes) -> BoxFuture<'static, Answer<Bytes>>,
}

/// Finds one.
pub(crate) fn method(name: &str) -> Option<&'static Method> {
    METHODS.binary_search_by(|method| method.name.cmp(name)).ok().map(|at| &METHODS[at])
}

/// LIMIT: sources of a concat, which has one for each part of an upload.
const SOURCES_MAX: usize = 16_384;

macro_rules! methods {
    ($($name:literal $kind:ident $handler:path $(, $fields_max:expr)?;)*) => {
        /// All that are served, by name.
        pub(crate) const METHODS: &[Method] = &[$(Method {
            name: $name,
            changes: methods!(@$kind),
            run: |call, mut request| {
                async move {
                    let request = part_within(&mut request, methods!(@fields $($fields_max)?)).map_err(|error| {
                        Fault::new(Exception::Io, format!(concat!("the request of ", $name, " does not read: {}"), error))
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
    (@fields $most:expr) => { $most };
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

/// `file_type`.
const DIRECTORY: u32 = 1;
const FILE: u32 = 2;
/// `flags`.
const HAS_ACL: u32 = 1;
/// The storage policy that every file is said to have; what really holds is the bucket's.
pub(crate) const HOT: u32 = 7;

/// What a client asked for by its path, which it knows: without a name.
fn describe_named(status: &FileStatus) -> hadoop::FileStatus {
    hadoop::FileStatus { path: Bytes::new(), ..describe(status) }
}

/// An entry of a directory for the wire.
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
        // Entries are counted at any depth only; 0 would say that a directory is empty.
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
