//! The storage of backups: a directory, or a prefix in an S3 bucket.

use std::fmt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use ozone_common::env::{Disk, RealDisk};
use ozone_common::{Error, ErrorCode, Result};

use crate::{BackupId, Config, blocking, corrupt, manifest, s3};

/// LIMIT: the maximum size of any file of a backup, in bytes. A manifest of this size lists 400,000 files.
pub(crate) const FILE_BYTES_MAX: usize = 16 << 20;

/// A directory or an S3 prefix that contains backups, or the files of one backup.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The path or URL, for messages.
    location: String,
    /// `None` for S3.
    directory: Option<PathBuf>,
    /// The user and group that get the new files, if root writes to another user's directory. The schedule could
    /// otherwise not read them.
    owner: Option<(u32, u32)>,
    /// A problem with the settings that does not prevent the target's use.
    warning: Option<String>,
    /// Shared with the directories of the backups.
    was_full: Arc<AtomicBool>,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

impl Target {
    /// Opens an existing directory, or `s3://BUCKET/PREFIX` with the S3 settings in `config`. Blocks on disk I/O.
    ///
    /// # Errors
    /// `InvalidArgument` if the directory is missing, or the URL or the S3 settings are invalid.
    pub fn open(location: &str, config: &Config) -> Result<Self> {
        let trimmed = location.trim_end_matches('/').to_owned();
        let was_full = Arc::default();
        if location.starts_with(s3::SCHEME) {
            let (bucket, prefix) = s3::split(location)?;
            let (store, warning) = s3::connect(bucket, config)?;
            let store = Arc::new(store);
            return Ok(Self { store, prefix, location: trimmed, directory: None, owner: None, warning, was_full });
        }
        if location.contains("://") {
            return Err(Error::invalid("a backup target must be a directory or s3://BUCKET/PREFIX"));
        }
        let unusable =
            |reason: String| Error::invalid(format!("cannot use the backup directory `{location}`: {reason}"));
        let metadata = std::fs::read_dir(location).and_then(|_| std::fs::metadata(location));
        let metadata = metadata.map_err(|error| unusable(error.to_string()))?;
        let store = LocalFileSystem::new_with_prefix(location).map_err(|error| unusable(error.to_string()))?;
        let is_another_users = rustix::process::geteuid().is_root() && metadata.uid() != 0;
        Ok(Self {
            store: Arc::new(store.with_fsync(true)),
            prefix: Path::default(),
            location: trimmed,
            directory: Some(location.into()),
            owner: is_another_users.then(|| (metadata.uid(), metadata.gid())),
            warning: None,
            was_full,
        })
    }

    /// Returns a problem with the settings that does not prevent the target's use.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Returns whether a write has failed for lack of space since the target was opened.
    pub fn was_full(&self) -> bool {
        self.was_full.load(Ordering::Relaxed)
    }

    /// Returns the directory of a backup.
    pub(crate) fn child(&self, id: BackupId) -> Self {
        Self {
            prefix: self.path(&id.to_string()),
            location: format!("{self}/{id}"),
            directory: self.directory.as_ref().map(|directory| directory.join(id.to_string())),
            ..self.clone()
        }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }

    fn error(&self, attempted: &str, name: &str, cause: impl fmt::Display) -> Error {
        // A misspelled credential may be the cause.
        let warning = self.warning().map(|warning| format!("; {warning}")).unwrap_or_default();
        let cause = s3::without_xml(cause.to_string());
        Error::invalid(format!("failed to {attempted} `{self}/{name}`: {cause}{warning}"))
    }

    /// Returns the error for a failed write, and records whether the target was full.
    fn write_failed(&self, name: &str, cause: &object_store::Error) -> Error {
        let mut error = self.error("write", name, cause);
        let mut causes = std::iter::successors(Some::<&dyn std::error::Error>(cause), |cause| cause.source());
        if causes.any(|cause| cause.downcast_ref().is_some_and(is_disk_full)) {
            self.was_full.store(true, Ordering::Relaxed);
            error.code = ErrorCode::DiskFull;
        }
        error
    }

    /// Atomically and durably writes a file.
    pub(crate) async fn put(&self, name: &str, data: Bytes) -> Result<()> {
        self.store.put(&self.path(name), data.into()).await.map_err(|error| self.write_failed(name, &error))?;
        if let (Some(directory), Some((user, group))) = (&self.directory, self.owner) {
            for path in [directory.join(name), directory.clone()] {
                // A network file system may map root to another user, and then refuses this.
                if let Err(error) = lchown(&path, Some(user), Some(group)) {
                    tracing::warn!(path = %path.display(), %error, "failed to change the owner of a backup's file");
                }
            }
        }
        Ok(())
    }

    /// Reads a file of at most `max` bytes. Returns `None` if it does not exist.
    pub(crate) async fn get(&self, name: &str, max: usize) -> Result<Option<Bytes>> {
        let file = match self.store.get(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            file => file.map_err(|error| self.error("read", name, error))?,
        };
        if file.meta.size > max as u64 {
            return Err(corrupt(format!("the file `{name}` is larger than it can be")));
        }
        file.bytes().await.map(Some).map_err(|error| self.error("read", name, error))
    }

    /// Returns the IDs of the backups, oldest first. Files and other subdirectories are ignored.
    pub(crate) async fn ids(&self) -> Result<Vec<BackupId>> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let directories = listing.map_err(|error| self.error("list", "", error))?.common_prefixes;
        let mut ids: Vec<BackupId> = directories.iter().filter_map(|path| path.filename()?.parse().ok()).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Deletes the files of a backup, if it has any. Its pin is not affected.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted. The call can be repeated.
    pub async fn delete(&self, id: BackupId) -> Result<()> {
        let backup = self.child(id);
        // ORDER: the manifest goes first, so that an interrupted delete does not leave a backup that looks complete.
        backup.delete_file(&backup.path(manifest::FILE)).await?;
        if let Some(directory) = backup.directory.clone() {
            // This also removes the temporary files of interrupted writes, which a listing omits.
            return blocking(move || match RealDisk.exists(&directory) {
                true => RealDisk.remove_dir_all(&directory).map_err(|error| backup.error("delete", "", error)),
                false => Ok(()),
            })
            .await;
        }
        let listing = self.store.list_with_delimiter(Some(&backup.prefix)).await;
        for file in listing.map_err(|error| backup.error("list", "", error))?.objects {
            backup.delete_file(&file.location).await?;
        }
        Ok(())
    }

    async fn delete_file(&self, path: &Path) -> Result<()> {
        match self.store.delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.error("delete", path.filename().unwrap_or_default(), error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, ErrorKind};

    use super::*;

    #[test]
    fn only_a_write_without_space_marks_the_target_as_full() {
        let directory = tempfile::tempdir().unwrap();
        for (kind, is_full) in
            [(ErrorKind::StorageFull, true), (ErrorKind::QuotaExceeded, true), (ErrorKind::PermissionDenied, false)]
        {
            let target = Target::open(directory.path().to_str().unwrap(), &Config::default()).unwrap();
            let cause = object_store::Error::Generic { store: "test", source: io::Error::from(kind).into() };
            let error = target.child(BackupId { created_ms: 1, random: 2 }).write_failed("part", &cause);
            assert_eq!([target.was_full(), error.code == ErrorCode::DiskFull], [is_full; 2], "{kind}");
        }
    }
}
