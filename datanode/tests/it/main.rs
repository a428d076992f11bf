//! Tests of a real datanode in a real directory, through the protocols that clients and the SCM use.

mod copy;
mod fake_scm;
mod heartbeat;
mod junk;
mod lifecycle;
mod logged;
mod node;
mod read;
mod refused;
mod token;
mod write;
