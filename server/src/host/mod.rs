//! A host as a whole: its roles, its data directory, and the user who owns that directory.

mod duplicate;
mod founding;
mod layout;
mod lock;
mod managers_line;
mod owner;
mod saved_settings;

pub use founding::{Founded, Founding, bootstrap, check_set_up, load_bootstrap_secret};
pub(crate) use layout::certificates_directory;
pub use layout::{DEFAULT_SETTINGS_FILE, HostRole, admin_directory, settings_file};
pub use lock::HostLock;
pub use managers_line::{write_disks, write_managers};
pub use owner::{Takeover, as_owner, become_owner, take_over_disks};
