//! The meaning of the roles and rules of site replication, on which the OM and its clients must agree.

use ozone_common::ErrorCode;

use crate::om::v1::site_rules::Rule;
use crate::om::v1::{BucketAddress, SitePartner, SiteRole, SiteRules};

/// The default time between the rounds of a mirror.
const INTERVAL_MS: u64 = 5 * 60_000;

/// The user, and its access key, with which each of two paired clusters writes to the other.
pub const PAIR_USER: &str = "site-pair";
/// The volume that gets the deleted buckets that still have copies from another site. It is never shared.
pub const LEFTOVERS: &str = "site-leftovers";

/// LIMIT: bytes in an `ObjectRange`, so that hashing it fits into one request.
pub const RANGE_LENGTH_MAX: u64 = 64 << 20;

/// Returns whether the lookup of a `SiteObject` has failed because that was deleted or replaced.
pub const fn is_gone(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::KeyNotFound | ErrorCode::VersionNotFound | ErrorCode::SnapshotNotFound | ErrorCode::KeyChanged
    )
}

impl BucketAddress {
    /// Returns whether the address stands for the pair of clusters.
    pub const fn is_cluster(&self) -> bool {
        self.bucket.is_empty()
    }

    /// Returns `/VOLUME/BUCKET`, or `/` for the pair of clusters.
    pub fn path(&self) -> String {
        if self.is_cluster() { "/".to_owned() } else { format!("/{}/{}", self.volume, self.bucket) }
    }
}

impl SiteRole {
    /// Returns whether the other site was promoted after this one.
    pub const fn is_superseded(&self) -> bool {
        self.peer_epoch > self.epoch
    }

    /// Returns whether the bucket is a former primary that has yet to be demoted.
    pub const fn is_fenced(&self) -> bool {
        !self.is_replica && self.is_superseded()
    }

    /// Returns whether the bucket refuses ordinary writes.
    pub const fn is_read_only(&self) -> bool {
        self.is_replica || self.is_superseded()
    }

    /// Returns whether the bucket sends its changes.
    pub const fn sends(&self) -> bool {
        self.has_rules && !self.is_superseded()
    }

    /// Returns whether the bucket takes another site's changes. A primary never does, so no loop can form.
    pub const fn receives(&self) -> bool {
        self.is_replica || !self.has_rules && self.epoch == 0 && self.peer_epoch == 0
    }

    /// Returns whether clients cannot see the copies of versions that the other site has erased.
    pub const fn conceals_erased(&self) -> bool {
        self.is_paired && !self.receives()
    }

    /// Returns `primary`, `replica`, `fenced`, or `destination` for a copy that also takes ordinary writes.
    pub const fn name(&self) -> &'static str {
        match (self.is_replica, self.is_superseded()) {
            (true, _) => "replica",
            (false, true) => "fenced",
            (false, false) if self.is_paired && self.receives() => "destination",
            (false, false) => "primary",
        }
    }
}

impl SitePartner {
    /// Returns whether both describe one bucket, whatever its name and owner.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.cluster, self.bucket_id, self.created_ms) == (&other.cluster, other.bucket_id, other.created_ms)
    }

    /// Returns `/VOLUME/BUCKET`.
    pub fn path(&self) -> String {
        self.bucket.as_ref().map(BucketAddress::path).unwrap_or_default()
    }
}

impl SiteRules {
    /// Returns the rules that copy a whole bucket. `interval_ms` is 0 unless the bucket is mirrored.
    pub fn whole_bucket(remote: &str, destination: &str, interval_ms: u64) -> Self {
        let rules = vec![Rule { id: "all".to_owned(), ..Rule::default() }];
        Self { role: remote.to_owned(), destination: destination.to_owned(), rules, interval_ms }
    }

    /// Like [`Self::whole_bucket`], for `REMOTE[/VOLUME][/BUCKET]`. The omitted names are those of `source`.
    pub fn for_destination(text: &str, source: &BucketAddress, is_mirror: bool, interval_ms: Option<u64>) -> Self {
        let (remote, name) = text.split_once('/').unwrap_or((text, &source.bucket));
        let volume = if is_mirror && !name.contains('/') { format!("{}/", source.volume) } else { String::new() };
        let interval_ms = interval_ms.map_or(if is_mirror { INTERVAL_MS } else { 0 }, |ms| ms.max(1));
        Self::whole_bucket(remote, &(volume + name), interval_ms)
    }

    /// Returns the destination. Its volume is empty unless the rules name one.
    pub fn destination_address(&self) -> BucketAddress {
        let (volume, bucket) = self.destination.split_once('/').unwrap_or(("", &self.destination));
        BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }
    }

    /// Returns whether the destination can mean `partner`.
    pub fn names(&self, partner: &SitePartner) -> bool {
        let BucketAddress { volume, bucket } = self.destination_address();
        partner.bucket.as_ref().is_some_and(|it| it.bucket == bucket && (volume.is_empty() || it.volume == volume))
    }

    /// Returns whether an enabled rule replicates the deletion of versions.
    pub fn sends_deletes(&self) -> bool {
        self.rules.iter().any(|rule| rule.sends_deletes && !rule.disabled)
    }

    /// Returns the name of the remote, which is the role or the last component of its ARN.
    pub fn remote(&self) -> &str {
        self.role.rsplit(['/', ':']).next().unwrap_or_default()
    }

    /// Returns the enabled rule with the highest priority that covers `key`.
    pub fn rule_for(&self, key: &[u8]) -> Option<&Rule> {
        let covering = self.rules.iter().filter(|rule| !rule.disabled && key.starts_with(rule.prefix.as_bytes()));
        covering.max_by_key(|rule| rule.priority)
    }
}
