//! The doors: datanodes' heartbeats, and calls of the OM and of admins. Decode, authorise, answer.

pub mod admin;
mod allocate;
pub mod block;
pub mod calls;
#[cfg(test)]
mod full_report_test;
#[cfg(test)]
mod fuzz_test;
pub mod heartbeat;
mod locate;
mod nodes;
pub mod steer;
