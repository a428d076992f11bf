//! The metadata of a key or directory.

use super::{AttributesRow, MetaRow};
use crate::tables::acl::AclRow;
use crate::tables::deletion::DeletionRow;
use crate::tables::past::PropertiesRow;

/// What describes an entry apart from its data: times, headers, ownership and permissions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Metadata {
    /// Modification time, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// If a client has set `modified_ms` back, the time that the key had before; otherwise 0.
    pub backdated_from_ms: u64,
    /// The content type as a 1-based index into [`CONTENT_TYPES`](super::CONTENT_TYPES); 0 = absent, or stored in
    /// `meta`.
    pub content_type: u32,
    /// Headers, user metadata and other optional metadata.
    pub meta: Option<MetaRow>,
    /// The user that owns the key. Empty means the bucket's owner.
    pub owner: String,
    /// The native ACL, without the owner's implicit entry.
    pub acl: Vec<AclRow>,
    /// Filesystem attributes, which S3 does not use.
    pub attributes: Option<AttributesRow>,
    /// If the entry was moved to a trash, the record of that move.
    pub deletion: Option<Box<DeletionRow>>,
    /// For a directory in the table `past`, the `entries_changed_ms` of its usage row at that time.
    pub entries_changed_ms: u64,
    /// For a directory in the table `past`, the number of its entries at that time, if that was known.
    pub child_count: Option<u64>,
    /// For a directory in the table `past`, its properties at that time. Absent before layout version 5.
    pub properties: Option<Box<PropertiesRow>>,
}
