//! Tells the directories that somebody has set up from those that only hold keys.
//!
//! S3 clients delete markers and last keys as a matter of course, and expect a directory to vanish with them. One with
//! *chosen settings* must not, because the next key would bring it back without them. Only a request to delete that
//! very directory removes it.
//!
//! A setting counts as chosen if a new directory in the same place would lack it. The mode 755 of a plain `mkdir` is
//! therefore not chosen, and a `chmod` to 755 is recorded.

use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_proto::inode::DIRECTORY_MODE;

use super::inherit::{self, NewEntry};
use super::path::Directory;
use crate::core::CoreError;
use crate::core::buckets::controls::effective_owner;
use crate::core::identity::acl;
use crate::core::transaction::Tx;
use crate::tables::key::{AttributesRow, KeyRow};
use crate::tables::snapshot::Scope;

/// Returns the mode, extended attributes and storage policies of a directory.
fn settings(attributes: Option<AttributesRow>) -> AttributesRow {
    let AttributesRow { mode, extended, storage_policy, erasure_coding, .. } = attributes.unwrap_or_default();
    let mode = if mode == 0 { DIRECTORY_MODE + 1 } else { mode };
    AttributesRow { mode, extended, storage_policy, erasure_coding, ..AttributesRow::default() }
}

impl Tx<'_> {
    /// Returns whether the directory `row`, which is below `ancestors`, has chosen settings.
    pub fn has_chosen_settings(
        &self,
        id: BucketId,
        ancestors: &[Arc<Directory>],
        row: &KeyRow,
    ) -> Result<bool, CoreError> {
        let directory = DirectoryId(row.identity.directory);
        let usage = self.read_usage(id, directory)?;
        if row.metadata.attributes.as_ref().is_some_and(|attributes| attributes.has_chosen_default_mode)
            || usage.quota_bytes != 0
            || usage.quota_names != 0
            || (Scope { bucket: id, directory }).is_snapshottable(self.view)?
        {
            return Ok(true);
        } else if row.identity.implicit && row.metadata.attributes.is_none() {
            return Ok(false);
        }
        let Some(bucket) = self.latest_bucket(id)? else { return Ok(false) };
        let new = inherit::for_directory(&bucket, ancestors, None);
        let has_own_mode = row.has_mode() && new.as_ref().is_none_or(|new| new.mode == 0);
        let own = settings(row.metadata.attributes.clone());
        let has_own_settings = own != settings(new.clone()) && (row.has_mode() || own != settings(None));
        if row.identity.implicit {
            // Each change makes a directory explicit. This one has the owner and the ACL that it was created with, and
            // perhaps the mode that the missing parents of a file get.
            let request = inherit::parent_request(&bucket, ancestors, NewEntry::File);
            return Ok(has_own_settings && own != settings(inherit::for_directory(&bucket, ancestors, Some(request))));
        }
        let root = bucket.root();
        let parent = ancestors.last().map_or(&root, |parent| &parent.row);
        let owner = effective_owner(self.view, &bucket, row)?;
        // A user's own S3 directory has that owner only because she wrote it.
        let has_own_owner =
            owner != effective_owner(self.view, &bucket, parent)? && (has_own_mode || !self.caller.is(owner));
        let group = row.metadata.attributes.as_ref().map_or("", |attributes| &attributes.group);
        Ok(has_own_settings
            || has_own_owner
            || !group.is_empty() && group != new.unwrap_or_default().group
            || row.metadata.acl != acl::for_new_directory(self.view, &bucket, ancestors)?)
    }
}
