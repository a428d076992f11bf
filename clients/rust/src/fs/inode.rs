//! The inode IDs of files and directories, and the search by them.

use std::ops::Deref;

use bytes::Bytes;
use futures::TryStreamExt;
use ozone_common::{Error, ErrorCode};
use ozone_md5::md5;
use ozone_proto::inode::{TOP, VOLUMES};
use ozone_proto::om::v1 as om;

use super::path::ResolvedPath;
use super::status::FileStatus;
use super::{FileSystem, is_not_found};
use crate::context::CallContext;

/// The status of a file or directory, together with its ID. It dereferences to the status.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Inode {
    /// The inode ID, which is unique in the cluster. Renames, appends, truncates and attribute changes keep it, and an
    /// overwrite assigns a new one. See [`FileSystem::find_inode`].
    pub id: u64,
    /// The metadata.
    pub status: FileStatus,
    /// The number of a directory's entries, if the OM knows it.
    pub child_count: Option<u64>,
    /// The storage that was chosen for the entry or its directories.
    pub storage: om::Storage,
    /// The mode from which a relative change or a copy must start, if that is not the displayed one.
    pub base_mode: Option<u32>,
}

impl Inode {
    pub(super) fn new(id: u64, status: FileStatus) -> Self {
        Self { id, status, child_count: None, storage: om::Storage::default(), base_mode: None }
    }

    /// Describes a volume. A volume stores no ID, so its inode ID is a hash.
    pub(super) fn volume(info: om::VolumeInfo) -> Self {
        let digest = md5(format!("{}/{}", info.name, info.created_ms).as_bytes());
        let hash = digest.first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
        let id = VOLUMES.start + hash % (VOLUMES.end - VOLUMES.start);
        Self::new(id, FileStatus::directory(info.name.into(), info.owner, info.modified_ms))
    }

    /// Replaces the name in the status.
    #[must_use]
    pub fn with_name(mut self, name: Bytes) -> Self {
        self.status.name = name;
        self
    }
}

impl Deref for Inode {
    type Target = FileStatus;

    fn deref(&self) -> &FileStatus {
        &self.status
    }
}

impl From<om::KeyInfo> for Inode {
    fn from(info: om::KeyInfo) -> Self {
        Self {
            id: info.inode,
            child_count: info.child_count,
            storage: info.storage.clone().unwrap_or_default(),
            base_mode: info.attributes.as_ref().and_then(|attributes| attributes.base_mode),
            status: info.into(),
        }
    }
}

impl FileSystem {
    /// Like [`FileSystem::status`], but also returns the inode ID.
    ///
    /// # Errors
    /// The same as [`FileSystem::status`].
    pub async fn inode(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<Inode, Error> {
        match location {
            ResolvedPath::Top => Ok(Inode::new(TOP, FileStatus::directory(Bytes::new(), String::new(), 0))),
            ResolvedPath::Volume(volume) => {
                self.client.info_volume(ctx, om::InfoVolume { volume: volume.clone() }).await.map(Inode::volume)
            }
            ResolvedPath::In(bucket, path) => {
                let request = om::GetStatus { bucket: Some(bucket.clone()), path: path.clone() };
                let info = self.client.get_status(ctx, request).await?.info;
                Ok(info.ok_or_else(|| Error::internal("the OM's response to GetStatus has no key info"))?.into())
            }
        }
    }

    /// Like [`FileSystem::try_status`], but also returns the inode ID.
    ///
    /// # Errors
    /// The same as [`FileSystem::try_status`].
    pub async fn try_inode(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<Option<Inode>, Error> {
        match self.inode(ctx, location).await {
            Ok(inode) => Ok(Some(inode)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the current path of the file or directory whose [inode ID](Inode::id) is `id`.
    ///
    /// Returns `None` if it was deleted or overwritten, or is a key of an `OBJECT_STORE` bucket. The entry can be
    /// renamed again at any time, so check the inode ID of whatever you find at the path.
    ///
    /// # Errors
    /// `PermissionDenied` if the caller may not read the entry.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let (from, to) = (fs.find("/analytics/events/wal")?, fs.find("/analytics/events/wal.1")?);
    /// let id = fs.inode(ctx, &from).await?.id;
    /// fs.rename(ctx, &from, &to, false, 0).await?;
    /// assert_eq!(fs.find_inode(ctx, id).await?, Some(to));
    /// # Ok(()) }
    /// ```
    pub async fn find_inode(&self, ctx: &CallContext, id: u64) -> Result<Option<ResolvedPath>, Error> {
        if id == TOP {
            return Ok(Some(ResolvedPath::Top));
        }
        if VOLUMES.contains(&id) {
            let mut volumes = self.inodes(|| ctx.clone(), &ResolvedPath::Top);
            while let Some(volume) = volumes.try_next().await? {
                if volume.id == id {
                    return ResolvedPath::Top.join(&volume.name).map(Some);
                }
            }
            return Ok(None);
        }
        match self.client.lookup_inode(ctx, om::LookupInode { inode: id }).await {
            Ok(found) => Ok(Some(ResolvedPath::In(found.bucket.unwrap_or_default(), found.path))),
            Err(error) if error.code == ErrorCode::KeyNotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}
