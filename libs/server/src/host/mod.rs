//! A host as a whole: its roles, its data directory, and the user who owns that directory.

mod layout;
mod lock;
mod owner;

pub use layout::{DEFAULT_SETTINGS_FILE, HostRole, settings_file};
pub use lock::HostLock;
pub use owner::become_owner;
