//! The identity of a key's row.

use bytes::Bytes;

use crate::tables::version::AssignedId;

/// Which entry and version a row is, where it stands in the bucket's history and indexes, and who has it open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Sequence number of the command that created the key's data.
    pub generation: u64,
    /// Sequence number of the last command that renamed the key or changed its metadata; 0 = same as `generation`.
    /// Releases up to 0.3.0 record a change of metadata only if a snapshot showed the previous row.
    pub since: u64,
    /// The directory's id if this row is a directory; 0 = a regular key.
    pub directory: u64,
    /// Whether the directory was created only as the parent of a key, and not explicitly.
    pub implicit: bool,
    /// A file's inode id, if its data was replaced since it was created; 0 = same as `generation`.
    pub inode: u64,
    /// Whether the key was written while versioning was enabled. Otherwise its version id is `null`.
    pub versioned: bool,
    /// Generation of the key's `null` version, if that is a noncurrent version.
    pub null_version: u64,
    /// The version ID, if it was assigned before the commit instead of being the generation.
    pub assigned_id: Option<AssignedId>,
    /// In a versioned bucket, the start of the version's last [period](crate::tables::period); 0 = before the
    /// history began.
    pub current_from_ms: u64,
    /// For a noncurrent version, the end of that period; 0 = the row has none.
    pub current_until_ms: u64,
    /// The lease of the writer that has the file open; 0 = not open.
    pub lease: u64,
    /// The lease of the last writer that opened the file, retained after the close; 0 = the key was written in one
    /// commit.
    pub last_lease: u64,
    /// Id of the call that renamed the key to this name, if the call may be retried in another session; otherwise 0.
    pub renamed_by: u64,
    /// A skip pointer: no row between this row and the given name is visible in a snapshot that predates this row.
    /// Empty = the end of the bucket. See `core::snapshots::skip_pointer`.
    pub skip_to: Option<Bytes>,
    /// The day of the row's entry in the [expiry index](crate::tables::expiry); 0 = none.
    pub expiry_day: u32,
}
