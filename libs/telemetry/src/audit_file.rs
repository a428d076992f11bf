//! Writes audit lines to the audit file. `ozone_common::telemetry` defines the record and its format.
//!
//! Callers append lines to a bounded buffer, which a background thread writes within [`WRITE_DELAY`]. If the buffer is
//! full, the caller writes it synchronously, so that a slow disk delays operations instead of losing lines. The most
//! recent lines may be lost on `kill -9`. Lines that cannot be written to the file go to the log. The file's
//! [`Coverage`] records both losses.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::coverage::{Coverage, Gap, Identity, head_of, now_ms};
use crate::default_audit::DefaultAuditFile;
use crate::{RateLimit, RotatingFile, TelemetryError, log};

/// Maximum time that a line stays buffered in memory.
const WRITE_DELAY: Duration = Duration::from_millis(100);
// LIMIT: maximum number of buffered bytes.
const BUFFER_MAX: usize = 1 << 20;

/// How much older a record's time can be than the moment at which it is buffered.
const RECORD_AGE_MS: u64 = 1000;

struct AuditWriter {
    buffer: Mutex<Buffer>,
    not_empty: Condvar,
    file: Mutex<TrackedFile>,
    /// A copy of the file's identity, whose readers need not wait for the disk.
    identity: Mutex<Option<Identity>>,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<u8>,
    /// When the first line was added.
    since_ms: u64,
}

/// The audit file with its coverage.
struct TrackedFile {
    destination: Destination,
    started_ms: u64,
    coverage: Coverage,
    /// Whether `coverage` includes the stored one.
    is_loaded: bool,
    /// Whether the stored coverage equals `coverage`, and marks the log as open.
    is_saved: bool,
    /// Whether the last write has failed.
    is_failing: bool,
}

impl TrackedFile {
    /// Returns the file's path, and loads its coverage first if necessary. `None` unless it is a regular file.
    fn load(&mut self) -> Option<PathBuf> {
        let path = self.destination.path().filter(|path| path.is_file() && !path.starts_with("/dev"))?.to_owned();
        if !std::mem::replace(&mut self.is_loaded, true) {
            let own = std::mem::replace(&mut self.coverage, Coverage::load(&path, Some(self.started_ms)));
            self.coverage.identity = self.coverage.identity.or(own.identity);
            own.gaps.into_iter().for_each(|gap| self.coverage.add(gap));
        }
        Some(path)
    }

    /// Stores the coverage. If that fails, the next write tries again.
    fn save(&mut self, is_open: bool) {
        let Some(path) = self.load() else { return };
        self.is_saved = self.coverage.save(&path, is_open).is_ok() && is_open;
    }

    fn append(&mut self, buffer: &Buffer) -> io::Result<()> {
        if !self.is_loaded {
            // ORDER: load before the write, which changes the time from which an earlier process lost records.
            self.load();
        }
        self.coverage.identity.get_or_insert_with(|| Identity::new(self.started_ms));
        let result = self.destination.append(&buffer.lines);
        match (&result, self.coverage.gaps.last_mut().filter(|_| self.is_failing)) {
            (Ok(()), _) if self.coverage.head.is_some() => {}
            (Ok(()), _) => (self.coverage.head, self.is_saved) = (head_of(&buffer.lines), false),
            (Err(_), Some(gap)) => gap.to_ms = now_ms(),
            (Err(error), None) => {
                let reason = format!("the file could not be written ({error}), so records went to the process log");
                let from_ms = buffer.since_ms.saturating_sub(RECORD_AGE_MS);
                self.coverage.add(Gap { from_ms, to_ms: now_ms(), reason });
            }
        }
        self.is_failing = result.is_err();
        if self.is_failing || !self.is_saved {
            self.save(true);
        }
        result
    }
}

/// The audit file of a process.
pub(crate) enum Destination {
    /// The file that the settings name.
    Configured(RotatingFile),
    /// The file that the role chose.
    Default(DefaultAuditFile),
}

impl Destination {
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            Self::Configured(file) => file.append(lines),
            Self::Default(file) => file.append(lines),
        }
    }

    fn path(&mut self) -> Option<&Path> {
        match self {
            Self::Configured(file) => Some(file.path()),
            Self::Default(file) => file.path(),
        }
    }

    fn reopen(&mut self) -> Result<(), TelemetryError> {
        match self {
            Self::Configured(file) => file.reopen(),
            Self::Default(file) => file.reopen(),
        }
    }
}

static WRITER: OnceLock<AuditWriter> = OnceLock::new();

/// Returns whether this process has an audit file.
pub fn exists() -> bool {
    WRITER.get().is_some()
}

/// Queues whole lines, if this process has an audit file.
pub fn append(lines: &str) {
    let Some(writer) = WRITER.get() else { return };
    let mut buffer = writer.buffer.lock();
    if buffer.lines.is_empty() {
        buffer.since_ms = now_ms();
        writer.not_empty.notify_one();
    }
    buffer.lines.extend_from_slice(lines.as_bytes());
    let full = buffer.lines.len() >= BUFFER_MAX;
    drop(buffer);
    if full {
        writer.flush();
    }
}

/// Writes all buffered audit lines, and records that the file lacks none. Call this before the process exits.
pub fn flush_audit() {
    if let Some(writer) = WRITER.get() {
        writer.flush();
        let mut file = writer.file.lock();
        if file.is_loaded {
            file.save(false);
        }
    }
}

/// Writes all buffered lines, and returns the path and the coverage of this process's audit file, if it has one. The
/// path is `None` if the file has not been created or is not a regular file. Blocks on disk I/O.
pub fn current() -> Option<(Option<PathBuf>, Coverage)> {
    let writer = WRITER.get()?;
    writer.flush();
    let mut file = writer.file.lock();
    let path = file.load();
    *writer.identity.lock() = file.coverage.identity;
    Some((path, file.coverage.clone()))
}

/// Returns the identity of this process's audit file. That of an existing file is known only after the first record or
/// a call of [`current`].
pub fn identity() -> Option<Identity> {
    *WRITER.get()?.identity.lock()
}

/// Reopens the audit file, if this process has one.
pub(crate) fn reopen() -> Result<(), TelemetryError> {
    WRITER.get().map_or(Ok(()), |writer| writer.file.lock().destination.reopen())
}

/// Makes `file` the audit file of this process and starts the writer thread. Later calls have no effect.
pub fn start(file: RotatingFile) {
    start_writer(Destination::Configured(file));
}

pub(crate) fn start_writer(destination: Destination) {
    let (started_ms, coverage) = (now_ms(), Coverage::default());
    let file = TrackedFile { destination, started_ms, coverage, is_loaded: false, is_saved: false, is_failing: false };
    let (buffer, identity) = Default::default();
    let writer = AuditWriter { buffer, not_empty: Condvar::new(), file: Mutex::new(file), identity };
    if WRITER.set(writer).is_err() {
        return; // The writer has already been started.
    }
    let started = std::thread::Builder::new().name("audit".into()).stack_size(128 << 10).spawn(|| {
        let writer = WRITER.get().expect("the writer is set before this thread starts");
        loop {
            let mut buffer = writer.buffer.lock();
            while buffer.lines.is_empty() {
                writer.not_empty.wait(&mut buffer);
            }
            drop(buffer);
            std::thread::sleep(WRITE_DELAY);
            writer.flush();
        }
    });
    if let Err(error) = started {
        tracing::error!(%error, "failed to start the audit thread; lines will be written only when the buffer is full");
    }
}

impl AuditWriter {
    fn flush(&self) {
        // ORDER: lock the file before taking the buffer, so that buffers are written in the order in which they were
        // filled.
        let mut file = self.file.lock();
        let buffer = std::mem::take(&mut *self.buffer.lock());
        if buffer.lines.is_empty() {
            return;
        }
        let written = file.append(&buffer);
        *self.identity.lock() = file.coverage.identity;
        if let Err(error) = written {
            static LIMIT: RateLimit = RateLimit::every_ms(10_000);
            let is_logged = log::write_lines(&buffer.lines);
            if let Some(suppressed) = LIMIT.pass() {
                tracing::error!(%error, is_logged, suppressed, "failed to write to the audit file; using the log");
            }
        }
    }
}
