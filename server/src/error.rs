//! Errors from loading the settings and starting a role.

/// A failure to load the settings, or to initialize or start a role.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting has an invalid value.
    #[error("{0}")]
    Settings(String),
    /// The settings cannot be read or parsed.
    #[error(transparent)]
    Config(#[from] ozone_common::config::ConfigError),
    /// A command that sets up or locks a host failed.
    #[error("{0}")]
    Host(String),
    /// A role failed.
    #[error("{role}: {message}")]
    Role {
        /// The name of the role, such as `om` or `dn2`.
        role: String,
        /// The role's error message.
        message: String,
    },
}

impl Error {
    pub(crate) fn role(role: impl Into<String>, message: impl std::fmt::Display) -> Self {
        Self::Role { role: role.into(), message: message.to_string() }
    }
}
