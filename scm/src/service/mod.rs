//! The SCM's RPC services: datanode heartbeats, enrollment, and calls from other roles and admins. They decode,
//! authorize and respond.

pub mod admin;
mod advertised;
mod allocate;
mod authorize;
#[cfg(test)]
mod authorize_test;
mod backup;
pub mod block;
pub mod calls;
pub mod disks;
mod drain_check;
pub mod enrollment;
#[cfg(test)]
mod fill_test;
#[cfg(test)]
mod full_report_test;
#[cfg(test)]
mod fuzz_test;
mod gateways;
pub mod heartbeat;
mod holdings;
mod locate;
pub mod node_checks;
pub mod nodes;
pub mod repair_control;
mod security;
pub mod settings;
pub mod takeover;
