//! Arguments of the commands for volumes and buckets.

use bytes::Bytes;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::replication::Replication;
use ozone_proto::om::v1::SettingKind;

use crate::tables::bucket::{BucketLockRow, Layout, Versioning};
use crate::tables::key::Pair;

/// A bucket by its names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Address {
    /// Its volume.
    pub volume: VolumeName,
    /// Its name.
    pub bucket: BucketName,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "/{}/{}", self.volume, self.bucket)
    }
}

/// Whether small values go into the commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InlinePolicy {
    /// While the group has `min_replicas` members: one copy is never called three.
    #[default]
    Auto,
    /// The bucket asks for it.
    Always,
    /// Never.
    Never,
}

/// What a new volume or bucket may hold; 0 = as much as there is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// After replication.
    pub bytes: u64,
    /// Of what is in it.
    pub names: u64,
}

/// New properties of a volume; those not named stay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeChange {
    /// Whose it is.
    pub owner: Option<String>,
    /// Most bytes of its buckets after replication; 0 = no quota.
    pub quota_bytes: Option<u64>,
    /// Most buckets; 0 = no quota.
    pub quota_buckets: Option<u64>,
    /// Whether it is for the tenant of its name.
    pub tenant: Option<bool>,
}

/// New properties of a bucket; those not named stay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BucketChange {
    /// Whose it is.
    pub owner: Option<String>,
    /// Most bytes after replication; 0 = no quota.
    pub quota_bytes: Option<u64>,
    /// Most keys and directories; 0 = no quota.
    pub quota_names: Option<u64>,
    /// What becomes of what keys were before.
    pub versioning: Option<Versioning>,
    /// Its tags.
    pub tags: Option<Vec<Pair>>,
    /// Has object lock from now on, with this retention of new keys.
    pub lock: Option<BucketLockRow>,
}

/// See [`Command::CreateBucket`](super::Command::CreateBucket).
#[derive(Clone, Debug)]
pub struct CreateBucket {
    /// Its names.
    pub address: Address,
    /// Whose it is.
    pub owner: String,
    /// Copies of its blocks.
    pub replication: Replication,
    /// Whether writes may be answered from page caches.
    pub memory_durability: bool,
    /// About inline values.
    pub inline: InlinePolicy,
    /// How keys are kept.
    pub layout: Layout,
    /// It is a link, and leads there.
    pub source: Option<Address>,
    /// What it may hold; its names are keys and directories.
    pub quota: Quota,
    /// Has object lock, and so keeps versions.
    pub lock: Option<BucketLockRow>,
    /// Make the volume too where it is absent.
    pub create_volume: bool,
    /// Members of the group now.
    pub members: u32,
    /// Settings that it has from the start.
    pub settings: Vec<(SettingKind, Bytes)>,
    /// Its tags, sorted by name.
    pub tags: Vec<Pair>,
}
