//! Errors from starting or stopping a development cluster. Each message is one line for the user.

use std::io;
use std::path::{Path, PathBuf};

use ozone_common::config::ByteSize;

/// A failure to start, inspect or stop a development cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The path exists, and is neither an empty directory nor a cluster's directory.
    #[error(
        "`{}` is not empty and is not an O3 cluster directory; nothing was changed. Choose another with --data",
        path.display()
    )]
    NotClusterDirectory {
        /// The rejected path.
        path: PathBuf,
    },
    /// The directory's marker file has an unsupported version.
    #[error(
        "`{}`: the marker file `{}` has an unsupported version (expected 1); nothing was changed",
        path.display(), crate::home::MARKER
    )]
    UnsupportedVersion {
        /// The cluster's directory.
        path: PathBuf,
    },
    /// The directory is empty or does not exist.
    #[error("no cluster found in `{}`", path.display())]
    NoCluster {
        /// The directory that was checked.
        path: PathBuf,
    },
    /// A running or starting cluster holds the directory's lock.
    #[error(
        "the cluster in `{}` is already running ({pids}); stop it with `ozone dev stop --data {}`",
        path.display(), path.display()
    )]
    AlreadyRunning {
        /// The cluster's directory.
        path: PathBuf,
        /// The process ID of each role, as in `cluster.env`.
        pids: String,
    },
    /// The file system has too little free space for a new cluster.
    #[error(
        "not enough disk space: the file system of `{}` has {} free, and a cluster needs {needed}; \
         nothing was changed",
        path.display(), format_mib(*available)
    )]
    NoSpace {
        /// The directory for the new cluster.
        path: PathBuf,
        /// The free space, in bytes.
        available: u64,
        /// The required free space.
        needed: ByteSize,
    },
    /// Another process listens on a required port or has reserved it.
    #[error(
        "port {port} ({listener}) is in use; stop the process that uses it, or choose another with {flag} \
         (0 = any free port)"
    )]
    PortInUse {
        /// The port number.
        port: u16,
        /// The listener that needs the port, such as `the S3 gateway`.
        listener: String,
        /// The flag that selects another port.
        flag: &'static str,
    },
    /// A port cannot be bound, for a reason other than [`Error::PortInUse`].
    #[error("failed to listen on {address} ({listener}): {source}")]
    Bind {
        /// The address to listen on.
        address: String,
        /// The listener that needs the port.
        listener: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A setting is invalid or conflicts with the existing cluster.
    #[error("{0}")]
    Settings(String),
    /// The settings cannot be read or parsed.
    #[error(transparent)]
    Config(#[from] ozone_common::config::ConfigError),
    /// The cluster's secret file cannot be read or written.
    #[error(transparent)]
    Secret(#[from] ozone_common::peer::SecretFileError),
    /// An operation on a file in the cluster's directory failed.
    #[error("failed to {operation} `{}`: {source}", path.display())]
    Io {
        /// The operation, as a verb such as `read`.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A role failed to start, or stopped unexpectedly.
    #[error("{role}: {message}")]
    Role {
        /// The name of the role, such as `om` or `dn2`.
        role: String,
        /// The role's error message.
        message: String,
    },
    /// A signal arrived before the cluster was ready.
    #[error("interrupted while the cluster was starting")]
    Interrupted,
    /// The cluster did not become ready in time.
    #[error("startup timed out after {seconds} s: {state}; see the logs in `{}`", log.display())]
    Timeout {
        /// The role that was not ready, and its last known state.
        state: String,
        /// The timeout, in seconds.
        seconds: u64,
        /// The log directory.
        log: PathBuf,
    },
}

impl From<ozone_server::Error> for Error {
    fn from(error: ozone_server::Error) -> Self {
        match error {
            ozone_server::Error::Settings(message) | ozone_server::Error::Host(message) => Self::Settings(message),
            ozone_server::Error::Config(error) => Self::Config(error),
            ozone_server::Error::Role { role, message } => Self::Role { role, message },
        }
    }
}

impl Error {
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { operation, path, source }
    }

    pub(crate) fn role(role: impl Into<String>, message: impl std::fmt::Display) -> Self {
        Self::Role { role: role.into(), message: message.to_string() }
    }
}

fn format_mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
