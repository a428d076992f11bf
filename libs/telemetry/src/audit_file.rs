//! Writes audit lines to the audit file. `ozone_common::telemetry` defines the record and its format.
//!
//! Callers append lines to a bounded buffer, which a background thread writes within [`WRITE_DELAY`]. If the buffer is
//! full, the caller writes it synchronously, so that a slow disk delays operations instead of losing lines. The most
//! recent lines may be lost on `kill -9`. Lines that cannot be written to the file go to the log.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::default_audit::DefaultAuditFile;
use crate::{RateLimit, RotatingFile, TelemetryError, log};

/// Maximum time that a line stays buffered in memory.
const WRITE_DELAY: Duration = Duration::from_millis(100);
// LIMIT: maximum number of buffered bytes.
const BUFFER_MAX: usize = 1 << 20;

struct AuditWriter {
    buffer: Mutex<Vec<u8>>,
    not_empty: Condvar,
    file: Mutex<Destination>,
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
    if buffer.is_empty() {
        writer.not_empty.notify_one();
    }
    buffer.extend_from_slice(lines.as_bytes());
    let full = buffer.len() >= BUFFER_MAX;
    drop(buffer);
    if full {
        writer.flush();
    }
}

/// Writes all buffered audit lines. Call this before the process exits.
pub fn flush_audit() {
    if let Some(writer) = WRITER.get() {
        writer.flush();
    }
}

/// Reopens the audit file, if this process has one.
pub(crate) fn reopen() -> Result<(), TelemetryError> {
    WRITER.get().map_or(Ok(()), |writer| writer.file.lock().reopen())
}

/// Makes `file` the audit file of this process and starts the writer thread. Later calls have no effect.
pub fn start(file: RotatingFile) {
    start_writer(Destination::Configured(file));
}

pub(crate) fn start_writer(file: Destination) {
    let writer = AuditWriter { buffer: Mutex::default(), not_empty: Condvar::new(), file: Mutex::new(file) };
    if WRITER.set(writer).is_err() {
        return; // The writer has already been started.
    }
    let started = std::thread::Builder::new().name("audit".into()).stack_size(128 << 10).spawn(|| {
        let writer = WRITER.get().expect("the writer is set before this thread starts");
        loop {
            let mut buffer = writer.buffer.lock();
            while buffer.is_empty() {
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
        let lines = std::mem::take(&mut *self.buffer.lock());
        if lines.is_empty() {
            return;
        }
        if let Err(error) = file.append(&lines) {
            static LIMIT: RateLimit = RateLimit::every_ms(10_000);
            let is_logged = log::write_lines(&lines).is_ok();
            if let Some(suppressed) = LIMIT.pass() {
                tracing::error!(%error, is_logged, suppressed, "failed to write to the audit file; using the log");
            }
        }
    }
}
