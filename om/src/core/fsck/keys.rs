//! Lists the keys, versions and uploads that have certain blocks.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read, Result};
use ozone_proto::om::v1::{AffectedKey, AffectedKeyList, BlockState, BucketAddress};
use prost::Message;

use super::{Ancestry, rows};
use crate::core::queries::list::scan_from;
use crate::core::snapshots::snapshot::SNAPSHOT_DIRECTORY;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout, Versioning};
use crate::tables::key::{self, Content, KeyRow, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::snapshot::{self, Scope};
use crate::tables::version::{self, VersionId, VersionRow};
use crate::tables::{decode, split_u64, upload};

/// LIMIT: bytes of the keys in one page, apart from its last key.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// LIMIT: snapshots that are named for one key.
const SNAPSHOTS_MAX: usize = 10;
/// LIMIT: snapshots that are searched for one key. Snapshots of other directories do not show it.
const SNAPSHOTS_SEARCHED_MAX: usize = 1000;

/// The tables to scan. A cursor is the index of a table, followed by the key of the last row read.
#[derive(Clone, Copy)]
enum Source {
    Keys,
    Versions,
    Past,
    Uploads,
}

const SOURCES: [(Source, ozone_kvstore::Table); 4] = [
    (Source::Keys, key::TABLE),
    (Source::Versions, version::TABLE),
    (Source::Past, past::TABLE),
    (Source::Uploads, upload::TABLE),
];

/// Returns the page after `cursor` of the keys that have a block for which `state` returns a state, in `bucket`
/// or in all.
pub(crate) fn page(
    view: &NamespaceView<'_>,
    bucket: Option<BucketId>,
    cursor: &[u8],
    state: &dyn Fn(BlockId) -> Option<BlockState>,
) -> std::result::Result<AffectedKeyList, CoreError> {
    let (first, after) = cursor.split_first().map_or((0, &[][..]), |(index, after)| (usize::from(*index), after));
    if first >= SOURCES.len() {
        return Err(Error::invalid("invalid cursor: pass the cursor of the previous page").into());
    }
    let mut scan = Scan { view, state, rows_read: 0 };
    let mut keys = Vec::new();
    let mut bytes = 0;
    let prefix = bucket.map(|id| id.get().to_be_bytes().to_vec()).unwrap_or_default();
    for (index, (source, table)) in SOURCES.into_iter().enumerate().skip(first) {
        let start = if index == first { Bound::Excluded(after) } else { Bound::Unbounded };
        for entry in scan_from(view, table, &prefix, start)? {
            let (row_key, value) = entry?;
            scan.rows_read += 1;
            if let Some(key) = scan.affected(source, &row_key, value)? {
                bytes += key.encoded_len();
                keys.push(key);
            }
            if scan.rows_read >= view.limits.fsck_page_rows || bytes >= PAGE_BYTES_MAX {
                let cursor = [&[index as u8][..], &row_key[..]].concat().into();
                return Ok(AffectedKeyList { keys, cursor, rows_searched: scan.rows_read as u64 });
            }
        }
    }
    Ok(AffectedKeyList { keys, cursor: Bytes::new(), rows_searched: scan.rows_read as u64 })
}

struct Scan<'a> {
    view: &'a dyn Read,
    state: &'a dyn Fn(BlockId) -> Option<BlockState>,
    rows_read: usize,
}

impl Scan<'_> {
    fn affected(&mut self, source: Source, row_key: &[u8], value: Bytes) -> Result<Option<AffectedKey>> {
        let id = BucketId(split_u64(key::TABLE, row_key)?.0);
        // `removed` is the sequence number before which snapshots show the row. They show no row of `version`.
        let (mut row, removed) = match source {
            Source::Keys => (decode::<KeyRow>(key::TABLE, value)?, u64::MAX),
            Source::Versions => (decode::<VersionRow>(version::TABLE, value)?.into_row(), 0),
            Source::Past => {
                let past: PastRow = decode(past::TABLE, value)?;
                (past.row.unwrap_or_default(), past.removed)
            }
            Source::Uploads => (
                KeyRow {
                    content: Content { upload: upload::split(row_key)?.2.0.to_vec().into(), ..Content::default() },
                    ..KeyRow::default()
                },
                0,
            ),
        };
        let Some(state) = self.worst_state(id, &mut row)? else { return Ok(None) };
        let Some(bucket_key) = self.view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(None) };
        let Some(bucket) = bucket::by_id(self.view, id)? else { return Ok(None) };
        let (volume, bucket_name) = bucket::split(&bucket_key)?;
        let mut affected = AffectedKey {
            bucket: Some(BucketAddress { volume: volume.to_owned(), bucket: bucket_name.to_owned() }),
            state: state.into(),
            length: row.object_length(),
            ..AffectedKey::default()
        };
        let name = match source {
            Source::Keys => Bytes::copy_from_slice(key::split(row_key)?.1),
            Source::Versions | Source::Past => past::split(row_key)?.0,
            Source::Uploads => {
                let (_, key, upload) = upload::split(row_key)?;
                return Ok(Some(AffectedKey { key, upload: upload.to_string(), ..affected }));
            }
        };
        if bucket.versioning() != Versioning::Off {
            affected.version = VersionId::of(&row).to_string();
        }
        let (directory, leaf) = match bucket.layout() {
            Layout::ObjectStore => (DirectoryId::ROOT, &name[..]),
            Layout::FileSystemOptimized => split_u64(key::TABLE, &name).map(|(id, leaf)| (DirectoryId(id), leaf))?,
        };
        if !matches!(source, Source::Past)
            && let Some(ancestry) = Ancestry::current(self.view, id, directory)?
        {
            affected.key = [&ancestry.path()[..], leaf].concat().into();
            affected.current = matches!(source, Source::Keys);
        }
        self.add_snapshots(&mut affected, &bucket, (directory, leaf), row.since()..removed)?;
        // A row without a path is only waiting to be freed.
        Ok(Some(affected).filter(|affected| !affected.key.is_empty()))
    }

    /// Returns the worst state of the row's blocks. Sets the length of an upload in progress.
    fn worst_state(&mut self, bucket: BucketId, row: &mut KeyRow) -> Result<Option<BlockState>> {
        let state = self.state;
        let worst_of = |slices: &[Slice]| slices.iter().filter_map(|slice| state(BlockId::new(slice.block)?)).max();
        let mut worst = worst_of(&row.content.slices);
        if !row.content.upload.is_empty() {
            let is_unfinished = row.identity.generation == 0;
            let parts_length = if is_unfinished { u64::MAX } else { row.parts_length()? };
            let mut length = 0;
            for entry in rows::<PartRow>(self.view, part::TABLE, &key::key(bucket, &row.content.upload))? {
                let (_, part) = entry?;
                self.rows_read += 1;
                length += part.length;
                // Further parts belong to a newer row of the key.
                if length > parts_length {
                    break;
                }
                worst = worst.max(worst_of(&part.slices));
            }
            if is_unfinished {
                row.content.length = length;
            }
        }
        Ok(worst)
    }

    /// Adds the paths of an entry in the snapshots that were created during its `lifetime`. An entry that has no
    /// current path gets the path that it had in the first one that shows it.
    fn add_snapshots(
        &mut self,
        affected: &mut AffectedKey,
        bucket: &BucketRow,
        (directory, leaf): (DirectoryId, &[u8]),
        lifetime: std::ops::Range<u64>,
    ) -> Result<()> {
        if bucket.last_snapshot == 0 || lifetime.is_empty() {
            return Ok(());
        }
        let view = self.view;
        let id = BucketId(bucket.id);
        let (from, to) = (snapshot::name_key(id, lifetime.start), snapshot::name_key(id, lifetime.end));
        let names = view.scan(snapshot::NAMES, Bound::Included(&from), Bound::Excluded(&to), Direction::Forward)?;
        for entry in names.take(SNAPSHOTS_SEARCHED_MAX) {
            let (name_key, name) = entry?;
            // Each step reads a few rows for each ancestor.
            self.rows_read += 16;
            let sequence = split_u64(snapshot::NAMES, split_u64(snapshot::NAMES, &name_key)?.1)?.0;
            let Some(ancestry) = Ancestry::at(view, id, directory, sequence)? else { continue };
            for (depth, root) in ancestry.ids().enumerate() {
                let found = Scope { bucket: id, directory: root }.get(view, &String::from_utf8_lossy(&name))?;
                let path = || [&ancestry.path()[..], leaf].concat();
                if found.is_some_and(|snapshot| snapshot.sequence == sequence && snapshot.shows(&path())) {
                    if affected.key.is_empty() {
                        affected.key = path().into();
                    }
                    let root = Ancestry::current(view, id, root)?.as_ref().map(Ancestry::path).unwrap_or_default();
                    let within = ancestry.relative_path(depth);
                    let parts: [&[u8]; 6] = [&root, SNAPSHOT_DIRECTORY, &name, b"/", &within, leaf];
                    affected.snapshots.push(parts.concat().into());
                }
            }
            if affected.snapshots.len() >= SNAPSHOTS_MAX {
                break;
            }
        }
        Ok(())
    }
}
