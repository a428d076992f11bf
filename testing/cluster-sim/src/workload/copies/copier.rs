//! The client that uploads, copies and deletes keys, and replaces buckets.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http::Method;
use ozone_client::Client;
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::proto::om::v1 as om;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::gateway::{Gateway, element};
use super::model::{Data, Key, Model, State};
use super::{Plan, address, context, lookup, read};
use crate::random::Random;
use crate::report;
use crate::workload::bucket::default_encryption;
use crate::workload::content::Content;
use crate::workload::outcome::Failures;
use crate::workload::plan::Size;

const BUCKETS: usize = 3;
/// The number of uploads that have several blocks, unless the run's blocks are large.
const LARGE_UPLOADS: u64 = 2;
const LARGE_LENGTH: u64 = 9 << 19;

/// The ways to copy a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    CopyObject,
    UploadPartCopy,
    CopyKey,
    CopyToFile,
}

/// The state of the copier. Its methods return `None` if a fault made a request fail, or if they found nothing to do.
pub struct Copier {
    client: Client,
    gateway: Gateway,
    model: Arc<Mutex<Model>>,
    plan: Plan,
    random: Random,
    failures: Failures,
    names_used: u64,
    large_uploads: u64,
    /// The buckets that exist, and that the copier has not begun to delete.
    buckets: Vec<om::BucketInfo>,
}

impl Copier {
    pub fn new(
        client: Client,
        gateway: Gateway,
        model: Arc<Mutex<Model>>,
        plan: Plan,
        random: Random,
        failures: Failures,
    ) -> Self {
        Self { client, gateway, model, plan, random, failures, names_used: 0, large_uploads: 0, buckets: Vec::new() }
    }

    /// Runs one random operation after another until the workload stops.
    pub async fn run(mut self, stopping: CancellationToken) {
        let pauses = Duration::ZERO..=2 * self.plan.pause;
        while stopping.run_until_cancelled(sleep(self.random.duration(pauses.clone()))).await.is_some() {
            self.failures.begin_operation();
            let (node, delay) =
                (self.gateway.node.clone(), self.random.duration(Duration::ZERO..=Duration::from_millis(20)));
            let is_killed = self.failures.are_allowed() && self.random.chance(0.04);
            let crash = async {
                if is_killed {
                    sleep(delay).await;
                    node.kill();
                    node.start();
                    report::count("copies: gateways killed");
                }
            };
            futures::join!(self.act(), crash);
        }
    }

    async fn act(&mut self) -> Option<()> {
        if self.buckets.len() < BUCKETS {
            return self.create_bucket().await;
        }
        let written = self.keys(Key::must_exist);
        let Some(&key) = self.random.pick(&written).filter(|_| !self.random.chance(0.15)) else {
            return self.upload().await;
        };
        match self.random.below(24) {
            0..4 => self.copy(key, Way::CopyObject).await,
            4..8 => self.copy(key, Way::UploadPartCopy).await,
            8..11 => self.copy(key, Way::CopyKey).await,
            11..14 => self.copy(key, Way::CopyToFile).await,
            14 | 15 => self.copy_onto_itself(key).await,
            16 => self.rewrite(key).await,
            17 => self.delete_bucket().await,
            18 => self.read(key).await,
            _ => self.delete(key).await,
        }
    }

    fn key(&self, index: usize) -> Key {
        self.model.lock().keys[index].clone()
    }

    fn keys(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<usize> {
        self.model.lock().keys.iter().enumerate().filter(|(_, key)| is_wanted(key)).map(|(index, _)| index).collect()
    }

    fn new_name(&mut self, prefix: &str) -> String {
        self.names_used += 1;
        format!("{prefix}-{}", self.names_used)
    }

    /// Checks the result of requests to the gateway or of the client library.
    fn check<T>(&self, label: &str, result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
        // `Gateway::send` has checked the status of its errors, and any long fault can end a file's lease.
        let to_error = |error: anyhow::Error| {
            let own = error.downcast_ref::<Error>().filter(|own| own.code != ErrorCode::LeaseEnded).cloned();
            own.unwrap_or_else(|| Error::new(ErrorCode::Unavailable, format!("{error:#}")))
        };
        result.map_err(|error| self.failures.check(format_args!("copier: {label}"), &to_error(error.into()))).ok()
    }

    async fn create_bucket(&mut self) -> Option<()> {
        // Only buckets of the same replication can share blocks.
        let replication =
            if self.random.chance(0.15) { self.plan.replications.last() } else { self.plan.replications.first() };
        let request = om::CreateBucket {
            replication: (*replication?).into(),
            address: Some(address(&self.new_name("copies"))),
            create_volume: true,
            settings: Vec::from_iter(self.plan.is_encrypted.then(default_encryption)),
            ..Default::default()
        };
        let info = self.check("create a bucket", self.client.create_bucket(&context(), request).await)?;
        self.buckets.push(info);
        Some(())
    }

    /// Adds a key in any bucket to the model.
    fn new_key(&mut self, data: Data, is_file: bool) -> Option<(usize, om::BucketInfo)> {
        let info = self.random.pick(&self.buckets)?.clone();
        let (bucket, name) = (info.address.clone()?.bucket, self.new_name("key"));
        let keys = &mut self.model.lock().keys;
        keys.push(Key { bucket, name, data, is_file, state: State::Writing, pending_writes: 0 });
        Some((keys.len() - 1, info))
    }

    /// Runs the requests that write a key, and then reads it.
    async fn write(&self, index: usize, label: &str, requests: impl Future<Output = Result<()>>) -> Option<()> {
        let label = format!("{label} to {}", path(&self.key(index)));
        tracing::debug!(label, "the copier sends a change");
        self.model.lock().keys[index].pending_writes += 1;
        self.check(&label, Box::pin(requests).await)?;
        {
            let key = &mut self.model.lock().keys[index];
            (key.state, key.pending_writes) = (State::Written, key.pending_writes - 1);
        }
        self.read(index).await
    }

    async fn read(&self, index: usize) -> Option<()> {
        let key = self.key(index);
        self.check(&format!("read {}", path(&key)), read(&self.client, &key).await)
    }

    async fn upload(&mut self) -> Option<()> {
        let is_large = self.large_uploads < LARGE_UPLOADS && self.random.chance(0.3);
        self.large_uploads += u64::from(is_large);
        let lengths = self.random.weighted(&[(1, Size::Inline), (8, Size::Small)]).lengths();
        let length = if is_large { LARGE_LENGTH } else { self.random.log_range(lengths) };
        let content = Content { seed: self.random.next_u64(), length };
        let data = Data { content: if self.plan.is_encrypted { content.secret() } else { content }, range: 0..length };
        let (body, (index, _)) = (data.bytes(), self.new_key(data, false)?);
        let path = path(&self.key(index));
        self.write(index, "upload", async { self.gateway.send(Method::PUT, (&path, &[]), &[], body).await.map(drop) })
            .await
    }

    async fn copy(&mut self, source: usize, way: Way) -> Option<()> {
        let from = self.key(source);
        let mut range = 0..from.data.length();
        if matches!(way, Way::UploadPartCopy | Way::CopyToFile) && self.random.chance(0.3) {
            range = self.random.below(range.end / 4 + 1)..range.end - self.random.below(range.end / 16 + 1);
        }
        let (index, bucket) = self.new_key(from.data.slice(&range), way == Way::CopyToFile)?;
        let (to, source_path) = (self.key(index), path(&from));
        let requests = async {
            match way {
                Way::CopyObject => {
                    let headers = [("x-amz-copy-source", &*source_path)];
                    self.gateway.send(Method::PUT, (&path(&to), &[]), &headers, Bytes::new()).await.map(drop)
                }
                Way::UploadPartCopy => self.copy_part(&source_path, range, &path(&to)).await,
                Way::CopyKey => self.copy_key(&from, &to, &bucket).await,
                Way::CopyToFile => self.copy_to_file(&from, range, &to, &bucket).await,
            }
        };
        self.write(index, &format!("{way:?} of {source_path}"), requests).await?;
        if self.check("compare the blocks", self.has_common_block(&from, &to).await)? {
            report::count(&format!("copies: shared by {way:?}"));
            report::add("copies: shared between buckets", u64::from(from.bucket != to.bucket));
        } else {
            report::count("copies: not shared");
        }
        Some(())
    }

    async fn has_common_block(&self, one: &Key, other: &Key) -> Result<bool> {
        let blocks = async |key| -> Result<Vec<u64>> {
            let found = self.client.lookup_key(&context(), lookup(key)).await?;
            Ok(found.blocks.iter().filter_map(|located| Some(located.block?.id)).collect())
        };
        let (one, other) = (blocks(one).await?, blocks(other).await?);
        Ok(one.iter().any(|block| other.contains(block)))
    }

    /// Makes a multipart object of one copied part, which may replace an equal one.
    async fn copy_part(&self, source: &str, range: Range<u64>, path: &str) -> Result<()> {
        let initiated = self.gateway.send(Method::POST, (path, &[("uploads", "")]), &[], Bytes::new()).await?;
        let (upload, range) =
            (("uploadId", element(&initiated, "UploadId")?), format!("bytes={}-{}", range.start, range.end - 1));
        let (query, headers) =
            ([upload, ("partNumber", "1")], [("x-amz-copy-source", source), ("x-amz-copy-source-range", &range)]);
        let mut copied = String::new();
        for _ in 0..self.random.range(1..=2) {
            copied = self.gateway.send(Method::PUT, (path, &query), &headers, Bytes::new()).await?;
        }
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", element(&copied, "ETag")?);
        let document = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        self.gateway.send(Method::POST, (path, &[upload]), &[], document.into()).await.map(drop)
    }

    async fn copy_key(&self, from: &Key, to: &Key, bucket: &om::BucketInfo) -> Result<()> {
        let source = self.client.copy_source(&context(), lookup(from)).await?;
        let (meta, key) = (Some(inherited_meta(source.info(), Inherit::ALL)?), to.name.clone().into());
        let request = om::CommitKey { bucket: bucket.address.clone(), key, meta, ..Default::default() };
        self.client.copy_key(&context(), &source, bucket, request, |_| {}).await?;
        Ok(())
    }

    async fn copy_to_file(&self, from: &Key, range: Range<u64>, to: &Key, bucket: &om::BucketInfo) -> Result<()> {
        let source = self.client.copy_source(&context(), lookup(from)).await?;
        let (path, mode) = (to.name.clone().into(), om::OpenMode::Overwrite.into());
        let request = om::OpenFile { path, mode, ..Default::default() };
        let mut writer = self.client.file_writer(&context(), bucket.clone(), request).await?;
        writer.copy_from(&source, range).await?;
        Ok(writer.close().await?)
    }

    /// Gives a key new metadata.
    async fn copy_onto_itself(&self, index: usize) -> Option<()> {
        let path = path(&self.key(index));
        let headers = [("x-amz-copy-source", &*path), ("x-amz-metadata-directive", "REPLACE"), ("x-amz-meta-a", "b")];
        let request = async { self.gateway.send(Method::PUT, (&path, &[]), &headers, Bytes::new()).await.map(drop) };
        self.write(index, "copy", request).await?;
        report::count("copies: onto the source");
        Some(())
    }

    /// Gives a key new blocks, while its copies keep the old ones.
    async fn rewrite(&self, index: usize) -> Option<()> {
        let key = self.key(index);
        let replication = self.random.pick(&self.plan.replications)?.parse::<Replication>();
        let replication = self.check("parse", replication)?;
        let rewritten = self.client.rewrite_key(&context(), &address(&key.bucket), key.name.into(), replication).await;
        self.check("rewrite a key", rewritten).map(drop)
    }

    async fn delete(&self, index: usize) -> Option<()> {
        let om::LookupKey { bucket, key, .. } = lookup(&self.key(index));
        let (label, request) = (format!("delete {key:?}"), om::DeleteKey { bucket, key, ..Default::default() });
        self.model.lock().keys[index].state = State::Deleting;
        self.check(&label, self.client.delete_key(&context(), request).await)?;
        self.model.lock().keys[index].state = State::Deleted;
        Some(())
    }

    /// Deletes a bucket with its keys. After a failure, the rest stays until the end of the run.
    async fn delete_bucket(&mut self) -> Option<()> {
        let address = self.buckets.swap_remove(self.random.index(self.buckets.len())).address?;
        for index in self.keys(|key| key.bucket == address.bucket && key.may_exist()) {
            self.delete(index).await?;
        }
        let deleted = self.client.delete_bucket(&context(), om::DeleteBucket { address: Some(address) }).await;
        // A failed copy can leave an upload, or take effect late.
        let is_in_use = deleted.as_ref().is_err_and(|error| error.code == ErrorCode::BucketNotEmpty);
        (!is_in_use || !self.failures.are_allowed()).then_some(())?;
        self.check("delete a bucket", deleted)?;
        report::count("copies: deleted buckets");
        Some(())
    }
}

fn path(key: &Key) -> String {
    format!("/{}/{}", key.bucket, key.name)
}
