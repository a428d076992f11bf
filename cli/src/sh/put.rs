//! `ozone sh key put` and `ozone sh key cp`: write the data to blocks, and then commit the key in one step.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, bail};
use ozone_client::proto::om::v1::{self as om, BucketAddress, BucketInfo};
use ozone_client::write::with_replication;
use ozone_client::{CallContext, Written};
use ozone_common::name::KeyName;

use super::file::read_ahead;
use super::get::KeyDownload;
use super::replication::ReplicationArgs;
use crate::connect::Connection;
use crate::progress::Progress;

/// The key that an upload or copy writes.
pub struct Destination {
    /// The key's bucket.
    pub bucket: BucketAddress,
    /// The key's name.
    pub key: KeyName,
    /// The key's headers, user metadata and tags.
    pub meta: om::ObjectMeta,
    /// The preconditions that the OM checks at the commit.
    pub conditions: Option<om::Conditions>,
    /// The options that override the bucket's replication.
    pub replication: ReplicationArgs,
}

/// The result of a successful write.
pub struct StoredKey {
    /// The key's length in bytes.
    pub length: u64,
    /// The key's new generation.
    pub generation: u64,
}

/// The source of an upload.
enum Source {
    File { file: File, length: u64 },
    Stream(io::Stdin),
}

impl Source {
    /// Opens a local file, or stdin if `path` is `-`.
    fn open(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::Stream(io::stdin()));
        }
        let error_context = || format!("cannot read `{}`", path.display());
        let file = File::open(path).with_context(error_context)?;
        let metadata = file.metadata().with_context(error_context)?;
        if metadata.is_dir() {
            bail!("cannot read `{}`: it is a directory", path.display());
        }
        if !metadata.is_file() {
            bail!("cannot read `{}`: not a regular file; pipe it into `ozone sh key put ... -`", path.display());
        }
        Ok(Self::File { file, length: metadata.len() })
    }

    fn length(&self) -> Option<u64> {
        match self {
            Self::File { length, .. } => Some(*length),
            Self::Stream(_) => None,
        }
    }

    fn into_read(self) -> Box<dyn Read + Send> {
        match self {
            Self::File { file, .. } => Box::new(file),
            Self::Stream(stdin) => Box::new(stdin),
        }
    }
}

/// Uploads a local file or stdin as a key. Readers see nothing until the final commit.
///
/// # Errors
/// Returns the errors of the file and of the cluster. Also fails if the file's length changes during the upload.
pub async fn put_file(connection: &Connection, path: &Path, mut to: Destination) -> Result<StoredKey> {
    let source = Source::open(path)?;
    let expected = source.length();
    let ctx = connection.context();
    let info = prepare_destination(connection, &ctx, &mut to).await?;
    let mut writer = connection.client.writer(&ctx, &info, expected)?;
    let progress = Progress::bytes(format!("put {to}"), expected);
    let mut chunks = read_ahead(source.into_read());
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk.with_context(|| format!("cannot read `{}`", path.display()))?;
        let length = chunk.len() as u64;
        writer.write(chunk).await?;
        progress.add(length);
    }
    if let Some(expected) = expected
        && writer.length() != expected
    {
        bail!("`{}` changed during the upload: expected {expected} bytes, read {}", path.display(), writer.length());
    }
    writer.renew(&ctx.renewed(connection.timeout()));
    let written = writer.finish().await?;
    commit(connection, &ctx, info.id, written, to).await
}

/// Copies the data of an open download to another key.
///
/// # Errors
/// Returns the cluster's errors.
pub async fn copy(connection: &Connection, mut from: KeyDownload, mut to: Destination) -> Result<StoredKey> {
    let ctx = connection.context();
    let info = prepare_destination(connection, &ctx, &mut to).await?;
    let mut writer = connection.client.writer(&ctx, &info, Some(from.length()))?;
    let progress = Progress::bytes(format!("cp {to}"), Some(from.length()));
    while let Some(bytes) = from.next().await? {
        let length = bytes.len() as u64;
        writer.write(bytes).await?;
        progress.add(length);
    }
    writer.renew(&ctx.renewed(connection.timeout()));
    let written = writer.finish().await?;
    commit(connection, &ctx, info.id, written, to).await
}

/// Returns the bucket properties to write with, and records a requested replication in the key's metadata.
async fn prepare_destination(connection: &Connection, ctx: &CallContext, to: &mut Destination) -> Result<BucketInfo> {
    let info = connection.client.info_bucket(ctx, om::InfoBucket { address: Some(to.bucket.clone()) }).await?;
    let requested = to.replication.in_bucket(info.replication.parse()?)?;
    to.meta.replication = requested.map(|replication| replication.to_string()).unwrap_or_default();
    Ok(with_replication(info, requested))
}

async fn commit(
    connection: &Connection,
    ctx: &CallContext,
    bucket_id: u64,
    written: Written,
    to: Destination,
) -> Result<StoredKey> {
    let length = written.length;
    let (request, _hold) = written.into_commit(om::CommitKey {
        bucket: Some(to.bucket),
        key: to.key.to_shared(),
        meta: Some(to.meta),
        conditions: to.conditions,
        bucket_id,
        ..Default::default()
    });
    let committed = connection.client.commit_key(&ctx.renewed(connection.timeout()), request).await?;
    Ok(StoredKey { length, generation: committed.generation })
}

impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let BucketAddress { volume, bucket } = &self.bucket;
        write!(f, "/{volume}/{bucket}/{}", crate::render::name(self.key.as_bytes()))
    }
}
