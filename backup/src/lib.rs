//! Creates, lists, verifies and unpacks backups of the cluster's metadata (docs/operations/backup.md).
//!
//! A [`Target`] is a directory or an S3 prefix with one subdirectory per backup. A backup has three [`Section`]s: the
//! OM's store, the SCM's store and the keys. Each is a series of encrypted parts, of which only one is in memory at a
//! time. The [`Manifest`] is written last, after all parts were read back, so a backup with a manifest is complete.
//! docs/internals/formats/backup.md describes the format.

mod backup;
#[cfg(test)]
mod backup_test;
mod catalog;
mod config;
mod create;
mod credentials;
mod id;
mod key;
mod manifest;
mod parts;
mod retention;
mod s3;
mod target;

pub use backup::{Backup, Keys};
pub use catalog::{Entry, State};
pub use config::Config;
pub use create::{Cluster, Request};
pub use id::BackupId;
pub use key::Key;
pub use manifest::{Manifest, Section};
use ozone_common::{Error, ErrorCode, Result};
pub use retention::{expired, expired_by_pin, last_success_ms};
pub use target::Target;

/// Returns the error for a backup that was damaged or modified.
fn corrupt(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::Corrupt, message)
}

/// Runs encryption or disk I/O on the blocking pool.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(Error::internal(panic.to_string())))
}
