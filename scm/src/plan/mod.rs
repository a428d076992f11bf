//! Decisions as pure functions of facts: tested by properties, recomputed rather than remembered.

pub mod allocation;
pub mod availability;
pub mod compare;
pub mod container_close;
pub mod leaving;
pub mod marks;
pub mod placement;
pub mod replication;
pub mod safemode;
mod shards;
pub mod spread;

#[cfg(test)]
mod compare_test;
