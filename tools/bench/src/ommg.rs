//! `ozone freon ommg`: sends metadata-only operations to the OM by RPC. It does not contact any datanode.

use std::sync::Arc;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use ozone_client::proto::common::v1::Block;
use ozone_client::proto::om::v1::{self as om, BucketInfo};
use ozone_client::{CallContext, Client};
use ozone_common::id::ContainerId;
use tokio::sync::Mutex;

use crate::driver::{CompletedOperation, LoadOptions, StepOutcome, Worker, run_workers};
use crate::ockg::TIMEOUT;
use crate::om_keys::{mix64, random};
use crate::{OmKeys, Report};

/// Length in bytes that is recorded for each created key. No data is written.
const KEY_LENGTH: u64 = 4096;

/// Number of block IDs requested at a time, which is the maximum for one grant.
const GRANT_BLOCKS: u32 = 1024;

/// The metadata operation to benchmark. [`crate::ommg_named`] runs the operations with upper-case names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Operation {
    /// Commit keys with one block each, without writing any data
    Create,
    /// Look up random keys, without their block locations
    Stat,
    /// List pages of keys, each starting at a random key
    List,
    /// Delete keys in name order
    Delete,
    /// Commit new keys whose names fall at random positions among the existing keys
    Insert,
    /// Commit new values for random existing keys
    Overwrite,
    /// Write keys of --size bytes
    #[value(name = "CREATE_KEY")]
    CreateKey,
    /// Open, write and close files of --size bytes
    #[value(name = "CREATE_FILE")]
    CreateFile,
    /// Look up keys with their block locations (also LOOKUP_FILE, GET_KEYINFO)
    #[value(name = "LOOKUP_KEY", alias = "LOOKUP_FILE", alias = "GET_KEYINFO")]
    LookupKey,
    /// Look up keys without their block locations
    #[value(name = "HEAD_KEY")]
    HeadKey,
    /// Read keys (also READ_FILE)
    #[value(name = "READ_KEY", alias = "READ_FILE")]
    ReadKey,
    /// List one page of keys per thread (also LIST_KEYS_LIGHT)
    #[value(name = "LIST_KEYS", alias = "LIST_KEYS_LIGHT")]
    ListKeys,
    /// List one page of a directory per thread (also LIST_STATUS_LIGHT)
    #[value(name = "LIST_STATUS", alias = "LIST_STATUS_LIGHT")]
    ListStatus,
    /// Read the bucket's info
    #[value(name = "INFO_BUCKET")]
    InfoBucket,
    /// Read the volume's info
    #[value(name = "INFO_VOLUME")]
    InfoVolume,
    /// Divide the threads among --ops
    #[value(name = "MIXED")]
    Mixed,
}

/// Options that select the operation and its keys.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Select the operation to run
    #[arg(short, long, value_enum, default_value = "create")]
    pub operation: Operation,
    /// Choose from this many existing keys, except for create and delete [default: the value of --number-of-tests]
    #[arg(short, long, value_name = "COUNT")]
    pub keys: Option<u64>,
    /// Start at this key number, for create and delete
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    pub first: u64,
    /// Process this many keys per request, for list, stat and delete
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub batch: u32,
}

/// The unused block IDs of the current grant, shared by all workers.
#[derive(Default)]
struct BlockPool {
    grant: u64,
    unused: Vec<Block>,
}

struct OmWorker {
    client: Client,
    bucket: BucketInfo,
    names: OmKeys,
    options: Options,
    key_count: u64,
    blocks: Arc<Mutex<BlockPool>>,
    request_id: Arc<str>,
}

/// Runs the selected operation on keys in `bucket`.
///
/// # Errors
/// Fails if a monitored process has exited. Failed operations are counted in the report instead.
pub async fn run(
    client: &Client,
    bucket: &BucketInfo,
    load: &LoadOptions,
    names: &OmKeys,
    options: &Options,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let blocks = Arc::new(Mutex::default());
    let workers = std::iter::repeat_with(|| OmWorker {
        client: client.clone(),
        bucket: bucket.clone(),
        names: names.clone(),
        options: options.clone(),
        key_count: options.keys.unwrap_or(load.number_of_tests).max(1),
        blocks: Arc::clone(&blocks),
        request_id: "ommg".into(),
    });
    let measured = run_workers(load, workers, progress).await?;
    Ok(Report::new("ommg", load, 0, &measured))
}

impl OmWorker {
    fn context(&self) -> CallContext {
        CallContext::new(self.request_id.clone(), None, TIMEOUT)
    }

    /// Returns an unused block and the ID of its grant. Acquires a new grant if the current one is exhausted.
    async fn next_block(&self) -> Result<(u64, Block)> {
        let mut blocks = self.blocks.lock().await;
        if let Some(block) = blocks.unused.pop() {
            return Ok((blocks.grant, block));
        }
        let request = om::AcquireGrant {
            replication: self.bucket.replication.clone(),
            blocks: GRANT_BLOCKS,
            max_block_length: KEY_LENGTH,
            ..Default::default()
        };
        let grant = self.client.acquire_grant(&self.context(), request).await?;
        blocks.grant = grant.id;
        for range in grant.ranges {
            let container = ContainerId::new(range.container);
            let ids = (0..range.count).filter_map(|index| container?.block(range.first_local + index));
            blocks.unused.extend(ids.map(|id| Block {
                id: id.get(),
                epoch: range.epoch,
                length: KEY_LENGTH,
                crc32c: 0,
            }));
        }
        match blocks.unused.pop() {
            Some(block) => Ok((blocks.grant, block)),
            None => bail!("failed to allocate a block: the OM returned an empty grant"),
        }
    }

    async fn commit(&self, n: u64, key: Bytes) -> Result<u64> {
        let (grant, mut block) = self.next_block().await?;
        let random = [mix64(n), mix64(!n)];
        block.crc32c = random[0] as u32;
        let request = om::CommitKey {
            bucket: self.bucket.address.clone(),
            bucket_id: self.bucket.id,
            key,
            length: KEY_LENGTH,
            meta: Some(om::ObjectMeta {
                etag_md5: Bytes::from(random.map(u64::to_be_bytes).concat()),
                headers: [("content-type".to_owned(), "binary/octet-stream".to_owned())].into(),
                ..Default::default()
            }),
            blocks: vec![block],
            grants: vec![grant],
            ..Default::default()
        };
        self.client.commit_key(&self.context(), request).await?;
        Ok(1)
    }

    /// Returns the name of a pseudorandom existing key.
    fn random_key(&self, n: u64) -> Bytes {
        self.names.name(random(n) % self.key_count)
    }

    /// Returns a new name that sorts directly after a pseudorandom existing key.
    fn random_new_key(&self, n: u64) -> Bytes {
        [&self.random_key(n)[..], format!(".{:x}.{n:x}", std::process::id()).as_bytes()].concat().into()
    }

    async fn stat(&self, n: u64) -> Result<u64> {
        let batch = u64::from(self.options.batch);
        let name = |index: u64| self.random_key(n * batch + index);
        if batch == 1 {
            let request = om::LookupKey { bucket: self.bucket.address.clone(), key: name(0), ..Default::default() };
            self.client.lookup_key(&self.context(), request).await?;
            return Ok(1);
        }
        let keys = (0..batch).map(name).collect();
        let request = om::StatKeys { bucket: self.bucket.address.clone(), keys };
        let response = self.client.stat_keys(&self.context(), request).await?;
        match response.keys.iter().filter(|entry| entry.info.is_some()).count() as u64 {
            count if count == batch => Ok(count),
            count => bail!("found only {count} of the {batch} requested keys"),
        }
    }

    async fn list(&self, n: u64) -> Result<u64> {
        let request = om::ListKeys {
            bucket: self.bucket.address.clone(),
            start_after: self.random_key(n),
            limit: self.options.batch,
            ..Default::default()
        };
        Ok(self.client.list_keys(&self.context(), request).await?.keys.len() as u64)
    }

    async fn delete(&self, n: u64) -> Result<u64> {
        let batch = u64::from(self.options.batch);
        let name = |index: u64| self.names.name(self.options.first + n * batch + index);
        if batch == 1 {
            let request = om::DeleteKey { bucket: self.bucket.address.clone(), key: name(0), ..Default::default() };
            self.client.delete_key(&self.context(), request).await?;
            return Ok(1);
        }
        let request = om::DeleteKeys {
            bucket: self.bucket.address.clone(),
            keys: (0..batch).map(name).collect(),
            ..Default::default()
        };
        let response = self.client.delete_keys(&self.context(), request).await?;
        match response.errors.iter().find(|error| error.code != 0) {
            None => Ok(batch),
            Some(error) => bail!("failed to delete a key of the batch: {}", error.message),
        }
    }
}

impl Worker for OmWorker {
    async fn step(&mut self, n: u64) -> StepOutcome {
        let (operation, outcome) = match self.options.operation {
            Operation::Create => ("CREATE", self.commit(n, self.names.name(self.options.first + n)).await),
            Operation::Insert => ("INSERT", self.commit(n, self.random_new_key(n)).await),
            Operation::Overwrite => ("OVERWRITE", self.commit(n, self.random_key(n)).await),
            Operation::Stat => ("STAT", self.stat(n).await),
            Operation::List => ("LIST", self.list(n).await),
            Operation::Delete => ("DELETE", self.delete(n).await),
            other => ("OTHER", Err(anyhow!("{other:?} is an operation of `ommg_named`"))),
        };
        match outcome {
            Ok(items) => StepOutcome::Completed(CompletedOperation { operation, items, bytes: 0 }),
            Err(error) => StepOutcome::Failed(operation, error),
        }
    }
}
