//! The SCM's decisions as pure functions of their inputs. They are recomputed rather than stored, and covered by
//! property tests.

pub mod adoption;
#[cfg(test)]
mod adoption_test;
pub mod allocation;
pub mod availability;
pub mod balancer_budget;
pub mod compare;
pub mod container_close;
pub mod decommission;
pub mod drain;
pub mod marks;
pub mod members;
pub mod outage;
pub mod packing;
pub mod placement;
pub mod replication;
pub mod safemode;
mod shards;
pub mod spread;
#[cfg(test)]
pub(crate) mod spread_test;
pub mod stop;
pub mod tolerance;

#[cfg(test)]
mod compare_test;
