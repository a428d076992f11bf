//! Transfers a snapshot between members, file by file in checksummed chunks. An interrupted transfer can be resumed.
//!
//! A store never modifies an SST or blob file and never reuses its name, so the sender skips any such file that the
//! receiver already has. A file has the suffix `.part` during its transfer, and is renamed once it is durable.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::env::{Disk, DiskFile};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::{Greeting, SnapshotFile, SnapshotPiece};
use ozone_rpc::status::{from_status, to_status};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::group::is_immutable_file;

const CHUNK_BYTES: usize = 1 << 20;
/// The space that must remain free after a transfer, for opening and installing the snapshot.
const INSTALL_BYTES: u64 = 4 << 20;
const PARTIAL_SUFFIX: &str = "part";

fn io_error(attempted: &str, path: &Path, error: &io::Error) -> Error {
    Error::new(ErrorCode::Unavailable, format!("failed to {attempted} `{}`: {error}", path.display()))
}

/// Returns the complete, immutable files in `dir`, which need not be sent again.
pub(super) fn complete_files(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Vec<SnapshotFile>> {
    let names = disk.list(dir).map_err(|error| io_error("list", dir, &error))?;
    names.into_iter().filter(|name| is_immutable_file(name)).map(|name| describe_file(&**disk, dir, name)).collect()
}

fn describe_file(disk: &dyn Disk, dir: &Path, name: String) -> Result<SnapshotFile> {
    let path = dir.join(&name);
    let size = disk.open(&path, false).and_then(|file| file.len()).map_err(|error| io_error("open", &path, &error))?;
    Ok(SnapshotFile { name, size })
}

/// A snapshot whose files are all open, so that it can be sent even if its directory is deleted in the meantime.
pub(super) struct OpenSnapshot(Vec<(SnapshotFile, Arc<dyn DiskFile>)>);

impl OpenSnapshot {
    /// Opens all files in `dir`. This function blocks.
    pub fn new(disk: &dyn Disk, dir: &Path) -> Result<Self> {
        let names = disk.list(dir).map_err(|error| io_error("list", dir, &error))?;
        let open = |name: String| {
            let path = dir.join(&name);
            let file = disk.open(&path, false).map_err(|error| io_error("open", &path, &error))?;
            let size = file.len().map_err(|error| io_error("open", &path, &error))?;
            Ok((SnapshotFile { name, size }, file))
        };
        Ok(Self(names.into_iter().map(open).collect::<Result<_>>()?))
    }

    /// Sends the file listing, then the files that are not in `existing`. Stops early if the receiver disconnects. This
    /// function blocks.
    pub fn send(
        self,
        response: Greeting,
        existing: &[SnapshotFile],
        sender: &mpsc::Sender<std::result::Result<SnapshotPiece, Status>>,
    ) {
        let listing = self.0.iter().map(|(file, _)| file.clone()).collect();
        if sender
            .blocking_send(Ok(SnapshotPiece { listing, answer: Some(response), ..SnapshotPiece::default() }))
            .is_err()
        {
            return;
        }
        for (info, file) in self.0 {
            if existing.contains(&info) && is_immutable_file(&info.name) {
                continue;
            }
            let mut offset = 0;
            // An empty file is sent as one empty chunk.
            loop {
                let mut data = vec![0; CHUNK_BYTES.min((info.size - offset) as usize)];
                let chunk = file.read_exact_at(&mut data, offset).map(|()| SnapshotPiece {
                    name: info.name.clone(),
                    offset,
                    crc32c: crc32c(&data),
                    data: data.into(),
                    ..SnapshotPiece::default()
                });
                let chunk = chunk.map_err(|error| to_status(io_error("read", Path::new(&info.name), &error)));
                let has_failed = chunk.is_err();
                let sent = chunk.as_ref().map_or(0, |chunk| chunk.data.len() as u64);
                if sender.blocking_send(chunk).is_err() || has_failed {
                    return;
                }
                offset += sent;
                if offset >= info.size {
                    break;
                }
            }
        }
    }
}

/// Durably writes the files of `listing` that are not in `existing` to `dir`, and removes any other files there.
pub(super) async fn receive(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    existing: &[SnapshotFile],
    listing: Vec<SnapshotFile>,
    mut chunks: Streaming<SnapshotPiece>,
) -> Result<()> {
    let mut receiver = SnapshotReceiver::new(disk.clone(), dir, existing, listing)?;
    loop {
        let chunk = chunks.message().await.map_err(|status| from_status(&status))?;
        // Writing blocks on the disk, so it runs on a blocking thread.
        let step = move || match chunk {
            Some(chunk) => receiver.write_chunk(&chunk).map(|()| (receiver, false)),
            None => receiver.finish().map(|()| (receiver, true)),
        };
        let (returned, done) = tokio::task::spawn_blocking(step).await.map_err(|error| {
            Error::internal(format!("the task that writes the snapshot was interrupted: {error}"))
        })??;
        if done {
            return Ok(());
        }
        receiver = returned;
    }
}

struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The files that are still to be received, in order.
    missing: std::collections::VecDeque<SnapshotFile>,
    file: Option<(Arc<dyn DiskFile>, u64)>,
}

impl SnapshotReceiver {
    fn new(disk: Arc<dyn Disk>, dir: &Path, existing: &[SnapshotFile], listing: Vec<SnapshotFile>) -> Result<Self> {
        let names: BTreeSet<&str> = listing.iter().map(|file| file.name.as_str()).collect();
        if let Some(name) = names.iter().find(|name| !is_safe_file_name(name)) {
            return Err(Error::invalid(format!("invalid file name `{name}` in the snapshot's listing")));
        }
        let is_reusable = |name: &str| is_immutable_file(name) && names.contains(name);
        for name in disk.list(dir).map_err(|error| io_error("list", dir, &error))? {
            if !is_reusable(&name) {
                let path = dir.join(name);
                disk.remove_file(&path).map_err(|error| io_error("remove", &path, &error))?;
            }
        }
        let missing: std::collections::VecDeque<SnapshotFile> = listing
            .iter()
            .filter(|file| !(is_immutable_file(&file.name) && existing.contains(file)))
            .cloned()
            .collect();
        let needed = missing.iter().fold(INSTALL_BYTES, |sum, file| sum.saturating_add(file.size));
        let available = disk.space(dir).map_err(|error| io_error("query the free space of", dir, &error))?.available;
        if available < needed {
            let dir = dir.display();
            let needed = needed >> 20;
            let available = available >> 20;
            let text = format!("the snapshot needs {needed} MiB in `{dir}`, but only {available} MiB are free");
            return Err(Error::new(ErrorCode::DiskFull, text));
        }
        Ok(Self { disk, dir: dir.to_path_buf(), missing, file: None })
    }

    fn write_chunk(&mut self, chunk: &SnapshotPiece) -> Result<()> {
        let Some(expected) = self.missing.front() else {
            return Err(Error::invalid("received more snapshot data than the listing announced"));
        };
        let position = self.file.as_ref().map_or(0, |(_, position)| *position);
        let end = position + chunk.data.len() as u64;
        if chunk.name != expected.name || chunk.offset != position || end > expected.size {
            let text = format!(
                "snapshot chunk out of order: received `{}` at offset {}, expected `{}` at offset {position}",
                chunk.name, chunk.offset, expected.name
            );
            return Err(Error::new(ErrorCode::OutOfOrder, text));
        }
        if crc32c(&chunk.data) != chunk.crc32c {
            return Err(Error::new(
                ErrorCode::Corrupt,
                format!(
                    "checksum mismatch: snapshot file `{}` was corrupted in transit at offset {position}",
                    chunk.name
                ),
            ));
        }
        let path = self.dir.join(&expected.name);
        let part = self.dir.join(format!("{}.{PARTIAL_SUFFIX}", expected.name));
        let write = |file: Option<Arc<dyn DiskFile>>, data: &Bytes| -> io::Result<Arc<dyn DiskFile>> {
            let file = match file {
                Some(file) => file,
                None => self.disk.open(&part, true)?,
            };
            file.write_all_at(&mut [IoSlice::new(data)], position)?;
            if end == expected.size {
                file.sync_data()?;
                self.disk.rename(&part, &path)?;
            }
            Ok(file)
        };
        let file = write(self.file.take().map(|(file, _)| file), &chunk.data)
            .map_err(|error| io_error("write", &part, &error))?;
        if end == expected.size {
            self.missing.pop_front();
        } else {
            self.file = Some((file, end));
        }
        Ok(())
    }

    fn finish(&self) -> Result<()> {
        if let Some(expected) = self.missing.front() {
            return Err(Error::new(
                ErrorCode::Unavailable,
                format!("the snapshot transfer ended before `{}` was complete", expected.name),
            ));
        }
        self.disk.sync_dir(&self.dir).map_err(|error| io_error("sync directory", &self.dir, &error))
    }
}

/// Returns whether `name` is a plain file name that cannot refer to anything outside the directory.
fn is_safe_file_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    /// Transfers a directory's files to another disk through a channel, stopping after `chunks_max` chunks.
    fn transfer(from: &Arc<dyn Disk>, to: &Arc<dyn Disk>, chunks_max: usize) -> (usize, Result<()>) {
        let (source, target) = (Path::new("/from"), Path::new("/to"));
        let existing = complete_files(to, target).unwrap();
        let (sender, mut chunks) = mpsc::channel(1000);
        OpenSnapshot::new(&**from, source).unwrap().send(Greeting::default(), &existing, &sender);
        drop(sender);
        let listing = chunks.blocking_recv().unwrap().unwrap().listing;
        let mut receiver = SnapshotReceiver::new(to.clone(), target, &existing, listing).unwrap();
        let mut received = 0;
        while let Some(chunk) = chunks.blocking_recv()
            && received < chunks_max
        {
            receiver.write_chunk(&chunk.unwrap()).unwrap();
            received += 1;
        }
        (received, receiver.finish())
    }

    #[test]
    fn resumes_interrupted_snapshot_transfer() {
        let (from, to): (Arc<dyn Disk>, Arc<dyn Disk>) = (Arc::new(MemDisk::new()), Arc::new(MemDisk::new()));
        from.create_dir_all(Path::new("/from")).unwrap();
        to.create_dir_all(Path::new("/to")).unwrap();
        to.write_atomic(Path::new("/to/MANIFEST-9"), b"of an older snapshot").unwrap();
        let files =
            [("000007.sst", 3 << 20), ("000009.blob", 10), ("CURRENT", 0), ("MANIFEST-5", 1_500_000), ("META", 60)];
        for (name, size) in files {
            let bytes: Vec<u8> = (0..size as u32).map(|i| (i * 7 + i / 251) as u8).collect();
            from.write_atomic(&Path::new("/from").join(name), &bytes).unwrap();
        }
        assert!(transfer(&from, &to, 4).1.is_err());
        let (received, result) = transfer(&from, &to, usize::MAX);
        result.unwrap();
        assert_eq!(received, 4, "the SST and blob files are skipped; the other three take four chunks");
        assert_eq!(to.list(Path::new("/to")).unwrap(), from.list(Path::new("/from")).unwrap());
        for (name, _) in files {
            assert_eq!(
                to.read(&Path::new("/to").join(name)).unwrap(),
                from.read(&Path::new("/from").join(name)).unwrap()
            );
        }
    }

    #[test]
    fn rejects_invalid_file_names_and_chunks() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/to")).unwrap();
        let file = |name: &str| SnapshotFile { name: name.into(), size: 4 };
        for name in ["../x", "/etc/x", "", ".hidden", "a/b", "a\0"] {
            assert!(SnapshotReceiver::new(disk.clone(), Path::new("/to"), &[], vec![file(name)]).is_err(), "{name:?}");
        }
        let chunk = |name: &str, offset, data: &'static [u8]| SnapshotPiece {
            name: name.into(),
            offset,
            data: Bytes::from_static(data),
            crc32c: crc32c(data),
            ..SnapshotPiece::default()
        };
        let receiver = || SnapshotReceiver::new(disk.clone(), Path::new("/to"), &[], vec![file("a")]).unwrap();
        assert!(receiver().write_chunk(&chunk("b", 0, b"1234")).is_err());
        assert!(receiver().write_chunk(&chunk("a", 1, b"123")).is_err());
        assert!(receiver().write_chunk(&chunk("a", 0, b"12345")).is_err());
        assert!(receiver().write_chunk(&SnapshotPiece { crc32c: 7, ..chunk("a", 0, b"1234") }).is_err());
        let mut complete = receiver();
        complete.write_chunk(&chunk("a", 0, b"1234")).unwrap();
        assert!(complete.write_chunk(&chunk("a", 4, b"5")).is_err());
        complete.finish().unwrap();
    }
}
