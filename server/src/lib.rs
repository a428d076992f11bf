//! The settings file and the startup of each role.
//!
//! [`Settings`] combines the sections of all roles into `ozone.toml`, and [`start_role`] starts one role from them. The
//! `ozone` binary and the development cluster both start roles through this crate, the only one that imports them all.

mod activity;
pub mod apply;
mod audit;
mod backup;
mod certificates;
mod check;
mod disks;
mod error;
mod formats;
mod full_disks;
mod groups;
mod host;
mod host_report;
mod https;
mod known_managers;
pub mod ldb;
mod memory;
pub mod metric_catalog;
mod migrated_state;
mod network;
mod offline;
mod origins;
mod paths;
mod permissions;
mod plaintext;
mod recovery;
mod reload;
mod retirement;
mod role;
mod security;
mod settings;
mod start;
mod stored;
mod task_metrics;
mod traces;
pub mod upgrade;
mod values;
mod workers;

pub use backup::{KeptRevoked, Restore, RestoredRole};
pub use certificates::{ADMIN_DIRECTORY, Holder, HostCertificates, Invitation, Issuer, TokenSource, load_join_secret};
pub use check::{CheckOptions, Findings};
pub use disks::{DISK_WAIT_MAX, DiskChange, DiskLayout, create_disk_directories, find_other_members};
pub use error::Error;
pub use formats::{FORMAT_VERSIONS, FormatVersions};
pub use host::{
    DEFAULT_SETTINGS_FILE, Founded, Founding, HostLock, HostRole, Takeover, admin_directory, as_owner, become_owner,
    bootstrap, check_set_up, load_bootstrap_secret, settings_file, take_over_disks, write_disks, write_managers,
};
pub use memory::is_memory_budget;
pub use migrated_state::copy_state_to_certificates;
pub use offline::{fill_om, found_group, init_member, new_secret, recover_group};
pub use origins::{Origin, Origins};
pub use ozone_datanode::{ALL_VOLUMES_FAILED, VolumeFolder, inspect};
pub use ozone_om::bulk::FillOptions;
pub use ozone_om::{account_refusal, is_local_user, login_refusal};
pub use ozone_rpc::set_version;
pub use permissions::{keep_new_files_private, restrict_or_warn};
pub use recovery::{Rebuild, Recovery, Rejoin, Rejoining};
pub use reload::{Hangups, is_reloadable};
pub use retirement::retire_extra_pairs;
pub use role::{Role, RoleCounts};
pub use security::DEFAULT_CERTIFICATES;
pub use settings::{ClientConfig, ClusterConfig, DATANODES_MAX, DevConfig, MANAGERS_MAX, Settings};
pub use start::{load_credentials, start_role};
pub use stored::{Combined, is_cluster_setting, resolve_cluster_setting};
pub use traces::{TracingConfig, export_traces, flush_traces};
pub use workers::{share_cores, share_cores_among};
