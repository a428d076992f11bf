//! Tests of a real datanode in a real directory, through the protocols that clients and the SCM use.

mod bad_input;
mod fake_scm;
mod fuzz;
mod half_full_disk;
mod heartbeat;
mod lifecycle;
mod log_capture;
mod node;
mod read;
mod replication;
mod token;
mod volumes;
mod write;
