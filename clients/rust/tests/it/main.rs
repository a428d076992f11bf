//! The client against datanodes and a key-space manager that do as they are told, faults included.

mod cluster;
mod compatibility;
mod degraded;
mod fake_datanode;
mod fake_om;
mod files;
mod read;
mod shards;
mod slow;
mod write;
