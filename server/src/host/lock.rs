//! The lock that keeps `ozone server` and offline commands apart. It is an `flock` on the host's data directory.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use ozone_common::env::Env;
use rustix::fs::{FlockOperation, flock};

use crate::{Error, Settings};

/// A lock on a host's data directory, which is released when it is dropped.
#[must_use = "the lock is released when it is dropped"]
pub struct HostLock {
    _directory: Option<File>,
}

fn lock(directory: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(directory)?;
    flock(&file, operation)?;
    Ok(file)
}

fn lock_error(directory: &Path, error: &io::Error, conflict: &str) -> Error {
    Error::Host(match error.kind() {
        ErrorKind::WouldBlock => format!("`{}` is in use: {conflict}", directory.display()),
        _ => format!("failed to lock the data directory `{}`: {error}", directory.display()),
    })
}

impl HostLock {
    /// Locks the host for a command that changes the files of stopped roles. `ozone server` cannot start while the lock
    /// is held. A role that was started by its own command is not detected; it locks its own directory.
    ///
    /// # Errors
    /// Returns [`Error::Host`] if `ozone server` is running.
    pub fn offline(settings: &Settings) -> Result<Self, Error> {
        let directory = settings.data_directory();
        match lock(directory, FlockOperation::NonBlockingLockShared) {
            Ok(file) => Ok(Self { _directory: Some(file) }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self { _directory: None }),
            Err(error) => {
                Err(lock_error(directory, &error, "`ozone server` is running; stop it first (`systemctl stop ozone`)"))
            }
        }
    }

    /// Locks the host for `ozone server` or `ozone init`, and creates the data directory if it is missing.
    ///
    /// # Errors
    /// Returns [`Error::Host`] if another command holds the lock.
    pub fn exclusive(settings: &Settings, env: &Env) -> Result<Self, Error> {
        let directory = settings.data_directory();
        let locked = env.disk.create_dir_all(directory);
        match locked.and_then(|()| lock(directory, FlockOperation::NonBlockingLockExclusive)) {
            Ok(file) => Ok(Self { _directory: Some(file) }),
            Err(error) => Err(lock_error(directory, &error, "`ozone server` or an offline command is running")),
        }
    }
}
