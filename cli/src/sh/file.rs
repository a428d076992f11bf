//! Reads and writes the user's local files. Uploads are read ahead in chunks, and downloads go to a temporary file that
//! is then renamed.
//!
//! A separate thread does the file I/O, a few chunks ahead of or behind the network. Neither side waits for the other,
//! and at most [`QUEUED_CHUNKS_MAX`] chunks are queued.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ozone_common::env::{Rng, SystemRng};
use ozone_common::telemetry::print_stderr;
use ozone_s3::checksum::{Algorithm, Hasher};
use ozone_s3::upload::DataDigests;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Number of bytes read at once. This equals the chunk size of the data path, so chunks are sent without being copied.
const CHUNK_SIZE: u64 = 1 << 20;
/// LIMIT: maximum number of chunks that are queued between the file and the network.
const QUEUED_CHUNKS_MAX: usize = 4;
/// The S3 checksum of an upload. Only this one survives an append to an encrypted file.
const CHECKSUM: Algorithm = Algorithm::Crc32c;

/// Reads `from` to its end on a separate thread, and returns the queue of chunks. An error is always the last item.
pub fn read_ahead(mut from: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    tokio::task::spawn_blocking(move || {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_SIZE as usize);
            let (item, last) = match from.by_ref().take(CHUNK_SIZE).read_to_end(&mut chunk) {
                Ok(0) => return,
                Ok(_) => (Ok(Bytes::from(chunk)), false),
                Err(error) => (Err(error), true),
            };
            // The send fails if the receiver was dropped.
            if sender.blocking_send(item).is_err() || last {
                return;
            }
        }
    });
    receiver
}

/// Passes the chunks of the local file `name` to `write`, and returns the digests that S3 clients expect of an object.
///
/// `pool` hashes each chunk on another thread while it is written, together with those of concurrent uploads.
///
/// # Errors
/// Returns the first error of `from` or `write`.
pub async fn write_hashed(
    from: impl Read + Send + 'static,
    name: &Path,
    pool: &ozone_md5::Pool,
    mut write: impl AsyncFnMut(Bytes) -> Result<()>,
) -> Result<DataDigests> {
    let (mut md5, mut checksum) = (ozone_md5::Context::default(), Hasher::new(CHECKSUM));
    let mut chunks = read_ahead(from);
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk.with_context(|| format!("cannot read `{}`", name.display()))?;
        let hashing = pool.update(md5, vec![chunk.clone()]);
        let writing = async {
            checksum.update(&chunk);
            write(chunk).await
        };
        let (hashed, written) = futures::future::join(hashing, writing).await;
        written?;
        md5 = hashed.context("the thread that computes the MD5 failed")?;
    }
    Ok(DataDigests { md5: md5.finish(), checksum: checksum.finish() })
}

/// A writer that runs on a separate thread.
pub struct BackgroundWriter<W> {
    chunks: mpsc::Sender<Bytes>,
    thread: JoinHandle<io::Result<W>>,
}

impl<W: Write + Send + 'static> BackgroundWriter<W> {
    /// Starts the thread that writes to `to`.
    pub fn new(mut to: W) -> Self {
        let (chunks, mut queued) = mpsc::channel::<Bytes>(QUEUED_CHUNKS_MAX);
        let thread = tokio::task::spawn_blocking(move || {
            while let Some(chunk) = queued.blocking_recv() {
                to.write_all(&chunk)?;
            }
            to.flush()?;
            Ok(to)
        });
        Self { chunks, thread }
    }

    /// Queues `bytes`, waiting while the queue is full. Returns `false` if the thread has failed, in which case
    /// [`Self::finish`] returns the error.
    pub async fn send(&self, bytes: Bytes) -> bool {
        self.chunks.send(bytes).await.is_ok()
    }

    /// Waits until all queued data is written, and returns the inner writer.
    ///
    /// # Errors
    /// Returns the inner writer's first error.
    pub async fn finish(self) -> io::Result<W> {
        drop(self.chunks);
        self.thread.await.map_err(io::Error::other)?
    }
}

/// Checks that a local destination that ends in `/` is an existing directory.
///
/// # Errors
/// Returns the filesystem's error if it is not.
pub fn check_named_directory(path: &Path) -> Result<()> {
    if crate::fs::address::names_directory(&path.to_string_lossy()) {
        path.metadata().with_context(|| format!("`{}`", path.display()))?;
    }
    Ok(())
}

/// The local destination of a download, which is validated before any data is fetched.
#[derive(Debug)]
pub struct DownloadTarget {
    path: PathBuf,
    replace: bool,
}

impl DownloadTarget {
    /// Validates `path` as the destination for a key. If `path` is a directory, the file is named after the key's last
    /// component.
    ///
    /// # Errors
    /// Fails if the destination exists and `replace` is false, if it is not a regular file, or if the key's last
    /// component is not a valid file name.
    pub fn new(path: &Path, key: &[u8], replace: bool) -> Result<Self> {
        check_named_directory(path)?;
        let mut path = path.to_owned();
        if path.is_dir() {
            path.push(file_name(key)?);
        }
        // Replace the target of a symbolic link, not the link itself.
        if path.is_symlink() {
            path = path.canonicalize().with_context(|| format!("`{}`", path.display()))?;
        }
        match fs::symlink_metadata(&path) {
            Ok(_) if !replace => {
                let own = anyhow::anyhow!("`{}` already exists; use --force to overwrite it", path.display());
                return Err(crate::apache::errors::Refusal::LocalFileExists(path.display().to_string()).or(own));
            }
            Ok(metadata) if !metadata.is_file() => {
                bail!("`{}` is not a regular file; use `ozone sh key cat` to write to stdout", path.display())
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("`{}`", path.display())),
        }
        Ok(Self { path, replace })
    }

    /// Returns the path of the destination file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn directory(&self) -> &Path {
        self.path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Creates a temporary file in the destination's directory.
    ///
    /// # Errors
    /// Returns the filesystem's errors.
    #[expect(clippy::disallowed_methods, reason = "the file is the user's, not the cluster's")]
    pub fn create_partial(&self) -> Result<(PartialFile, fs::File)> {
        let path = self.directory().join(format!(".ozone-{:016x}.partial", SystemRng.next_u64()));
        let file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(&path)
            .with_context(|| format!("cannot create `{}`", path.display()))?;
        Ok((PartialFile { path, published: false }, file))
    }

    /// Syncs the temporary file and renames it to the destination. This function blocks.
    ///
    /// # Errors
    /// Returns the filesystem's errors. Also fails if another process has created the destination and `replace` is
    /// false. The temporary file is then removed.
    #[expect(clippy::disallowed_methods, reason = "the file is the user's, not the cluster's")]
    pub fn publish(&self, mut partial: PartialFile, file: &fs::File) -> Result<()> {
        let error_context = || format!("cannot create `{}`", self.path.display());
        file.sync_data().with_context(error_context)?;
        // ORDER: sync the data before the rename, so that a power loss cannot leave an empty file at the destination.
        if self.replace {
            fs::rename(&partial.path, &self.path).with_context(error_context)?;
        } else {
            match renameat_with(CWD, &partial.path, CWD, &self.path, RenameFlags::NOREPLACE) {
                Ok(()) => {}
                // The filesystem does not support `RENAME_NOREPLACE`. A hard link also fails if the destination exists.
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
                    fs::hard_link(&partial.path, &self.path).with_context(error_context)?;
                    fs::remove_file(&partial.path).with_context(error_context)?;
                }
                Err(error) => return Err(io::Error::from(error)).with_context(error_context),
            }
        }
        partial.published = true;
        fs::File::open(self.directory()).and_then(|directory| directory.sync_all()).with_context(error_context)
    }
}

/// The temporary file of a download. Dropping it before it is published removes the file.
#[derive(Debug)]
pub struct PartialFile {
    path: PathBuf,
    published: bool,
}

impl Drop for PartialFile {
    #[expect(clippy::disallowed_methods, reason = "the file is the user's, not the cluster's")]
    fn drop(&mut self) {
        if !self.published
            && let Err(error) = fs::remove_file(&self.path)
        {
            print_stderr(format_args!("ozone: cannot remove `{}`: {error}", self.path.display()));
        }
    }
}

/// Returns the last component of a key, if it is a valid file name.
fn file_name(key: &[u8]) -> Result<&std::ffi::OsStr> {
    let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let usable = !matches!(last, b"" | b"." | b"..") && last.len() <= 255 && !last.contains(&0);
    if !usable {
        bail!("the key's last component is not a valid file name; specify a destination file");
    }
    Ok(std::os::unix::ffi::OsStrExt::from_bytes(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn put(target: &DownloadTarget, bytes: &[u8]) -> Result<()> {
        let (partial, mut file) = target.create_partial()?;
        file.write_all(bytes)?;
        target.publish(partial, &file)
    }

    #[test]
    fn download_is_atomic_and_overwrites_only_with_force() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        put(&DownloadTarget::new(&path, b"k", false).unwrap(), b"one").unwrap();
        assert!(DownloadTarget::new(&path, b"k", false).unwrap_err().to_string().contains("--force"));
        put(&DownloadTarget::new(&path, b"k", true).unwrap(), b"two").unwrap();
        assert_eq!((fs::read(&path).unwrap(), names(dir.path())), (b"two".to_vec(), vec!["a".to_owned()]));

        // Another process creates the file during the download.
        let late = dir.path().join("late");
        let target = DownloadTarget::new(&late, b"k", false).unwrap();
        put(&DownloadTarget::new(&late, b"k", false).unwrap(), b"theirs").unwrap();
        assert!(put(&target, b"ours").is_err());
        assert_eq!((fs::read(&late).unwrap(), names(dir.path()).len()), (b"theirs".to_vec(), 2));

        // An abandoned download leaves no temporary file.
        drop(DownloadTarget::new(&dir.path().join("b"), b"k", false).unwrap().create_partial().unwrap());
        assert_eq!(names(dir.path()), ["a", "late"]);
    }

    #[test]
    fn names_file_after_key_in_directory_and_rejects_devices() {
        let dir = tempfile::tempdir().unwrap();
        let inside = DownloadTarget::new(dir.path(), b"x/y/name", false).unwrap();
        assert_eq!(inside.path(), dir.path().join("name"));
        for key in [&b"x/"[..], b"x/..", b".", b"a\0b", &[b'k'; 256]] {
            assert!(DownloadTarget::new(dir.path(), key, false).is_err(), "{key:?}");
        }
        assert!(
            DownloadTarget::new(Path::new("/dev/null"), b"k", true)
                .unwrap_err()
                .to_string()
                .contains("is not a regular file")
        );
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/dev/null", &link).unwrap();
        assert!(
            DownloadTarget::new(&link, b"k", true)
                .unwrap_err()
                .to_string()
                .contains("`/dev/null` is not a regular file")
        );
    }

    #[tokio::test]
    async fn chunks_arrive_in_order_and_error_comes_last() {
        struct FailingReader(usize);
        impl Read for FailingReader {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                if self.0 == 0 {
                    return Err(io::Error::other("injected read error"));
                }
                let n = self.0.min(buffer.len());
                buffer[..n].fill(7);
                self.0 -= n;
                Ok(n)
            }
        }
        let data: Vec<u8> = (0..3_500_000u32).map(|i| i as u8).collect();
        let mut chunks = read_ahead(io::Cursor::new(data.clone()));
        let sink = BackgroundWriter::new(Vec::new());
        while let Some(chunk) = chunks.recv().await {
            assert!(sink.send(chunk.unwrap()).await);
        }
        assert_eq!(sink.finish().await.unwrap(), data);

        let mut chunks = read_ahead(FailingReader(3 << 20));
        for _ in 0..3 {
            assert_eq!(chunks.recv().await.unwrap().unwrap().len(), 1 << 20);
        }
        assert!(chunks.recv().await.unwrap().is_err());
        assert!(chunks.recv().await.is_none());
    }

    #[tokio::test]
    async fn digests_cover_all_chunks() {
        use md5::Digest;
        for length in [0, 9, CHUNK_SIZE as u32, 2_500_001] {
            let data: Vec<u8> = (0..length).map(|i| (i % 251) as u8).collect();
            let mut written = Vec::new();
            let write = async |chunk: Bytes| Ok(written.write_all(&chunk)?);
            let from = io::Cursor::new(data.clone());
            let digests = write_hashed(from, Path::new("-"), &ozone_md5::Pool::default(), write).await.unwrap();
            let mut checksum = Hasher::new(CHECKSUM);
            checksum.update(&data);
            assert_eq!((digests.md5, digests.checksum), (md5::Md5::digest(&data).into(), checksum.finish()));
            assert_eq!(written, data);
        }
    }

    #[tokio::test]
    async fn background_writer_returns_write_error() {
        struct FullDisk;
        impl Write for FullDisk {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let sink = BackgroundWriter::new(FullDisk);
        while sink.send(Bytes::from_static(b"x")).await {}
        assert_eq!(sink.finish().await.map(|_| ()).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
