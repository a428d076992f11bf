//! Simulates groups of one to five `ozone_consensus::core` members on simulated clocks, disks and networks.
//!
//! ```text
//!  profile (generated from the seed)
//!     |            faults: crash, partition, slow disk, clock, transfer, membership, snapshot
//!     v                |
//!  cluster --event-->  node = Raft + disk + state machine  --messages-->  network
//!     |                                  |
//!     |  after each step: invariants     +--> oracle: acknowledged writes, reads, applied entries
//!     v
//!   heal, then require progress
//! ```

mod clients;
mod cluster;
mod disk;
mod faults;
mod machine;
mod node;
mod oracle;
mod profile;
mod run;

pub use cluster::Report;
pub use profile::{Fault, Profile};
pub use run::check;
