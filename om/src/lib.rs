//! The Ozone Manager (OM), which stores volumes, buckets, keys, uploads, secrets and block grants.
//!
//! A write request passes through these modules:
//!
//! 1. `service` decodes and authorizes the request.
//! 2. `prepare` validates its names and blocks, and determines the caller's identity.
//! 3. The replicated log executes the command in `core`, which computes the changes to the `tables`.
//!
//! A read request waits for a read barrier, and then `core` reads the applied rows. The loops in `background` free
//! deleted data and expire grants, `fsck` checks consistency, and `migrate` converts the rows of earlier releases. See
//! docs/internals/namespace.md for the design.

mod background;
mod blocks;
mod bucket_metrics;
pub mod bulk;
mod config;
pub mod core;
mod error;
mod fsck;
mod log;
mod metrics;
pub mod migrate;
mod prepare;
mod rollback;
#[cfg(test)]
mod scale_test;
mod secret_cipher;
mod server;
mod service;
pub mod tables;

pub use self::core::identity::carry_over::{KeptRevoked, NewerState, RestoredBackup, mark_restored};
pub use self::core::identity::lost_rules::LostRules;
pub use self::core::identity::policy::PER_IDENTITY_MAX;
pub use background::ranger::RangerSource;
pub use config::Config;
pub use prepare::accounts::{account_refusal, is_local_user, login_refusal};
pub use prepare::operations::PREFIX_RESTORE;
pub use prepare::site::check_site_rules;
pub use server::{Handle, check_files, init, init_member, member_config, recover, start};
pub use service::{
    check_access_key, check_external_name, check_identity_name, check_name, check_policy, parse_ranger_path,
};
