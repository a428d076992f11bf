//! A host with `cluster.disks`, which runs one datanode per disk (docs/internals/formats/disk-layout.md).
//!
//! A sole manager also runs three *pairs* of an OM and an SCM, each on its own disk with its certificates.
//!
//! - `layout`: which datanode and which pair each disk has, and the file that stores this.
//! - `locate`: finds the disks of the layout, wherever they are mounted.
//! - `devices`: which directories fail together, and whether a new one is mounted.
//! - `assign`: extends the layout to the listed disks.
//! - `instances`: the directories, addresses and settings of each process.
//! - `setup`: creates the disk volumes, and decides whether a process may run.
//! - `change`: follows the removal of a disk and the retirement of a pair.
//! - `repair`: rebuilds the pair of a failed disk, and lets a returning one rejoin.
//! - `timeout`: keeps a disk that hangs from delaying the rest.
//! - `report`: the default replication, and what the host survives.

mod assign;
mod change;
mod devices;
#[cfg(test)]
mod disks_test;
mod instances;
mod layout;
mod locate;
mod repair;
mod report;
mod setup;
mod timeout;

pub use change::DiskChange;
pub use instances::find_other_members;
pub(crate) use instances::{DEFAULT_DISK_PORTS, add_local_members};
pub use layout::DiskLayout;
pub use setup::create_disk_directories;
pub use timeout::DISK_WAIT_MAX;

use crate::Error;

/// LIMIT: the maximum number of datanodes on one host, and of entries in `cluster.disks`.
const DISKS_MAX: u32 = 64;

fn host_error(error: ozone_common::Error) -> Error {
    Error::Host(error.message)
}

fn io_error(path: &std::path::Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::Host(format!("failed to access `{}`: {error}", path.display()))
}
