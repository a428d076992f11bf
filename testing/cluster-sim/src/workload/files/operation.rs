//! The operations that clients request, and the outcomes that they observe.
//!
//! Paths are relative to the root of the tree, and the root itself is the empty path. Files and directories have
//! different names, so a path shows which of the two it refers to.

use std::fmt;

use bytes::Bytes;
use ozone_common::ErrorCode;

/// A range of the run's random bytes. A file is a sequence of such ranges, which keeps the model's states small.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
}

impl Extent {
    /// Returns the extent's bytes.
    pub fn bytes(self, pool: &Bytes) -> Bytes {
        pool.slice(self.offset as usize..(self.offset + self.length) as usize)
    }
}

/// The quotas of a directory. 0 means no quota.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Quota {
    pub names: u64,
    /// Bytes after replication.
    pub bytes: u64,
}

/// A call of the filesystem API.
#[derive(Clone, Debug)]
pub enum Operation {
    MakeDirectory {
        path: String,
        creates_parents: bool,
    },
    /// Writes a whole file atomically, and creates its parents.
    Put {
        path: String,
        data: Extent,
        overwrite: bool,
    },
    Create {
        path: String,
        overwrite: bool,
        creates_parents: bool,
    },
    Append {
        path: String,
    },
    Sync {
        lease: u64,
        data: Extent,
    },
    Close {
        lease: u64,
        data: Option<Extent>,
    },
    RecoverLease {
        path: String,
    },
    Truncate {
        path: String,
        length: u64,
    },
    Concat {
        target: String,
        source: String,
    },
    Rename {
        from: String,
        to: String,
        replace: bool,
    },
    Delete {
        path: String,
        recursive: bool,
    },
    SetQuota {
        path: String,
        quota: Quota,
    },
    /// Adds or removes an ACL entry that denies a user all access. The user's number is below 8.
    ChangeAcl {
        path: String,
        user: u8,
        is_added: bool,
    },
    CreateSnapshot {
        name: String,
    },
    DeleteSnapshot {
        name: String,
    },
    /// Observes the current tree, or a snapshot of it.
    Query {
        snapshot: Option<String>,
        query: Query,
    },
}

/// A call that changes nothing.
#[derive(Clone, Debug)]
pub enum Query {
    /// Reads a file from `offset` to its end.
    Read {
        path: String,
        offset: u64,
    },
    ListDirectory {
        path: String,
    },
    /// Lists a directory as an ordinary user, to whom the ACLs apply.
    ListAsUser {
        path: String,
        user: u8,
    },
    /// Lists the files of the whole tree in one request.
    ListFiles,
    Acl {
        path: String,
    },
    Usage {
        path: String,
    },
}

impl Operation {
    /// Returns whether the client library sends several commands for the operation, so that it is not atomic.
    pub fn has_steps(&self) -> bool {
        matches!(self, Self::Truncate { .. } | Self::Concat { .. })
    }

    /// Returns the invariant that an impossible outcome of the operation most likely violates.
    pub fn invariant(&self) -> &'static str {
        match self {
            Self::Query { query: Query::Read { .. }, .. } => "I2",
            Self::Query { query: Query::Usage { .. }, .. } => "I6",
            Self::Query { query: Query::ListFiles, .. } | Self::Rename { .. } => "I5",
            Self::Query { query: Query::ListAsUser { .. }, .. } => "I11",
            _ => "I3",
        }
    }
}

/// An entry of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub path: String,
    pub is_directory: bool,
    pub length: u64,
    /// The lease of the file's writer, or 0 if the entry is not an open file.
    pub lease: u64,
}

/// The usage of a directory, including the directory itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    pub files: u64,
    pub directories: u64,
    pub length: u64,
}

/// The bytes that a read returned. If a fault ended the read, they are only the first part of the range.
#[derive(Clone, PartialEq, Eq)]
pub struct ReadBytes(pub Bytes);

impl fmt::Debug for ReadBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The result of a successful call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Done,
    Opened {
        lease: u64,
        length: u64,
    },
    Data {
        file_length: u64,
        bytes: ReadBytes,
    },
    /// The entries are sorted by path.
    Entries(Vec<Entry>),
    /// One bit for each user that has an entry.
    Acl(u8),
    Usage {
        usage: Usage,
        replicated_bytes: u64,
        quota: Quota,
    },
}

/// How a call ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Replied(Reply),
    /// The state of the tree did not allow the call.
    Refused(ErrorCode),
    /// A fault ended the call, or its client was killed. The call may still take effect.
    Unknown,
}

/// A call that has ended.
#[derive(Clone, Debug)]
pub struct Call {
    pub id: u64,
    pub operation: Operation,
    pub outcome: Outcome,
}

/// Leases from this number on are placeholders for leases whose ID the client never learned.
pub const PLACEHOLDER_LEASES: u64 = 1 << 63;

impl Call {
    /// Returns the lease that the call acquires if it opens a file.
    pub fn new_lease(&self) -> u64 {
        match self.outcome {
            Outcome::Replied(Reply::Opened { lease, .. }) => lease,
            _ => PLACEHOLDER_LEASES + self.id,
        }
    }

    /// Returns whether the call certainly left the tree unchanged.
    pub fn is_read_only(&self) -> bool {
        matches!(self.operation, Operation::Query { .. })
            || matches!(self.outcome, Outcome::Refused(_)) && !self.operation.has_steps()
    }
}

/// Appends `name` to a path. Either may be empty.
pub fn join(directory: &str, name: &str) -> String {
    let separator = if directory.is_empty() || name.is_empty() { "" } else { "/" };
    format!("{directory}{separator}{name}")
}

/// Returns the directory that contains `path`.
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Returns whether `path` is `top` or one of its descendants.
pub fn is_within(path: &str, top: &str) -> bool {
    top.is_empty() || path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
