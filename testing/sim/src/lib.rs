//! Deterministic simulation of replicated groups, with seeded faults, invariant checks and a reference model.
//!
//! One seed determines everything in a run, including time, so a failed run can be replayed from its seed. Use this
//! crate's binary for that: `ozone-sim raft --seed N` or `ozone-sim group --seed N`.

mod clock;
mod failure;
pub mod group;
pub mod network;
pub mod raft;
pub mod rng;
pub mod trace;

pub use failure::Failure;
