//! The SCM's RPC services: datanode heartbeats, and calls from the OM and admins. They decode, authorize and respond.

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
pub mod repair_control;
