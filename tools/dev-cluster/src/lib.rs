//! Starts a whole cluster on this machine, in one process or one process a role; asks how it is, and stops it.
//!
//! A start goes [`Spec`] → `prepare` (whose folder, which ports, secret, settings: all that can be refused is refused before
//! anything is written) → the roles, side by side → `access` (ready, the user's key, `cluster.env`). [`Home`] knows where
//! things lie and who runs.

mod access;
mod children;
mod env_file;
mod error;
mod health;
mod home;
mod in_process;
mod ports;
mod prepare;
mod processes;
mod spec;
mod start;
mod user;

pub use children::{role_command, stop};
pub use env_file::Access;
pub use error::Error;
pub use health::{Health, ask};
pub use home::Home;
pub use ozone_server::{
    ClientConfig, ClusterConfig, Counts, DATANODES_MAX, DevConfig, Fill, MANAGERS_MAX, Role, Settings, fill_om,
    found_group, init_member, keep_new_files_private, new_secret, recover_group, start_role,
};
pub use processes::{Pids, Process};
pub use spec::{Ports, Spec};
pub use start::Cluster;
pub use user::invoking_user;
