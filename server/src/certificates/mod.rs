//! A role's side of the cluster's certificates and keys (docs/operations/certificates.md).
//!
//! - `directory`: the files in which a role keeps its certificate, and the keys and revocations of the SCM.
//! - `issuer`: issues certificates without a running SCM, for `ozone init`, `ozone dev` and the roles of a manager.
//! - `join`: exchanges a join token for a certificate.
//! - `host`: obtains the certificates of all roles of a host, and of a manager's admin.
//! - `reseed`: replaces a lost seed from the keys of the other roles of a host.
//! - `sibling`: obtains the certificate of the datanode for a new disk.
//! - `source`: obtains the certificate with which a role starts.
//! - `fallback`: replaces a certificate that is not valid now, without calling an SCM.
//! - `restore`: recreates a host's directories from a backup.
//! - `agent`: keeps a role's credentials up to date while it runs.
//! - `https`: does the same for the certificate of its HTTPS port.
//! - `revoked`: stops a role whose certificate is revoked.

mod agent;
#[cfg(test)]
mod certificates_test;
mod directory;
mod fallback;
mod host;
mod https;
mod identity;
mod issuer;
mod join;
mod reseed;
mod restore;
mod revoked;
mod sibling;
mod source;
mod trust;

use std::time::Duration;

pub(crate) use agent::Agent;
pub(crate) use directory::TRUST;
pub use host::{ADMIN_DIRECTORY, HostCertificates};
pub use issuer::{Holder, Issuer};
pub use join::{Invitation, TokenSource, load_join_secret};
use ozone_common::{Error, Result};
pub(crate) use reseed::Reseed;
pub(crate) use restore::RestoredCertificates;
pub(crate) use revoked::run_until_revoked;
pub(crate) use source::check_site_files;

/// LIMIT: how long a starting role waits for the SCM if it has no certificate or no keys yet.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one request to the SCM.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs disk I/O on the blocking pool.
async fn blocking<T: Send + 'static>(task: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(task).await.unwrap_or_else(|panic| Err(Error::internal(panic.to_string())))
}
