//! End-to-end test harness: starts clusters from the built `ozone` binary, runs real clients against them, injects
//! faults and checks the stored data.
//!
//! The harness uses only the binary's command line, its `cluster.env` file and its network endpoints. It links no other
//! crate of the workspace.

mod clients;
mod cluster;
mod datanode_faults;
mod disks;
mod judged;
mod link;
mod load;
mod managers;
mod program;
mod random;
mod rollback;
mod rounds;
mod skip;
mod usage;
mod wait;

pub use clients::{aws, day, python, run, sha256, shell};
pub use cluster::{Cluster, Options, RoleAt, ready_to_serve};
pub use datanode_faults::{DatanodeFaults, files};
pub use disks::Disk;
pub use judged::{JudgedFaults, go, judge};
pub use load::Load;
pub use managers::{Group, LeaderKills};
pub use program::{installed, program, root, tool};
pub use rollback::{Damage, Role, Rollback};
pub use rounds::{Inline, KillRounds};
pub use skip::skip;
pub use usage::{cpu_time, status_kib};
pub use wait::{eventually, within, within_or_why};
