//! `ozone freon hg`: appends records to files and syncs after each record, like a write-ahead log.

use anyhow::{Context, Result};
use bytes::Bytes;
use ozone_client::proto::om::v1::{BucketInfo, OpenFile, OpenMode};
use ozone_client::{CallContext, Client, FileWriter};

use crate::driver::{CompletedOperation, LoadOptions, StepOutcome, Worker, run_workers};
use crate::ockg::TIMEOUT;
use crate::{KeySpace, Report};

/// A worker that writes and syncs one record per operation, all to the same file.
struct SyncWorker {
    client: Client,
    bucket: BucketInfo,
    name: Bytes,
    append: bool,
    record: Vec<Bytes>,
    size: u64,
    file: Option<FileWriter>,
}

/// Runs the load. Each worker writes its own file, numbered from 0, in records of `keys.size` bytes. If `append` is
/// set, the files must already exist and the workers append to them.
///
/// # Errors
/// Fails if a monitored process has exited. Failed operations are counted in the report instead.
pub async fn run(
    client: &Client,
    bucket: &BucketInfo,
    load: &LoadOptions,
    keys: &KeySpace,
    append: bool,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let contents = keys.contents();
    let size = keys.size.get();
    let workers = (0..).map(|n| {
        let name = keys.name(n);
        let record = contents.slices(&name, size).collect();
        SyncWorker { client: client.clone(), bucket: bucket.clone(), name, append, record, size, file: None }
    });
    let measured = run_workers(load, workers, progress).await?;
    Ok(Report::new("hg", load, size, &measured))
}

impl SyncWorker {
    async fn write_and_sync(&mut self) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let mode = if self.append { OpenMode::Append } else { OpenMode::Overwrite };
                let ctx = CallContext::new("hg", None, TIMEOUT);
                let open = OpenFile { path: self.name.clone(), mode: mode.into(), ..OpenFile::default() };
                let opened = self.client.file_writer(&ctx, self.bucket.clone(), open).await?;
                self.file.insert(opened)
            }
        };
        for slice in &self.record {
            file.write(slice.clone()).await?;
        }
        Ok(file.sync().await?)
    }
}

impl Worker for SyncWorker {
    async fn step(&mut self, _: u64) -> StepOutcome {
        match self.write_and_sync().await {
            Ok(()) => StepOutcome::Completed(CompletedOperation { operation: "SYNC", items: 1, bytes: self.size }),
            Err(error) => StepOutcome::Failed("SYNC", error),
        }
    }

    async fn finish(self) -> Result<()> {
        match self.file {
            Some(file) => file.close().await.context("failed to close the file"),
            None => Ok(()),
        }
    }
}
