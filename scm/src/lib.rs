//! The Storage Container Manager (SCM). It tracks datanodes, places and repairs containers, allocates block ids, and
//! keeps the log of blocks to delete.
//!
//! ```text
//!  datanodes ──reports──▶ service/heartbeat ─▶ observe/ (soft state) ─▶ plan/ (pure) ─▶ core commands ─▶ log
//!            ◀─commands── execute/ ◀───────────────────────────────────────────────────────────────── hints
//!  OM, admins ──calls──▶ service/calls ─▶ plan/placement ─▶ core commands ─▶ log ─▶ response
//! ```
//!
//! The SCM's decisions (containers, members, epochs, block ids and deletes) are replicated state in `tables/`, and only
//! `core/` changes them. Its observations (datanode health, replicas and free space) are soft state, which is rebuilt
//! from reports after every start. docs/internals/containers.md describes the life cycle of a container.
//!
//! In a cluster with certificates, `security/` also issues them and rotates the keys of all roles.

mod backup_host;
#[cfg(feature = "test-util")]
pub mod bulk;
pub mod config;
pub mod core;
mod execute;
pub mod executor;
mod handover;
mod hosts;
mod leadership;
mod log;
mod metrics;
pub mod observe;
pub mod plan;
mod rollback;
mod scm;
mod security;
pub mod server;
mod service;
mod status;
pub mod tables;

pub use backup_host::BackupHost;
pub use config::Config;
pub use rollback::offline::{invite_managers, request_recovery};
pub use server::{Handle, init, init_member, member_config, recover, start};
pub use service::settings::{CheckedChange, SettingsCheck};
pub use tables::recovery::mark_restored;

#[cfg(test)]
mod group_test;
#[cfg(test)]
mod log_test;
#[cfg(test)]
mod service_test;
#[cfg(test)]
mod test_memory;
#[cfg(test)]
mod test_support;
