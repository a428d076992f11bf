//! `ozone sh key put` and `ozone sh key cp`: store the data, and then commit the key in one step.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_client::upload::Uploads;
use ozone_client::write::with_replication;
use ozone_common::name::KeyName;
use ozone_common::telemetry::print_stderr;

use super::file::write_hashed;
use super::replication::ReplicationArgs;
use crate::apache::errors::Refusal;
use crate::connect::Connection;
use crate::exit::Usage;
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
        let file = File::open(path).with_context(error_context).map_err(|error| match path.try_exists() {
            Ok(false) => Refusal::NoLocalFile(path.display().to_string()).or(error),
            _ => error,
        })?;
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
pub async fn put_file(connection: &Connection, path: &Path, to: Destination) -> Result<StoredKey> {
    let source = Source::open(path)?;
    let expected = source.length();
    let label = format!("put {to}");
    let (bucket, mut request) = to.prepare(connection, expected.unwrap_or(0)).await?;
    let (client, ctx) = (&connection.client, connection.context());
    let commit = om::authorize::Op::CommitKey(request.clone());
    let mut upload = Uploads::default().begin(client, &ctx, commit, expected).await?;
    let mut writer = client.writer(&ctx, &bucket, expected)?;
    let progress = Progress::bytes(label, expected);
    let write = async |chunk| {
        upload.write(&mut writer, chunk).await?;
        progress.set(writer.length());
        Ok(())
    };
    let digests = write_hashed(source.into_read(), path, &ozone_md5::Pool::default(), write).await?;
    digests.describe(request.meta.get_or_insert_default());

    let length = writer.length();
    if let Some(expected) = expected.filter(|expected| *expected != length) {
        bail!("`{}` changed during the upload: expected {expected} bytes, read {length}", path.display());
    }
    check_data_fits_name(&request.key, length)?;
    writer.renew(&ctx.renewed(connection.timeout()));
    let (request, _hold) = writer.finish().await?.into_commit(request);
    let committed = client.commit_key(&ctx.renewed(connection.timeout()), request).await;
    upload.finish(committed.as_ref().err());
    Ok(StoredKey { length, generation: committed?.generation })
}

/// Copies an object to another key.
///
/// # Errors
/// Returns the cluster's errors.
pub async fn copy(connection: &Connection, from: &ozone_client::copy::Source, to: Destination) -> Result<StoredKey> {
    let length = from.info().length;
    let label = format!("cp {to}");
    let name = to.to_string();
    let (bucket, mut request) = to.prepare(connection, length).await?;
    if let Some(old) = from.info().meta.as_ref().and_then(|meta| meta.encryption.as_ref()) {
        let (client, ctx) = (&connection.client, connection.context());
        let is_itself = from.info().key == request.key
            && client.info_bucket(&ctx, om::InfoBucket { address: Some(from.bucket().clone()) }).await?.id == bucket.id;
        let new = if is_itself {
            let like = om::Encryption { wrapped: Bytes::new(), ..old.clone() };
            let keys =
                om::IssueSegmentKeys { bucket: request.bucket.clone(), encryption: Some(like), ..Default::default() };
            client.issue_segment_keys(&ctx, keys).await.context("cannot keep the key's encryption")?.encryption
        } else {
            client.new_encryption(&ctx, &bucket).await?
        };
        if let Some(loss) = lost_encryption(old, new.as_ref()) {
            print_stderr(format_args!("warning: `{name}`: {loss}"));
        }
        request.meta.get_or_insert_default().encryption = new;
    }
    let progress = Progress::bytes(label, Some(length));
    let ctx = connection.context();
    let committed = connection.client.copy_key(&ctx, from, &bucket, request, |done| progress.add(done)).await?;
    Ok(StoredKey { length, generation: committed.generation })
}

/// Describes the protection that a copy lacks, if it has the encryption `new` and its source has `old`.
pub fn lost_encryption(old: &om::Encryption, new: Option<&om::Encryption>) -> Option<String> {
    match new {
        None => Some("the copy is not encrypted, because its bucket has no default encryption".to_owned()),
        Some(new) if old.key.is_empty() || new.key == old.key => None,
        Some(_) => Some(format!("the copy has its bucket's default encryption instead of the KMS key `{}`", old.key)),
    }
}

/// Refuses to store `length` bytes under a key that ends in `/`, which names a directory. An empty key is its marker.
/// No directory has an empty name, so a key that ends in `//` is an ordinary one.
fn check_data_fits_name(key: &[u8], length: u64) -> Result<(), Usage> {
    if length != 0 && key.ends_with(b"/") && !key.ends_with(b"//") {
        return Err(names_directory(key));
    }
    Ok(())
}

/// Returns the error for a file whose destination `key` ends in `/`.
pub fn names_directory(key: &[u8]) -> Usage {
    Usage(format!("`{}` names a directory; add the name of the file", crate::render::name(key)))
}

impl Destination {
    /// Returns the properties with which to write `length` bytes, and the commit without its data.
    async fn prepare(self, connection: &Connection, length: u64) -> Result<(om::BucketInfo, om::CommitKey)> {
        check_data_fits_name(self.key.as_bytes(), length)?;
        let (client, ctx) = (&connection.client, connection.context());
        let lookup = client.info_bucket(&ctx, om::InfoBucket { address: Some(self.bucket.clone()) });
        let info = client.before_write(&ctx, (&self.bucket, self.key.as_bytes()), lookup).await?;
        let requested = self.replication.in_bucket(info.replication.parse()?)?;
        let replication = requested.map(|replication| replication.to_string()).unwrap_or_default();
        let request = om::CommitKey {
            bucket: Some(self.bucket),
            key: self.key.to_shared(),
            meta: Some(om::ObjectMeta { replication, ..self.meta }),
            conditions: self.conditions,
            bucket_id: info.id,
            ..Default::default()
        };
        Ok((with_replication(info, requested), request))
    }
}

impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let BucketAddress { volume, bucket } = &self.bucket;
        write!(f, "/{volume}/{bucket}/{}", crate::render::name(self.key.as_bytes()))
    }
}
