//! Reads the entries of a round from its snapshot.
//!
//! A page describes the final state of paths, and not the operations that led there. Pages therefore need no global
//! order, and a diff of any size takes the memory of one page.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::acl::Entry;
use ozone_common::id::DirectoryId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;
use prost::Message;

use super::Site;
use super::rounds::find_snapshot;
use crate::core::directories::path::find;
use crate::core::directories::times;
use crate::core::keys::checksum;
use crate::core::queries::walk::Walk;
use crate::core::snapshots::history::{directory_path, journal, row_at};
use crate::core::snapshots::moves::{Interval, Moves};
use crate::core::{CoreError, NamespaceView};
use crate::tables::deletion::DeletionRow;
use crate::tables::key::{self, KeyRow, Metadata};
use crate::tables::snapshot::{self, ChangeRow};
use crate::tables::{decode, past, split_u64};

/// LIMIT: bytes at which a page ends.
const BYTES_MAX: usize = 512 << 10;
/// LIMIT: entries of the journal that a page examines for each entry that fits in it.
const EXAMINED_PER_ENTRY: usize = 16;

/// Returns the page of a round that follows `cursor`. To undo the commands up to `undone`, a mirror reads the names
/// that they changed from a round whose snapshot is its own base.
pub(crate) fn read(
    view: &NamespaceView<'_>,
    site: &Site,
    round: &om::MirrorRound,
    undone: Option<u64>,
    cursor: Bytes,
) -> Result<om::MirrorPage, CoreError> {
    let missing = || Error::new(ErrorCode::SnapshotNotFound, "the round has ended, and its snapshots are deleted");
    let snapshot = find_snapshot(view, site.id, &round.snapshot)?.ok_or_else(missing)?;
    let base = find_snapshot(view, site.id, &round.base)?.filter(|base| base.sequence <= snapshot.sequence);
    let from = base.map(|base| base.sequence).or(round.is_full.then_some(0)).ok_or_else(missing)?;
    let interval = Interval { bucket: site.id, from, to: snapshot.sequence };
    let mut page = Page { view, site, interval, entries: BTreeMap::new(), names: BTreeSet::new(), bytes: 0 };
    if cursor.is_empty() {
        let attributes = KeyRow {
            metadata: Metadata { attributes: snapshot.root_attributes, ..Metadata::default() },
            ..KeyRow::default()
        }
        .attributes(true);
        page.push(om::MirrorEntry { attributes, ..Default::default() });
    }
    let next = match round.is_full {
        true => page.add_tree(&cursor)?,
        false => page.add_changes(&cursor, undone.unwrap_or(interval.to))?,
    };
    Ok(om::MirrorPage { entries: page.entries.into_values().collect(), cursor, next })
}

struct Page<'a> {
    view: &'a NamespaceView<'a>,
    site: &'a Site,
    /// From the base snapshot, or from 0 without one, to the round's snapshot.
    interval: Interval,
    entries: BTreeMap<Bytes, om::MirrorEntry>,
    /// The names in the table `key` that were examined.
    names: BTreeSet<Bytes>,
    bytes: usize,
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.entries.len() >= self.view.limits.mirror_page_entries || self.bytes >= BYTES_MAX
    }

    fn push(&mut self, entry: om::MirrorEntry) {
        self.bytes += entry.encoded_len();
        self.entries.insert(entry.path.clone(), entry);
    }

    /// Adds the paths after `cursor`, and returns the next cursor.
    fn add_tree(&mut self, cursor: &[u8]) -> Result<Bytes, CoreError> {
        let bucket = &self.site.bucket;
        let as_of = Some(self.interval.to);
        let mut walk = Walk::from(self.view, bucket, Bound::Excluded(cursor), as_of)?;
        while let Some((path, _)) = walk.next()? {
            let found = find(self.view, bucket, &path, as_of)?;
            let entry = found.ok_or_else(|| Error::internal("a snapshot lists a path that it does not have"))?;
            self.add(path.clone(), &entry.location.name, &entry.row)?;
            if self.is_full() {
                return Ok(path);
            }
        }
        Ok(Bytes::new())
    }

    /// Adds the names that the commands up to `last` have changed, and returns the next cursor.
    fn add_changes(&mut self, cursor: &[u8], last: u64) -> Result<Bytes, CoreError> {
        let journal = journal(self.view, self.site.id, Bound::Excluded(cursor), self.interval.from, last)?;
        for (examined, entry) in journal.enumerate() {
            let (position, value) = entry?;
            self.add_with_ancestors(decode::<ChangeRow>(snapshot::CHANGES, value)?.name)?;
            if self.is_full() || examined == EXAMINED_PER_ENTRY * self.view.limits.mirror_page_entries {
                return Ok(position);
            }
        }
        Ok(Bytes::new())
    }

    /// A name in a directory that the snapshot lacks adds nothing, because that directory's own name covers it.
    fn add_with_ancestors(&mut self, name: Bytes) -> Result<(), CoreError> {
        let Interval { bucket, to, .. } = self.interval;
        let mut next = Some(name);
        while let Some(name) = next.filter(|name| self.names.insert(name.clone()))
            && let Some(path) = self.path_at(&name, to)?
        {
            match row_at(self.view, bucket, &name, Some(to))? {
                Some(row) => self.add(path, &name, &row)?,
                None => self.push(om::MirrorEntry { path, is_absent: true, ..Default::default() }),
            }
            next = past::directory_at(self.view, bucket, DirectoryId(split_u64(key::TABLE, &name)?.0), to)?;
        }
        Ok(())
    }

    fn path_at(&self, name: &[u8], sequence: u64) -> Result<Option<Bytes>, CoreError> {
        let (parent, part) = split_u64(key::TABLE, name)?;
        let parent = directory_path(self.view, self.site.id, DirectoryId(parent), sequence)?;
        Ok(parent.map(|parent| [&parent[..], part].concat().into()))
    }

    fn base_path(&self, name: &[u8], row: &KeyRow) -> Result<Option<Bytes>, CoreError> {
        let Interval { bucket, from, .. } = self.interval;
        if let Some(directory) = row.directory_id() {
            return Ok(directory_path(self.view, bucket, directory, from)?.map(Bytes::from));
        } else if row.client_generation() > from {
            return Ok(None);
        }
        let moved = Moves::new(self.view, self.interval, true).name_at(row.inode(), from)?;
        self.path_at(moved.as_deref().unwrap_or(name), from)
    }

    fn add(&mut self, path: Bytes, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        let encryption =
            |it: &key::EncryptionRow| om::Encryption { kind: it.kind, key: it.key.clone(), ..Default::default() };
        let entry = om::MirrorEntry {
            path,
            is_absent: false,
            base_path: self.base_path(name, row)?.unwrap_or_default(),
            // The time tells generations apart that a restored or another cluster has issued again.
            content: row.client_generation() ^ row.metadata.modified_ms.reverse_bits(),
            length: row.object_length(),
            modified_ms: times::time_and_child_count(self.view, self.site.id, name, row, Some(self.interval.to))?.0,
            owner: if row.metadata.owner.is_empty() {
                self.site.bucket.owner.clone()
            } else {
                row.metadata.owner.clone()
            },
            meta: Some(om::ObjectMeta {
                encryption: row.encryption().map(encryption),
                checksum: checksum::of_row(row),
                ..row.object_meta(true)
            }),
            attributes: row.attributes(true),
            acl: row.metadata.acl.iter().map(|entry| Entry::from(entry).to_string()).collect(),
            is_implicit: row.identity.implicit,
            backdated_from_ms: row.metadata.backdated_from_ms,
            deletion: row.metadata.deletion.clone().map(|row| {
                let DeletionRow { path, mark, parent_mark, region } = *row;
                om::Deletion { path, mark, parent_mark, region }
            }),
        };
        self.push(entry);
        Ok(())
    }
}
