//! The record of what an audit log lacks, so that a search can report it. It is stored as JSON in `.NAME.coverage`
//! beside the log `NAME`.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The maximum length of [`Coverage::head`], which includes the time of a line in every format.
pub const HEAD_LENGTH: usize = 1024;
// LIMIT: maximum number of gaps. The oldest ones are merged.
const GAPS_MAX: usize = 32;
/// How long the kernel may keep written lines in memory, where a power loss destroys them.
const WRITEBACK_MS: u64 = 30_000;

/// A period whose records may be missing, in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The start of the period.
    pub from_ms: u64,
    /// The end of the period.
    pub to_ms: u64,
    /// The cause, as a clause.
    pub reason: String,
}

/// Identifies a log to the SCM, which lets a search notice that the log has vanished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// A random number.
    pub serial: u64,
    /// When the log's first process started, in Unix milliseconds.
    pub since_ms: u64,
}

impl Identity {
    /// Creates the identity of a new log.
    pub fn new(since_ms: u64) -> Self {
        Self { serial: RandomState::new().hash_one(since_ms), since_ms }
    }
}

/// What is known about the completeness of one audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// `None` before the first record, because an empty log can vanish without a loss.
    pub identity: Option<Identity>,
    /// The start of the first line that the log ever had. If its oldest file starts otherwise, files have been deleted.
    /// It is empty if the log had been rotated before it had a coverage, and `None` before the first record.
    pub head: Option<String>,
    /// Whether a process may have records that are not in the log.
    is_open: bool,
    /// The known gaps, oldest first.
    pub gaps: Vec<Gap>,
}

impl Coverage {
    /// Reads the coverage of a log whose last writer, if any, has ended by `ended_ms`. Without that time, the writer is
    /// taken to have ended just after its last write.
    pub fn load(log: &Path, ended_ms: Option<u64>) -> Self {
        let written_ms = log.metadata().and_then(|metadata| metadata.modified()).map_or(0, unix_ms);
        let to_ms = ended_ms.unwrap_or(written_ms + 1000);
        let mut coverage = Self::read(log).unwrap_or_else(|error| {
            let reason = format!("`{}` cannot be read: {error}", path_of(log).display());
            Self { gaps: vec![Gap { from_ms: 0, to_ms, reason }], ..Self::default() }
        });
        if std::mem::take(&mut coverage.is_open) {
            let reason = "the role was killed".to_owned();
            coverage.add(Gap { from_ms: written_ms.saturating_sub(WRITEBACK_MS), to_ms, reason });
        }
        if coverage.head.is_none() {
            let is_rotated = log.with_added_extension("1").exists();
            let mut head = Vec::new();
            let read = File::open(log).and_then(|file| file.take(HEAD_LENGTH as u64).read_to_end(&mut head));
            coverage.head = if is_rotated { Some(String::new()) } else { read.ok().and_then(|_| head_of(&head)) };
        }
        coverage
    }

    fn read(log: &Path) -> io::Result<Self> {
        match std::fs::read(path_of(log)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Adds a gap that is not older than the others.
    pub(crate) fn add(&mut self, gap: Gap) {
        self.gaps.push(gap);
        if self.gaps.len() > GAPS_MAX {
            let oldest = self.gaps.remove(0);
            self.gaps[0].from_ms = self.gaps[0].from_ms.min(oldest.from_ms);
        }
    }

    /// Replaces the stored coverage atomically.
    #[expect(clippy::disallowed_methods, reason = "logs are not user data")]
    pub(crate) fn save(&self, log: &Path, is_open: bool) -> io::Result<()> {
        let path = path_of(log);
        let temporary = path.with_added_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(&serde_json::to_vec(&Self { is_open, ..self.clone() })?)?;
        std::fs::rename(temporary, path)
    }
}

/// Returns the [`Coverage::head`] of a file that starts with these bytes, or `None` if there are none.
pub fn head_of(bytes: &[u8]) -> Option<String> {
    let line = bytes.split_inclusive(|byte| *byte == b'\n').next()?;
    Some(String::from_utf8_lossy(&line[..line.len().min(HEAD_LENGTH)]).into_owned())
}

fn path_of(log: &Path) -> PathBuf {
    log.with_file_name(format!(".{}.coverage", log.file_name().unwrap_or_default().to_string_lossy()))
}

/// Converts a time to Unix milliseconds.
pub fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[expect(clippy::disallowed_methods, reason = "records carry the system's time")]
pub(crate) fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}
