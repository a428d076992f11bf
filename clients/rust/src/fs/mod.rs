//! A filesystem view of buckets, which the HDFS gateway, WebHDFS and the command line share.
//!
//! Start with [`FileSystem`]. The module [`path`] resolves paths, [`status`] describes files and directories, and
//! [`acl`] implements POSIX ACLs.
//!
//! Methods return the errors of the underlying OM operations, and each protocol translates them for its clients.
//! [`FileSystem::move_to`] implements the rules of Hadoop's legacy rename, which returns `false` instead of an error.

mod access;
pub mod acl;
mod bucket_cache;
pub mod checksum;
mod copy;
mod inode;
mod list;
pub mod path;
pub mod status;
mod write;

use bytes::Bytes;
use futures::TryStreamExt;
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode};
use ozone_proto::inode::DIRECTORY_MODE;
use ozone_proto::om::v1 as om;

use self::bucket_cache::BucketCache;
pub use self::inode::Inode;
use self::list::PAGE;
pub use self::list::{Listing, LocatedListing};
use self::path::{ResolvedPath, Root};
use self::status::FileStatus;
pub use self::write::Creation;
use crate::client::Client;
use crate::context::CallContext;
use crate::read::KeyReader;

/// Provides files and directories on top of volumes and buckets.
///
/// Methods take a [`ResolvedPath`], which [`FileSystem::find`] creates from a string. Cloning is cheap, and clones
/// share the client and a cache of bucket properties.
///
/// # Examples
/// Directories need a bucket with the `FILE_SYSTEM_OPTIMIZED` layout.
///
/// ```no_run
/// # use ozone_client::{CallContext, Client};
/// # async fn example(client: Client, ctx: &CallContext) -> Result<(), ozone_common::Error> {
/// use ozone_client::fs::path::Root;
/// use ozone_client::fs::{Creation, FileSystem};
///
/// let fs = FileSystem::new(client, Root::Volumes);
/// fs.make_directory(ctx, &fs.find("/analytics/events/2025")?, 0o755, false).await?;
///
/// let path = fs.find("/analytics/events/2025/january.csv")?;
/// let creation = Creation { overwrite: false, mode: 0o644, block_size: 0, only_last: true };
/// let mut writer = fs.create(ctx, &path, creation).await?;
/// writer.write("day,count\n".into()).await?;
/// writer.close().await?;
///
/// assert_eq!(fs.status(ctx, &path).await?.length, 10);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct FileSystem {
    client: Client,
    root: Root,
    /// The permission bits that new files and directories do not get, unless their parent has a default ACL.
    umask: u32,
    /// See [`FileSystem::with_lease_checks`].
    checks_leases: bool,
    /// See [`FileSystem::with_unenforced_modes`].
    stores_unenforced_modes: bool,
    /// See [`FileSystem::with_whole_listings`].
    needs_whole_listings: bool,
    /// See [`FileSystem::with_storage`].
    storage: (om::StoragePolicy, Option<String>),
    bucket_cache: BucketCache,
}

/// The usage and quotas of a directory tree.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// The total length, the numbers of files and directories, and the space consumed after replication.
    pub used: om::ContentSummary,
    /// Maximum number of files and directories, or `None` if the directory has no such quota.
    pub quota_names: Option<u64>,
    /// Maximum number of bytes after replication, or `None` if the directory has no such quota.
    pub quota_bytes: Option<u64>,
}

impl FileSystem {
    /// Creates a filesystem whose `/` is `root`.
    pub fn new(client: Client, root: Root) -> Self {
        Self {
            client,
            root,
            umask: 0,
            checks_leases: false,
            stores_unenforced_modes: false,
            needs_whole_listings: false,
            storage: Default::default(),
            bucket_cache: BucketCache::default(),
        }
    }

    /// Returns a filesystem that shares this one's client and cache, and whose `/` is `root`.
    pub fn with_root(&self, root: Root) -> Self {
        Self { root, ..self.clone() }
    }

    /// Returns a filesystem that shares this one's client and cache, and that removes the bits `umask` from the mode of
    /// each new file and directory. As in POSIX, a default ACL of the parent directory takes the place of the umask.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let path = fs.find("/analytics/events/2025")?;
    /// fs.with_umask(0o027).make_directory(ctx, &path, 0o777, false).await?;
    /// assert_eq!(fs.status(ctx, &path).await?.mode, 0o750);
    /// # Ok(()) }
    /// ```
    pub fn with_umask(&self, umask: u32) -> Self {
        Self { umask, ..self.clone() }
    }

    /// Returns a filesystem that shares this one's client and cache, and whose creates treat an open file as HDFS does.
    /// A create without `overwrite` fails with `LeaseHeld` if the file's writer has renewed its lease within
    /// `om.lease_soft_limit`. Otherwise it closes the file, and then fails with `KeyAlreadyExists` as usual.
    pub fn with_lease_checks(&self) -> Self {
        Self { checks_leases: true, ..self.clone() }
    }

    /// Returns a filesystem that shares this one's client and cache, and that stores a mode even in a bucket that does
    /// not enforce it. Hadoop's jobs set the modes of their files in any bucket, and fail if they cannot.
    pub fn with_unenforced_modes(&self) -> Self {
        Self { stores_unenforced_modes: true, ..self.clone() }
    }

    /// Returns a filesystem that shares this one's client and cache, and that refuses to list a directory of which the
    /// user would see only the way to what is shared with her. A walk over a whole tree needs that.
    pub fn with_whole_listings(&self) -> Self {
        Self { needs_whole_listings: true, ..self.clone() }
    }

    /// Returns a filesystem that shares this one's client and cache, and that creates and opens files with their own
    /// storage policy and erasure coding, as [`om::OpenFile`] describes.
    pub fn with_storage(self, policy: om::StoragePolicy, erasure_coding: Option<String>) -> Self {
        Self { storage: (policy, erasure_coding), ..self }
    }

    /// Returns the underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Resolves an absolute path. This does not contact the cluster, so the path need not exist.
    ///
    /// # Errors
    /// `InvalidPath` if the path is relative or has a `.` or `..` component.
    pub fn find(&self, path: &str) -> Result<ResolvedPath, Error> {
        self.root.find(path)
    }

    /// Returns the properties of a bucket, which writers need. The result is cached and may be a few seconds old.
    ///
    /// # Errors
    /// `BucketNotFound` or `VolumeNotFound` if the bucket or its volume does not exist.
    pub async fn bucket(&self, ctx: &CallContext, address: &om::BucketAddress) -> Result<om::BucketInfo, Error> {
        self.bucket_cache.get(&self.client, ctx, address).await
    }

    /// Returns the status of a file or directory.
    ///
    /// # Errors
    /// `KeyNotFound`, `BucketNotFound` or `VolumeNotFound` if the path does not exist.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let status = fs.status(ctx, &fs.find("/analytics/events/wal")?).await?;
    /// println!("{} bytes, owner {}, mode {:o}", status.length, status.owner, status.mode);
    /// # Ok(()) }
    /// ```
    pub async fn status(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<FileStatus, Error> {
        Ok(self.inode(ctx, location).await?.status)
    }

    /// Returns the status of a file or directory, or `None` if the path does not exist.
    ///
    /// # Errors
    /// Any other error of [`FileSystem::status`].
    pub async fn try_status(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<Option<FileStatus>, Error> {
        Ok(self.try_inode(ctx, location).await?.map(|inode| inode.status))
    }

    /// Returns whether `location` is a directory. Returns `false` if the caller may not stat it, which is possible even
    /// if the caller may list its parent.
    async fn is_visible_directory(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<bool, Error> {
        match self.try_status(ctx, location).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => Ok(false),
            found => Ok(found?.is_some_and(|status| status.is_directory)),
        }
    }

    /// Creates a directory with the permission bits `mode`, and any missing parents unless `only_last` is set.
    ///
    /// Missing parents get the same mode, plus write and execute permission for the owner. New directories inherit the
    /// group and the default ACL of their parent.
    ///
    /// An existing directory is left unchanged. Volumes and buckets count as directories, so this can create them too.
    ///
    /// # Errors
    /// - `NotADirectory` if the path or one of its ancestors is a file.
    /// - `DirectoryNotFound` if `only_last` is set and the parent does not exist.
    /// - `InvalidPath` if a name contains `:`, or the path starts with `.reserved` at the top of a bucket.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// fs.make_directory(ctx, &fs.find("/analytics/events/2025/01")?, 0o755, false).await?;
    /// # Ok(()) }
    /// ```
    pub async fn make_directory(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        mode: u32,
        only_last: bool,
    ) -> Result<(), Error> {
        location.validate_for_create()?;
        let ignore_existing = async |created: Result<(), Error>| match created.as_ref().map_err(|error| error.code) {
            Err(ErrorCode::VolumeAlreadyExists | ErrorCode::BucketAlreadyExists) => Ok(()),
            // The OM checks the create permission first, but the caller does not need it for an existing directory.
            Err(ErrorCode::PermissionDenied) if self.is_visible_directory(ctx, location).await? => Ok(()),
            _ => created,
        };
        match location {
            ResolvedPath::Top => Ok(()),
            ResolvedPath::Volume(volume) => {
                let request = om::CreateVolume { volume: volume.clone(), ..om::CreateVolume::default() };
                ignore_existing(self.client.create_volume(ctx, request).await.map(drop)).await
            }
            ResolvedPath::In(bucket, path) if path.is_empty() => {
                let request = om::CreateBucket {
                    address: Some(bucket.clone()),
                    layout: "FILE_SYSTEM_OPTIMIZED".into(),
                    create_volume: !only_last,
                    ..om::CreateBucket::default()
                };
                let mode = mode & !self.umask;
                match self.client.create_bucket(ctx, request).await {
                    Ok(_) if mode != DIRECTORY_MODE => {
                        let set = om::SetAttributes { mode: Some(mode), ..om::SetAttributes::default() };
                        self.with_unenforced_modes().set_attributes(ctx, location, set).await
                    }
                    created => ignore_existing(created.map(drop)).await,
                }
            }
            ResolvedPath::In(bucket, path) => {
                let attributes = Some(status::attributes(mode, self.umask, 0));
                let request =
                    om::CreateDirectory { bucket: Some(bucket.clone()), path: path.clone(), attributes, only_last };
                match self.client.create_directory(ctx, request.clone()).await {
                    Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) if !only_last => {
                        Box::pin(self.make_directory(
                            ctx,
                            &ResolvedPath::In(bucket.clone(), Bytes::new()),
                            mode & 0o777 | 0o300,
                            false,
                        ))
                        .await?;
                        self.client.create_directory(ctx, request).await.map(drop)
                    }
                    created => created.map(drop),
                }
            }
        }
    }

    /// Atomically renames a file or directory within its bucket.
    ///
    /// With `replace`, a file can replace a file, and a directory can replace an empty directory.
    ///
    /// `call` is 0 or an id that makes the request idempotent, for a caller that may retry through another client. A
    /// repeated request succeeds as long as the entry that it renamed is still at `to`.
    ///
    /// # Errors
    /// - `KeyNotFound` or `DirectoryNotFound` if the source or the target's parent does not exist.
    /// - `KeyAlreadyExists` if the target exists and cannot be replaced.
    /// - `InvalidArgument` if the target is inside the source or in another bucket.
    /// - `InvalidPath` if the target has a name that [`FileSystem::make_directory`] rejects.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let from = fs.find("/analytics/events/_temporary")?;
    /// let to = fs.find("/analytics/events/2025")?;
    /// fs.rename(ctx, &from, &to, false, 0).await?;
    /// # Ok(()) }
    /// ```
    pub async fn rename(
        &self,
        ctx: &CallContext,
        from: &ResolvedPath,
        to: &ResolvedPath,
        replace: bool,
        call: u64,
    ) -> Result<(), Error> {
        to.validate_for_create()?;
        let (ResolvedPath::In(bucket, from), ResolvedPath::In(other, to)) = (from, to) else {
            return Err(Error::invalid("volumes and buckets cannot be renamed"));
        };
        if bucket != other {
            let text = "cannot rename across buckets atomically; move the files with `ozone fs -mv`";
            return Err(Error::invalid(text));
        }
        if from.is_empty() || to.is_empty() {
            return Err(Error::invalid("the root of a bucket cannot be renamed or replaced"));
        }
        let bucket = Some(bucket.clone());
        let from = from.clone();
        let to = to.clone();
        let request = om::RenameKey { bucket, from, to, replace, call, ..om::RenameKey::default() };
        self.client.rename_key(ctx, request).await.map(drop)
    }

    /// Renames like Hadoop's legacy `rename`: if `to` is an existing directory, moves `from` into it.
    ///
    /// Returns the new path, or `None` if the rename is not possible, for example because the source does not exist.
    ///
    /// # Errors
    /// Only failures that Hadoop does not report as `false`, such as `PermissionDenied` or `Unavailable`.
    pub async fn move_to(
        &self,
        ctx: &CallContext,
        from: &ResolvedPath,
        to: &ResolvedPath,
        call: u64,
    ) -> Result<Option<ResolvedPath>, Error> {
        if from == to {
            self.check_removable(ctx, from, false).await?;
            return Ok(self.try_status(ctx, from).await?.filter(|status| !status.is_directory).map(|_| to.clone()));
        }
        // The target usually does not exist, so try the rename first and save a request.
        if let Some(to) = self.try_rename(ctx, from, to.clone(), call).await? {
            return Ok(Some(to));
        }
        match self.try_status(ctx, to).await {
            Ok(Some(target)) if target.is_directory => self.try_rename(ctx, from, to.join(from.name())?, call).await,
            Err(error) if error.code != ErrorCode::NotADirectory => Err(error),
            _ => Ok(None),
        }
    }

    async fn try_rename(
        &self,
        ctx: &CallContext,
        from: &ResolvedPath,
        to: ResolvedPath,
        call: u64,
    ) -> Result<Option<ResolvedPath>, Error> {
        match self.rename(ctx, from, &to, false, call).await {
            Err(error) if is_not_found(&error) => Ok(None),
            Ok(()) => Ok(Some(to)),
            Err(error) => match error.code {
                ErrorCode::KeyAlreadyExists
                | ErrorCode::NotADirectory
                | ErrorCode::NotAFile
                | ErrorCode::InvalidArgument => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Deletes a file or directory. Returns `false` if the path does not exist or is the root, which is never deleted.
    ///
    /// This bypasses the trash, because Hadoop's clients move files to the trash themselves.
    ///
    /// # Errors
    /// - `DirectoryNotEmpty` if the directory has entries and `recursive` is not set.
    /// - `BucketNotEmpty` if a bucket has unfinished uploads, or has keys and `recursive` is not set.
    /// - `VolumeNotEmpty` if a volume has buckets.
    /// - `ContainsSnapshot` if the directory has snapshots.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// if !fs.delete(ctx, &fs.find("/analytics/events/2024")?, true).await? {
    ///     println!("the directory did not exist");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn delete(&self, ctx: &CallContext, location: &ResolvedPath, recursive: bool) -> Result<bool, Error> {
        let deleted = match location {
            ResolvedPath::In(bucket, path) if !path.is_empty() => {
                let bucket = Some(bucket.clone());
                let path = path.clone();
                let request = om::DeletePath { bucket, path, recursive, ..Default::default() };
                self.client.delete_path(ctx, request).await.map(drop)
            }
            ResolvedPath::Volume(volume) => {
                self.client.delete_volume(ctx, om::DeleteVolume { volume: volume.clone() }).await.map(drop)
            }
            ResolvedPath::In(bucket, _) if self.root != Root::Bucket(bucket.clone()) => {
                self.delete_bucket(ctx, bucket, recursive).await
            }
            root => {
                if !recursive && !self.list(ctx, root, b"", 1).await?.entries.is_empty() {
                    return Err(Error::new(
                        ErrorCode::DirectoryNotEmpty,
                        "cannot delete the root directory: it is not empty",
                    ));
                }
                return Ok(false);
            }
        };
        match deleted {
            Ok(()) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn delete_bucket(&self, ctx: &CallContext, bucket: &om::BucketAddress, recursive: bool) -> Result<(), Error> {
        let request = om::DeleteBucket { address: Some(bucket.clone()) };
        // Try to delete the bucket before emptying it, so that no file is lost if permissions or snapshots prevent the
        // delete. This also deletes a link without touching the bucket that it points to.
        match self.client.delete_bucket(ctx, request.clone()).await {
            Err(error) if recursive && error.code == ErrorCode::BucketNotEmpty => {
                self.empty_bucket(ctx, bucket).await?;
                self.client.delete_bucket(ctx, request).await.map(drop)
            }
            deleted => deleted.map(drop),
        }
    }

    /// Deletes all contents of a bucket. Deletes nothing if uploads or snapshots would prevent deleting the bucket
    /// afterwards.
    async fn empty_bucket(&self, ctx: &CallContext, bucket: &om::BucketAddress) -> Result<(), Error> {
        let request = om::ListUploads { bucket: Some(bucket.clone()), limit: 1, ..om::ListUploads::default() };
        if !self.client.list_uploads(ctx, request).await?.uploads.is_empty() {
            let text = "cannot delete the bucket: it has unfinished multipart uploads; abort them first";
            return Err(Error::new(ErrorCode::BucketNotEmpty, text));
        }
        let root = &ResolvedPath::In(bucket.clone(), Bytes::new());
        if self.summary(ctx, root).await?.used.snapshots != 0 {
            return Err(Error::new(
                ErrorCode::ContainsSnapshot,
                "cannot delete the bucket: its directories have snapshots; delete them first",
            ));
        }
        loop {
            let page = self.list(ctx, root, b"", PAGE).await?;
            for entry in &page.entries {
                Box::pin(self.delete(ctx, &root.join(&entry.name)?, true)).await?;
            }
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Returns the usage and quotas of a file, or of a directory and all its descendants.
    ///
    /// In a snapshot this lists all descendants, because snapshots do not preserve usage counters or quotas.
    ///
    /// # Errors
    /// The same as [`FileSystem::status`].
    pub async fn summary(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<Summary, Error> {
        match location {
            ResolvedPath::In(bucket, path) => {
                let request = om::GetContentSummary { bucket: Some(bucket.clone()), path: path.clone() };
                let used = match self.client.content_summary(ctx, request).await {
                    Err(error) if error.code == ErrorCode::NotSupported && split_snapshot(path).is_some() => {
                        let mut used = om::ContentSummary::default();
                        self.add_usage(ctx, location, &self.status(ctx, location).await?, &mut used).await?;
                        used
                    }
                    used => used?,
                };
                let nonzero = |quota: u64| (quota != 0).then_some(quota);
                Ok(Summary { used, quota_names: nonzero(used.quota_names), quota_bytes: nonzero(used.quota_bytes) })
            }
            parent => {
                let mut sum =
                    Summary { used: om::ContentSummary { directories: 1, ..Default::default() }, ..Summary::default() };
                let mut entries = self.entries(|| ctx.clone(), parent);
                while let Some(entry) = entries.try_next().await? {
                    let child = parent.join(&entry.name)?;
                    let child_usage = match Box::pin(self.summary(ctx, &child)).await {
                        // Skip a broken link, or a bucket that was deleted concurrently.
                        Err(error) if is_broken_link(&error) => continue,
                        summary => summary?.used,
                    };
                    sum.used.length += child_usage.length;
                    sum.used.files += child_usage.files;
                    sum.used.directories += child_usage.directories;
                    sum.used.space_consumed += child_usage.space_consumed;
                    sum.used.snapshot_space += child_usage.snapshot_space;
                }
                Ok(sum)
            }
        }
    }

    /// Adds the usage of an entry and of all its descendants to `used`.
    async fn add_usage(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        status: &FileStatus,
        used: &mut om::ContentSummary,
    ) -> Result<(), Error> {
        if !status.is_directory {
            used.files += 1;
            used.length += status.length;
            used.space_consumed += status.kept.map_or(status.length, |replication| replication.stored(status.length));
            return Ok(());
        }
        used.directories += 1;
        let mut entries = self.entries(|| ctx.clone(), location);
        while let Some(entry) = entries.try_next().await? {
            Box::pin(self.add_usage(ctx, &location.join(&entry.name)?, &entry, used)).await?;
        }
        Ok(())
    }

    /// Changes the mode, owner, group, times or extended attributes of a file or directory.
    ///
    /// `set` lists the changes. Its `bucket` and `path` fields are ignored.
    ///
    /// # Errors
    /// - `KeyNotFound` if the path does not exist.
    /// - `PermissionDenied` if the caller may not make the change.
    /// - `AttributeNotFound` if an extended attribute to remove does not exist.
    /// - `NotSupported` if the path is not in a bucket, for a change of the owner of a bucket's root, or for a mode
    ///   that the bucket would not enforce.
    pub async fn set_attributes(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        set: om::SetAttributes,
    ) -> Result<(), Error> {
        let (bucket, path) = self.bucket_and_path(location, "attributes")?;
        let if_enforced = set.if_enforced || set.mode.is_some() && !self.stores_unenforced_modes;
        self.client
            .set_attributes(ctx, om::SetAttributes { bucket: Some(bucket), path, if_enforced, ..set })
            .await
            .map(drop)
    }

    /// Splits `location` into its bucket and path. `feature` names the unsupported feature in the error for a volume.
    fn bucket_and_path(&self, location: &ResolvedPath, feature: &str) -> Result<(om::BucketAddress, Bytes), Error> {
        match location {
            ResolvedPath::In(bucket, path) => Ok((bucket.clone(), path.clone())),
            _ => Err(Error::new(ErrorCode::NotSupported, format!("volumes do not support {feature}"))),
        }
    }

    /// Opens a file to read `length` bytes from `offset`, or to the end of the file if `length` is `None`.
    ///
    /// Returns the file's status and a reader. The reader is `None` if the range contains no bytes.
    ///
    /// # Errors
    /// The same as [`FileSystem::locate`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let (status, reader) = fs.open(ctx, &fs.find("/analytics/events/wal")?, 0, None).await?;
    /// let mut data: Vec<u8> = Vec::new();
    /// if let Some(mut reader) = reader {
    ///     while let Some(bytes) = reader.next().await? {
    ///         data.extend_from_slice(&bytes);
    ///     }
    /// }
    /// assert_eq!(data.len() as u64, status.length);
    /// # Ok(()) }
    /// ```
    pub async fn open(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        offset: u64,
        length: Option<u64>,
    ) -> Result<(FileStatus, Option<KeyReader>), Error> {
        let (inode, reader) = self.open_inode(ctx, location, offset, length).await?;
        Ok((inode.status, reader))
    }

    /// Like [`FileSystem::open`], but also returns the inode ID.
    ///
    /// # Errors
    /// The same as [`FileSystem::open`].
    pub async fn open_inode(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        offset: u64,
        length: Option<u64>,
    ) -> Result<(Inode, Option<KeyReader>), Error> {
        let found = self.locate_range(ctx, location, offset, length.unwrap_or(0)).await?;
        let (bucket, _) = self.bucket_and_path(location, "file data")?;
        let status = Inode::from(found.info.clone().unwrap_or_default());
        let end = length.map_or(status.length, |length| offset.saturating_add(length).min(status.length));
        let reader = (offset < end).then(|| self.client.reader(ctx, &bucket, &found, offset..end)).transpose()?;
        Ok((status, reader))
    }

    /// Looks up a file and the locations of the blocks that hold `length` bytes from `offset`. A `length` of 0 means to
    /// the end of the file.
    ///
    /// # Errors
    /// `KeyNotFound` if the file does not exist, or `NotAFile` if the path is a directory.
    pub async fn locate(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        offset: u64,
        length: u64,
    ) -> Result<om::KeyFound, Error> {
        self.lookup_file(ctx, location, offset, length, false).await
    }

    /// Like [`FileSystem::locate`], but returns only the parts and encryption segments that overlap the range, so its
    /// cost does not depend on the file's size.
    ///
    /// # Errors
    /// Those of [`FileSystem::locate`].
    pub async fn locate_range(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        offset: u64,
        length: u64,
    ) -> Result<om::KeyFound, Error> {
        self.lookup_file(ctx, location, offset, length, true).await
    }

    async fn lookup_file(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        offset: u64,
        length: u64,
        only_range: bool,
    ) -> Result<om::KeyFound, Error> {
        let not_a_file = || Error::new(ErrorCode::NotAFile, "cannot read the path: it is a directory");
        let ResolvedPath::In(bucket, path) = location else { return Err(not_a_file()) };
        if path.is_empty() {
            return Err(not_a_file());
        }
        let request = om::LookupKey {
            bucket: Some(bucket.clone()),
            key: path.clone(),
            want_data: true,
            data_offset: offset,
            data_length: length,
            only_range,
            ..om::LookupKey::default()
        };
        match self.client.lookup_key(ctx, request).await {
            Err(error)
                if error.code == ErrorCode::KeyNotFound
                    && self.try_status(ctx, location).await?.is_some_and(|status| status.is_directory) =>
            {
                Err(not_a_file())
            }
            found => found,
        }
    }
}

/// Returns whether a request for a listed bucket has failed because it is a link that leads to no bucket. A bucket that
/// was deleted after the listing fails in the same way.
#[doc(hidden)]
pub fn is_broken_link(error: &Error) -> bool {
    matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound | ErrorCode::LinkLoop)
}

/// Returns whether `error` means that a path, or any of its ancestors, does not exist.
fn is_not_found(error: &Error) -> bool {
    use ErrorCode::{BucketNotFound, DirectoryNotFound, KeyNotFound, SnapshotNotFound, VolumeNotFound};
    matches!(error.code, KeyNotFound | DirectoryNotFound | BucketNotFound | VolumeNotFound | SnapshotNotFound)
}
