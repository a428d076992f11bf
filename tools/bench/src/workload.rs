//! Runs actions on numbered keys through the client library. A load generator only chooses each [`Step`].

use std::ops::RangeInclusive;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use ozone_client::proto::om::v1::{self as om, BucketAddress, BucketInfo};
use ozone_client::upload::check_key;
use ozone_client::write::with_replication;
use ozone_client::{CallContext, Client};
use ozone_common::replication::Replication;

use crate::content::KeyContents;
use crate::driver::{CompletedOperation, LoadOptions, Measurements, StepOutcome, Worker, run_workers};
use crate::ockg::TIMEOUT;
use crate::{KeySpace, Naming, Report};

/// A request, or a short sequence of requests, for one name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Writes the key with one commit.
    Put,
    /// Opens, writes and closes the file.
    WriteFile,
    /// Like `WriteFile`, with a sync after each write.
    SyncFile,
    /// Reads the key, and checks its size and every byte.
    Validate,
    /// Reads at most this many bytes of the key, whatever its content.
    Read(u64),
    /// Looks up the key with its block locations.
    Locate,
    /// Looks up the key without its block locations.
    Stat,
    /// Deletes the key, which must exist.
    Delete,
    /// Lists at most this many of the first keys in and below the key's directory.
    ListFirst(u32),
    /// Lists a page of this many keys after the key. Fails if the page lacks more than one.
    ListKeys(u32),
    /// Like `ListKeys`, for the entries of the key's directory.
    ListStatus(u32),
    /// Reads the bucket's info.
    InfoBucket,
    /// Reads the volume's info.
    InfoVolume,
    /// Creates a bucket with the name in the volume.
    CreateBucket,
    /// Deletes the bucket with the name from the volume.
    DeleteBucket,
}

/// One measured operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Name of the operation in the report.
    pub operation: &'static str,
    /// The action, which runs once for each number.
    pub action: Action,
    /// The numbers of the keys.
    pub numbers: RangeInclusive<u64>,
}

impl Step {
    /// Returns a step for key number `n`.
    pub const fn new(operation: &'static str, action: Action, n: u64) -> Self {
        Self { operation, action, numbers: n..=n }
    }
}

/// The keys of a run, and the way to write them.
pub struct Workload {
    client: Client,
    bucket: BucketInfo,
    contents: KeyContents,
    /// The replication of the keys, or empty for the bucket's.
    replication: String,
    size: u64,
    write_size: usize,
    name: Box<dyn Fn(u64) -> Bytes + Send + Sync>,
}

impl Workload {
    /// Returns the workload for `keys` in `bucket`.
    pub fn new(client: &Client, bucket: BucketInfo, keys: &KeySpace, naming: Naming) -> Self {
        let prefix = keys.prefix.clone();
        Self {
            client: client.clone(),
            bucket,
            contents: keys.contents(),
            replication: String::new(),
            size: keys.size.get(),
            write_size: usize::MAX,
            name: Box::new(move |n| naming.name(&prefix, n).into()),
        }
    }

    /// Like [`Self::new`], for actions that write no data and therefore need only the bucket's address.
    pub fn at(client: &Client, address: BucketAddress, keys: &KeySpace, naming: Naming) -> Self {
        Self::new(client, BucketInfo { address: Some(address), ..Default::default() }, keys, naming)
    }

    /// Writes the keys with `replication`, if given, instead of the bucket's.
    pub fn with_replication(self, replication: Option<Replication>) -> Self {
        let text = replication.map(|replication| replication.to_string()).unwrap_or_default();
        Self { bucket: with_replication(self.bucket, replication), replication: text, ..self }
    }

    /// Passes at most `size` bytes, if given, to each write call.
    pub fn with_write_size(self, size: Option<std::num::NonZeroUsize>) -> Self {
        Self { write_size: size.map_or(usize::MAX, usize::from), ..self }
    }

    /// Replaces the function that names the keys.
    pub(crate) fn with_names(self, name: impl Fn(u64) -> Bytes + Send + Sync + 'static) -> Self {
        Self { name: Box::new(name), ..self }
    }

    /// Expects all keys to have the size of the first.
    ///
    /// # Errors
    /// Fails if the first key cannot be looked up.
    pub async fn with_size_of_first_key(self, ctx: &CallContext) -> Result<Self> {
        let lookup = self.client.lookup_key(ctx, self.lookup((self.name)(0), false)).await?;
        Ok(Self { size: lookup.info.map_or(0, |info| info.length), ..self })
    }

    /// Runs the steps that `plan` returns for the number of a worker and the number of an operation.
    ///
    /// # Errors
    /// Fails if a monitored process has exited. Failed steps are counted in the report instead.
    pub async fn run(
        self,
        test: &'static str,
        load: &LoadOptions,
        plan: impl Fn(usize, u64) -> Step + Send + Sync + 'static,
        progress: impl Fn(u64) + Send + Sync + 'static,
    ) -> Result<Report> {
        Ok(Report::new(test, load, self.size, &self.measure(test, load, Arc::new(plan), Box::new(progress)).await?))
    }

    /// Like [`Self::run`], but returns the raw measurements.
    pub(crate) async fn measure(
        self,
        test: &'static str,
        load: &LoadOptions,
        plan: Plan,
        progress: Box<dyn Fn(u64) + Send + Sync>,
    ) -> Result<Measurements> {
        let workload = Arc::new(self);
        let workers = (0..).map(|index| StepWorker { test, index, workload: workload.clone(), plan: plan.clone() });
        run_workers(load, workers, progress).await
    }

    /// Runs an action, and returns the numbers of keys and bytes that it processed.
    async fn execute(&self, ctx: &CallContext, action: Action, key: Bytes) -> Result<(u64, u64)> {
        let client = &self.client;
        let bucket = || self.bucket.address.clone();
        let volume = || bucket().unwrap_or_default().volume;
        let named_bucket = || Some(BucketAddress { volume: volume(), bucket: String::from_utf8_lossy(&key).into() });
        let directory_end = || key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        match action {
            Action::Put => return self.put(ctx, key).await.map(|()| (1, self.size)),
            Action::WriteFile | Action::SyncFile => {
                return self.write_file(ctx, key, action == Action::SyncFile).await.map(|()| (1, self.size));
            }
            Action::Validate => return Ok((1, self.read(ctx, key, u64::MAX, true).await?)),
            Action::Read(limit) => return Ok((1, self.read(ctx, key, limit, false).await?)),
            Action::ListFirst(limit) => {
                let prefix = key.slice(..directory_end());
                let request = om::ListKeys { bucket: bucket(), prefix, limit, ..Default::default() };
                return Ok((client.list_keys(ctx, request).await?.keys.len() as u64, 0));
            }
            Action::ListKeys(limit) => {
                let request = om::ListKeys { bucket: bucket(), start_after: key, limit, ..Default::default() };
                return check_page(&client.list_keys(ctx, request).await?, limit);
            }
            Action::ListStatus(limit) => {
                let path = key.slice(..directory_end());
                let start_after = key.slice(directory_end()..);
                let request = om::ListStatus { bucket: bucket(), path, start_after, limit };
                return check_page(&client.list_status(ctx, request).await?, limit);
            }
            Action::Locate | Action::Stat => {
                client.lookup_key(ctx, self.lookup(key, action == Action::Locate)).await?;
            }
            Action::Delete => {
                let request = om::DeleteKey { bucket: bucket(), key, must_exist: true, ..Default::default() };
                client.delete_key(ctx, request).await?;
            }
            Action::InfoBucket => {
                client.info_bucket(ctx, om::InfoBucket { address: bucket() }).await?;
            }
            Action::InfoVolume => {
                client.info_volume(ctx, om::InfoVolume { volume: volume() }).await?;
            }
            Action::CreateBucket => {
                let request = om::CreateBucket { address: named_bucket(), create_volume: true, ..Default::default() };
                client.create_bucket(ctx, request).await?;
            }
            Action::DeleteBucket => {
                client.delete_bucket(ctx, om::DeleteBucket { address: named_bucket() }).await?;
            }
        }
        Ok((1, 0))
    }

    fn lookup(&self, key: Bytes, want_data: bool) -> om::LookupKey {
        om::LookupKey { bucket: self.bucket.address.clone(), key, want_data, ..Default::default() }
    }

    fn meta(&self) -> Option<om::ObjectMeta> {
        let replication = self.replication.clone();
        (!replication.is_empty()).then(|| om::ObjectMeta { replication, ..Default::default() })
    }

    /// Returns the content of a key, split into the data of each write call.
    fn writes(&self, key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let size = self.write_size;
        self.contents.slices(key, self.size).flat_map(move |mut slice| {
            std::iter::from_fn(move || (!slice.is_empty()).then(|| slice.split_to(size.min(slice.len()))))
        })
    }

    async fn put(&self, ctx: &CallContext, key: Bytes) -> Result<()> {
        let bucket = self.bucket.address.clone();
        let bucket_id = self.bucket.id;
        let request = om::CommitKey { bucket, bucket_id, key, meta: self.meta(), ..Default::default() };
        check_key(&self.client, ctx, &request, self.size).await?;
        let mut writer = self.client.writer(ctx, &self.bucket, Some(self.size))?;
        for data in self.writes(&request.key) {
            writer.write(data).await?;
        }
        let (request, _hold) = writer.finish().await?.into_commit(request);
        self.client.commit_key(&ctx.renewed(TIMEOUT), request).await?;
        Ok(())
    }

    async fn write_file(&self, ctx: &CallContext, path: Bytes, sync: bool) -> Result<()> {
        let writes = self.writes(&path);
        let open = om::OpenFile { path, mode: om::OpenMode::Overwrite.into(), meta: self.meta(), ..Default::default() };
        let mut file = self.client.file_writer(ctx, self.bucket.clone(), open).await?;
        for data in writes {
            file.write(data).await?;
            if sync {
                file.sync().await?;
            }
        }
        Ok(file.close().await?)
    }

    async fn read(&self, ctx: &CallContext, key: Bytes, limit: u64, validate: bool) -> Result<u64> {
        let lookup = self.client.lookup_key(ctx, self.lookup(key.clone(), true)).await?;
        let length = lookup.info.as_ref().map_or(0, |info| info.length).min(limit);
        let name = String::from_utf8_lossy(&key);
        if validate && length != self.size {
            bail!("size mismatch in key {name}: expected {} bytes, found {length}", self.size);
        }
        let Some(address) = &self.bucket.address else { bail!("the OM returned a bucket without an address") };
        let mut reader = self.client.reader(ctx, address, &lookup, 0..length)?;
        let mut offset = 0;
        while let Some(bytes) = reader.next().await? {
            if validate && !self.contents.matches(&key, offset, &bytes) {
                bail!("content mismatch in key {name}, within the {} bytes at offset {offset}", bytes.len());
            }
            offset += bytes.len() as u64;
        }
        ensure!(offset == length, "short read of key {name}: received {offset} of {length} bytes");
        Ok(length)
    }
}

/// Fails for a short page, which would make listings look faster than they are. The start key counts as listed.
fn check_page(page: &om::KeyList, limit: u32) -> Result<(u64, u64)> {
    let count = page.keys.len() as u64;
    ensure!(count + 1 >= limit.into(), "listed only {count} of {limit} keys; first create that many for each thread");
    Ok((count, 0))
}

type Plan = Arc<dyn Fn(usize, u64) -> Step + Send + Sync>;

struct StepWorker {
    test: &'static str,
    index: usize,
    workload: Arc<Workload>,
    plan: Plan,
}

impl Worker for StepWorker {
    async fn step(&mut self, n: u64) -> StepOutcome {
        let Step { operation, action, numbers } = (self.plan)(self.index, n);
        let mut done = CompletedOperation { operation, items: 0, bytes: 0 };
        for number in numbers {
            let ctx = CallContext::new(format!("{}-{n:x}", self.test), None, TIMEOUT);
            match self.workload.execute(&ctx, action, (self.workload.name)(number)).await {
                Ok((items, bytes)) => (done.items, done.bytes) = (done.items + items, done.bytes + bytes),
                Err(error) => return StepOutcome::Failed(operation, error),
            }
        }
        StepOutcome::Completed(done)
    }
}
