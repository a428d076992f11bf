//! Waits for the rotation of keys or of the root certificate to complete.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use ozone_client::proto::scm::v1::{SecurityReport, SecurityStatus};
use ozone_common::config::TimeSpan;
use tokio::time::Instant;

use crate::connect::{self, Connection};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of a command that starts a rotation.
#[derive(Args, Clone, Copy, Debug)]
pub struct Wait {
    /// Wait until all running nodes use the new keys and roots
    #[arg(short, long)]
    pub wait: bool,
    /// Maximum time to wait, such as 90s or 5min
    #[arg(long, value_name = "TIME", default_value = "5min")]
    pub wait_timeout: TimeSpan,
}

impl Wait {
    /// Returns `report`, or with `--wait` the first later report in which no rotation is in progress.
    ///
    /// # Errors
    /// Fails on timeout, with the names of the nodes that hold up the rotation.
    pub async fn finish(self, connection: &Connection, mut report: SecurityReport) -> Result<SecurityReport> {
        let deadline = connect::deadline(self.wait_timeout);
        while self.wait
            && let Some(progress) = progress(&report)
        {
            if Instant::now() >= deadline {
                bail!("timed out after {}; the rotation continues: {progress}", self.wait_timeout);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            report = status(connection).await?;
        }
        Ok(report)
    }
}

/// Fetches the state of the roots and keys.
pub async fn status(connection: &Connection) -> Result<SecurityReport> {
    Ok(connection.client.scm()?.security_status(&connection.context(), SecurityStatus {}).await?)
}

/// Describes what a rotation is waiting for, or returns `None` if no rotation is in progress.
pub fn progress(report: &SecurityReport) -> Option<String> {
    let mut states = report.roots.iter().map(|root| &root.state).chain(report.keys.iter().map(|key| &key.state));
    if !report.unacknowledged.is_empty() {
        Some(format!("waiting for {} to acknowledge the change", names(&report.unacknowledged)))
    } else if states.any(|state| state == "PENDING") {
        Some("waiting for the SCM to activate the new key or root".to_owned())
    } else if !report.renewing.is_empty() {
        Some(format!("waiting for {} to renew", names(&report.renewing)))
    } else {
        None
    }
}

/// Appends the progress of a rotation to `text`, if one is in progress.
pub fn with_progress(text: String, report: &SecurityReport) -> String {
    match progress(report) {
        Some(progress) => format!("{text}Rotation in progress: {progress}.\n"),
        None => text,
    }
}

fn names(ids: &[String]) -> String {
    match ids.split_at_checked(5) {
        Some((shown, rest)) if !rest.is_empty() => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => ids.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::scm::v1::KeyInfo;

    use super::*;

    #[test]
    fn rotation_is_complete_only_if_nothing_is_awaited() {
        let ids = |count: usize| (1..=count).map(|n| format!("dn{n}")).collect::<Vec<_>>();
        for (state, unacknowledged, renewing, expected) in [
            ("ACTIVE", 0, 0, None),
            ("ACTIVE", 7, 0, Some("waiting for dn1, dn2, dn3, dn4, dn5 and 2 more to acknowledge the change")),
            ("PENDING", 0, 0, Some("waiting for the SCM to activate the new key or root")),
            ("ACTIVE", 0, 2, Some("waiting for dn1, dn2 to renew")),
        ] {
            let report = SecurityReport {
                keys: vec![KeyInfo { state: state.into(), ..KeyInfo::default() }],
                unacknowledged: ids(unacknowledged),
                renewing: ids(renewing),
                ..SecurityReport::default()
            };
            assert_eq!(progress(&report).as_deref(), expected);
        }
    }
}
