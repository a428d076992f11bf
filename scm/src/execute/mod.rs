//! The background tasks that carry out the planners' decisions, and the command queues to datanodes.

mod agenda;
pub mod closer;
pub mod delete_tracker;
pub mod deleter;
mod in_flight;
pub mod leaving;
pub mod packer;
mod pending_deletes;
pub mod queue;
pub mod reconcile;
pub mod refill;
pub mod relocation;
pub mod replicator;
#[cfg(test)]
mod replicator_test;
pub mod survey;
mod targets;
pub mod topology;
