//! A host with `cluster.disks`, which runs one datanode per disk (docs/internals/formats/disk-layout.md).
//!
//! A sole manager also runs three *pairs* of an OM and an SCM, each on its own disk with its certificates.
//!
//! - `layout`: which datanode and which pair each disk has, and the file that stores this.
//! - `assign`: extends the layout to the listed disks.
//! - `instances`: the directories, addresses and settings of each process.
//! - `setup`: creates the disk volumes, and decides whether a process may run.
//! - `change`: follows the removal of a disk and the retirement of a pair.
//! - `report`: the default replication, and what the host survives.

mod assign;
mod change;
#[cfg(test)]
mod disks_test;
mod instances;
mod layout;
mod report;
mod setup;

pub use change::DiskChange;
pub use instances::find_other_members;
pub(crate) use instances::{DEFAULT_DISK_PORTS, add_local_members};
pub use layout::DiskLayout;
pub use setup::create_disk_directories;

use crate::Error;

/// LIMIT: the maximum number of datanodes on one host, and of entries in `cluster.disks`.
const DISKS_MAX: u32 = 64;

fn host_error(error: ozone_common::Error) -> Error {
    Error::Host(error.message)
}

fn io_error(path: &std::path::Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::Host(format!("failed to access `{}`: {error}", path.display()))
}
