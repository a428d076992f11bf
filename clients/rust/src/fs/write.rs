//! The [`FileSystem`] operations that write files: create and append.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::inode::DIRECTORY_MODE;
use ozone_proto::om::v1::{self as om, OpenMode};

use super::path::ResolvedPath;
use super::{FileSystem, status};
use crate::client::Client;
use crate::context::CallContext;
use crate::upload::{Upload, Uploads};
use crate::write::{FileWriter, KeyWriter, Written};

/// Options for creating a file.
#[derive(Clone, Copy, Debug)]
pub struct Creation {
    /// Whether to replace an existing file. If `false`, an existing file causes `KeyAlreadyExists`.
    pub overwrite: bool,
    /// Permission bits of the new file, before the [umask](FileSystem::with_umask) or the parent's default ACL applies.
    pub mode: u32,
    /// The block size in bytes that the file's status reports, or 0 for the default. It does not affect storage.
    pub block_size: u64,
    /// Whether the parent directory must already exist. If `false`, missing parents are created.
    pub only_last: bool,
}

impl Creation {
    /// Builds the OM request that creates the file for the lease holder `holder`.
    ///
    /// # Errors
    /// - `KeyAlreadyExists` if the path is a volume or bucket, and so always a directory.
    /// - `InvalidPath` if the path has a name that [`FileSystem::make_directory`] rejects.
    pub fn request(self, location: &ResolvedPath, holder: String) -> Result<om::OpenFile, Error> {
        let (bucket, path) = new_file_address(location)?;
        let mode = if self.overwrite { OpenMode::Overwrite } else { OpenMode::Create };
        Ok(om::OpenFile {
            bucket: Some(bucket),
            path,
            holder,
            mode: mode.into(),
            meta: None,
            attributes: Some(status::attributes(self.mode, 0, self.block_size)),
            only_last: self.only_last,
            ..om::OpenFile::default()
        })
    }
}

/// Returns a file's bucket and path, or `None` if `location` can only be a directory.
pub(super) fn file_address(location: &ResolvedPath) -> Option<(om::BucketAddress, Bytes)> {
    match location {
        ResolvedPath::In(bucket, path) if !path.is_empty() => Some((bucket.clone(), path.clone())),
        _ => None,
    }
}

/// Returns the bucket and path of a file that is about to be created, after validating its name.
fn new_file_address(location: &ResolvedPath) -> Result<(om::BucketAddress, Bytes), Error> {
    location.validate_for_create()?;
    file_address(location)
        .ok_or_else(|| Error::new(ErrorCode::KeyAlreadyExists, "cannot create the file: the path is a directory"))
}

impl FileSystem {
    /// Returns the attributes to request for a new file.
    fn new_file_attributes(&self, creation: Creation) -> Option<om::Attributes> {
        Some(status::attributes(creation.mode, self.umask, creation.block_size))
    }

    /// Returns the request that creates a file with this filesystem's umask and lease checks.
    fn create_request(
        &self,
        location: &ResolvedPath,
        creation: Creation,
        holder: String,
    ) -> Result<om::OpenFile, Error> {
        let attributes = self.new_file_attributes(creation);
        Ok(om::OpenFile {
            attributes,
            report_lease: self.checks_leases,
            storage_policy: self.storage.0.into(),
            erasure_coding: self.storage.1.clone(),
            ..creation.request(location, holder)?
        })
    }

    /// Creates a file and opens it for a remote writer, which renews the lease under the name `holder`.
    ///
    /// `call` makes the request idempotent, as in [`FileSystem::rename`]. Volumes and buckets count as parents.
    ///
    /// # Errors
    /// - `KeyAlreadyExists` if the path is a directory, or is a file and `overwrite` is not set.
    /// - `LeaseHeld` instead, if a writer has that file open and [`FileSystem::with_lease_checks`] is in effect.
    /// - `DirectoryNotFound` if `only_last` is set and the parent does not exist.
    /// - `NotADirectory` if an ancestor is a file.
    pub async fn open_new(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
        holder: String,
        call: u64,
    ) -> Result<om::FileOpened, Error> {
        let request = om::OpenFile { call, ..self.create_request(location, creation, holder)? };
        let mut opened = self.client.open_file(ctx, request.clone()).await;
        if let Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) = opened
            && let Some(bucket) = request.bucket.clone().filter(|_| !creation.only_last)
        {
            let fs = self.with_umask(0);
            let root = ResolvedPath::In(bucket, Bytes::new());
            Box::pin(fs.make_directory(ctx, &root, DIRECTORY_MODE, false)).await?;
            opened = self.client.open_file(ctx, request).await;
        }
        self.end_create(ctx, location, opened).await
    }

    /// Maps the outcome of a create. As in HDFS, a create that finds a file with an expired lease closes that file.
    async fn end_create<T>(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        outcome: Result<T, Error>,
    ) -> Result<T, Error> {
        if self.checks_leases
            && outcome.as_ref().is_err_and(|error| error.code == ErrorCode::KeyAlreadyExists)
            && let Err(error) = Box::pin(self.close_if_expired(ctx, location)).await
        {
            tracing::debug!(%error, "failed to close a file whose lease has expired; it stays open");
        }
        outcome.map_err(map_create_error)
    }

    /// Closes an open file by taking over its lease. Unlike a lease recovery, this cannot affect a live writer.
    async fn close_if_expired(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<(), Error> {
        match self.status(ctx, location).await?.lease {
            0 => Ok(()),
            _ => self.append(ctx, location).await?.close().await,
        }
    }

    /// Creates a file and returns a writer for it. The empty file is visible immediately.
    ///
    /// # Errors
    /// The same as [`FileSystem::open_new`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::{Creation, FileSystem}};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let creation = Creation { overwrite: false, mode: 0o644, block_size: 0, only_last: false };
    /// let mut writer = fs.create(ctx, &fs.find("/analytics/events/wal")?, creation).await?;
    /// writer.write("first record\n".into()).await?;
    /// writer.close().await?;
    /// # Ok(()) }
    /// ```
    pub async fn create(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
    ) -> Result<FileWriter, Error> {
        let request = self.create_request(location, creation, String::new())?;
        let address = request.bucket.clone().unwrap_or_default();
        let bucket = self.client.before_write(ctx, (&address, &request.path), self.bucket(ctx, &address)).await?;
        let writer = self.client.file_writer(ctx, bucket, request).await;
        self.end_create(ctx, location, writer).await
    }

    /// Starts to write a file atomically. Nothing is visible until the data is passed to [`FileSystem::finish`].
    ///
    /// # Errors
    /// `DirectoryNotFound` if `only_last` is set, the bucket has directories, and the parent does not exist.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::{Creation, FileSystem}};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let path = fs.find("/analytics/events/manifest.json")?;
    /// let creation = Creation { overwrite: true, mode: 0o644, block_size: 0, only_last: false };
    /// let mut writer = fs.begin(ctx, &path, creation).await?;
    /// writer.write("{}".into()).await?;
    /// fs.finish(ctx, &path, creation, writer.finish().await?).await?;
    /// # Ok(()) }
    /// ```
    pub async fn begin(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
    ) -> Result<KeyWriter, Error> {
        self.client.writer(ctx, &self.bucket_for_create(ctx, location, creation.only_last).await?, None)
    }

    /// Checks the path of a new entry, and returns the current properties of its bucket. `only_last` is as in
    /// [`Creation`].
    ///
    /// # Errors
    /// Those of [`Creation::request`] and [`FileSystem::begin`].
    pub async fn bucket_for_create(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        only_last: bool,
    ) -> Result<om::BucketInfo, Error> {
        let (address, path) = new_file_address(location)?;
        // A cached bucket could lack a new default encryption, and the OM would then reject the commit.
        let lookup = self.client.info_bucket(ctx, om::InfoBucket { address: Some(address.clone()) });
        let bucket = self.client.before_write(ctx, (&address, &path), lookup).await;
        let is_flat = bucket.as_ref().is_ok_and(|bucket| bucket.layout == "OBJECT_STORE");
        if only_last
            && !is_flat
            && let Some(end) = path.iter().rposition(|byte| *byte == b'/')
            && self.try_status(ctx, &ResolvedPath::In(address, path.slice(..end))).await?.is_none()
        {
            return Err(Error::new(
                ErrorCode::DirectoryNotFound,
                "cannot create the file: its parent directory does not exist",
            ));
        }
        bucket
    }

    /// Commits the data of a writer from [`FileSystem::begin`], which makes the file visible.
    ///
    /// # Errors
    /// The same as [`FileSystem::open_new`], except that an open file also causes `KeyAlreadyExists`.
    pub async fn finish(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
        written: Written,
    ) -> Result<(), Error> {
        self.finish_with_meta(ctx, location, creation, written, om::ObjectMeta::default()).await
    }

    /// Like [`FileSystem::finish`], for a file that has digests, headers, user metadata or tags.
    ///
    /// # Errors
    /// The same as [`FileSystem::finish`].
    pub async fn finish_with_meta(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
        written: Written,
        meta: om::ObjectMeta,
    ) -> Result<(), Error> {
        let commit = om::CommitKey { meta: Some(meta), ..self.new_file_commit(location, creation)? };
        let (commit, _hold) = written.into_commit(commit);
        self.client.commit_key(ctx, commit).await.map(drop).map_err(map_create_error)
    }

    /// Checks access and quota for a file that [`FileSystem::finish`] will commit. See [`Uploads::begin`].
    ///
    /// # Errors
    /// The same as [`FileSystem::finish`], except that an existing file is not an error yet.
    pub async fn admit(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        creation: Creation,
        length: Option<u64>,
    ) -> Result<Upload<Client>, Error> {
        let commit = om::authorize::Op::CommitKey(self.new_file_commit(location, creation)?);
        Uploads::default().begin(&self.client, ctx, commit, length).await.map_err(map_create_error)
    }

    pub(super) fn new_file_commit(&self, location: &ResolvedPath, creation: Creation) -> Result<om::CommitKey, Error> {
        let (bucket, key) = new_file_address(location)?;
        Ok(om::CommitKey {
            bucket: Some(bucket),
            key,
            conditions: Some(om::Conditions { if_absent: !creation.overwrite, ..om::Conditions::default() }),
            attributes: self.new_file_attributes(creation),
            ..om::CommitKey::default()
        })
    }

    /// Opens an existing file and returns a writer that appends to it.
    ///
    /// # Errors
    /// - `KeyNotFound` if the file does not exist.
    /// - `NotAFile` if the path is a directory.
    /// - `LeaseHeld` if another writer has the file open.
    pub async fn append(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<FileWriter, Error> {
        let (bucket, request) = self.append_request(ctx, location).await?;
        self.client.file_writer(ctx, bucket, request).await
    }

    /// Returns a file's bucket, and the request that opens the file for an append.
    pub(super) async fn append_request(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
    ) -> Result<(om::BucketInfo, om::OpenFile), Error> {
        let (address, path) = file_address(location)
            .ok_or_else(|| Error::new(ErrorCode::NotAFile, "cannot append to the path: it is a directory"))?;
        let bucket = self.client.before_write(ctx, (&address, &path), self.bucket(ctx, &address)).await?;
        Ok((bucket, om::OpenFile { path, mode: OpenMode::Append.into(), ..om::OpenFile::default() }))
    }
}

/// Maps the error of a create. If the path is a directory, the caller gets `KeyAlreadyExists`.
pub(super) fn map_create_error(error: Error) -> Error {
    if error.code == ErrorCode::NotAFile { Error::new(ErrorCode::KeyAlreadyExists, error.message) } else { error }
}
