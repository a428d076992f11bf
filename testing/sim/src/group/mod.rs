//! Simulates complete `ozone_consensus::group` members, running the production code on simulated clocks, disks, stores
//! and networks.
//!
//! ```text
//!  clients ──numbered calls, retried until they get a response───▶ members ◀──messages, snapshots──▶ members
//!     │                                                              │ registers and a journal (`role.rs`)
//!     └──────────────────────────── responses ──▶ history ◀──────────┘
//! ```
//! In addition to the protocol that [`crate::raft`] checks, this simulation covers execution on the leader, building
//! and discarding the overlay, void entries, the retry cache, the log files, fetching and installing snapshots, and
//! recovery after a power loss.

#[cfg(test)]
mod catch_up;
mod clients;
mod cluster;
mod faults;
mod history;
mod node;
mod reports;
mod role;
mod run;

pub use cluster::Report;
pub use run::check;
