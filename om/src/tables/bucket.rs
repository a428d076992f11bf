//! The bucket tables.
//!
//! - `bucket`: volume name ‖ 0 ‖ bucket name → [`BucketRow`].
//! - `bucket_name`: bucket id → volume name ‖ 0 ‖ bucket name.
//!
//! Names contain no 0 byte, so rows are ordered by volume and then by bucket. The keys of all rows that belong to a
//! bucket start with its id. Ids are never reused, so rows that are waiting to be reclaimed cannot be mistaken for rows
//! of a later bucket with the same name.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

use super::acl::AclRow;
use super::key::{AttributesRow, KeyRow, Metadata, Pair, replication_of};

/// The table of buckets.
pub const TABLE: Table = Table("bucket");
/// The index from a bucket's id to its row key.
pub const NAMES: Table = Table("bucket_name");

/// How a bucket organizes its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Layout {
    /// A flat namespace, in which a key name is an arbitrary byte string.
    #[default]
    ObjectStore,
    /// A directory tree, in which a key name is a path.
    FileSystemOptimized,
}

impl Layout {
    /// Returns the layout's name in Apache Ozone.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ObjectStore => "OBJECT_STORE",
            Self::FileSystemOptimized => "FILE_SYSTEM_OPTIMIZED",
        }
    }
}

/// A bucket's S3 versioning state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Versioning {
    /// Versioning has never been enabled.
    #[default]
    Off,
    /// Every version is retained.
    Enabled,
    /// Existing versions are retained, but each write replaces the version with the id `null`.
    Suspended,
}

/// The target of a bucket link. Tags 1–2 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LinkRow {
    /// The target's volume.
    #[prost(string, tag = "1")]
    pub volume: String,
    /// The target bucket.
    #[prost(string, tag = "2")]
    pub bucket: String,
}

/// The default retention for new keys in a bucket with object lock. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct BucketLockRow {
    /// The retention mode: 0 = no default retention, 1 = GOVERNANCE, 2 = COMPLIANCE.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    /// The retention period in days, or 0 if `years` is set.
    #[prost(uint32, tag = "2")]
    pub days: u32,
    /// The retention period in years, or 0 if `days` is set.
    #[prost(uint32, tag = "3")]
    pub years: u32,
}

/// A bucket or bucket link. Tags 1–21, 30–50 and 52–53 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BucketRow {
    /// The [`BucketId`]: 16 bits of namespace shard, then 48 bits of the creating command's sequence number.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The user that owns the bucket.
    #[prost(string, tag = "2")]
    pub owner: String,
    /// Creation time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub created_ms: u64,
    /// Modification time, in milliseconds after `created_ms`.
    #[prost(uint64, tag = "4")]
    pub modified_after_ms: u64,
    /// The number of the bucket's `Replication`; 0 = THREE.
    #[prost(uint32, tag = "5")]
    pub replication: u32,
    /// The durability: 0 = disk, otherwise its number on the wire.
    #[prost(uint32, tag = "6")]
    pub durability: u32,
    /// The inline policy, as numbered on the wire: 0 = auto, 1 = always, 2 = never.
    #[prost(uint32, tag = "7")]
    pub inline: u32,
    /// The bucket layout: 0 = OBJECT_STORE, 1 = FILE_SYSTEM_OPTIMIZED.
    #[prost(uint32, tag = "8")]
    pub layout: u32,
    /// Maximum number of bytes after replication; 0 = no quota.
    #[prost(uint64, tag = "9")]
    pub quota_bytes: u64,
    /// Maximum number of keys and directories; 0 = no quota.
    #[prost(uint64, tag = "10")]
    pub quota_names: u64,
    /// Sequence number of the latest snapshot; 0 = no snapshots.
    #[prost(uint64, tag = "11")]
    pub last_snapshot: u64,
    /// The versioning state: 0 = off, 1 = enabled, 2 = suspended.
    #[prost(uint32, tag = "12")]
    pub versioning: u32,
    /// The native ACL, without the owner's implicit entry.
    #[prost(message, repeated, tag = "13")]
    pub acl: Vec<AclRow>,
    /// Number of prefix ACLs in the bucket.
    #[prost(uint64, tag = "14")]
    pub prefix_acl_count: u64,
    /// The bucket's tags, sorted by name.
    #[prost(message, repeated, tag = "15")]
    pub tags: Vec<Pair>,
    /// The target, if this bucket is a link.
    #[prost(message, optional, tag = "16")]
    pub link: Option<LinkRow>,
    /// Sequence number of the last command that changed, moved or deleted an existing directory.
    #[prost(uint64, tag = "17")]
    pub directories_changed: u64,
    /// Sequence number of the last command that changed a bucket setting; 0 = the bucket never had one.
    #[prost(uint64, tag = "18")]
    pub settings_revision: u64,
    /// The object lock configuration, if object lock is enabled.
    #[prost(message, optional, tag = "19")]
    pub lock: Option<BucketLockRow>,
    /// Whether event notifications are configured for the bucket.
    #[prost(bool, tag = "20")]
    pub has_notifications: bool,
    /// The numbers of the replications that the bucket has had before a change, each once, starting with the initial
    /// one. Empty if the replication was never changed.
    #[prost(uint32, repeated, tag = "21")]
    pub former_replications: Vec<u32>,
    /// The filesystem attributes of the root directory.
    #[prost(message, optional, tag = "30")]
    pub root_attributes: Option<AttributesRow>,
    /// The modification time that a client set for the root directory. Absent = `created_ms`.
    #[prost(uint64, optional, tag = "31")]
    pub root_modified_ms: Option<u64>,
    /// Whether all entries of this FSO bucket are in the inode index.
    #[prost(bool, tag = "32")]
    pub is_indexed: bool,
    /// While the bucket is being indexed, the key of the last row of the table `key` that was added to the index.
    #[prost(bytes = "bytes", tag = "33")]
    pub index_cursor: Bytes,
    /// Whether the OM enforces the owners, groups, modes and POSIX ACLs of this FSO bucket's entries.
    #[prost(bool, tag = "34")]
    pub posix_permissions: bool,
    /// Whether all keys of this bucket are in the usage statistics.
    #[prost(bool, tag = "35")]
    pub has_statistics: bool,
    /// Until then, the name in the table `key` up to which the keys are in the statistics. Empty = none are.
    #[prost(bytes = "bytes", tag = "36")]
    pub statistics_cursor: Bytes,
    /// Sequence number of the command that started to index the current lifecycle rules; 0 = the bucket has no
    /// [expiry index](super::expiry).
    #[prost(uint64, tag = "37")]
    pub lifecycle_revision: u64,
    /// The space quota that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "38")]
    pub admin_quota_bytes: Option<u64>,
    /// The name quota that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "39")]
    pub admin_quota_names: Option<u64>,
    /// Whether the bucket has no keys that predate the [work table](super::work), or they were all examined for it.
    #[prost(bool, tag = "40")]
    pub is_surveyed: bool,
    /// A copy of [`StateRow::has_work`](super::work::StateRow::has_work), which spares other buckets the read.
    #[prost(bool, tag = "41")]
    pub has_work: bool,
    /// Whether a version ever had another store's ID. Other buckets never read [`super::version::FOREIGN`].
    #[prost(bool, tag = "42")]
    pub has_foreign_ids: bool,
    /// The bucket's role, if it has a row in the table [`site`](super::site).
    #[prost(message, optional, tag = "43")]
    pub site: Option<ozone_proto::om::v1::SiteRole>,
    /// The links through which entries were last moved to the trash before layout version 5, as `VOLUME/BUCKET`, the oldest first.
    #[prost(string, repeated, tag = "44")]
    pub trash_links: Vec<String>,
    /// Whether the bucket has no files that predate layout version 4, or the search for the fragmented ones has begun.
    #[prost(bool, tag = "45")]
    pub is_searched_for_fragments: bool,
    /// The bucket's own snapshot schedule. From layout version 5 on, it can be an exemption.
    #[prost(message, optional, tag = "46")]
    pub snapshot_schedule: Option<ozone_proto::om::v1::SnapshotSchedule>,
    /// Sequence number of the latest snapshot that the OM will not delete by itself; 0 = none. Absent = `last_snapshot`.
    #[prost(uint64, optional, tag = "47")]
    pub last_manual_snapshot: Option<u64>,
    /// Whether the bucket ever had a restore. Other buckets never read [`super::shared`] or [`super::snapshot_restore`].
    #[prost(bool, tag = "48")]
    pub shares_blocks: bool,
    /// Only release 0.3.0 reads this, which it may until the upgrade is finalized.
    #[prost(bytes = "bytes", repeated, tag = "49")]
    pub unversioned: Vec<Bytes>,
    /// The Ranger service whose policies apply.
    #[prost(message, optional, tag = "50")]
    pub ranger: Option<ozone_proto::om::v1::RangerBinding>,
    /// Whether the bucket has a default encryption. Not recorded before layout version 5.
    #[prost(bool, tag = "52")]
    pub has_default_encryption: bool,
    /// Whether that default names a KMS key, and nobody is known with whose permissions the OM could use it.
    #[prost(bool, tag = "53")]
    pub lacks_key_author: bool,
}

impl BucketRow {
    /// Returns whether the bucket's unencrypted objects are encrypted in the background.
    pub const fn encrypts_objects(&self) -> bool {
        self.has_default_encryption && !self.lacks_key_author
    }

    /// Returns the sequence number of the latest snapshot that the OM will not delete by itself, or 0.
    pub fn last_manual(&self) -> u64 {
        self.last_manual_snapshot.unwrap_or(self.last_snapshot)
    }

    /// Records the latest snapshot, and the latest manual one.
    pub fn set_last_snapshots(&mut self, last: u64, manual: u64) {
        self.last_snapshot = last;
        self.last_manual_snapshot = (manual != last).then_some(manual);
    }

    /// Returns whether clients cannot see the bucket's hidden versions.
    pub fn conceals_erased(&self) -> bool {
        self.site.is_some_and(|role| role.conceals_erased())
    }

    /// Returns whether only another site may change the bucket's current keys.
    pub fn is_read_only(&self) -> bool {
        self.site.is_some_and(|role| role.is_read_only())
    }

    /// Returns whether the bucket may have keys that were not examined for the work table.
    pub const fn needs_survey(&self) -> bool {
        self.link.is_none() && !self.is_surveyed
    }

    /// Returns a row that describes the root directory, which is not stored in the table `key`. Its generation is 0.
    pub fn root(&self) -> KeyRow {
        KeyRow {
            metadata: Metadata {
                modified_ms: self.root_modified_ms.unwrap_or(self.created_ms),
                attributes: self.root_attributes.clone(),
                ..Metadata::default()
            },
            ..KeyRow::default()
        }
    }

    /// Returns whether POSIX permissions alone can give a user access, which they do once the root has a mode.
    pub fn is_shared(&self) -> bool {
        self.posix_permissions && self.root_attributes.as_ref().is_some_and(|attributes| attributes.mode != 0)
    }

    /// Returns the bucket's layout.
    pub const fn layout(&self) -> Layout {
        match self.layout {
            0 => Layout::ObjectStore,
            _ => Layout::FileSystemOptimized,
        }
    }

    /// Returns whether a write is acknowledged before it is on the disks.
    pub const fn has_memory_durability(&self) -> bool {
        self.durability == 2
    }

    /// Returns the replication that the bucket was created with. It applies to uploads that do not record their own.
    pub fn initial_replication(&self) -> Replication {
        replication_of(self.former_replications.first().copied().unwrap_or(self.replication))
    }

    /// Returns the bucket's versioning state.
    pub const fn versioning(&self) -> Versioning {
        match self.versioning {
            0 => Versioning::Off,
            1 => Versioning::Enabled,
            _ => Versioning::Suspended,
        }
    }
}

/// Returns the row key of a bucket.
pub fn key(volume: &str, bucket: &str) -> Bytes {
    let mut key = Vec::with_capacity(volume.len() + 1 + bucket.len());
    key.extend_from_slice(volume.as_bytes());
    key.push(0);
    key.extend_from_slice(bucket.as_bytes());
    key.into()
}

/// Returns the row key prefix of all buckets in a volume.
pub fn prefix(volume: &str) -> Bytes {
    key(volume, "")
}

/// Splits a row key into its volume and bucket names.
pub fn split(key: &[u8]) -> Result<(&str, &str)> {
    std::str::from_utf8(key)
        .ok()
        .and_then(|key| key.split_once('\0'))
        .ok_or_else(|| super::corrupt(TABLE, "row key is not a volume name and a bucket name"))
}

/// Returns a bucket's row key in [`NAMES`].
pub fn name_key(id: BucketId) -> [u8; 8] {
    id.get().to_be_bytes()
}

/// Reads a bucket's row by name.
pub fn get(view: &dyn Read, volume: &str, bucket: &str) -> Result<Option<BucketRow>> {
    super::get(view, TABLE, &key(volume, bucket))
}

/// Reads a bucket's row by id.
pub fn by_id(view: &dyn Read, id: BucketId) -> Result<Option<BucketRow>> {
    match view.get(NAMES, &name_key(id))? {
        Some(name) => super::get(view, TABLE, &name),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn matches_documented_example() {
        let row = BucketRow {
            id: 7,
            owner: "root".into(),
            created_ms: 1000,
            modified_after_ms: 0,
            replication: 0,
            durability: 0,
            inline: 2,
            ..BucketRow::default()
        };
        crate::tables::test_support::check_example(&row, "bucket");
    }

    proptest! {
        #[test]
        fn order_is_by_volume_then_bucket(a in ("[a-z0-9.-]{3,8}", "[a-z0-9.-]{3,8}"), b in ("[a-z0-9.-]{3,8}", "[a-z0-9.-]{3,8}")) {
            let (ka, kb) = (key(&a.0, &a.1), key(&b.0, &b.1));
            prop_assert_eq!(ka.cmp(&kb), a.cmp(&b));
            prop_assert_eq!(split(&ka).unwrap(), (a.0.as_str(), a.1.as_str()));
            prop_assert!(ka.starts_with(&prefix(&a.0)));
        }
    }
}
