//! Where members are reached: as they said themselves, kept in a small file, so that a whole group that starts again finds each other.
//!
//! Addresses are no replicated state: a wrong or missing one costs a member nothing but time, since it greets the others and tells its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::Disk;
use ozone_common::{Error, Result};
use parking_lot::Mutex;

use crate::core::MemberId;

const FILE: &str = "ADDRESSES";

/// See the module.
pub(super) struct Book {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    known: Mutex<BTreeMap<MemberId, String>>,
    /// The latest layout that each one's build knows; of those that greeted this run.
    layouts: Mutex<BTreeMap<MemberId, u32>>,
}

impl Book {
    /// Reads what was known; lines that do not read are passed over.
    pub fn open(disk: Arc<dyn Disk>, folder: &Path) -> Result<Self> {
        let path = folder.join(FILE);
        let text = match disk.exists(&path) {
            false => Vec::new(),
            true => disk.read(&path).map_err(|error| Error::invalid(format!("read `{}`: {error}", path.display())))?,
        };
        let line = |line: &str| {
            let (id, address) = line.split_once(' ')?;
            Some((MemberId(u64::from_str_radix(id, 16).ok()?), address.to_owned()))
        };
        let known = String::from_utf8_lossy(&text).lines().filter_map(line).collect();
        Ok(Self { disk, path, known: Mutex::new(known), layouts: Mutex::default() })
    }

    pub fn get(&self, member: MemberId) -> Option<String> {
        self.known.lock().get(&member).cloned()
    }

    pub fn layout(&self, member: MemberId) -> Option<u32> {
        self.layouts.lock().get(&member).copied()
    }

    /// A member said which layouts its build knows.
    pub fn learn_layout(&self, member: MemberId, layout: u32) {
        self.layouts.lock().insert(member, layout);
    }

    /// A member said where it is reached. Where that is new it is written down, which waits for the disk.
    pub fn learn(&self, member: MemberId, address: &str) {
        // The lock is held while writing, so that the file always gets the latest: this happens when members move.
        let mut known = self.known.lock();
        if known.get(&member).is_some_and(|before| before == address) {
            return;
        }
        tracing::info!(%member, address, "a member of the group is reached there");
        known.insert(member, address.to_owned());
        let text: String = known.iter().map(|(member, address)| format!("{:016x} {address}\n", member.0)).collect();
        if let Err(error) = self.disk.write_atomic(&self.path, text.as_bytes()) {
            tracing::warn!(%error, path = %self.path.display(), "addresses of members could not be written down");
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn addresses_survive_a_restart() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/om")).unwrap();
        let book = Book::open(disk.clone(), Path::new("/om")).unwrap();
        assert_eq!(book.get(MemberId(1)), None);
        book.learn(MemberId(1), "a:1");
        book.learn(MemberId(u64::MAX), "b:2");
        book.learn(MemberId(1), "a:3");
        let book = Book::open(disk, Path::new("/om")).unwrap();
        assert_eq!(
            (book.get(MemberId(1)).as_deref(), book.get(MemberId(u64::MAX)).as_deref()),
            (Some("a:3"), Some("b:2"))
        );
    }
}
