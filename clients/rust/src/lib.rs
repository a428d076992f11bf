//! The client library: volumes, buckets, keys and their data path.
//!
//! Gateways, the command line and benchmarks reach the cluster through [`Client`]; nobody else knows pipelines, grants,
//! checksums, hedges and retries.
//!
//! - [`meta`]: one typed method per operation of the key-space manager; [`scm`]: the container manager's for admins.
//! - [`write`]: bytes to blocks on all replicas ([`KeyWriter`]), committed by the caller afterwards.
//!   A file that others read meanwhile is written by a [`FileWriter`].
//! - [`read`]: blocks to verified bytes ([`KeyReader`]).
//! - [`fs`]: buckets as a filesystem.
//! - [`health`], [`memory`]: what a gateway tells of itself, and the bound on what it holds.
//! - [`flow`]: matches the buffers of a transfer to the speed of its client.
//! - [`lease`]: block ids held ahead; [`exclude`]: datanodes that writers avoid for a while.

pub mod client;
pub mod config;
pub mod context;
pub mod exclude;
pub mod flow;
pub mod fs;
pub mod health;
pub mod lease;
mod locate;
pub mod memory;
pub mod meta;
mod placement;
pub mod read;
pub mod scm;
pub mod write;

/// The messages that operations take and answer with.
pub mod proto {
    pub use ozone_proto::{common, consensus, om, scm};
}

pub use client::Client;
pub use config::{Config, Identity, Tuning};
pub use context::CallContext;
pub use read::{KeyReader, as_stored};
pub use write::{FileWriter, Hold, KeyWriter, Written};
