//! The registry of this datanode's replicas, and the operations that change a replica: write, seal, delete, close,
//! relocate and remove.
//!
//! The store calls these operations for requests, and the background threads call them for maintenance.

pub(crate) mod adopt;
pub(crate) mod changes;
pub(crate) mod close;
pub(crate) mod delete;
pub(crate) mod registry;
pub(crate) mod relocate;
pub(crate) mod remove;
mod seal;
pub(crate) mod segment_writer;
pub(crate) mod volumes;
mod write_batch;
mod zero_fill;
