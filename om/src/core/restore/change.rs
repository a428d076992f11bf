//! One change of a restore, and the rows that it writes.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::DirectoryId;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::{self as om, RestoreAction};

use super::Restore;
use super::modes::posix_acl_within;
use super::other_bucket::is_as_private;
use super::sides::Side;
use crate::core::snapshots::diff::normalized;
use crate::tables::acl::AclRow;
use crate::tables::key::{AttributesRow, Content, Identity, KeyRow, LockRow, MetaRow, Metadata, Pair};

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
    /// Gives a directory the modification time of its source, once its entries are restored.
    Time {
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
#[derive(Clone, Debug, Default)]
pub(super) struct Parent {
    /// The directory before the restore. It is accepted, and so is any with at most the permissions of `like`.
    pub id: Option<DirectoryId>,
    pub like: Option<KeyRow>,
    /// The number of directories that are created above the path if they are still missing.
    pub missing: usize,
    /// Their rows in the source, outermost first. Without these, they get the defaults.
    pub missing_rows: Vec<KeyRow>,
    /// If the path is the restored one itself and will be vacant, the number of directories that the source has above
    /// it. Those stay. The others go with the path if they are implicit and empty.
    pub lasting: Option<usize>,
    /// The ID of a restore from another bucket. Its new directories do not get the permissions of `like`, so it
    /// recognizes them by this [mark](Restore::directory_mark).
    pub created_by: Option<u64>,
    /// Whether the path's source is in another bucket, below a closed directory. Its copy is then
    /// [private](super::other_bucket), and so are the missing directories above it.
    pub is_closed: bool,
}

impl Parent {
    pub fn accepts(&self, found: &KeyRow) -> bool {
        let access = |row: &KeyRow| {
            let attributes = row.metadata.attributes.clone().unwrap_or_default();
            let attributes = posix_acl_within(attributes, &[found.metadata.attributes.as_ref()], |_| false);
            (row.metadata.owner.clone(), attributes.mode, attributes.group, attributes.extended)
        };
        let is_like = |like: &KeyRow| match self.created_by {
            Some(restore) => found.content.restored_from == restore && is_as_private(found, like),
            None => {
                access(like) == access(found)
                    && acl_within(&found.metadata.acl, &like.metadata.acl) == found.metadata.acl
            }
        };
        match (self.id, &self.like) {
            (None, None) => true,
            (id, like) => id == found.directory_id() || like.as_ref().is_some_and(is_like),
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
            Kind::Hide { before: Some(before), .. } if !before.identity.implicit => (RestoreAction::Update, 0, None),
            Kind::Hide { .. } | Kind::Time { .. } => (RestoreAction::Unspecified, 0, None),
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

/// The row that receives the attributes of a source.
#[derive(Clone, Copy)]
pub(super) enum Base<'a> {
    /// The path's row, which has the source's data already, and the sequence number of the command that changes it.
    Kept { row: &'a KeyRow, sequence: u64 },
    /// A new row that has only the source's data, its IDs and the bucket's default retention.
    New { row: &'a KeyRow, now_ms: u64 },
}

pub(super) fn lock_of(row: &KeyRow) -> Option<LockRow> {
    row.metadata.meta.as_ref()?.lock
}

pub(super) fn with_meta(row: KeyRow, change: impl FnOnce(MetaRow) -> MetaRow) -> KeyRow {
    KeyRow {
        metadata: Metadata { meta: change(row.metadata.meta.unwrap_or_default()).unless_empty(), ..row.metadata },
        ..row
    }
}

pub(super) fn without_lock(row: KeyRow) -> KeyRow {
    with_meta(row, |meta| MetaRow { lock: None, ..meta })
}

/// Returns the native ACL `acl` without the permissions that `limit` does not give.
pub(super) fn acl_within(acl: &[AclRow], limit: &[AclRow]) -> Vec<AclRow> {
    let limited = |entry: &AclRow| {
        let same =
            limit.iter().filter(|it| (it.kind, &it.name, it.default) == (entry.kind, &entry.name, entry.default));
        AclRow { rights: entry.rights & same.fold(0, |rights, it| rights | it.rights), ..entry.clone() }
    };
    acl.iter().map(limited).filter(|entry| entry.rights != 0).collect()
}

/// Returns `own` with the parts of the lock `source` that protect more. A restore never weakens a lock.
pub(super) fn stronger_lock(own: Option<LockRow>, source: Option<LockRow>) -> Option<LockRow> {
    let (old, source) = (own.unwrap_or_default(), source.unwrap_or_default());
    let LockRow { mode, until_ms, legal_hold: _ } =
        if source.mode >= old.mode && source.until_ms > old.until_ms { source } else { old };
    let new = LockRow { mode, until_ms, legal_hold: source.legal_hold.filter(|held| *held).or(old.legal_hold) };
    if new == old { own } else { Some(new) }
}

/// Returns the `target_replication` with which `own` gets the replication of `source` in the background.
///
/// This undoes only requests for the file itself. Conversions and lifecycle transitions follow from the settings of the
/// bucket, which a restore leaves as they are.
fn target_replication(own: &KeyRow, source: &KeyRow) -> u32 {
    let is_chosen = |row: &KeyRow| {
        row.target().is_some() || row.metadata.meta.as_ref().is_some_and(|it| it.replication_chosen != 0)
    };
    let [own_class, source_class] =
        [own, source].map(|row| row.metadata.meta.as_ref().and_then(MetaRow::storage_class));
    let wanted = source.target().unwrap_or_else(|| source.replication());
    match own_class == source_class && (is_chosen(own) || is_chosen(source)) {
        true if wanted == own.replication() => 0,
        true => wanted.number(),
        false => own.content.target_replication,
    }
}

impl Restore {
    /// Returns the source's row as it applies in the path `index`. A copy at another path may get another owner, and
    /// has no lock, no quotas and no permission to have snapshots.
    pub(super) fn with_owner(&self, index: usize, source: KeyRow) -> KeyRow {
        if self.row.paths.get(index).is_none_or(|path| path.to.is_empty()) {
            return source;
        }
        let owner = self.row.new_owner.clone().unwrap_or_else(|| source.metadata.owner.clone());
        let mut row = without_lock(source);
        row.metadata.owner = owner;
        row.metadata.properties = None;
        row
    }

    /// Returns the `restored_from` of the directory that the restore creates from `source`.
    pub(super) fn directory_mark(&self, source: &KeyRow) -> u64 {
        self.before.filter(|_| self.other.is_some()).unwrap_or_else(|| source.etag_generation())
    }

    /// Returns the row that a path has after it is restored from `source`.
    ///
    /// This names every field of the groups that it changes, and must not use `..`, so that a new field does not
    /// compile without a decision. One that comes from the source, and can change within a version, also belongs in
    /// `periods::described`.
    pub(super) fn restored(&self, base: Base<'_>, source: &KeyRow) -> KeyRow {
        // `stored` is the row that describes how the data is stored.
        let (own, stored) = match base {
            Base::Kept { row, .. } => (row, row),
            Base::New { row, .. } => (row, source),
        };
        // Versions are ordered by time. Any other key gets its old time, which lifecycle rules do not count from.
        let (modified_ms, backdated_from_ms) = match base {
            Base::New { now_ms, .. } if self.is_versioned() => (now_ms, 0),
            Base::New { now_ms, .. } => {
                (source.metadata.modified_ms, if source.metadata.modified_ms < now_ms { now_ms } else { 0 })
            }
            _ if own.is_directory()
                || self.is_versioned()
                || own.metadata.modified_ms == source.metadata.modified_ms =>
            {
                (own.metadata.modified_ms, own.metadata.backdated_from_ms)
            }
            Base::Kept { .. } => (source.metadata.modified_ms, own.age_start_ms()),
        };
        let target_replication = target_replication(own, source);
        // Of two rows with the same data, one may store the CRC32C that the other derives. See `keys::checksum`.
        let has_both = own.content.checksum.is_some() && source.content.checksum.is_some();
        let checksum = if has_both || own.is_directory() { source } else { stored }.content.checksum.clone();

        let (from, data) =
            (source.metadata.meta.clone().unwrap_or_default(), stored.metadata.meta.clone().unwrap_or_default());
        let is_class = |header: &Pair| header.name == STORAGE_CLASS_HEADER;
        let mut headers = Vec::from_iter(from.headers.into_iter().filter(|header| !is_class(header)));
        headers.extend(data.headers.into_iter().filter(is_class));
        headers.sort();
        let meta = MetaRow {
            // From the source.
            headers,
            user: from.user,
            tags: from.tags,
            s3_acl: from.s3_acl,
            owned_by_bucket_owner: from.owned_by_bucket_owner,
            lock: stronger_lock(lock_of(own), from.lock),
            // These stay with the data, like the header of the storage class.
            encryption: data.encryption,
            replication_chosen: match base {
                Base::Kept { sequence, .. } if ![0, own.content.target_replication].contains(&target_replication) => {
                    sequence
                }
                _ => data.replication_chosen,
            },
        };

        let from = source.metadata.attributes.clone().unwrap_or_default();
        let attributes = AttributesRow {
            // From the source.
            mode: from.mode,
            group: from.group,
            accessed_ms: from.accessed_ms,
            extended: from.extended,
            block_size: from.block_size,
            crc_format: from.crc_format,
            storage_policy: from.storage_policy,
            erasure_coding: from.erasure_coding,
            replicas: from.replicas,
            has_chosen_default_mode: from.has_chosen_default_mode,
        };

        KeyRow {
            identity: Identity {
                // A directory becomes implicit only after its entries are restored, by `Kind::Hide`.
                implicit: own.identity.implicit && source.identity.implicit,
                // These identify the row or record its own history. They are new in a new row.
                generation: own.identity.generation,
                directory: own.identity.directory,
                since: own.identity.since,
                versioned: own.identity.versioned,
                null_version: own.identity.null_version,
                lease: own.identity.lease,
                renamed_by: own.identity.renamed_by,
                last_lease: own.identity.last_lease,
                skip_to: own.identity.skip_to.clone(),
                expiry_day: own.identity.expiry_day,
                assigned_id: own.identity.assigned_id,
                inode: own.identity.inode,
                current_from_ms: own.identity.current_from_ms,
                current_until_ms: own.identity.current_until_ms,
            },
            content: Content {
                // From the source.
                etag_md5: source.content.etag_md5.clone(),
                // Readers take the number of stored parts from the ETag.
                etag_parts: if own.content.upload.is_empty() {
                    source.content.etag_parts
                } else {
                    stored.content.etag_parts
                },
                checksum,
                target_replication,
                // These stay with the data.
                length: own.content.length,
                slices: own.content.slices.clone(),
                upload: own.content.upload.clone(),
                spilled_slices: own.content.spilled_slices,
                inline_replicas: own.content.inline_replicas,
                inline_crc32c: own.content.inline_crc32c,
                replication: own.content.replication,
                has_fallback: own.content.has_fallback,
                restored_from: own.content.restored_from,
                replaced_by_user: own.content.replaced_by_user,
                has_unverified_data: own.content.has_unverified_data,
                // These record the row's own history.
                appended: own.content.appended,
                snapshot_slice_bound: own.content.snapshot_slice_bound,
                last_concat: own.content.last_concat,
                rewritten: own.content.rewritten,
            },
            metadata: Metadata {
                content_type: source.metadata.content_type,
                owner: source.metadata.owner.clone(),
                acl: source.metadata.acl.clone(),
                meta: meta.unless_empty(),
                attributes: (attributes != AttributesRow::default()).then_some(attributes),
                modified_ms,
                backdated_from_ms,
                // From the source too, but stored outside a current row. See `super::directory`.
                entries_changed_ms: own.metadata.entries_changed_ms,
                child_count: own.metadata.child_count,
                properties: own.metadata.properties.clone(),
                deletion: own.metadata.deletion.clone(),
            },
            // A restored row is no copy from another store, and a kept row stays one.
            origin: own.origin.clone(),
        }
    }

    /// Returns whether a restore from `source` changes the row `current`, which has the same data.
    pub(super) fn changes_row(&self, current: &KeyRow, source: &KeyRow) -> bool {
        let restored = self.restored(Base::Kept { row: current, sequence: 0 }, source);
        let stored = |row: &KeyRow| {
            (row.metadata.meta.clone().unwrap_or_default(), row.metadata.attributes.clone().unwrap_or_default())
        };
        stored(&restored) != stored(current)
            || KeyRow {
                metadata: Metadata {
                    meta: current.metadata.meta.clone(),
                    attributes: current.metadata.attributes.clone(),
                    ..restored.metadata
                },
                ..restored
            } != *current
    }

    /// Like [`Self::changes_row`], but also compares the properties of a directory if both sides have recorded them.
    pub(super) fn needs_update(&self, current: &KeyRow, source: &KeyRow) -> bool {
        let properties = current.metadata.properties.as_ref().zip(source.metadata.properties.as_ref());
        properties.is_some_and(|(current, source)| current != source) || self.changes_row(current, source)
    }
}
