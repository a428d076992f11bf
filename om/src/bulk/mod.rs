//! Bulk-loads keys into a stopped OM, for scale tests in which creating the keys by RPC would take hours.
//!
//! ```text
//!  key names 0, 1, 2, … ─▶ threads write sorted files of up to a million rows each
//!    ─▶ the store ingests the files ─▶ the result becomes the group's new state
//! ```
//! No key has a block, so all can be read, listed and deleted like any other. An object store gets empty `objects`, and
//! a bucket with directories gets inline `files`.

mod files;
mod objects;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use ozone_common::env::Env;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::bulk;
use ozone_consensus::identity;
use ozone_kvstore::rocks::{RocksStore, SortedWriter};
use ozone_kvstore::{Table, TableOptions};
use ozone_rpc::Credentials;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::core::command::{Address, Command, CreateBucket, InlinePolicy, Layout, Quota};
use crate::core::lifecycle::scan;
use crate::core::{CoreError, Settings, find_bucket};
use crate::server::{member_config, open_member, store_options};
use crate::tables::TABLES;
use crate::tables::bucket::BucketRow;

/// Maximum number of rows per sorted file, about 60 MB.
const ROWS_PER_FILE_MAX: u64 = 1 << 20;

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
/// Fails if the OM is running, its group has other members, a key already exists in the range of names, a bucket with
/// directories is not empty, or the disk fails. No keys are loaded in that case.
pub async fn fill(config: &Config, credentials: &Credentials, env: &Env, fill: FillOptions<'_>) -> Result<(), Error> {
    config.validate()?;
    let address = Address { volume: fill.volume.clone(), bucket: fill.bucket.clone() };
    create_bucket(config, credentials, env, &address).await?;
    let stored = identity::load(env, &config.data, "OM", credentials.cluster)?;
    let identity = stored.ok_or_else(|| Error::internal("the OM's data directory has no identity file"))?;
    let group = member_config(config, config.advertised_address()).group_config(credentials.cluster, &identity);
    let settings = config.settings();
    let load = |store: &RocksStore, first, dir: &Path| {
        let bucket = find_bucket(store, &address)?;
        let load = Load { options: &fill, settings: &settings, address: &address, bucket, store, first, dir };
        let mut loaded = match load.bucket.layout() {
            Layout::ObjectStore => objects::load(&load)?,
            Layout::FileSystemOptimized => files::load(&load)?,
        };
        if load.bucket.lifecycle_revision != 0 {
            // The loaded keys have no expiry entries.
            scan::request(&mut loaded.rows, BucketId(load.bucket.id), DirectoryId::ROOT, load.first.sequence, 0);
        }
        Ok(loaded)
    };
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
    let result = member.group.propose_internal(crate::core::command::CommandRequest::of_cluster(create)).await;
    stopped.cancel();
    member.close().await?;
    match result {
        Err(error) if error.code != ErrorCode::BucketAlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// A load into a copy of the OM's store.
struct Load<'a> {
    options: &'a FillOptions<'a>,
    settings: &'a Settings,
    address: &'a Address,
    bucket: BucketRow,
    store: &'a RocksStore,
    /// The stamp of the first command that the load stands for.
    first: Stamp,
    /// The directory for the sorted files.
    dir: &'a Path,
}

impl Load<'_> {
    fn path(&self, table: Table, first_key: u64) -> PathBuf {
        self.dir.join(format!("load-{}-{first_key:012}", table.0))
    }

    /// Writes the rows that one part of the keys has in `table`, and adds them to `digest`.
    fn write<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        (table, part): (Table, &Range<u64>),
        digest: &mut Digest,
        rows: impl Iterator<Item = (K, V)>,
    ) -> Result<(), CoreError> {
        let kind = TABLES.iter().find(|(other, _)| *other == table).map_or(TableOptions::Rows, |(_, kind)| *kind);
        SortedWriter::new(&self.path(table, part.start), kind).write(rows.inspect(|(key, value)| {
            digest.update(key.as_ref());
            digest.update(value.as_ref());
        }))?;
        Ok(())
    }

    /// Has threads call `write_part` for each part of the keys, and ingests the files that it writes for `tables`.
    /// Returns the digest of all rows.
    fn ingest(
        &self,
        tables: &[Table],
        write_part: impl Fn(Range<u64>, &mut Digest) -> Result<(), CoreError> + Sync,
    ) -> Result<u64, CoreError> {
        let FillOptions { keys, threads, progress, .. } = *self.options;
        let threads = threads.max(1);
        let part_keys = keys.div_ceil(threads as u64).clamp(1, ROWS_PER_FILE_MAX);
        let (next, written) = (AtomicU64::new(0), AtomicU64::new(0));
        let write_parts = || -> Result<u64, CoreError> {
            let mut combined = 0;
            loop {
                let start = next.fetch_add(part_keys, Ordering::Relaxed);
                if start >= keys {
                    return Ok(combined);
                }
                let (count, mut digest) = (part_keys.min(keys - start), Digest::new(CrcAlgorithm::Crc64Nvme));
                write_part(start..start + count, &mut digest)?;
                combined ^= digest.finalize();
                progress(written.fetch_add(count, Ordering::Relaxed) + count);
            }
        };
        let digest = std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..threads).map(|_| scope.spawn(write_parts)));
            threads.into_iter().try_fold(0, |combined, thread| {
                let panicked = |_| Err(Error::internal("failed to load keys: a writer thread panicked").into());
                thread.join().unwrap_or_else(panicked).map(|digest| combined ^ digest)
            })
        })?;
        for table in tables {
            let files = (0..keys).step_by(part_keys as usize).map(|start| self.path(*table, start));
            self.store.ingest(*table, &Vec::from_iter(files))?;
        }
        Ok(digest)
    }
}

/// Returns eight pseudorandom bytes for key `n`.
const fn random(n: u64, salt: u64) -> [u8; 8] {
    (n + 1).wrapping_mul(salt).rotate_left(31).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()
}
