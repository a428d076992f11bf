//! Finds the audit logs that a role can read, and their gaps.
//!
//! Besides its own log, a role offers those of its host's other roles. The records of a role that no longer exists,
//! such as the OM of a replaced disk, would otherwise be left out of a search without notice.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ozone_client::proto::scm::v1::{AuditGap, AuditLog};
use ozone_common::telemetry::audit_file;
use ozone_common::telemetry::coverage::{Coverage, Gap, unix_ms};

use super::record::time_of;
use super::scan::{self, LogFile};
use crate::{Role, Settings};

const ROLE_NAMES: [&str; 6] = ["om", "scm", "datanode", "s3g", "httpfs", "console"];

/// Where the logs of a role's host are.
pub(crate) struct Places {
    role: Role,
    /// The directory of the host's default files, if no other cluster can use it.
    default_directory: Option<PathBuf>,
    /// Whether `ozone server` has appended the role's name to that of a configured file.
    is_supervised: bool,
    is_configured: bool,
    /// The directory of a development cluster's logs.
    dev_directory: PathBuf,
}

impl Places {
    pub fn new(role: Role, settings: &Settings) -> Self {
        let default_file = settings.cluster.data.as_ref().and_then(|_| settings.default_audit_file(role).ok());
        Self {
            role,
            default_directory: default_file.and_then(|file| file.parent().map(Path::to_owned)),
            is_supervised: settings.is_supervised,
            is_configured: settings.telemetry.audit_file.is_some(),
            dev_directory: settings.data_directory().join("log"),
        }
    }

    /// Returns the logs, and the reason why the role's own records cannot be searched, or an empty string.
    pub(super) fn find(&self) -> io::Result<(Vec<Log>, String)> {
        let (own, problem) = match audit_file::current() {
            Some((Some(path), coverage)) => (Some((path, coverage)), String::new()),
            Some((None, Coverage { head: Some(_), .. })) => {
                (None, "its audit file has been moved or deleted; SIGHUP makes it open a new one".to_owned())
            }
            Some((None, coverage)) => {
                let missing = self.is_configured.then(|| "`telemetry.audit_file` is not a regular file".to_owned());
                (None, missing.or(coverage.gaps.into_iter().next_back().map(|gap| gap.reason)).unwrap_or_default())
            }
            None => (None, "it has no audit file, so its records are only in its process log, if anywhere".to_owned()),
        };
        let mut paths = BTreeSet::new();
        if let Some(directory) = &self.default_directory {
            paths.extend(logs_in(directory, |name| name.ends_with(".log"))?);
        }
        let mut logs = Vec::new();
        if let Some((path, coverage)) = own {
            paths.extend(logs_in(path.parent().unwrap_or(Path::new(".")), |name| self.is_sibling(&path, name))?);
            paths.remove(&path);
            logs.push(Log::new(path, Some(coverage))?);
        }
        for path in paths {
            logs.push(Log::new(path, None)?);
        }
        Ok((logs, problem))
    }

    /// Returns whether the file `name` beside the role's `own` one is the log of another role of this cluster.
    fn is_sibling(&self, own: &Path, name: &str) -> bool {
        if own.parent() == Some(&self.dev_directory) {
            return name.ends_with("audit.log");
        }
        let own = own.file_name().unwrap_or_default().to_string_lossy();
        let parts = own.rsplit_once(&self.role.name()).filter(|_| self.is_supervised && self.is_configured);
        let role = parts.and_then(|(before, after)| name.strip_prefix(before)?.strip_suffix(after));
        role.is_some_and(|role| ROLE_NAMES.contains(&role.trim_end_matches(|c: char| c.is_ascii_digit())))
    }
}

/// Returns the logs in a directory, including those of which only rotated files or the coverage are left.
fn logs_in(directory: &Path, is_log: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let names = scan::names_in(directory)?;
    let logs = names.iter().map(|name| match name.rsplit_once('.') {
        Some((log, "coverage")) => log.strip_prefix('.').unwrap_or(log),
        Some((log, number)) if number.parse::<u16>().is_ok() => log,
        _ => name,
    });
    let paths = logs.filter(|name| is_log(name)).map(|name| directory.join(name));
    Ok(paths.filter(|path| path.is_file() || !path.exists()).collect())
}

/// An audit file with its rotated files.
pub(super) struct Log {
    pub id: String,
    pub path: PathBuf,
    /// The coverage, if this process writes the log.
    own: Option<Coverage>,
}

impl Log {
    pub fn new(path: PathBuf, own: Option<Coverage>) -> io::Result<Self> {
        // Containers can share a directory under different paths, and have different directories at one path. Machines
        // from one image differ only in their boot ID.
        let directory = std::path::absolute(&path)?.with_file_name(".").metadata()?;
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let name = path.file_name().unwrap_or_default().display();
        Ok(Self { id: format!("{}:{}:{}:{name}", boot.trim(), directory.dev(), directory.ino()), path, own })
    }

    /// Describes the log with its gaps.
    pub fn describe(&self, now_ms: u64) -> io::Result<AuditLog> {
        let Coverage { identity, head, gaps, .. } =
            self.own.clone().unwrap_or_else(|| Coverage::load(&self.path, None));
        let mut gaps: Vec<_> =
            gaps.into_iter().map(|Gap { from_ms, to_ms, reason }| AuditGap { from_ms, to_ms, reason }).collect();
        let files = scan::open_files(&self.path)?;
        // An empty file was created or truncated after the records before it.
        let emptied_ms = self.path.metadata().and_then(|metadata| metadata.modified()).map_or(now_ms, unix_ms);
        let mut deleted = |from_ms, next: Option<&LogFile>| {
            let to_ms = next.map(LogFile::first_ms).transpose()?.flatten().unwrap_or(emptied_ms);
            gaps.push(AuditGap { from_ms, to_ms, reason: scan::DELETED.to_owned() });
            io::Result::Ok(())
        };
        if let Some(head) = head.filter(|head| files.first().is_none_or(|oldest| oldest.head != *head)) {
            deleted(time_of(head.as_bytes()).unwrap_or(0), files.first())?;
        }
        for [older, newer] in files.array_windows().filter(|[older, newer]| older.number > newer.number + 1) {
            deleted(older.written_ms, Some(newer))?;
        }
        let (path, serial) = (self.path.display().to_string(), identity.map_or(0, |identity| identity.serial));
        Ok(AuditLog { id: self.id.clone(), path, is_own: self.own.is_some(), gaps, serial })
    }
}
