//! The addresses that the members have advertised. They are stored in a small file, so that the members find each other
//! after the whole group restarts.
//!
//! Addresses are not replicated state. A wrong or missing address only causes a delay, because each member advertises
//! its own address whenever it connects to another, and passes on the addresses of the rest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::{Disk, is_unreadable};
use ozone_common::{Error, Result};
use ozone_rpc::address::{host_of, port_of, with_port};
use parking_lot::Mutex;

use crate::core::MemberId;

const FILE: &str = "ADDRESSES";

/// The members' addresses and builds.
pub(super) struct AddressBook {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    addresses: Mutex<BTreeMap<MemberId, String>>,
    /// The build of each member that has connected since startup.
    builds: Mutex<BTreeMap<MemberId, Build>>,
}

/// What a member reports about its program.
#[derive(Clone)]
pub(super) struct Build {
    pub version: String,
    /// The latest layout version that it supports.
    pub layout: u32,
}

impl AddressBook {
    /// Loads the stored addresses, skipping malformed lines. A file with a bad sector counts as empty.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self> {
        let path = dir.join(FILE);
        let text = match disk.exists(&path) {
            false => Vec::new(),
            true => match disk.read(&path) {
                Ok(text) => text,
                Err(error) if is_unreadable(&error) => {
                    tracing::warn!(%error, path = %path.display(), "ignoring the members' unreadable addresses");
                    Vec::new()
                }
                Err(error) => return Err(Error::invalid(format!("failed to read `{}`: {error}", path.display()))),
            },
        };
        let parse_line = |line: &str| {
            let (id, address) = line.split_once(' ')?;
            Some((MemberId(u64::from_str_radix(id, 16).ok()?), address.to_owned()))
        };
        let addresses = String::from_utf8_lossy(&text).lines().filter_map(parse_line).collect();
        Ok(Self { disk, path, addresses: Mutex::new(addresses), builds: Mutex::default() })
    }

    pub fn get(&self, member: MemberId) -> Option<String> {
        self.addresses.lock().get(&member).cloned()
    }

    pub fn build(&self, member: MemberId) -> Option<Build> {
        self.builds.lock().get(&member).cloned()
    }

    pub fn set_build(&self, member: MemberId, build: Build) {
        self.builds.lock().insert(member, build);
    }

    /// Returns `seeds`, followed by the stored addresses that are not among them.
    pub fn with_seeds(&self, seeds: &[String]) -> Vec<String> {
        let addresses = self.addresses.lock();
        seeds.iter().chain(addresses.values().filter(|address| !seeds.contains(address))).cloned().collect()
    }

    /// Returns the IDs that have an address.
    pub fn members(&self) -> Vec<MemberId> {
        self.addresses.lock().keys().copied().collect()
    }

    /// Removes the addresses of `members` and writes the file, which blocks.
    pub fn forget(&self, members: &[MemberId]) {
        let mut addresses = self.addresses.lock();
        addresses.retain(|member, _| !members.contains(member));
        self.save(&addresses);
    }

    /// Replaces the `earlier` names of a host with `name`, and writes the file, which blocks. Once an address has that
    /// name, nothing changes, because a new host may have taken an earlier one.
    pub fn rename_host(&self, earlier: &[String], name: &str) {
        let mut addresses = self.addresses.lock();
        let is_outdated = |address: &String| earlier.iter().any(|host| host == host_of(address));
        if addresses.values().any(|address| host_of(address) == name) || !addresses.values().any(is_outdated) {
            return;
        }
        for address in addresses.values_mut().filter(|address| is_outdated(address)) {
            if let Some(port) = port_of(address) {
                *address = with_port(name, port);
            }
        }
        self.save(&addresses);
    }

    /// Records a member's address without waiting for the write, because only later connections need the address.
    pub fn learn(self: &Arc<Self>, member: MemberId, address: &str) {
        if !address.is_empty() && self.get(member).as_deref() != Some(address) {
            let book = self.clone();
            let address = address.to_owned();
            tokio::task::spawn_blocking(move || book.set_address(member, &address));
        }
    }

    /// Records a member's address. If the address has changed, writes the file, which blocks.
    fn set_address(&self, member: MemberId, address: &str) {
        // Hold the lock while writing, so that the file ends up with the latest addresses. Addresses rarely change.
        let mut addresses = self.addresses.lock();
        if addresses.get(&member).is_some_and(|previous| previous == address) {
            return;
        }
        tracing::info!(%member, address, "learned the address of a Raft member");
        addresses.insert(member, address.to_owned());
        self.save(&addresses);
    }

    fn save(&self, addresses: &BTreeMap<MemberId, String>) {
        let text: String = addresses.iter().map(|(member, address)| format!("{:016x} {address}\n", member.0)).collect();
        if let Err(error) = self.disk.write_atomic(&self.path, text.as_bytes()) {
            tracing::warn!(%error, path = %self.path.display(), "failed to save the members' addresses");
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn a_renamed_host_takes_its_members_along_once() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/om")).unwrap();
        let open = || AddressBook::open(disk.clone(), Path::new("/om")).unwrap();
        open().set_address(MemberId(1), "old:1");
        open().set_address(MemberId(2), "other:1");
        open().rename_host(&["old".into()], "new");
        open().set_address(MemberId(3), "old:1");
        open().rename_host(&["old".into()], "new");
        assert_eq!(open().with_seeds(&[]), ["new:1", "other:1", "old:1"]);
    }

    #[test]
    fn addresses_survive_a_restart() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/om")).unwrap();
        let book = AddressBook::open(disk.clone(), Path::new("/om")).unwrap();
        assert_eq!(book.get(MemberId(1)), None);
        book.set_address(MemberId(1), "a:1");
        book.set_address(MemberId(u64::MAX), "b:2");
        book.set_address(MemberId(1), "a:3");
        let book = AddressBook::open(disk, Path::new("/om")).unwrap();
        assert_eq!(
            (book.get(MemberId(1)).as_deref(), book.get(MemberId(u64::MAX)).as_deref()),
            (Some("a:3"), Some("b:2"))
        );
        assert_eq!(book.with_seeds(&["b:2".into(), "c:1".into()]), ["b:2", "c:1", "a:3"]);
        book.forget(&[MemberId(1)]);
        assert_eq!(AddressBook::open(book.disk, Path::new("/om")).unwrap().members(), [MemberId(u64::MAX)]);
    }
}
