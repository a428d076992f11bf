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

use crate::group::is_unchanging;

const PIECE_BYTES: usize = 1 << 20;
const PART: &str = "part";

fn failed(attempted: &str, path: &Path, error: &io::Error) -> Error {
    Error::new(ErrorCode::Unavailable, format!("failed to {attempted} `{}`: {error}", path.display()))
}

/// Returns the complete, immutable files in `dir`, which need not be sent again.
pub(super) fn complete_files(disk: &Arc<dyn Disk>, folder: &Path) -> Result<Vec<SnapshotFile>> {
    let names = disk.list(folder).map_err(|error| failed("list", folder, &error))?;
    names.into_iter().filter(|name| is_unchanging(name)).map(|name| describe(&**disk, folder, name)).collect()
}

fn describe(disk: &dyn Disk, folder: &Path, name: String) -> Result<SnapshotFile> {
    let path = folder.join(&name);
    let size = disk.open(&path, false).and_then(|file| file.len()).map_err(|error| failed("open", &path, &error))?;
    Ok(SnapshotFile { name, size })
}

/// A snapshot whose files are all open, so that it can be sent even if its directory is deleted in the meantime.
pub(super) struct Opened(Vec<(SnapshotFile, Arc<dyn DiskFile>)>);

impl Opened {
    /// Opens all files in `dir`. This function blocks.
    pub fn new(disk: &dyn Disk, folder: &Path) -> Result<Self> {
        let names = disk.list(folder).map_err(|error| failed("list", folder, &error))?;
        let open = |name: String| {
            let path = folder.join(&name);
            let file = disk.open(&path, false).map_err(|error| failed("open", &path, &error))?;
            let size = file.len().map_err(|error| failed("open", &path, &error))?;
            Ok((SnapshotFile { name, size }, file))
        };
        Ok(Self(names.into_iter().map(open).collect::<Result<_>>()?))
    }

    /// Sends the file listing, then the files that are not in `existing`. Stops early if the receiver disconnects. This
    /// function blocks.
    pub fn send(
        self,
        answer: Greeting,
        have: &[SnapshotFile],
        to: &mpsc::Sender<std::result::Result<SnapshotPiece, Status>>,
    ) {
        let listing = self.0.iter().map(|(file, _)| file.clone()).collect();
        if to.blocking_send(Ok(SnapshotPiece { listing, answer: Some(answer), ..SnapshotPiece::default() })).is_err() {
            return;
        }
        for (described, file) in self.0 {
            if have.contains(&described) && is_unchanging(&described.name) {
                continue;
            }
            let mut offset = 0;
            // An empty file is sent as one empty chunk.
            loop {
                let mut data = vec![0; PIECE_BYTES.min((described.size - offset) as usize)];
                let piece = file.read_exact_at(&mut data, offset).map(|()| SnapshotPiece {
                    name: described.name.clone(),
                    offset,
                    crc32c: crc32c(&data),
                    data: data.into(),
                    ..SnapshotPiece::default()
                });
                let piece = piece.map_err(|error| to_status(failed("read", Path::new(&described.name), &error)));
                let (ended, sent) = (piece.is_err(), piece.as_ref().map_or(0, |piece| piece.data.len() as u64));
                if to.blocking_send(piece).is_err() || ended {
                    return;
                }
                offset += sent;
                if offset >= described.size {
                    break;
                }
            }
        }
    }
}

/// Durably writes the files of `listing` that are not in `existing` to `dir`, and removes any other files there.
pub(super) async fn receive(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    have: &[SnapshotFile],
    listing: Vec<SnapshotFile>,
    mut pieces: Streaming<SnapshotPiece>,
) -> Result<()> {
    let mut receiver = Receiver::new(disk.clone(), folder, have, listing)?;
    loop {
        let piece = pieces.message().await.map_err(|status| from_status(&status))?;
        // Writing blocks on the disk, so it runs on a blocking thread.
        let step = move || match piece {
            Some(piece) => receiver.take(&piece).map(|()| (receiver, false)),
            None => receiver.finish().map(|()| (receiver, true)),
        };
        let (back, done) = tokio::task::spawn_blocking(step).await.map_err(|error| {
            Error::internal(format!("the task that writes the snapshot was interrupted: {error}"))
        })??;
        if done {
            return Ok(());
        }
        receiver = back;
    }
}

struct Receiver {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    /// The files that are still to be received, in order.
    missing: std::collections::VecDeque<SnapshotFile>,
    file: Option<(Arc<dyn DiskFile>, u64)>,
}

impl Receiver {
    fn new(disk: Arc<dyn Disk>, folder: &Path, have: &[SnapshotFile], listing: Vec<SnapshotFile>) -> Result<Self> {
        let names: BTreeSet<&str> = listing.iter().map(|file| file.name.as_str()).collect();
        if let Some(name) = names.iter().find(|name| !is_plain(name)) {
            return Err(Error::invalid(format!("invalid file name `{name}` in the snapshot's listing")));
        }
        let kept = |name: &str| is_unchanging(name) && names.contains(name);
        for name in disk.list(folder).map_err(|error| failed("list", folder, &error))? {
            if !kept(&name) {
                let path = folder.join(name);
                disk.remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
            }
        }
        let missing =
            listing.iter().filter(|file| !(is_unchanging(&file.name) && have.contains(file))).cloned().collect();
        Ok(Self { disk, folder: folder.to_path_buf(), missing, file: None })
    }

    fn take(&mut self, piece: &SnapshotPiece) -> Result<()> {
        let Some(due) = self.missing.front() else {
            return Err(Error::invalid("received more snapshot data than the listing announced"));
        };
        let at = self.file.as_ref().map_or(0, |(_, at)| *at);
        let end = at + piece.data.len() as u64;
        if piece.name != due.name || piece.offset != at || end > due.size {
            let text = format!(
                "snapshot chunk out of order: received `{}` at offset {}, expected `{}` at offset {at}",
                piece.name, piece.offset, due.name
            );
            return Err(Error::new(ErrorCode::OutOfOrder, text));
        }
        if crc32c(&piece.data) != piece.crc32c {
            return Err(Error::new(
                ErrorCode::Corrupt,
                format!("checksum mismatch: snapshot file `{}` was corrupted in transit at offset {at}", piece.name),
            ));
        }
        let (path, part) = (self.folder.join(&due.name), self.folder.join(format!("{}.{PART}", due.name)));
        let write = |file: Option<Arc<dyn DiskFile>>, data: &Bytes| -> io::Result<Arc<dyn DiskFile>> {
            let file = match file {
                Some(file) => file,
                None => self.disk.open(&part, true)?,
            };
            file.write_all_at(&mut [IoSlice::new(data)], at)?;
            if end == due.size {
                file.sync_data()?;
                self.disk.rename(&part, &path)?;
            }
            Ok(file)
        };
        let file = write(self.file.take().map(|(file, _)| file), &piece.data)
            .map_err(|error| failed("write", &part, &error))?;
        if end == due.size {
            self.missing.pop_front();
        } else {
            self.file = Some((file, end));
        }
        Ok(())
    }

    fn finish(&self) -> Result<()> {
        if let Some(due) = self.missing.front() {
            return Err(Error::new(
                ErrorCode::Unavailable,
                format!("the snapshot transfer ended before `{}` was complete", due.name),
            ));
        }
        self.disk.sync_dir(&self.folder).map_err(|error| failed("sync directory", &self.folder, &error))
    }
}

/// Returns whether `name` is a plain file name that cannot refer to anything outside the directory.
fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    /// Transfers a directory's files to another disk through a channel, stopping after `chunks_max` chunks.
    fn pass(from: &Arc<dyn Disk>, to: &Arc<dyn Disk>, cut: usize) -> (usize, Result<()>) {
        let (source, target) = (Path::new("/from"), Path::new("/to"));
        let have = complete_files(to, target).unwrap();
        let (sender, mut pieces) = mpsc::channel(1000);
        Opened::new(&**from, source).unwrap().send(Greeting::default(), &have, &sender);
        drop(sender);
        let listing = pieces.blocking_recv().unwrap().unwrap().listing;
        let mut receiver = Receiver::new(to.clone(), target, &have, listing).unwrap();
        let mut taken = 0;
        while let Some(piece) = pieces.blocking_recv()
            && taken < cut
        {
            receiver.take(&piece.unwrap()).unwrap();
            taken += 1;
        }
        (taken, receiver.finish())
    }

    #[test]
    fn a_snapshot_comes_whole_and_goes_on_where_it_was_interrupted() {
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
        assert!(pass(&from, &to, 4).1.is_err());
        let (taken, done) = pass(&from, &to, usize::MAX);
        done.unwrap();
        assert_eq!(taken, 4, "the SST and blob files are skipped; the other three take four chunks");
        assert_eq!(to.list(Path::new("/to")).unwrap(), from.list(Path::new("/from")).unwrap());
        for (name, _) in files {
            assert_eq!(
                to.read(&Path::new("/to").join(name)).unwrap(),
                from.read(&Path::new("/from").join(name)).unwrap()
            );
        }
    }

    #[test]
    fn lies_are_refused() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/to")).unwrap();
        let file = |name: &str| SnapshotFile { name: name.into(), size: 4 };
        for name in ["../x", "/etc/x", "", ".hidden", "a/b", "a\0"] {
            assert!(Receiver::new(disk.clone(), Path::new("/to"), &[], vec![file(name)]).is_err(), "{name:?}");
        }
        let piece = |name: &str, offset, data: &'static [u8]| SnapshotPiece {
            name: name.into(),
            offset,
            data: Bytes::from_static(data),
            crc32c: crc32c(data),
            ..SnapshotPiece::default()
        };
        let receiver = || Receiver::new(disk.clone(), Path::new("/to"), &[], vec![file("a")]).unwrap();
        assert!(receiver().take(&piece("b", 0, b"1234")).is_err());
        assert!(receiver().take(&piece("a", 1, b"123")).is_err());
        assert!(receiver().take(&piece("a", 0, b"12345")).is_err());
        assert!(receiver().take(&SnapshotPiece { crc32c: 7, ..piece("a", 0, b"1234") }).is_err());
        let mut whole = receiver();
        whole.take(&piece("a", 0, b"1234")).unwrap();
        assert!(whole.take(&piece("a", 4, b"5")).is_err());
        whole.finish().unwrap();
    }
}
