//! The group, mode and POSIX ACL of new files and directories, as HDFS derives them from the parent directory.
//!
//! - The group is the parent's.
//! - If the parent has no default ACL, the mode is the requested one, from which the client has removed its umask.
//! - Otherwise the default ACL becomes the entry's ACL, limited by the requested mode *before* the umask. A directory
//!   also gets the default ACL itself.
//!
//! A request without a mode, such as any request over S3, acts like a process with the umask 022. In a bucket with
//! POSIX permissions, its entry stores no mode unless it inherits a default ACL (see [`crate::core::access`]).

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::name::POSIX_ACL;
use ozone_proto::inode::{DIRECTORY_MODE, FILE_MODE};

use super::path::Directory;
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::bucket::BucketRow;
use crate::tables::key::{AttributesRow, ExtendedRow, KeyRow, Metadata};

/// The owner's write and execute bits, which a missing parent always gets so that the path can be completed.
const OWNER_WRITE_EXECUTE: u32 = 0o300;
/// The owner's read, write and execute bits.
const OWNER: u32 = 0o700;
/// The read bit of others.
const OTHERS_READ: u32 = 0o004;
/// The read, write and execute bits of the owner, the group and others.
const PERMISSIONS: u32 = 0o777;
/// The prefix of a default entry in a stored ACL.
const DEFAULT: &str = "default:";

/// The attributes that a client requests for a new file or directory.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct NewAttributes {
    /// The attributes to store if the parent passes nothing on.
    pub requested: AttributesRow,
    /// The mode before the client removed its umask, if the client sent it.
    pub unmasked_mode: Option<u32>,
}

impl NewAttributes {
    /// Returns a request for `mode` alone.
    pub(crate) fn with_mode(mode: u32) -> Self {
        Self { requested: AttributesRow { mode: mode + 1, ..AttributesRow::default() }, unmasked_mode: None }
    }
}

/// The kind of entry for which missing parents are created.
#[derive(Clone, Copy)]
pub(crate) enum NewEntry<'a> {
    /// An entry whose request has no mode, such as an S3 object.
    Object,
    /// A file whose request has a mode.
    File,
    /// A directory with these attributes.
    Directory(&'a NewAttributes),
}

impl NewEntry<'_> {
    /// Returns the kind of a file that is requested with `attributes`.
    pub fn of_file(attributes: Option<&NewAttributes>) -> Self {
        if attributes.is_some_and(|new| new.requested.mode != 0) { Self::File } else { Self::Object }
    }
}

impl Tx<'_> {
    /// Returns the owner and the attributes to store for an object that is committed in one step. `owner` is the owner
    /// in a bucket without POSIX permissions. The writer is the caller, or the `initiator` of a multipart upload,
    /// whoever completes it. Both names are in their stored form.
    ///
    /// An object without a mode keeps the permissions of the file that it replaces, so that an overwrite does not
    /// disclose a private file. It keeps only the restrictions of another user's file, whose owner could otherwise read
    /// the new data. In a shared bucket an object belongs to its writer, who may have no other access to it.
    pub fn ownership_of_object(
        &self,
        bucket: &BucketRow,
        ancestors: &[Arc<Directory>],
        existing: Option<&KeyRow>,
        (owner, initiator): (String, Option<String>),
        new: Option<NewAttributes>,
    ) -> Result<(String, Option<AttributesRow>), CoreError> {
        let caller = || (!self.caller.user.is_empty()).then(|| self.owner_for_new_row(bucket));
        let writer = || initiator.clone().or_else(caller).unwrap_or_else(|| owner.clone());
        let is_object = bucket.posix_permissions && matches!(NewEntry::of_file(new.as_ref()), NewEntry::Object);
        let attributes = for_file(bucket, ancestors, new);
        if let Some(KeyRow { metadata: Metadata { owner, attributes: Some(old), .. }, .. }) =
            existing.filter(|row| is_object && row.has_mode())
        {
            let writer_name = writer();
            let is_own = *owner == writer_name || self.caller.is(owner) && self.caller.is(&writer_name);
            if is_own {
                let extended = old.extended.iter().filter(|attribute| attribute.name == POSIX_ACL).cloned().collect();
                let kept = AttributesRow { mode: old.mode, group: old.group.clone(), extended, ..Default::default() };
                return Ok((owner.clone(), Some(kept)));
            }
            if (old.mode - 1) & OTHERS_READ == 0 {
                // In a private bucket, a mode would give the group more than an object without one does.
                let mask = OWNER | if bucket.is_shared() { old.mode - 1 } else { 0 };
                let new = attributes.unwrap_or_default();
                let mode = new.mode.checked_sub(1).unwrap_or(FILE_MODE) & mask;
                return Ok((writer(), Some(AttributesRow { mode: mode + 1, ..new })));
            }
        }
        Ok((if bucket.is_shared() { writer() } else { owner }, attributes))
    }
}

/// Returns the attributes of the innermost of `ancestors`, or of the bucket's root if there is none.
fn parent_attributes<'a>(bucket: &'a BucketRow, ancestors: &'a [Arc<Directory>]) -> Option<&'a AttributesRow> {
    ancestors.last().map_or(&bucket.root_attributes, |parent| &parent.row.metadata.attributes).as_ref()
}

/// Returns the attributes to store for a new file.
pub(crate) fn for_file(
    bucket: &BucketRow,
    ancestors: &[Arc<Directory>],
    new: Option<NewAttributes>,
) -> Option<AttributesRow> {
    inherit(parent_attributes(bucket, ancestors), false, new.unwrap_or_default(), bucket.posix_permissions)
}

/// Returns the attributes to store for a new directory.
pub(crate) fn for_directory(
    bucket: &BucketRow,
    ancestors: &[Arc<Directory>],
    new: Option<NewAttributes>,
) -> Option<AttributesRow> {
    inherit(parent_attributes(bucket, ancestors), true, new.unwrap_or_default(), bucket.posix_permissions)
}

/// Returns the request with which to create the missing parents below `ancestors`. They get the mode of a new
/// directory, and otherwise the mode of the innermost existing directory.
pub(crate) fn parent_request(bucket: &BucketRow, ancestors: &[Arc<Directory>], entry: NewEntry<'_>) -> NewAttributes {
    let directory = match entry {
        NewEntry::Object if bucket.posix_permissions => return NewAttributes::default(),
        NewEntry::Object | NewEntry::File => None,
        NewEntry::Directory(directory) => Some(directory),
    };
    let requested_mode = directory.and_then(|directory| directory.requested.mode.checked_sub(1));
    let existing_mode = || parent_attributes(bucket, ancestors)?.mode.checked_sub(1);
    let mode = requested_mode.or_else(existing_mode).unwrap_or(DIRECTORY_MODE) & PERMISSIONS | OWNER_WRITE_EXECUTE;
    NewAttributes {
        requested: AttributesRow { mode: mode + 1, ..AttributesRow::default() },
        unmasked_mode: directory.and_then(|directory| directory.unmasked_mode),
    }
}

/// `is_enforced` says whether the bucket has POSIX permissions, where a chosen mode differs from an equal default.
fn inherit(
    parent: Option<&AttributesRow>,
    is_directory: bool,
    new: NewAttributes,
    is_enforced: bool,
) -> Option<AttributesRow> {
    let NewAttributes { requested: mut row, unmasked_mode } = new;
    let (default_mode, default_unmasked) = if is_directory { (DIRECTORY_MODE, 0o777) } else { (FILE_MODE, 0o666) };
    let requested_mode = row.mode.checked_sub(1);
    let mut mode = requested_mode;
    if let Some(parent) = parent {
        if row.group.is_empty() {
            row.group.clone_from(&parent.group);
        }
        let acl = parent.extended.iter().find(|attribute| attribute.name == POSIX_ACL);
        let unmasked_mode = unmasked_mode.or(requested_mode).unwrap_or(default_unmasked);
        if let Some((acl_mode, entries)) = acl.and_then(|acl| inherit_acl(&acl.value, is_directory, unmasked_mode)) {
            mode = Some(acl_mode);
            if !entries.is_empty() {
                row.extended.push(ExtendedRow { name: POSIX_ACL.to_owned(), value: Bytes::from(entries) });
            }
        }
    }
    // Omit the default mode to keep rows small.
    row.mode = mode.filter(|mode| is_enforced || *mode != default_mode).map_or(0, |mode| mode + 1);
    (row != AttributesRow::default()).then_some(row)
}

/// Returns the mode and the stored ACL of a new entry, or `None` if the parent's stored ACL has no default entries.
///
/// A stored ACL is a comma-separated list such as `user:bob:rwx,group::r-x,default:user::rwx,…`. It omits the access
/// entries that the mode represents: the owner, others, and the mask or, if there is no mask, the group.
fn inherit_acl(parent_acl: &[u8], is_directory: bool, unmasked_mode: u32) -> Option<(u32, String)> {
    let defaults = std::str::from_utf8(parent_acl).ok()?.split(',').filter(|entry| entry.starts_with(DEFAULT));
    let access = defaults.clone().filter_map(|entry| entry.strip_prefix(DEFAULT));
    let bits_of = |prefix: &str| {
        let letters = access.clone().find_map(|entry| entry.strip_prefix(prefix))?;
        Some(letters.bytes().take(3).fold(0, |bits, letter| bits << 1 | u32::from(letter != b'-')))
    };
    let group_class = if bits_of("mask::").is_some() { "mask::" } else { "group::" };
    let in_mode = ["user::", group_class, "other::"];
    let permissions = in_mode.iter().try_fold(0, |bits, prefix| Some(bits << 3 | bits_of(prefix)?))?;
    let stored = access.clone().filter(|entry| !in_mode.iter().any(|prefix| entry.starts_with(prefix)));
    let entries: Vec<&str> = stored.chain(defaults.filter(|_| is_directory)).collect();
    Some((unmasked_mode & (permissions | !PERMISSIONS), entries.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMED: &str =
        "default:user::rwx,default:user:bob:rwx,default:group::r-x,default:mask::rwx,default:other::---";
    const MINIMAL: &str = "default:user::rwx,default:group::rwx,default:other::r--";
    const BOB: &str = "user:bob:rwx,group::r-x";

    #[test]
    fn mode_and_acl_match_hdfs() {
        let with_access = format!("user:eve:r--,group::---,{NAMED}");
        let directory_acl = format!("{BOB},{NAMED}");
        // The parent's ACL, whether the entry is a directory, its masked and unmasked modes, and the result.
        for (acl, is_directory, masked, unmasked, mode, entries) in [
            ("", false, Some(0o640), Some(0o666), 0o640, ""),
            ("", true, None, None, 0o755, ""),
            (BOB, false, Some(0o644), Some(0o666), 0o644, ""),
            (NAMED, false, Some(0o644), Some(0o666), 0o660, BOB),
            (NAMED, false, Some(0o644), None, 0o640, BOB),
            (NAMED, false, None, None, 0o660, BOB),
            (&with_access, false, Some(0o600), Some(0o600), 0o600, BOB),
            (NAMED, true, Some(0o755), Some(0o1777), 0o1770, &directory_acl),
            (NAMED, true, None, None, 0o770, &directory_acl),
            (MINIMAL, false, Some(0o600), Some(0o666), 0o664, ""),
            (MINIMAL, true, Some(0o700), Some(0o777), 0o774, MINIMAL),
            ("default:user:bob:rwx,default:", false, Some(0o600), Some(0o666), 0o600, ""),
        ] {
            let extended = vec![ExtendedRow { name: POSIX_ACL.into(), value: acl.to_owned().into() }];
            let parent = AttributesRow { group: "dev".into(), extended, ..AttributesRow::default() };
            let requested = AttributesRow { mode: masked.map_or(0, |mode| mode + 1), ..AttributesRow::default() };
            let new = NewAttributes { requested, unmasked_mode: unmasked };
            let row = inherit(Some(&parent), is_directory, new, false).unwrap();
            let actual_mode = row.mode.checked_sub(1).unwrap_or(if is_directory { DIRECTORY_MODE } else { FILE_MODE });
            let actual_entries = row.extended.first().map_or_else(Bytes::new, |acl| acl.value.clone());
            assert_eq!(
                (actual_mode, &actual_entries[..], &*row.group),
                (mode, entries.as_bytes(), "dev"),
                "{acl} {is_directory} {masked:?} {unmasked:?}"
            );
        }
    }

    #[test]
    fn default_attributes_take_no_space() {
        let requested = AttributesRow { mode: FILE_MODE + 1, ..AttributesRow::default() };
        assert_eq!(inherit(None, false, NewAttributes { requested, unmasked_mode: Some(0o666) }, false), None);
    }
}
