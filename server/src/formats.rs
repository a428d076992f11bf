//! The versions of the stored formats.

use serde::Serialize;

/// The latest version of each stored format. A build also reads all earlier versions.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FormatVersions {
    /// The layout of the OM's rows.
    pub om_layout: u32,
    /// The layout of the SCM's rows.
    pub scm_layout: u32,
    /// The managers' Raft log.
    pub raft_log: u8,
    /// The datanodes' segment files.
    pub segment: u8,
    /// Erasure-coded shards.
    pub shard: u8,
}

/// The format versions of this build.
pub const FORMAT_VERSIONS: FormatVersions = FormatVersions {
    om_layout: ozone_om::tables::LAYOUT,
    scm_layout: ozone_scm::tables::LAYOUT,
    raft_log: ozone_consensus::log_store::FORMAT_VERSION,
    segment: ozone_datanode::SEGMENT_FORMAT_VERSION,
    shard: ozone_datanode::SHARD_FORMAT_VERSION,
};
