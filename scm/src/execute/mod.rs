//! The background tasks that carry out the planners' decisions, and the command queues to datanodes.

pub mod adopter;
pub mod closer;
pub mod decommission_status;
pub mod delete_tracker;
pub mod deleter;
pub mod disk_commands;
pub mod health_check;
mod in_flight;
pub mod labeler;
pub mod live_blocks;
pub mod packer;
#[cfg(test)]
mod packer_test;
mod pending_deletes;
pub mod queue;
pub mod reconcile;
pub mod refill;
pub mod relocation;
mod repack_obstacles;
mod repack_queue;
mod repair_queue;
pub mod replicator;
#[cfg(test)]
mod replicator_test;
mod spreading;
#[cfg(test)]
mod spreading_test;
mod targets;
pub mod topology;
mod topology_script;
