//! Tests the client against fake datanodes and a fake OM that can inject faults.

mod clock;
mod cluster;
mod copy;
mod degraded;
mod fake_datanode;
mod fake_om;
mod files;
mod read;
mod shards;
mod slow;
mod write;
