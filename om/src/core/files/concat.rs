//! Concatenates files: the target shares the blocks of the sources, which the same command deletes. For the target,
//! this is an append.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_encryption::SSE_C;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::blocks::claim::BLOCKS_PER_COMMIT_MAX;
use crate::core::blocks::copy::{OwnedSlices, Storage};
use crate::core::command::Address;
use crate::core::directories::path::{Entry, find};
use crate::core::keys::key::AppendedBlocks;
use crate::core::keys::{checksum, encryption};
use crate::core::queries::contents::all_slices;
use crate::core::transaction::{EmptyDirectoryPolicy, Tx};
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::migrate;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::SegmentRow;
use crate::tables::key::{Identity, KeyRow};

/// Arguments of [`Command::ConcatFiles`](crate::core::command::Command::ConcatFiles).
#[derive(Clone, Debug)]
pub struct ConcatFiles {
    /// The bucket that contains all files.
    pub address: Address,
    /// The file that grows.
    pub target: KeyName,
    /// The files to append in order, with the generations that they must have.
    pub sources: Vec<(KeyName, u64)>,
    /// The ID under which a copy of the same sources would have been appended, or 0.
    pub id: u64,
    /// If the target is encrypted, the keys with which it can read the sources.
    pub keys: Option<ConcatKeys>,
}

/// The segments of a concat's sources in order, with their keys wrapped for the target.
#[derive(Clone, Debug)]
pub struct ConcatKeys {
    /// The target's wrapped data key.
    pub target: Bytes,
    /// The segments.
    pub segments: Vec<SegmentRow>,
}

/// The encryption of a concat's target, and of each source that has data, with its segments.
pub(crate) struct EncryptedFiles {
    pub target: om::Encryption,
    pub sources: Vec<(om::Encryption, Vec<SegmentRow>)>,
}

/// Returns what [`ConcatKeys`] are made from, if the files can be joined and are encrypted.
pub(crate) fn encrypted_files(
    view: &NamespaceView<'_>,
    concat: &ConcatFiles,
) -> Result<Option<EncryptedFiles>, CoreError> {
    let bucket = find_bucket(view, &concat.address)?;
    let Some((target, sources)) = find_movable(view, &bucket, concat)? else { return Ok(None) };
    let Some(target) = target.row.encryption() else { return Ok(None) };
    let mut files = EncryptedFiles { target: target.clone().into(), sources: Vec::new() };
    for Entry { row, .. } in sources.iter().filter(|source| source.row.content.length != 0) {
        if let Some(own) = row.encryption() {
            files.sources.push((own.clone().into(), encryption::segments(view, BucketId(bucket.id), row, own)?));
        }
    }
    Ok(Some(files))
}

/// Joins the files, or changes nothing and reports that the caller must append their data.
pub(crate) fn run(tx: &mut Tx<'_>, concat: &ConcatFiles) -> Result<Op, CoreError> {
    let bucket = tx.bucket(&concat.address)?;
    let refusal = Op::ConcatResult(om::ConcatResult::default());
    let Some((target, sources)) = find_movable(tx.view, &bucket, concat)? else { return Ok(refusal) };
    let id = BucketId(bucket.id);
    let shares = migrate::shares_copies(tx.stamp.layout);
    if !shares && !migrate::concat::can_move(tx, id, &sources)? {
        return Ok(refusal);
    }
    // The sources have the generations for which the keys were made, and so the same ciphertext.
    let segments = match (target.row.encryption(), &concat.keys) {
        (None, _) => Vec::new(),
        (Some(own), Some(keys)) if keys.target == own.wrapped => {
            [encryption::segments(tx.view, id, &target.row, own)?, keys.segments.clone()].concat()
        }
        (Some(_), _) => return Ok(refusal),
    };
    if segments.len() > encryption::SEGMENTS_MAX {
        return Ok(refusal);
    }
    let mut slices = Vec::new();
    for source in &sources {
        slices.extend(all_slices(tx.view, id, &source.row)?);
        if target.row.content.spilled_slices as usize + target.row.content.slices.len() + slices.len()
            > BLOCKS_PER_COMMIT_MAX
        {
            return Ok(refusal);
        }
    }
    let named = || concat.sources.iter().map(|(path, _)| path).zip(&sources);
    let inline = named().chain([(&concat.target, &target)]).filter(|(_, file)| file.row.is_inline());
    let inline_files: Vec<_> = inline.map(|(path, _)| path.to_shared()).collect();
    if !inline_files.is_empty() {
        return Ok(Op::ConcatResult(om::ConcatResult { is_done: false, inline_files }));
    }

    if shares {
        tx.add_copies(&mut slices, target.row.replication())?;
    }
    for source in &sources {
        if shares {
            tx.remove_entry(id, source)?
        } else {
            migrate::concat::remove_moved(tx, id, source)?
        }
        tx.handle_empty_ancestors(id, &source.location.ancestors, EmptyDirectoryPolicy::Keep)?;
    }
    let added = target.row.encryption().and_then(|_| checksum::of_files(sources.iter().map(|source| &source.row)));
    let appended = AppendedBlocks {
        slices: OwnedSlices::new(slices, sources.iter().any(|source| source.row.content.has_fallback)),
        modified_ms: tx.stamp.now_ms,
        checksum: added.as_ref(),
        replaced_blocks: 0,
        segments,
    };
    let row = tx.append(id, &target.location, &target.row, appended)?;
    // The events are those of a copy, in which a writer closes the target and then deletes the sources.
    tx.enqueue_closed_event(
        &bucket,
        concat.target.as_bytes(),
        &KeyRow { identity: Identity { lease: row.content.appended, ..row.identity }, ..row },
    )?;
    for (path, source) in named() {
        tx.enqueue_path_events(&bucket, &source.row, path, None)?;
    }
    Ok(Op::ConcatResult(om::ConcatResult { is_done: true, inline_files }))
}

/// Returns the target and the sources, if the target can own and read their blocks.
fn find_movable(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    concat: &ConcatFiles,
) -> Result<Option<(Entry, Vec<Entry>)>, CoreError> {
    if bucket.versioning() != Versioning::Off {
        return Ok(None);
    }
    let mut seen = BTreeSet::new();
    let mut closed_file = |path: &KeyName| -> Result<Option<Entry>, CoreError> {
        Ok(find(view, bucket, path.as_bytes(), None)?.filter(|Entry { location, row }| {
            let has_customer_key = row.encryption().is_some_and(|encryption| encryption.kind == SSE_C);
            !row.is_directory() && !row.is_open() && !has_customer_key && seen.insert(location.name.clone())
        }))
    };
    let is_new = |target: &Entry| concat.id == 0 || target.row.content.last_concat != concat.id;
    let Some(target) = closed_file(&concat.target)?.filter(is_new) else { return Ok(None) };
    if target.row.encryption().is_none() && encryption::bucket_default(view, bucket)?.is_some() {
        return Ok(None);
    }
    let storage = Storage::of(bucket, &target.row);
    let mut sources = Vec::new();
    for (path, generation) in &concat.sources {
        let is_movable = |Entry { row, .. }: &Entry| {
            row.client_generation() == *generation
                && (row.content.length == 0 || storage.obstacle(&Storage::of(bucket, row)).is_none())
        };
        let Some(source) = closed_file(path)?.filter(is_movable) else { return Ok(None) };
        sources.push(source);
    }
    Ok(Some((target, sources)))
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use ozone_common::replication::Replication;
    use ozone_kvstore::Read;

    use super::*;
    use crate::core::command::{BucketChange, Command, Layout, PinChange};
    use crate::core::metered_bucket::{MeteredBucket, admin};
    use crate::core::test_support::name;
    use crate::tables::{copied, decode, deleted, part, pinned};

    const PART: u64 = 5 << 20;

    fn upload(test: &mut MeteredBucket, key: &str, is_encrypted: bool) {
        let upload = test.initiate(key, is_encrypted);
        for part in 1..=2 {
            test.upload_part(&upload, part, PART);
        }
        test.complete(&upload, 1..=2).unwrap();
    }

    fn blocks(test: &MeteredBucket, key: &str) -> Vec<(u64, u64)> {
        let found = test.lookup(key, &om::LookupKey { want_data: true, ..Default::default() });
        found.blocks.iter().map(|(_, block, _)| (block.id, block.length)).collect()
    }

    fn concat(test: &mut MeteredBucket, target: &str, sources: &[&str]) -> bool {
        let source = |key: &&str| (name(key.as_bytes()), test.lookup(key, &Default::default()).info.generation);
        let (target, sources) = (name(target.as_bytes()), sources.iter().map(source).collect());
        let reply = test.run(Command::ConcatFiles(ConcatFiles {
            address: test.address.clone(),
            target,
            sources,
            id: 1,
            keys: None,
        }));
        test.check_invariants();
        matches!(reply, Op::ConcatResult(om::ConcatResult { is_done: true, .. }))
    }

    #[test]
    fn parts_move_at_a_full_quota_and_stay_in_an_earlier_backup() {
        for (target, sources) in [("new", ["d/parts", "log"]), ("d/parts", ["log", "new"]), ("log", ["new", "d/parts"])]
        {
            let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
            upload(&mut test, "d/parts", false);
            test.put("log");
            for _ in 0..40 {
                test.append("log", 1);
            }
            test.run(Command::ChangePins(PinChange::Pin { backup: "b".into(), ttl_ms: 600_000 }));
            test.run(Command::ChangePins(PinChange::Narrow { backup: "b".into() }));
            test.put("new");
            let change = BucketChange { quota_bytes: Some(3 * (2 * PART + 40)), ..BucketChange::default() };
            test.run(Command::UpdateBucket { address: test.address.clone(), caller: admin(), change });

            let expected = [target, sources[0], sources[1]].map(|key| blocks(&test, key)).concat();
            assert!(concat(&mut test, target, &sources));
            test.reclaim();
            assert_eq!((blocks(&test, target), test.count(pinned::TABLE)), (expected, 0));
            test.delete(target, "");
            test.reclaim();
            assert_eq!((test.count(deleted::TABLE), test.count(part::TABLE)), (0, 0));
            assert_ne!(test.count(pinned::TABLE), 0);
        }
    }

    #[test]
    fn a_pin_holds_only_the_moved_blocks_that_its_backup_contains() {
        // The larger count moves slices into parts.
        for count in [1, 40] {
            let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
            test.put("old");
            for _ in 0..count {
                test.append("old", 1);
            }
            test.run(Command::ChangePins(PinChange::Pin { backup: "b".into(), ttl_ms: 600_000 }));
            test.run(Command::ChangePins(PinChange::Narrow { backup: "b".into() }));
            test.put("target");
            upload(&mut test, "new", false);
            let mut later: BTreeSet<u64> = blocks(&test, "new").iter().map(|(id, _)| *id).collect();
            later.extend((0..count).map(|_| test.append("old", 1).id));

            assert!(concat(&mut test, "target", &["old", "new"]));
            test.delete("target", "");
            test.reclaim();
            let rows = test.fixture.store.scan_prefix(deleted::TABLE, &[], Bound::Unbounded).unwrap();
            let spans =
                rows.flat_map(|row| decode::<deleted::DeletedRow>(deleted::TABLE, row.unwrap().1).unwrap().ranges);
            let freed: BTreeSet<u64> = spans.flat_map(|span| span.first..span.first + span.count()).collect();
            assert_eq!(freed, later);
        }
    }

    #[test]
    fn blocks_move_without_a_count_before_the_upgrade() {
        for is_in_snapshot in [false, true] {
            let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
            test.fixture.layout = crate::tables::LAYOUT_FLOOR;
            test.put("target");
            upload(&mut test, "source", false);
            let moved = blocks(&test, "source");
            if is_in_snapshot {
                test.snapshot("s");
            }
            assert_eq!(concat(&mut test, "target", &["source"]), !is_in_snapshot);
            assert_eq!(blocks(&test, if is_in_snapshot { "source" } else { "target" }), moved);
            assert_eq!((test.count(copied::TABLE), test.count(deleted::TABLE)), (0, 0));
        }
    }

    #[test]
    fn a_snapshot_keeps_the_blocks_of_a_source() {
        let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
        upload(&mut test, "source", false);
        test.snapshot("s");
        test.put("target");
        let shown = blocks(&test, "source");
        assert!(concat(&mut test, "target", &["source"]));
        assert_eq!((&blocks(&test, "target")[..], test.count(copied::TABLE)), (&shown[..], 2));
        test.delete("target", "");
        test.reclaim();
        test.check_invariants();
        assert_eq!(blocks(&test, ".snapshot/s/source"), shown);
        assert_eq!((test.count(deleted::TABLE), test.count(copied::TABLE)), (0, 0));
    }

    #[test]
    fn blocks_stay_if_the_target_cannot_own_them() {
        let obstacles: [fn(&mut MeteredBucket); 4] = [
            |test| test.set_versioning(Versioning::Enabled),
            |test| upload(test, "source", true),
            |test| upload(test, "target", true),
            |test| {
                let (address, replication) = (test.address.clone(), Replication::ONE);
                test.run(Command::SetBucketReplication { address, replication, members: 1 });
                test.put("target");
            },
        ];
        for (index, obstacle) in obstacles.into_iter().enumerate() {
            let mut test = MeteredBucket::new(Layout::ObjectStore);
            test.put("target");
            upload(&mut test, "source", false);
            obstacle(&mut test);
            assert!(!concat(&mut test, "target", &["source"]), "{index}");
            assert_eq!(blocks(&test, "source").len(), 2);
        }
    }
}
