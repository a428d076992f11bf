//! Raft-based replication for the OM and the SCM. The leader executes each command and appends its effects (row
//! changes) to the log, and every member applies those effects. A member that is too far behind receives a snapshot.
//!
//! A role implements [`executor::Executor`] and opens a [`group::Group`]. The `core` module contains the Raft protocol
//! without I/O, `log_store` stores the log on disk, and `group` drives both. See docs/internals/consensus.md for the
//! design.

mod call;
pub mod core;
pub mod executor;
pub mod generation;
pub mod group;
pub mod identity;
pub mod log_store;
pub mod network;
pub mod overlay;
pub mod timeline;
pub mod transport;

pub use call::{Call, GroupMember, GroupMembers, GroupState};
