//! The tables of site replication.
//!
//! - `remote`: name → [`RemoteRow`].
//! - `site`: bucket id → [`SiteRow`], for each bucket that has a role.
//!
//! The keys that a bucket has yet to send are rows of the [work table](super::work), whose subjects are their names.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::om::v1 as om;

use super::work::{self, Lane, WorkRow};

/// The table of remotes.
pub const REMOTES: Table = Table("remote");
/// The table of the buckets' progress.
pub const TABLE: Table = Table("site");

/// A remote. Tags 1–3 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RemoteRow {
    /// The remote without its secret.
    #[prost(message, required, tag = "1")]
    pub remote: om::Remote,
    /// The encrypted secret.
    #[prost(bytes = "bytes", tag = "2")]
    pub encrypted: Bytes,
    /// Sequence number of the command that defined the remote.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// The progress of a bucket's site replication. Tags 1–15 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SiteRow {
    /// Sequence number of the last command that made the work in progress obsolete.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The number of keys in [`Lane::Ready`].
    #[prost(uint64, tag = "2")]
    pub ready: u64,
    /// The number of keys in [`Lane::Failed`].
    #[prost(uint64, tag = "3")]
    pub failed: u64,
    /// The number of keys in [`Lane::Skipped`], which have versions that can never be sent.
    #[prost(uint64, tag = "4")]
    pub kept: u64,
    /// The last name that the scan has queued. It is empty at the start of the scan, and absent after its end.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub scan_cursor: Option<Bytes>,
    /// Whether the scan also has the tags and locks of all versions compared.
    #[prost(bool, tag = "6")]
    pub scan_compares: bool,
    /// When the destination was created, if it is in O3. Another time means that it was replaced.
    #[prost(uint64, tag = "7")]
    pub peer_created_ms: u64,
    /// The state of a bucket with directories.
    #[prost(message, required, tag = "8")]
    pub mirror: MirrorRow,
    /// The other bucket, if both sites know pairs.
    #[prost(message, optional, tag = "9")]
    pub pair: Option<PairRow>,
    /// Whether the scan also has the versions hidden that only the destination has.
    #[prost(bool, tag = "10")]
    pub scan_erases: bool,
    /// The time of the last step of a scan, or of its request. Work that was queued until then may be of any age.
    #[prost(uint64, tag = "11")]
    pub scanned_ms: u64,
    /// The time of the last change that was queued, or of the last finished round.
    #[prost(uint64, tag = "12")]
    pub changed_ms: u64,
    /// Whether a worker has yet to repair the data that either site has lost.
    #[prost(bool, tag = "13")]
    pub is_repair_due: bool,
    /// Why the last repair has left objects lost, or empty.
    #[prost(string, tag = "14")]
    pub repair_failure: String,
    /// How many rollbacks the OM had accepted when the rules were set. Absent for older rules than layout version 4.
    #[prost(uint64, optional, tag = "15")]
    pub rules_recovery: Option<u64>,
}

/// What either bucket of a pair knows about the other. Tags 1–7 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PairRow {
    /// The other bucket.
    #[prost(message, required, tag = "1")]
    pub partner: om::SitePartner,
    /// The position of its OM at the last update. Absent before the first.
    #[prost(message, optional, tag = "2")]
    pub mark: Option<LogMark>,
    /// Whether this bucket is the source in `progress`.
    #[prost(bool, tag = "3")]
    pub is_source: bool,
    /// The progress of the last update.
    #[prost(message, required, tag = "4")]
    pub progress: om::SiteProgress,
    /// In the source, the time of that update. In the destination, the time since which it has been incomplete.
    #[prost(uint64, tag = "5")]
    pub since_ms: u64,
    /// In the destination, sequence number of the last command with which a client changed a copy.
    #[prost(uint64, tag = "6")]
    pub copies_changed: u64,
    /// Whether an admin has let the next update come from another or a restored source.
    #[prost(bool, tag = "7")]
    pub accepts_any: bool,
}

/// The state of either side of a mirror. Tags 1–14 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MirrorRow {
    /// The snapshot of the last finished round, which both sites have. Empty = none.
    #[prost(string, tag = "1")]
    pub base: String,
    /// When the source created that snapshot.
    #[prost(uint64, tag = "2")]
    pub base_ms: u64,
    /// The round that is being sent.
    #[prost(message, optional, tag = "3")]
    pub outgoing: Option<om::MirrorRound>,
    /// The round that is being received.
    #[prost(message, optional, tag = "4")]
    pub incoming: Option<IncomingRow>,
    /// Whether the next round starts at once, even without changes.
    #[prost(bool, tag = "5")]
    pub is_due: bool,
    /// Whether that round compares all entries.
    #[prost(bool, tag = "6")]
    pub is_full_due: bool,
    /// The time of the oldest change that is not in `base`; 0 = none was noticed.
    #[prost(uint64, tag = "7")]
    pub behind_since_ms: u64,
    /// The cause, count and delay of the failed attempts since the last finished round.
    #[prost(message, required, tag = "8")]
    pub failure: WorkRow,
    /// The number of files that failed in the last attempt.
    #[prost(uint64, tag = "9")]
    pub failed_files: u64,
    /// The user who may update the replica without further permissions. A bucket without directories has one too.
    #[prost(string, tag = "10")]
    pub writer: String,
    /// Whether an admin has allowed the next round to bring an unrelated or empty tree.
    #[prost(bool, tag = "11")]
    pub accepts_any: bool,
    /// The snapshots of trees that a round or a promotion has replaced.
    #[prost(message, repeated, tag = "12")]
    pub kept: Vec<om::KeptSnapshot>,
    /// Whether the bucket has been a replica since it received `base`. Only conversions can then have changed it.
    #[prost(bool, tag = "13")]
    pub is_unwritten: bool,
    /// The highest `MirrorRound::damage` since the source last had none.
    #[prost(uint64, tag = "14")]
    pub source_damage: u64,
}

/// A round that a mirror has begun. Tags 1–6 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct IncomingRow {
    /// The round, with the base that this site uses.
    #[prost(message, required, tag = "1")]
    pub round: om::MirrorRound,
    /// Sequence number of the command that began the round, or its undoing.
    #[prost(uint64, tag = "2")]
    pub attempt: u64,
    /// The first `attempt` since the last finished round. All later data came from the source.
    #[prost(uint64, tag = "3")]
    pub first_attempt: u64,
    /// The snapshot of the tree before that attempt. Empty = the tree was empty.
    #[prost(string, tag = "4")]
    pub previous: String,
    /// Whether the tree is complete, and only its snapshot is missing.
    #[prost(bool, tag = "5")]
    pub is_complete: bool,
    /// Whether the bucket becomes the primary when the round ends. An incomplete round is then being undone.
    #[prost(bool, tag = "6")]
    pub is_promoting: bool,
}

impl SiteRow {
    /// Returns the number of keys in a lane.
    pub const fn count(&mut self, lane: Lane) -> &mut u64 {
        match lane {
            Lane::Ready => &mut self.ready,
            Lane::Failed => &mut self.failed,
            Lane::Skipped => &mut self.kept,
        }
    }
}

impl MirrorRow {
    /// Returns whether a round depends on the snapshot `name`.
    pub fn needs(&self, name: &str) -> bool {
        self.base == name
            || self.outgoing.as_ref().is_some_and(|round| round.snapshot == name)
            || self.incoming.as_ref().is_some_and(|incoming| incoming.previous == name)
    }
}

/// Returns a bucket's row key.
pub fn key(bucket: BucketId) -> Vec<u8> {
    bucket.get().to_be_bytes().to_vec()
}

/// Returns whether any bucket has a role.
pub fn is_used(view: &dyn Read) -> Result<bool> {
    Ok(view.scan_prefix(TABLE, &[], std::ops::Bound::Unbounded)?.next().transpose()?.is_some())
}

/// Reads a bucket's progress.
pub fn get(view: &dyn Read, bucket: BucketId) -> Result<SiteRow> {
    Ok(super::get(view, TABLE, &key(bucket))?.unwrap_or_default())
}

/// Returns the key of a name's row in the work table. With an empty name, it is the prefix of the bucket's rows.
pub fn work_key(bucket: BucketId, name: &[u8]) -> Vec<u8> {
    [&key(bucket)[..], &[work::SEND], name].concat()
}

/// Reads the work on a key.
pub fn work_on(view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<WorkRow>> {
    super::get(view, work::TABLE, &work_key(bucket, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let remote = om::Remote { name: "b".into(), ..Default::default() };
        check_example(&RemoteRow { remote, encrypted: Bytes::new(), revision: 5 }, "remote");
        check_example(&SiteRow { revision: 9, ready: 2, ..SiteRow::default() }, "site");
    }
}
