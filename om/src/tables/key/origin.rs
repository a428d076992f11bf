//! The record of a key that came from elsewhere.

/// What imports, site replication and mirrors record about a version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// If the version was copied from another store, its ID there, which is also its ID here.
    pub foreign_id: String,
    /// Whether site replication wrote the version.
    pub is_replica: bool,
    /// If a mirror's round wrote the file, the identity of its data in the source. An interrupted round resumes by it.
    pub mirrored: u64,
    /// If a replica write has asserted `modified_ms`, the time of that write; otherwise 0.
    pub copied_ms: u64,
    /// If a replica write created the version, the CRC-32C of its key, by which a rename shows, also of a directory
    /// above.
    pub copied_key_crc32c: Option<u32>,
    /// If the other site has erased the version, the time at which this copy was hidden; otherwise 0. See
    /// `core::versions::hidden`.
    pub hidden_ms: u64,
    /// Whether the retention of another site's version is this bucket's default, and not the original's.
    pub has_default_retention: bool,
    /// Whether the original of another site's version is an import's unchanged copy.
    pub has_imported_original: bool,
    /// When a client of either site last set the version's owner or an ACL; 0 = never, or not recorded. See
    /// `core::site::access`.
    pub access_changed_ms: u64,
    /// The epoch of the primary that made the change of `access_changed_ms`.
    pub access_changed_epoch: u64,
}
