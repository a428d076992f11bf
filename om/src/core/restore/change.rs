//! One change of a restore, and the rows that it writes.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::DirectoryId;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::{self as om, RestoreAction};

use super::Restore;
use super::sides::Side;
use crate::core::snapshots::diff::normalized;
use crate::tables::key::{KeyRow, MetaRow};

/// A change of one path.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// The index of the restore's path that contains it.
    pub index: usize,
    /// The path in the bucket. That of a directory ends in `/`.
    pub path: Bytes,
    pub kind: Kind,
    pub parent: Arc<Parent>,
}

/// In each kind, `before` is the row that the path must still have.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// Moves the entry `before` from the path `from`.
    Move {
        before: Side,
        from: Bytes,
    },
    /// Creates a file or directory, or replaces a file.
    Put {
        source: Side,
        before: Option<KeyRow>,
    },
    /// Changes only metadata.
    Update {
        source: Side,
        before: KeyRow,
    },
    Delete {
        before: KeyRow,
    },
    /// Makes a directory implicit. It is explicit while its entries change, because an implicit one cannot be empty.
    Hide {
        source: KeyRow,
        before: Option<KeyRow>,
    },
    /// Only reports a change that cannot be made.
    Skip {
        action: RestoreAction,
        cause: String,
    },
}

/// What the directory of a changed path must be. No file may be restored into a directory that a client has put in its
/// place, because that may admit other users.
#[derive(Debug, Default)]
pub(super) struct Parent {
    /// The directory before the restore. It is accepted, and so is any with the permissions of `like`.
    pub id: Option<DirectoryId>,
    pub like: Option<KeyRow>,
    /// The number of directories that are created above the path if they are still missing.
    pub missing: usize,
    /// Their rows in the source, outermost first. Without these, they get the defaults.
    pub missing_rows: Vec<KeyRow>,
    /// Whether the path is the restored one itself, and will be vacant. Empty implicit directories above it go too.
    pub is_left: bool,
}

impl Parent {
    pub fn accepts(&self, found: &KeyRow) -> bool {
        let access = |row: &KeyRow| {
            let attributes = row.attributes.clone().unwrap_or_default();
            (row.owner.clone(), row.acl.clone(), attributes.mode, attributes.group, attributes.extended)
        };
        match (self.id, &self.like) {
            (None, None) => true,
            (id, like) => id == found.directory_id() || like.as_ref().is_some_and(|like| access(like) == access(found)),
        }
    }
}

impl Change {
    /// Describes the change for users. The action is unspecified if they see no difference.
    pub fn to_wire(&self) -> om::RestoreChange {
        let is_open = |row: &KeyRow| row.is_open().then(|| OPEN.to_owned());
        let (action, length, cause) = match &self.kind {
            Kind::Move { .. } => (RestoreAction::Rename, 0, None),
            Kind::Put { source, before: None } => (RestoreAction::Create, source.row.object_length(), None),
            Kind::Put { source, before: Some(before) } => {
                (RestoreAction::Replace, source.row.object_length(), is_open(before))
            }
            Kind::Update { before, .. } => (RestoreAction::Update, 0, is_open(before)),
            Kind::Delete { before } => (RestoreAction::Delete, 0, is_open(before)),
            Kind::Hide { before: Some(before), .. } if !before.implicit => (RestoreAction::Update, 0, None),
            Kind::Hide { .. } => (RestoreAction::Unspecified, 0, None),
            Kind::Skip { action, cause } => (*action, 0, Some(cause.clone())),
        };
        let from = if let Kind::Move { from, .. } = &self.kind { from.clone() } else { Bytes::new() };
        om::RestoreChange {
            action: action.into(),
            path: self.path.clone(),
            from,
            length,
            cause: cause.unwrap_or_default(),
        }
    }
}

/// The cause for which a file is skipped while a writer has it.
pub(super) const OPEN: &str = "the file is open for writing";

/// Returns whether no client has changed an entry. Renames, conversions and the restore's own steps do not count.
pub(super) fn is_unchanged(current: &KeyRow, before: &KeyRow) -> bool {
    current.has_same_data(before) && normalized(current) == normalized(before)
}

impl Restore {
    /// Returns the source's row with the owner that it gets in the path `index`.
    pub(super) fn with_owner(&self, index: usize, source: KeyRow) -> KeyRow {
        let is_moved = self.row.paths.get(index).is_some_and(|path| !path.to.is_empty());
        match self.row.new_owner.as_ref().filter(|_| is_moved) {
            Some(owner) => KeyRow { owner: owner.clone(), ..source },
            None => source,
        }
    }

    /// Returns `current` with the metadata of `source`. Its lock and storage class belong to its data, and stay.
    pub(super) fn updated(&self, current: &KeyRow, source: &KeyRow) -> KeyRow {
        let own = current.meta.clone().unwrap_or_default();
        let mut row = current.with_metadata_of(source.clone());
        let mut meta = MetaRow { lock: own.lock, ..row.meta.take().unwrap_or_default() };
        meta.headers.retain(|header| header.name != STORAGE_CLASS_HEADER);
        meta.headers.extend(own.headers.into_iter().filter(|header| header.name == STORAGE_CLASS_HEADER));
        meta.headers.sort();
        row.meta = meta.unless_empty();
        row.owner.clone_from(&source.owner);
        row.implicit &= source.implicit;
        if !current.is_directory() && !self.is_versioned() && current.modified_ms != source.modified_ms {
            row.modified_ms = source.modified_ms;
            row.backdated_from_ms = current.age_start_ms();
        }
        row
    }

    /// Returns whether [`Self::updated`] changes anything.
    pub(super) fn needs_update(&self, current: &KeyRow, source: &KeyRow) -> bool {
        let updated = self.updated(current, source);
        let stored = |row: &KeyRow| (row.meta.clone().unwrap_or_default(), row.attributes.clone().unwrap_or_default());
        stored(&updated) != stored(current)
            || KeyRow { meta: current.meta.clone(), attributes: current.attributes.clone(), ..updated } != *current
    }

    /// Returns a new row that has `data` and all metadata of `source`, apart from its lock.
    pub(super) fn recreated(&self, source: KeyRow, data: KeyRow, now_ms: u64) -> KeyRow {
        let KeyRow { etag_md5, etag_parts, content_type, checksum, owner, acl, attributes, .. } = source;
        // Versions are ordered by time. Any other key keeps its time, but lifecycle rules count its age from now.
        let modified_ms = if self.is_versioned() { now_ms } else { source.modified_ms };
        KeyRow {
            modified_ms,
            backdated_from_ms: if modified_ms < now_ms { now_ms } else { 0 },
            meta: source.meta.and_then(|meta| MetaRow { lock: None, ..meta }.unless_empty()),
            etag_md5,
            etag_parts,
            content_type,
            checksum,
            owner,
            acl,
            attributes,
            ..data
        }
    }
}
