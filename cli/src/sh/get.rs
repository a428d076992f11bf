//! `ozone sh key get` and `ozone sh key cat`: download a key and verify its checksums.

use std::io;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ozone_client::KeyReader;
use ozone_client::proto::om::v1::{self as om, BucketAddress, KeyFound};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};

use super::file::{BackgroundWriter, DownloadTarget};
use crate::connect::Connection;
use crate::progress::Progress;

/// Maximum number of attempts to open a key that keeps being overwritten.
const OPEN_ATTEMPTS_MAX: u32 = 5;

/// A download of a key whose first chunk has been read, which fixes the generation that is being read.
pub struct KeyDownload {
    /// The key's metadata from the OM.
    pub info: om::KeyInfo,
    first_chunk: Option<Bytes>,
    reader: KeyReader,
    bytes_read: u64,
}

impl KeyDownload {
    /// Looks up a key and reads its first chunk.
    ///
    /// # Errors
    /// Returns the OM's errors, or `KeyChanged` if the key is overwritten before the first read on every attempt.
    pub async fn new(connection: &Connection, bucket: &BucketAddress, key: &KeyName) -> Result<Self> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match Self::try_new(connection, bucket, key).await {
                Err(error) if error.code == ErrorCode::KeyChanged && attempts < OPEN_ATTEMPTS_MAX => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    async fn try_new(connection: &Connection, bucket: &BucketAddress, key: &KeyName) -> Result<Self, Error> {
        let ctx = connection.context();
        let found = connection.client.lookup_key(&ctx, lookup_request(bucket, key, true)).await?;
        let length = found.info.as_ref().map_or(0, |info| info.length);
        let mut reader = connection.client.reader(&ctx, bucket, &found, 0..length)?;
        let first = reader.next().await?;
        let info = found.info.ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        Ok(Self { info, first_chunk: first, reader, bytes_read: 0 })
    }

    /// Returns the key's length in bytes.
    pub fn length(&self) -> u64 {
        self.info.length
    }

    /// Returns the next verified chunk, or `None` at the end of the key.
    ///
    /// # Errors
    /// Returns the reader's errors, or `Internal` if the data ends before the key's length.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let bytes = match self.first_chunk.take() {
            Some(first) => Some(first),
            None => self.reader.next().await?,
        };
        match &bytes {
            Some(bytes) => self.bytes_read += bytes.len() as u64,
            None if self.bytes_read != self.info.length => {
                return Err(Error::internal(format!(
                    "short read: got {} of {} bytes",
                    self.bytes_read, self.info.length
                )));
            }
            None => {}
        }
        Ok(bytes)
    }

    async fn write_to<W: io::Write + Send + 'static>(
        &mut self,
        sink: BackgroundWriter<W>,
        progress: &Progress,
    ) -> Result<W> {
        let mut outcome = Ok(());
        loop {
            match self.next().await {
                Ok(Some(bytes)) => {
                    let length = bytes.len() as u64;
                    if !sink.send(bytes).await {
                        break;
                    }
                    progress.add(length);
                }
                Ok(None) => break,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        // Always flush the received data. If the write failed, report that error in preference to a read error.
        let to = sink.finish().await?;
        outcome?;
        Ok(to)
    }
}

/// Builds the lookup request for the current version of a key.
pub fn lookup_request(bucket: &BucketAddress, key: &KeyName, want_data: bool) -> om::LookupKey {
    om::LookupKey { bucket: Some(bucket.clone()), key: key.to_shared(), want_data, ..Default::default() }
}

/// Downloads a key to a local file, which appears atomically. Returns the file's path and length.
///
/// # Errors
/// Returns the errors of the cluster and of the local filesystem.
pub async fn get_file(
    connection: &Connection,
    bucket: &BucketAddress,
    key: &KeyName,
    path: PathBuf,
    replace: bool,
) -> Result<(PathBuf, u64)> {
    let target = DownloadTarget::new(&path, key.as_bytes(), replace)?;
    let mut download = KeyDownload::new(connection, bucket, key).await?;
    let (partial, file) = target.create_partial()?;
    let progress = Progress::bytes(format!("get {}", crate::render::name(key.as_bytes())), Some(download.length()));
    let file = download
        .write_to(BackgroundWriter::new(file), &progress)
        .await
        .with_context(|| format!("`{}`", target.path().display()))?;
    let written = file.metadata()?.len();
    if written != download.length() {
        bail!("`{}` has {written} bytes, but the key has {}", target.path().display(), download.length());
    }
    let path = target.path().to_owned();
    tokio::task::spawn_blocking(move || target.publish(partial, &file)).await??;
    Ok((path, written))
}

/// Writes a key's data to stdout.
///
/// # Errors
/// Returns the errors of the cluster and of stdout.
pub async fn cat(connection: &Connection, bucket: &BucketAddress, key: &KeyName) -> Result<()> {
    let mut download = KeyDownload::new(connection, bucket, key).await?;
    download.write_to(BackgroundWriter::new(io::stdout()), &Progress::bytes(String::new(), Some(0))).await?;
    Ok(())
}

/// Looks up a key with its block locations, or else a directory of that name.
///
/// # Errors
/// Returns the OM's errors.
pub async fn find(connection: &Connection, bucket: &BucketAddress, key: &KeyName) -> Result<KeyFound> {
    match connection.client.lookup_key(&connection.context(), lookup_request(bucket, key, true)).await {
        // A key lookup follows S3's semantics, and does not find a directory that was created implicitly as a parent.
        Err(error) if error.code == ErrorCode::KeyNotFound => {
            let status = om::GetStatus { bucket: Some(bucket.clone()), path: key.to_shared() };
            connection.client.get_status(&connection.context(), status).await.map_err(|_| error.into())
        }
        found => Ok(found?),
    }
}
