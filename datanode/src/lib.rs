//! Container storage: packed segments, block index, group commit, the block transport's server.
//!
//! `service` takes the requests of clients (tokens, order, credit) to the `store`, which keeps replicas on the disk volumes;
//! `heartbeat` tells the SCM what is here and carries out what it orders. docs/internals/containers.md tells a container's life.

mod background;
mod config;
mod format;
mod heartbeat;
mod identity;
mod index;
mod metrics;
mod recovery;
mod replica;
mod replica_state;
mod replication;
mod segment;
mod server;
mod service;
mod startup;
pub mod store;
mod throttle;
mod together;
mod types;
mod volume;

pub use config::Config;
pub use server::{Handle, start};
pub use volume::VolumeFolder;
