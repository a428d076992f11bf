//! Loads empty objects into a bucket without directories.
//!
//! Their rows have the size and the poor compressibility of small files' rows, because an eight-byte checksum replaces
//! the block reference.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::bulk::Loaded;
use ozone_kvstore::{Batch, Direction, Read, Store};
use parking_lot::Mutex;
use prost::Message;

use super::Load;
use crate::core::directories::path::EntryLocation;
use crate::core::statistics::count::count_loaded;
use crate::core::{CoreError, NamespaceView};
use crate::migrate;
use crate::tables::bucket::BucketRow;
use crate::tables::key::{self, ChecksumRow, Content, Identity, KeyRow, Metadata};
use crate::tables::statistics::directory_length;

/// Number of runs of keys that are counted in one batch.
const RUNS_PER_BATCH: usize = 4096;
/// The code of `binary/octet-stream`, the content type of uploads that specify none.
const CONTENT_TYPE: u32 = 2;
/// The code of CRC64NVME, the checksum algorithm that S3 clients use.
const CHECKSUM_ALGORITHM: u32 = 3;

pub(super) fn load(load: &Load<'_>) -> Result<Loaded, CoreError> {
    let Load { options, settings, address, ref bucket, store, first, .. } = *load;
    let id = BucketId(bucket.id);
    let row_key = |n: u64| key::key(id, &(options.name)(n));
    if let Some(last) = options.keys.checked_sub(1) {
        let (from, to) = (row_key(0), row_key(last));
        if let Some(existing) =
            store.scan(key::TABLE, Bound::Included(&from), Bound::Included(&to), Direction::Forward)?.next()
        {
            let (existing_key, _) = existing?;
            let name = String::from_utf8_lossy(key::split(&existing_key)?.1).into_owned();
            return Err(Error::invalid(format!("bucket `{address}` already has key `{name}`")).into());
        }
    }
    let counters = Mutex::new(());
    let digest = load.ingest(&[key::TABLE], |part, digest| {
        let mut runs = Vec::new();
        let rows = part.clone().map(|n| {
            let name = (options.name)(n);
            let row_key = key::key(id, &name);
            add_to_runs(&mut runs, bucket, name);
            (row_key, encode_row(first, n))
        });
        load.write((key::TABLE, &part), digest, rows)?;
        let _only_writer = counters.lock();
        for runs in runs.chunks(RUNS_PER_BATCH) {
            let runs =
                runs.iter().map(|(name, count)| (EntryLocation { name: name.to_vec(), ancestors: Vec::new() }, *count));
            store.write(&count_loaded(
                settings,
                &NamespaceView::uncached(store),
                first,
                (id, &KeyRow::default()),
                runs,
            )?)?;
        }
        Ok(())
    })?;
    Ok(Loaded { commands: options.keys, digest, rows: Batch::new() })
}

/// Counts a key in the last run, if it changes the same counters, or else in a new one.
fn add_to_runs(runs: &mut Vec<(Bytes, u64)>, bucket: &BucketRow, name: Bytes) {
    match runs.last_mut() {
        Some((first, count))
            if first[..directory_length(first)] == name[..directory_length(&name)]
                && migrate::is_counted(bucket, first) == migrate::is_counted(bucket, &name) =>
        {
            *count += 1;
        }
        _ => runs.push((name, 1)),
    }
}

/// Returns the encoded row of an empty object. Fields that look random in a small file's row are pseudorandom here.
fn encode_row(first: Stamp, n: u64) -> Vec<u8> {
    let random = |salt| super::random(n, salt);
    let row = KeyRow {
        identity: Identity { generation: first.sequence + n, ..Identity::default() },
        content: Content {
            etag_md5: [random(0xbf58_476d_1ce4_e5b9), random(0x94d0_49bb_1331_11eb)].concat().into(),
            checksum: Some(ChecksumRow {
                algorithm: CHECKSUM_ALGORITHM,
                value: random(0xd6e8_feb8_6659_fd93).to_vec().into(),
                ..ChecksumRow::default()
            }),
            ..Content::default()
        },
        metadata: Metadata { modified_ms: first.now_ms + n / 1000, content_type: CONTENT_TYPE, ..Metadata::default() },
        ..KeyRow::default()
    };
    row.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::LAYOUT;

    #[test]
    fn row_size_matches_small_files() {
        let stamp = Stamp { now_ms: 1_790_000_000_000, previous_ms: 0, term: 1, sequence: 1_000_000, layout: LAYOUT };
        assert!((45..=50).contains(&encode_row(stamp, 7).len()), "{}", encode_row(stamp, 7).len());
    }
}
