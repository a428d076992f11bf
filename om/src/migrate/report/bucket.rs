//! A bucket with the settings and ACL entries that decide who can use it.

use std::fmt;

use ozone_common::acl::{Entry, Right, Rights};
use ozone_common::id::BucketId;
use ozone_common::name::S3_VOLUME;
use ozone_proto::om::v1::{BucketAddress, PublicAccessBlock, SettingKind};
use prost::Message;

use super::policies::PolicyText;
use super::{Cluster, scan};
use crate::core::CoreError;
use crate::core::buckets::controls;
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::{key, setting};

/// The values of [`AclRow::kind`] that have a name.
pub(super) const USER: u32 = 0;
pub(super) const GROUP: u32 = 1;

pub(super) struct Bucket {
    pub volume: String,
    pub name: String,
    pub row: BucketRow,
    /// Whether the bucket is in `s3v` or in a tenant's volume.
    pub is_s3: bool,
    pub policy: Option<PolicyText>,
    /// Whether a public access block or ownership controls are stored. They replace S3's defaults.
    pub has_block: bool,
    pub has_ownership: bool,
    /// Whether S3 clients can address the bucket, and its ownership controls enable S3 ACLs.
    pub has_s3_acls: bool,
    pub prefixes: Vec<(String, PrefixRow)>,
    /// The entries of the bucket's ACL that now give access to someone who is neither an owner nor an admin.
    pub grants: Vec<AclRow>,
    /// Whether entries for `world` and `anonymous` now work.
    pub admits_public: bool,
    /// Whether ACLs are enforced, and modes alone admit users.
    pub is_shared: bool,
}

impl Bucket {
    pub fn read(cluster: &Cluster<'_>, row_key: &[u8], row: BucketRow) -> Result<Self, CoreError> {
        let (volume, name) = bucket::split(row_key)?;
        let id = BucketId(row.id);
        let document = |kind| setting::get(&cluster.view, id, kind);
        let is_s3 = volume == S3_VOLUME || cluster.is_tenant(volume);
        let block = document(SettingKind::PublicAccessBlock)?.map(PublicAccessBlock::decode);
        let admits_public = match &block {
            Some(block) => block.as_ref().is_ok_and(|block| block.removed || !block.ignore_public_acls),
            None => cluster.has_first_rules || !is_s3,
        };
        let mut prefixes = Vec::new();
        if row.prefix_acl_count != 0 {
            for prefix in scan(&cluster.view, acl::TABLE, &acl::key(id, b""))? {
                let (row_key, prefix) = prefix?;
                prefixes.push((String::from_utf8_lossy(key::split(&row_key)?.1).into_owned(), prefix));
            }
        }
        let volume_owner = cluster.volumes.get(volume).map(|volume| &volume.owner);
        let is_grant = |entry: &&AclRow| match entry.kind {
            _ if entry.default => false,
            USER => cluster.checks_acls_of(&entry.name) && entry.name != row.owner && Some(&entry.name) != volume_owner,
            GROUP => cluster.settings.enforces_acls,
            _ => cluster.settings.enforces_acls && admits_public,
        };
        Ok(Self {
            volume: volume.to_owned(),
            name: name.to_owned(),
            is_s3,
            policy: document(SettingKind::Policy)?.map(|text| PolicyText::new(&String::from_utf8_lossy(&text))),
            has_block: block.is_some(),
            has_ownership: document(SettingKind::OwnershipControls)?.is_some(),
            has_s3_acls: is_s3 && !controls::enforces_owner(&cluster.view, &row)?,
            prefixes,
            admits_public,
            grants: row.acl.iter().filter(is_grant).cloned().collect(),
            is_shared: row.is_shared() && cluster.settings.enforces_acls,
            row,
        })
    }

    pub const fn id(&self) -> BucketId {
        BucketId(self.row.id)
    }

    pub fn address(&self) -> BucketAddress {
        BucketAddress { volume: self.volume.clone(), bucket: self.name.clone() }
    }

    pub fn path(&self) -> String {
        format!("/{}/{}", self.volume, self.name)
    }

    /// Returns those of [`Self::grants`] that have `right`.
    pub fn grants_of(&self, right: Right) -> impl Iterator<Item = &AclRow> {
        self.grants.iter().filter(move |entry| has_right(entry, right))
    }

    /// Describes the users other than its owner who can write to the bucket without a policy.
    pub fn writers(&self) -> Vec<String> {
        let by_mode = self.is_shared.then(|| "the users whom its modes admit".to_owned());
        self.grants_of(Right::Write).map(subject_of).chain(by_mode).collect()
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bucket {}", self.path())
    }
}

pub(super) const fn has_right(entry: &AclRow, right: Right) -> bool {
    !entry.default && Rights::from_bits(entry.rights).has(right)
}

/// Returns whether `acl` is known to give `right` to everyone whom `entry` names.
pub(super) fn covers(acl: &[AclRow], entry: &AclRow, right: Right) -> bool {
    let names = |other: &AclRow| (other.kind, &other.name) == (entry.kind, &entry.name);
    acl.iter().any(|other| names(other) && has_right(other, right))
}

/// Returns whom an entry names, such as `user bob` or `world`.
pub(super) fn subject_of(entry: &AclRow) -> String {
    let subject = Entry::from(entry).subject;
    format!("{} {}", subject.kind().to_ascii_lowercase(), subject.name()).trim_end().to_owned()
}
