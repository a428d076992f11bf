//! The `[backup]` settings.

use std::path::PathBuf;

use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::{Error, Result, check_ranges};
use serde::{Deserialize, Serialize};

use crate::s3;

/// LIMIT: the maximum number of backups that a schedule retains. The OM accepts twice as many pins.
const RETAINED_MAX: u64 = 1000;

/// The settings of backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Directory or `s3://BUCKET/PREFIX` that stores the backups. If it is set, the leading SCM makes backups on a
    /// schedule. With several SCMs, a directory should be on a file system that they share.
    pub target: String,
    /// File with the key that encrypts backups, from `ozone admin backup keygen`. Every SCM needs the same key.
    pub key_file: PathBuf,
    /// Time between scheduled backups. 0 turns the schedule off.
    pub interval: TimeSpan,
    /// How long a scheduled backup is kept. The newest one is never deleted.
    pub retention: TimeSpan,
    /// Whether a backup pins its blocks for `retention`. Keys that it contains then keep their space for that time.
    pub pin: bool,
    /// Whether the status warns if a single host has all metadata and there is no backup. `ozone dev` turns it off.
    pub warn_if_missing: bool,
    /// Maximum number of bytes per second that a backup copies. 0 means no limit.
    pub bandwidth: ByteSize,
    /// URL of the S3 service of an `s3://` target, such as `https://s3.eu-west-1.amazonaws.com`.
    pub s3_endpoint: String,
    /// Region of the S3 service.
    pub s3_region: String,
    /// Private file with the lines `aws_access_key_id = ID` and `aws_secret_access_key = SECRET`, for the S3 service.
    /// Temporary credentials also need `aws_session_token = TOKEN`. The file is read again for each request.
    pub s3_credentials_file: Option<PathBuf>,
    /// PEM file with CA certificates for the S3 service, in addition to the system's.
    pub s3_ca_file: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            target: String::new(),
            key_file: "backup.key".into(),
            interval: TimeSpan::hours(6),
            retention: TimeSpan::hours(7 * 24),
            pin: true,
            warn_if_missing: true,
            bandwidth: ByteSize::mib(48),
            s3_endpoint: String::new(),
            s3_region: "us-east-1".into(),
            s3_credentials_file: None,
            s3_ca_file: None,
        }
    }
}

impl Config {
    /// Returns whether the leading SCM makes backups.
    pub fn is_scheduled(&self) -> bool {
        !self.target.is_empty() && self.interval.as_millis() > 0
    }

    /// Returns whether the target is a directory.
    pub fn has_directory_target(&self) -> bool {
        !self.target.is_empty() && !self.target.starts_with(s3::SCHEME)
    }

    /// Validates the settings without reading any file.
    ///
    /// # Errors
    /// `InvalidArgument` with a message that names the invalid setting.
    pub fn validate(&self) -> Result<()> {
        let interval_ms = self.interval.as_millis();
        let retention_ms = self.retention.as_millis();
        check_ranges!("backup.", self; retention: TimeSpan::millis(1)..,)?;
        if self.is_scheduled() && !(1..=RETAINED_MAX).contains(&(retention_ms / interval_ms)) {
            let text = format!("backup.retention must be between 1 and {RETAINED_MAX} times backup.interval");
            return Err(Error::invalid(text));
        }
        if self.target.starts_with(s3::SCHEME) {
            s3::split(&self.target).map_err(|error| error.context("backup.target"))?;
            s3::required_settings(self)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_settings_that_cannot_work() {
        let schedule = |interval, retention| Config {
            target: "/backups".into(),
            interval: TimeSpan::secs(interval),
            retention: TimeSpan::secs(retention),
            ..Config::default()
        };
        let s3 = |target: &str, endpoint: &str, credentials: Option<&str>| Config {
            target: target.into(),
            s3_endpoint: endpoint.into(),
            s3_credentials_file: credentials.map(PathBuf::from),
            ..Config::default()
        };
        for (config, problem) in [
            (Config::default(), None),
            (schedule(0, 1), None),
            (schedule(1, RETAINED_MAX), None),
            (schedule(1, RETAINED_MAX + 1), Some("backup.retention")),
            (schedule(2, 1), Some("backup.retention")),
            (schedule(0, 0), Some("backup.retention")),
            (s3("s3://b/p/", "https://host", Some("file")), None),
            (s3("s3:///p", "https://host", Some("file")), Some("backup.target")),
            (s3("s3://b", "", Some("file")), Some("backup.s3_endpoint")),
            (s3("s3://b", "host:9000", Some("file")), Some("backup.s3_endpoint")),
            (s3("s3://b", "https://user:secret@host", Some("file")), Some("backup.s3_endpoint")),
            (s3("s3://b", "https://host", None), Some("backup.s3_credentials_file")),
        ] {
            let message = config.validate().err().map(|error| error.message);
            assert_eq!(message.is_some(), problem.is_some(), "{config:?}: {message:?}");
            assert!(message.zip(problem).is_none_or(|(message, name)| message.contains(name)), "{config:?}");
        }
    }
}
