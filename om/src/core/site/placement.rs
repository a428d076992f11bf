//! Makes one path of a mirror equal to an entry of the round, once its ancestors are.
//!
//! The entry's path in the base snapshot gives its inode here, and the inode index its current place, so a rename moves
//! no data. Whatever is in the way is *displaced* to a staging directory, which resolves swaps. A round deletes nothing
//! before its end, so it can be undone by the same steps. Each command takes one step, chosen from the current rows.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::DirectoryId;
use ozone_proto::om::v1 as om;

use super::{Site, rounds, uploads};
use crate::core::blocks::copy::Storage;
use crate::core::buckets::replication;
use crate::core::command::{CommitKey, Intent};
use crate::core::directories::path::{self, Directory, Entry, EntryLocation, Path, child_row_name, innermost};
use crate::core::directories::times;
use crate::core::directories::tree::{self, Arrival};
use crate::core::keys::checksum;
use crate::core::keys::encryption::{self, Destination};
use crate::core::queries::walk::Walk;
use crate::core::snapshots::snapshot::SNAPSHOT_DIRECTORY;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::inode;
use crate::tables::key::{self, AttributesRow, Identity, KeyRow, MetaRow, Metadata, Origin};

/// The staging directory. Its name is reserved, so no source has it, and no client can read the files in it.
const STAGING: &[u8] = SNAPSHOT_DIRECTORY;

/// A validated `MirrorEntry`.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub(crate) path: Bytes,
    pub(crate) base_path: Bytes,
    /// The entry's length and metadata, or `None` if the path must be vacant.
    pub(crate) row: Option<KeyRow>,
    pub(crate) is_encrypted: bool,
}

/// The data of a file that the mirror lacks.
#[derive(Clone, Debug)]
pub enum Content {
    /// It has arrived in one request.
    Whole(Box<CommitKey>),
    /// It is in an upload.
    Parts,
}

/// The next step towards a [`Wanted`] entry.
pub(crate) enum Step {
    Done,
    NeedsData,
    Displace(Entry),
    Move(Entry, EntryLocation),
    Create(EntryLocation),
    Update(Entry),
}

impl Wanted {
    /// Returns `old` with the entry's metadata. Where and how the data is stored is up to each site.
    fn apply_to(&self, bucket: &BucketRow, old: &KeyRow) -> KeyRow {
        let mut new = self.row.clone().unwrap_or_default();
        new.content.checksum = checksum::of_mirrored(old, &new);
        let MetaRow { encryption, replication_chosen, .. } = old.metadata.meta.clone().unwrap_or_default();
        let AttributesRow { storage_policy, erasure_coding, replicas, .. } =
            old.metadata.attributes.clone().unwrap_or_default();
        let attributes =
            AttributesRow { storage_policy, erasure_coding, replicas, ..new.metadata.attributes.unwrap_or_default() };
        let mut row = old.clone().closed();
        row.identity.implicit = new.identity.implicit && old.is_subdirectory();
        row.content.adopt_digests(new.content);
        row.metadata = Metadata {
            modified_ms: new.metadata.modified_ms,
            backdated_from_ms: new.metadata.backdated_from_ms,
            content_type: new.metadata.content_type,
            meta: MetaRow { encryption, replication_chosen, ..new.metadata.meta.unwrap_or_default() }.unless_empty(),
            owner: if new.metadata.owner == bucket.owner { String::new() } else { new.metadata.owner },
            acl: new.metadata.acl,
            attributes: (attributes != AttributesRow::default()).then_some(attributes),
            deletion: new.metadata.deletion,
            // Only rows in `past` have these.
            entries_changed_ms: row.metadata.entries_changed_ms,
            child_count: row.metadata.child_count,
            properties: row.metadata.properties,
        };
        row
    }
}

/// Returns the current place of the entry that had `base_path` in the base snapshot, unless its data has changed.
fn find_original(
    view: &NamespaceView<'_>,
    site: &Site,
    base_path: &[u8],
    base: u64,
) -> Result<Option<Entry>, CoreError> {
    if base != 0
        && !base_path.is_empty()
        && let Some(original) = path::find(view, &site.bucket, base_path, Some(base))?
        && let Some((_, name)) = inode::get(view, original.row.inode())?
        && let Some(current) = path::path_of(view, &site.bucket, &name)?
    {
        let is_same = |entry: &Entry| entry.row.is_subdirectory() || entry.row.client_generation() <= base;
        return Ok(path::find(view, &site.bucket, &current, None)?.filter(is_same));
    }
    Ok(None)
}

pub(crate) fn plan(
    view: &NamespaceView<'_>,
    site: &Site,
    attempt: u64,
    wanted: &Wanted,
    has_data: bool,
) -> Result<Step, CoreError> {
    let incoming = rounds::incoming(site, attempt)?;
    let bucket = &site.bucket;
    if incoming.is_complete {
        return Ok(Step::Done);
    } else if wanted.path.is_empty() {
        let root = Entry { location: EntryLocation::default(), row: bucket.root() };
        let is_equal = wanted.apply_to(bucket, &root.row).metadata.attributes == root.row.metadata.attributes;
        return Ok(if is_equal { Step::Done } else { Step::Update(root) });
    }
    let Some(row) = &wanted.row else {
        let found = path::find(view, bucket, &wanted.path, None)?.filter(|_| !wanted.path.starts_with(STAGING));
        return Ok(found.map_or(Step::Done, Step::Displace));
    };
    let parts = Path::parse(&wanted.path)?;
    let ancestors = path::resolve_directories(view, bucket, &parts.ancestors, None)?;
    let base = rounds::find_snapshot(view, site.id, &incoming.round.base)?.map_or(0, |base| base.sequence);
    let is_like = |old: &KeyRow| old.is_directory() == parts.is_directory && old.object_length() == row.content.length;
    let original = find_original(view, site, &wanted.base_path, base)?.filter(|entry| is_like(&entry.row));
    let is_in_itself =
        original.iter().any(|it| ancestors.iter().any(|parent| parent.id.get() == it.row.identity.directory));
    if ancestors.len() < parts.ancestors.len() || is_in_itself {
        return Err(Error::invalid(format!("`{}` precedes its directory", wanted.path.escape_ascii())).into());
    }
    let is_wanted = |old: &KeyRow| match &original {
        Some(original) => original.row.inode() == old.inode(),
        // A directory of the base may be needed elsewhere, with its contents.
        None if parts.is_directory => old.identity.directory >> 16 > base,
        None => {
            is_like(old)
                && old.identity.generation > incoming.first_attempt
                && old.origin.mirrored == row.origin.mirrored
        }
    };
    let name = child_row_name(innermost(&ancestors), parts.last, parts.is_directory);
    Ok(match tree::find_file_or_directory(view, bucket, &wanted.path, None)? {
        Some(entry) if is_wanted(&entry.row) => {
            let (modified_ms, _) = times::time_and_child_count(view, site.id, &name, &entry.row, None)?;
            let mut current = entry.row.clone();
            current.metadata.modified_ms = modified_ms;
            if wanted.apply_to(bucket, &current) == current { Step::Done } else { Step::Update(entry) }
        }
        _ if original.is_none() && !parts.is_directory && !has_data => Step::NeedsData,
        Some(other) => Step::Displace(other),
        None => match original {
            Some(original) => Step::Move(original, EntryLocation { name, ancestors }),
            None => Step::Create(EntryLocation { name, ancestors }),
        },
    })
}

pub(super) fn step(
    tx: &mut Tx<'_>,
    site: &Site,
    attempt: u64,
    wanted: &Wanted,
    data: Option<Content>,
) -> Result<(), CoreError> {
    let id = site.id;
    let bucket = tx.bucket(&site.address)?;
    tx.enforces_quotas = false;
    match plan(tx.view, site, attempt, wanted, data.is_some())? {
        Step::Done | Step::NeedsData => Ok(()),
        Step::Displace(entry) => displace(tx, site, &entry, &wanted.path),
        Step::Move(entry, location) => tx.move_entry(id, &entry, location, Arrival::default()),
        Step::Create(location) => {
            tx.enforces_quotas = true;
            let row = match data.filter(|_| !location.name.ends_with(b"/")) {
                Some(data) => new_file(tx, &bucket, wanted, data)?,
                None => tx.new_directory(&bucket, (&location.ancestors, &location.name), None)?,
            };
            tx.create_entry(id, &location, &wanted.apply_to(&bucket, &row))
        }
        Step::Update(root) if wanted.path.is_empty() => tx.put_bucket(&BucketRow {
            root_attributes: wanted.apply_to(&bucket, &root.row).metadata.attributes,
            ..bucket
        }),
        Step::Update(Entry { location, row }) => {
            if let Some(directory) = row.directory_id() {
                tx.usage(id, directory)?.entries_changed_ms = 0;
            }
            tx.end_lease(id, row.identity.lease)?;
            let row = tx.supersede(id, &location.name, &row)?;
            tx.put_row(id, &location.name, &wanted.apply_to(&bucket, &row))
        }
    }
}

fn new_file(tx: &mut Tx<'_>, bucket: &BucketRow, wanted: &Wanted, content: Content) -> Result<KeyRow, CoreError> {
    let original = wanted.row.clone().unwrap_or_default();
    let row = match content {
        Content::Whole(commit) => whole_file(tx, bucket, *commit)?,
        Content::Parts => uploads::join(tx, bucket, &original)?,
    };
    if row.object_length() != original.content.length || wanted.is_encrypted && row.encryption().is_none() {
        let path = wanted.path.escape_ascii();
        return Err(Error::invalid(format!("the copy of `{path}` has another length, or no encryption")).into());
    }
    Ok(KeyRow { origin: Origin { mirrored: original.origin.mirrored, ..row.origin }, ..row })
}

fn whole_file(tx: &mut Tx<'_>, bucket: &BucketRow, commit: CommitKey) -> Result<KeyRow, CoreError> {
    let replication = replication::of_commit(tx, bucket, &commit)?;
    let Intent::Put(object, None) = commit.intent else {
        return Err(Error::invalid(format!("the copy of `{}` must be a whole file", commit.key)).into());
    };
    let meta = object.metadata.meta;
    if commit.length != 0 {
        encryption::check_default(tx.view, bucket, &commit.key, meta.as_ref(), Destination::NewKey)?;
    }
    let storage =
        Storage { bucket, replication, is_encrypted: meta.as_ref().is_some_and(|meta| meta.encryption.is_some()) };
    let content =
        tx.store_data(storage, commit.holder, commit.data, commit.length, tx.stamp.sequence, commit.members)?;
    Ok(KeyRow {
        identity: Identity { generation: tx.stamp.sequence, ..Identity::default() },
        content,
        metadata: Metadata { meta, ..Metadata::default() },
        ..KeyRow::default()
    })
}

/// Moves an entry to the staging directory, or first creates that.
fn displace(tx: &mut Tx<'_>, site: &Site, entry: &Entry, path: &[u8]) -> Result<(), CoreError> {
    let directory = DirectoryId(entry.row.identity.directory);
    if entry.row.is_subdirectory() && tx.read_usage(site.id, directory)?.snapshots != 0 {
        return site.refuse(format_args!("cannot replace `{}` before its snapshots are deleted", path.escape_ascii()));
    }
    let name = child_row_name(DirectoryId::ROOT, STAGING, false);
    let Some(row) = key::get(tx.view, site.id, &name)? else {
        // The stored mode 1 is 000.
        let attributes = Some(AttributesRow { mode: 1, ..AttributesRow::default() });
        let mut row = tx.new_directory(&site.bucket, (&[], b""), None)?;
        row.metadata.attributes = attributes;
        row.metadata.acl = Vec::new();
        return tx.create_entry(site.id, &EntryLocation { name, ancestors: Vec::new() }, &row);
    };
    let staging = Arc::new(Directory { id: DirectoryId(row.identity.directory), name, row });
    let name = child_row_name(staging.id, entry.row.inode().to_string().as_bytes(), entry.row.is_subdirectory());
    tx.move_entry(site.id, entry, EntryLocation { name, ancestors: vec![staging] }, Arrival::default())
}

pub(super) fn delete_displaced(tx: &mut Tx<'_>, site: &Site) -> Result<(), CoreError> {
    let Some(staging) = path::find(tx.view, &site.bucket, STAGING, None)? else { return Ok(()) };
    let directory = DirectoryId(staging.row.identity.directory);
    let contents = *tx.usage(site.id, directory)?;
    if !contents.is_empty() {
        tx.update_usage(site.id, &[], |usage| usage.subtract(&contents))?;
        tx.free_directory(site.id, directory);
    }
    tx.remove_entry(site.id, &staging)
}

/// Returns the first paths that the mirror has in the range of a full round's page, and that the page lacks.
pub(crate) fn surplus(view: &NamespaceView<'_>, site: &Site, page: &om::MirrorPage) -> Result<Vec<Wanted>, CoreError> {
    let mut walk = Walk::from(view, &site.bucket, Bound::Excluded(&page.cursor), None)?;
    let mut found = Vec::new();
    while found.len() < view.limits.mirror_surplus_paths
        && let Some((path, row)) = walk.next()?
        && (page.next.is_empty() || path <= page.next)
    {
        if page.entries.binary_search_by(|entry| entry.path.cmp(&path)).is_err() {
            if row.is_subdirectory() {
                walk.skip_directory();
            }
            found.extend((!path.starts_with(STAGING)).then(|| Wanted { path, ..Wanted::default() }));
        }
    }
    Ok(found)
}
