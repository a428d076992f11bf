//! Container storage: packed segments, block index, group commit, the block transport's server.
//!
//! `service` takes the requests of clients (tokens, order, credit) to the `store`, which keeps replicas on the disk volumes;
//! `report` tells the SCM what is here and carries out what it orders. docs/internals/containers.md tells a container's life.

mod block;
mod config;
mod container;
mod copy;
mod identity;
mod metrics;
mod recover;
mod report;
mod server;
mod service;
pub mod store;
mod together;
mod volume;
mod write;

pub use config::Config;
pub use server::{Handle, start};
pub use volume::VolumeFolder;

#[cfg(test)]
mod store_crash_test;
#[cfg(test)]
mod store_format_test;
#[cfg(test)]
mod store_full_disk_test;
#[cfg(test)]
mod store_moving_test;
#[cfg(test)]
mod store_order_test;
#[cfg(test)]
mod store_replicas_test;
#[cfg(test)]
mod store_test;
#[cfg(test)]
mod store_world;
