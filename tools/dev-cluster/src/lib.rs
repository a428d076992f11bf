//! Starts, inspects and stops a development cluster on this machine. The roles run in a single process or in one
//! process each.
//!
//! A start has three steps:
//!
//! 1. `prepare` takes a [`ClusterSpec`], checks the directory, reserves the ports, and writes the credentials and
//!    the settings. All validation happens before the first write.
//! 2. The roles start concurrently.
//! 3. `readiness` waits until the cluster is ready, gets the user's S3 credentials and writes `cluster.env`.
//!
//! [`Home`] represents the cluster's directory, and records which processes run in it.

mod children;
mod credentials;
mod env_file;
mod error;
mod health;
mod home;
mod in_process;
mod ports;
mod prepare;
mod processes;
mod readiness;
mod spec;
mod start;
mod user;

pub use children::{role_command, stop};
pub use env_file::ConnectionInfo;
pub use error::Error;
pub use health::{Health, check_health, check_health_with_warnings};
pub use home::Home;
pub use ozone_server::{
    ClientConfig, ClusterConfig, DATANODES_MAX, DevConfig, FillOptions, MANAGERS_MAX, Role, RoleCounts, Settings,
    fill_om, found_group, init_member, keep_new_files_private, new_secret, recover_group, start_role,
};
pub use processes::{Pids, Process};
pub use spec::{ClusterSpec, Ports};
pub use start::Cluster;
pub use user::invoking_user;
