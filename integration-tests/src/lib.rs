//! End-to-end test harness: starts clusters from the built `ozone` binary, runs real clients against them, injects
//! faults and checks the stored data.
//!
//! The harness uses only the binary's command line, its `cluster.env` file and its network endpoints. It links no other
//! crate of the workspace.

mod clients;
mod cluster;
mod datanode_faults;
mod disks;
mod files;
mod kdc;
mod kill_rounds;
mod linearizability;
mod link;
mod load;
mod managers;
mod program;
mod random;
mod rollback;
mod server_user;
mod skip;
mod usage;
mod wait;

pub use clients::{aws, client, python, python_with, run, sha256, shell};
pub use cluster::{Cluster, Options, RoleInfo, Security, wait_until_ready};
pub use datanode_faults::DatanodeFaults;
pub use disks::Disk;
pub use files::{files, files_containing};
pub use kdc::{Kdc, REALM};
pub use kill_rounds::{Inline, KillRounds};
pub use linearizability::{LinearizabilityTest, check_history, go};
pub use load::Load;
pub use managers::{Group, LeaderKills};
pub use program::{install_clients, program, root, tool};
pub use random::Random;
pub use rollback::{Role, RollbackFixture, StateLoss};
pub use skip::skip;
pub use usage::{cpu_time, status_kib};
pub use wait::{eventually, wait_until, wait_until_ok};
