//! Bulk-loads keys into a stopped OM, for scale tests in which creating the keys by RPC would take hours.
//!
//! ```text
//!  key names 0, 1, 2, … ─▶ threads write sorted files of a million rows each, and count their keys
//!    ─▶ the store ingests the files ─▶ the result becomes the group's new state
//! ```
//! The keys are empty objects, so they can be read, listed and deleted like any other key, and no block is missing.
//! Their rows have the size and the poor compressibility of small files' rows, because an eight-byte checksum replaces
//! the block reference.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::bulk::{self, Loaded};
use ozone_consensus::identity;
use ozone_kvstore::rocks::{RocksStore, SortedWriter};
use ozone_kvstore::{Batch, Direction, Read, Store, TableOptions};
use ozone_rpc::Credentials;
use parking_lot::Mutex;
use prost::Message;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::core::command::{Address, Command, CreateBucket, InlinePolicy, Layout, Quota};
use crate::core::lifecycle::scan;
use crate::core::statistics::count::{Run, count_empty_keys};
use crate::core::{CoreError, NamespaceView, Settings, find_bucket};
use crate::server::{member_config, open_member, store_options};
use crate::tables::TABLES;
use crate::tables::bucket::BucketRow;
use crate::tables::key::{self, ChecksumRow, KeyRow};
use crate::tables::statistics::directory_length;

/// Number of rows per sorted file, about 60 MB.
const ROWS_PER_FILE: u64 = 1 << 20;
/// Number of runs of keys that are counted in one batch.
const RUNS_PER_BATCH: usize = 4096;
/// The code of `binary/octet-stream`, the content type of uploads that specify none.
const CONTENT_TYPE: u32 = 2;
/// The code of CRC64NVME, the checksum algorithm that S3 clients use.
const CHECKSUM_ALGORITHM: u32 = 3;

/// The keys that [`fill`] creates, and how it writes them.
pub struct FillOptions<'a> {
    /// The volume, which is created if it does not exist.
    pub volume: VolumeName,
    /// The bucket, which is created if it does not exist.
    pub bucket: BucketName,
    /// Number of keys to create.
    pub keys: u64,
    /// Returns the name of the key with the given index. Names must ascend with the index.
    pub name: &'a (dyn Fn(u64) -> Bytes + Sync),
    /// Number of threads that write sorted files.
    pub threads: usize,
    /// Called with the number of keys written so far.
    pub progress: &'a (dyn Fn(u64) + Sync),
}

/// Loads keys into the OM that `config` describes. Creates the OM's data directory if it does not exist.
///
/// # Errors
/// Fails if the OM is running, its group has other members, the bucket has directories, a key already exists in the
/// range of names, or the disk fails. No keys are loaded in that case.
pub async fn fill(config: &Config, credentials: &Credentials, env: &Env, fill: FillOptions<'_>) -> Result<(), Error> {
    config.validate()?;
    let address = Address { volume: fill.volume.clone(), bucket: fill.bucket.clone() };
    create_bucket(config, credentials, env, &address).await?;
    let stored = identity::load(env, &config.data, "OM", credentials.cluster)?;
    let identity = stored.ok_or_else(|| Error::internal("the OM's data directory has no identity file"))?;
    let group = member_config(config, config.advertised_address()).group_config(credentials.cluster, &identity);
    let settings = config.settings();
    let load = |store: &RocksStore, first, dir: &Path| Ok(load(&fill, &settings, &address, store, first, dir)?);
    bulk::load(&group, env, &store_options(config), load)
}

/// Runs the OM briefly to create its data directory and the bucket.
async fn create_bucket(config: &Config, credentials: &Credentials, env: &Env, address: &Address) -> Result<(), Error> {
    let stopped = CancellationToken::new();
    let member =
        open_member(config, config.advertised_address(), credentials, env, Default::default(), stopped.clone()).await?;
    let create = Command::CreateBucket(CreateBucket {
        address: address.clone(),
        owner: config.admins.first().cloned().unwrap_or_default(),
        replication: Replication::THREE,
        memory_durability: false,
        inline: InlinePolicy::Auto,
        layout: Layout::ObjectStore,
        source: None,
        quota: Quota::default(),
        lock: None,
        create_volume: true,
        members: 1,
        settings: Vec::new(),
        tags: Vec::new(),
        root_mode: None,
    });
    let result = member.group.propose_internal(create.into()).await;
    stopped.cancel();
    member.close().await?;
    match result {
        Err(error) if error.code != ErrorCode::BucketAlreadyExists => Err(error),
        _ => Ok(()),
    }
}

fn load(
    options: &FillOptions<'_>,
    settings: &Settings,
    address: &Address,
    store: &RocksStore,
    first: Stamp,
    dir: &Path,
) -> Result<Loaded, CoreError> {
    let bucket = find_bucket(store, address)?;
    if bucket.layout() != Layout::ObjectStore {
        let text = format!("cannot bulk-load bucket `{address}`: it has directories; use `ozone freon ommg` instead");
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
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
    let kind = TABLES.iter().find(|(table, _)| *table == key::TABLE).map_or(TableOptions::Rows, |(_, kind)| *kind);
    let files = options.keys.div_ceil(ROWS_PER_FILE);
    let path = |file: u64| dir.join(format!("load-{file:06}"));
    let next_file = AtomicU64::new(0);
    let written = AtomicU64::new(0);
    let digests = Mutex::new(vec![0; files as usize]);
    let write_files = || -> Result<(), CoreError> {
        loop {
            let file = next_file.fetch_add(1, Ordering::Relaxed);
            if file >= files {
                return Ok(());
            }
            let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
            let numbers = file * ROWS_PER_FILE..options.keys.min((file + 1) * ROWS_PER_FILE);
            let count = numbers.end - numbers.start;
            let mut runs = Vec::new();
            SortedWriter::new(&path(file), kind).write(numbers.map(|n| {
                let name = (options.name)(n);
                let (key, value) = (key::key(id, &name), encode_row(first, n));
                add_to_runs(&mut runs, &bucket, name);
                digest.update(&key);
                digest.update(&value);
                (key, value)
            }))?;
            // The lock also keeps other threads from updating the same counters.
            let mut digests = digests.lock();
            digests[file as usize] = digest.finalize();
            for runs in runs.chunks(RUNS_PER_BATCH) {
                store.write(&count_empty_keys(settings, &NamespaceView::uncached(store), first, id, runs)?)?;
            }
            (options.progress)(written.fetch_add(count, Ordering::Relaxed) + count);
        }
    };
    std::thread::scope(|scope| -> Result<(), CoreError> {
        let threads: Vec<_> = (0..options.threads.max(1)).map(|_| scope.spawn(write_files)).collect();
        threads.into_iter().try_for_each(|thread| {
            let panicked = |_| Err(Error::internal("failed to load keys: a writer thread panicked").into());
            thread.join().unwrap_or_else(panicked)
        })
    })?;
    store.ingest(key::TABLE, &(0..files).map(path).collect::<Vec<PathBuf>>())?;
    let mut combined = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
    digests.into_inner().iter().for_each(|digest| combined.update(&digest.to_be_bytes()));
    let mut rows = Batch::new();
    if bucket.lifecycle_revision != 0 {
        // The loaded keys have no expiry entries.
        scan::request(&mut rows, id, DirectoryId::ROOT, first.sequence, 0);
    }
    Ok(Loaded { commands: options.keys, digest: combined.finalize(), rows })
}

fn add_to_runs(runs: &mut Vec<Run>, bucket: &BucketRow, name: Bytes) {
    match runs.last_mut() {
        Some((first, count))
            if first[..directory_length(first)] == name[..directory_length(&name)]
                && bucket.is_in_statistics(first) == bucket.is_in_statistics(&name) =>
        {
            *count += 1;
        }
        _ => runs.push((name, 1)),
    }
}

/// Returns the encoded row of an empty object. Fields that look random in a small file's row are pseudorandom here.
fn encode_row(first: Stamp, n: u64) -> Vec<u8> {
    let random =
        |salt: u64| (n + 1).wrapping_mul(salt).rotate_left(31).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    let row = KeyRow {
        generation: first.sequence + n,
        modified_ms: first.now_ms + n / 1000,
        etag_md5: [random(0xbf58_476d_1ce4_e5b9), random(0x94d0_49bb_1331_11eb)].concat().into(),
        content_type: CONTENT_TYPE,
        checksum: Some(ChecksumRow {
            algorithm: CHECKSUM_ALGORITHM,
            value: random(0xd6e8_feb8_6659_fd93).to_vec().into(),
            ..ChecksumRow::default()
        }),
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
        let stamp = Stamp { now_ms: 1_790_000_000_000, term: 1, sequence: 1_000_000, layout: LAYOUT };
        assert!((45..=50).contains(&encode_row(stamp, 7).len()), "{}", encode_row(stamp, 7).len());
    }
}
