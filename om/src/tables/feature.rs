//! The features that each layout version adds. The OM uses one only after the upgrade to its version is finalized.

/// A kind of row, field or rule that an earlier build would mishandle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Rows in the table `inode`. Earlier builds stop at a write to an unknown table.
    InodeIndex,
    /// All members enforce POSIX permissions.
    PosixPermissions,
    /// `past::PastRow::replaced_slices`. Earlier builds would never free those blocks.
    ReplacedSlices,
    /// Encrypted secrets and token passwords, which earlier builds would read as empty.
    EncryptedSecrets,
    /// `key::EncryptionRow::segments`. Earlier builds would drop them from a changed row.
    Segments,
    /// The pins of backups. Earlier builds would free the pinned blocks.
    Pins,
    /// Usage `statistics`. Earlier builds would not update them.
    Statistics,
    /// The `expiry` indexes. Earlier builds would not update them.
    ExpiryIndex,
    /// `open::OpenRow::stream`. Earlier builds would not recover the stream's data.
    WriteStream,
    /// The rows of `pinned`, and with the births and sizes of blocks. Earlier builds would never free those blocks.
    PinWindows,
    /// `part::RUNS` and `key::KeyRow::spilled_slices`. Earlier builds would misread the parts that a snapshot shows.
    PartIndex,
    /// `snapshot::MOVES`, `snapshot::RETAINED` and `snapshot::SCOPES`. Earlier builds would not update them.
    SnapshotIndex,
    /// All members enforce strict access rules.
    StrictAccess,
    /// Suspended users, and with the expiry and last use of access keys. Earlier builds would accept those credentials.
    UserState,
    /// `grant::GrantRow::charged_bytes`. Earlier builds would not refund them.
    GrantedBytes,
    /// The `work` tables and lifecycle transitions. Earlier builds would not update them.
    Work,
    /// Two replicas. Earlier builds would take them for three.
    TwoReplicas,
    /// CRC formats and child counts. Earlier builds would drop them from a changed row.
    HdfsAttributes,
    /// `volume::VolumeRow::creator`. Earlier builds would drop it from a changed row.
    VolumeCreator,
    /// All members enforce level 2 of the strict access rules.
    StrictLevelTwo,
    /// The OM's own times beside one that a client has asserted. Earlier builds would drop them from a changed row.
    OwnTimes,
    /// The authors of a bucket's rules and of its conversion. Earlier builds would not update them.
    Authors,
    /// `bucket::BucketRow::trash_links`. Earlier builds would drop them from a changed row.
    TrashLinks,
    /// `open::StreamRow::process`. Gateways of earlier builds do not tell the leader that they are alive.
    StreamProcess,
    /// `bucket::BucketRow::is_searched_for_fragments`. Earlier builds would not queue fragmented files.
    Fragments,
    /// `site::SiteRow::pair`, `cluster_pair`, hidden versions, repairs, and the options of rules and remotes that came
    /// with them. Earlier builds would drop them from a changed row.
    SitePairs,
    /// `schedule`, `snapshot_restore` and `shared`, with their fields in other rows. Earlier builds would free a shared
    /// block with its first owner.
    Restores,
    /// `ranger`, with its fields in `bucket::BucketRow`. Earlier builds would ignore the policies.
    Ranger,
}

impl Feature {
    /// Returns the first layout version with the feature.
    pub const fn layout(self) -> u32 {
        match self {
            Self::InodeIndex
            | Self::PosixPermissions
            | Self::ReplacedSlices
            | Self::EncryptedSecrets
            | Self::Segments
            | Self::Pins
            | Self::Statistics
            | Self::ExpiryIndex => 2,
            Self::WriteStream
            | Self::PinWindows
            | Self::PartIndex
            | Self::SnapshotIndex
            | Self::StrictAccess
            | Self::UserState
            | Self::GrantedBytes
            | Self::Work
            | Self::TwoReplicas
            | Self::HdfsAttributes
            | Self::VolumeCreator => 3,
            Self::StrictLevelTwo
            | Self::OwnTimes
            | Self::Authors
            | Self::TrashLinks
            | Self::StreamProcess
            | Self::Fragments
            | Self::SitePairs
            | Self::Restores
            | Self::Ranger => 4,
        }
    }

    /// Returns whether the layout version `layout` has the feature.
    pub const fn is_in(self, layout: u32) -> bool {
        layout >= self.layout()
    }
}
