//! The pair of clusters.
//!
//! `cluster_pair`: [`PAIR`] → [`ClusterRow`], and the name of a definition → [`SharedRow`]. Names sort after [`PAIR`].

use ozone_kvstore::{Batch, Read, Result, Table};
use ozone_proto::om::v1 as om;
use ozone_proto::site::LEFTOVERS;

/// The table of the pair, and of the names that both clusters share.
pub const TABLE: Table = Table("cluster_pair");
/// The key of the pair's own row.
pub const PAIR: &[u8] = b"0";

/// The pair. Tags 1–11 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ClusterRow {
    /// The remote of the other cluster.
    #[prost(string, tag = "1")]
    pub remote: String,
    /// The role, as for a bucket. `has_rules` is set from a promotion until the other cluster's first change.
    #[prost(message, required, tag = "2")]
    pub role: om::SiteRole,
    /// The ID of the other cluster, or empty before the first contact.
    #[prost(string, tag = "3")]
    pub partner: String,
    /// The end of the last pass, whichever cluster has sent it.
    #[prost(message, required, tag = "4")]
    pub report: om::ClusterReport,
    /// The position of the other cluster's OM at the end of that pass.
    #[prost(message, optional, tag = "5")]
    pub partner_mark: Option<ozone_proto::consensus::v1::LogMark>,
    /// Sequence number of the last command that has changed a definition or the role.
    #[prost(uint64, tag = "6")]
    pub changed: u64,
    /// When the pair was made or the role changed.
    #[prost(uint64, tag = "7")]
    pub since_ms: u64,
    /// Whether an admin has let the next pass replace this cluster's own definitions, and come from any cluster.
    #[prost(bool, tag = "8")]
    pub accepts_any: bool,
    /// The volumes and buckets that stay on this site, as paths.
    #[prost(string, repeated, tag = "9")]
    pub excluded: Vec<String>,
    /// The time between the rounds of new mirrors, or 0 for the default.
    #[prost(uint64, tag = "10")]
    pub interval_ms: u64,
    /// Whether the copies of erased versions are deleted in all shared buckets, instead of hidden.
    #[prost(bool, tag = "11")]
    pub sends_deletes: bool,
}

/// A name that both clusters have had with the same definition. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct SharedRow {
    /// The hash of that definition. 0 for a bucket that is still being created.
    #[prost(fixed64, tag = "1")]
    pub hash: u64,
    /// For a bucket, its ID in this cluster.
    #[prost(uint64, tag = "2")]
    pub bucket_id: u64,
}

impl ClusterRow {
    /// Reads the pair, if there is one.
    pub fn get(view: &dyn Read) -> Result<Option<Self>> {
        super::get(view, TABLE, PAIR)
    }

    /// Returns whether a volume or bucket stays on this site.
    pub fn excludes(&self, path: &str) -> bool {
        let contains = |it: &str| path.strip_prefix(it).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        contains(&format!("/{LEFTOVERS}")) || self.excluded.iter().any(|it| contains(it))
    }

    /// Writes the pair.
    pub fn put(&self, batch: &mut Batch) {
        batch.put(TABLE, PAIR.to_vec(), super::encode(self));
    }
}

/// Reads the row of a shared name.
pub fn shared(view: &dyn Read, name: &str) -> Result<Option<SharedRow>> {
    super::get(view, TABLE, name.as_bytes())
}

/// Returns whether a volume is that of [`LEFTOVERS`], which has no owner, rather than a user's of the same name.
pub fn is_leftovers(view: &dyn Read, volume: &str) -> Result<bool> {
    Ok(volume == LEFTOVERS && super::volume::get(view, volume)?.is_some_and(|row| row.owner.is_empty()))
}
