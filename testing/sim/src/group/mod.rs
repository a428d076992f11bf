//! Whole members of `ozone_consensus::group`, as they run in production, on simulated clocks, disks, stores and networks.
//!
//! ```text
//!  clients ──calls under their numbers, repeated until answered──▶ members ◀──messages, snapshots──▶ members
//!     │                                                              │ rows of a small role (`role.rs`), with a journal of all that had effect
//!     └────────────── what they were answered ──▶ history ◀──────────┘
//! ```
//! Beyond what [`crate::raft`] checks of the protocol, this runs execution on the leader, the overlay and its end, void entries, kept answers, the log's files,
//! snapshots that are fetched and installed, and starts from what a power failure left.

mod clients;
mod faults;
mod history;
mod node;
mod reports;
mod role;
mod run;
mod world;

pub use run::check;
pub use world::Report;
