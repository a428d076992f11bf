//! Retires the root whose key a revoked manager has.
//!
//! The managers' admin certificates share one ID, and a manager can issue itself any other certificate. Revoking IDs is
//! therefore not enough: only the retirement of the root voids all of them.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use ozone_client::proto::scm::v1::RetireRoots;
use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;

use crate::admin::datanode::Waiter;
use crate::admin::{cert, rotation};
use crate::connect::Connection;

/// How long to wait for the running nodes to change to the new root.
const ROTATION_TIMEOUT: TimeSpan = TimeSpan::secs(120);
/// The time within which `ozone server` on each other manager renews that host's admin certificate.
const ADMIN_RENEWAL: Duration = Duration::from_secs(6);

/// Waits for the new root, renews the admin's certificate in `directory`, and retires the earlier roots. Returns why
/// they stay trusted, if they do.
pub(super) async fn retire(connection: &Connection, directory: &Path) -> Result<Option<String>> {
    let mut waiter = Waiter::new(Some(ROTATION_TIMEOUT));
    loop {
        let report = rotation::status(connection).await?;
        match rotation::progress(&report) {
            // A node accepts a retired root until it has acknowledged the change.
            _ if report.roots.len() <= 1 && report.unacknowledged.is_empty() => return Ok(None),
            Some(progress) if waiter.pause(&format!("replacing the root certificate: {progress}")).await => {}
            Some(progress) => return Ok(Some(format!("the SCM is {progress}"))),
            None => {
                tokio::time::sleep(ADMIN_RENEWAL).await;
                cert::renew(connection, directory).await?;
                match connection.client.scm()?.retire_roots(&connection.context(), RetireRoots { force: false }).await {
                    Err(error) if error.code == ErrorCode::EntityInUse => return Ok(Some(error.message)),
                    outcome => outcome?,
                };
            }
        }
    }
}
