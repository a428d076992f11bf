//! Writes audit lines to the audit file. `ozone_common::telemetry` defines the record and its format.
//!
//! With a file, callers put lines into a bounded buffer that a thread writes within [`WRITE_DELAY`]; where the buffer is
//! full the caller writes itself, so that the trail slows changes down rather than losing a line. Lines of the last moment
//! before a kill -9 may be lost.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::{RateLimit, RotatingFile};

/// How long a line may wait in memory.
const WRITE_DELAY: Duration = Duration::from_millis(100);
// LIMIT: bytes that wait in memory.
const BUFFER_MAX: usize = 1 << 20;

struct Trail {
    buffer: Mutex<Vec<u8>>,
    filled: Condvar,
    file: Mutex<RotatingFile>,
}

static TRAIL: OnceLock<Trail> = OnceLock::new();

/// Queues the line that `format` returns, which must end with a newline. Without an audit file, `format` is not called.
pub fn append(format: impl FnOnce() -> String) {
    let Some(trail) = TRAIL.get() else { return };
    let line = format();
    let mut buffer = trail.buffer.lock();
    if buffer.is_empty() {
        trail.filled.notify_one();
    }
    buffer.extend_from_slice(line.as_bytes());
    let full = buffer.len() >= BUFFER_MAX;
    drop(buffer);
    if full {
        trail.write_out();
    }
}

/// Writes what still waits in memory; for the end of a process.
pub fn flush_audit() {
    if let Some(trail) = TRAIL.get() {
        trail.write_out();
    }
}

/// Makes `file` the audit file of this process and starts the writer thread. Later calls have no effect.
pub fn start(file: RotatingFile) {
    let trail = Trail { buffer: Mutex::default(), filled: Condvar::new(), file: Mutex::new(file) };
    if TRAIL.set(trail).is_err() {
        return; // `init` runs once
    }
    let started = std::thread::Builder::new().name("audit".into()).stack_size(128 << 10).spawn(|| {
        let trail = TRAIL.get().expect("it was set before this thread was started");
        loop {
            let mut buffer = trail.buffer.lock();
            while buffer.is_empty() {
                trail.filled.wait(&mut buffer);
            }
            drop(buffer);
            std::thread::sleep(WRITE_DELAY);
            trail.write_out();
        }
    });
    if let Err(error) = started {
        tracing::error!(%error, "no thread for the audit trail; lines wait until the buffer is full");
    }
}

impl Trail {
    fn write_out(&self) {
        // ORDER: the file's lock is taken first, so that buffers reach the file in the order in which they were filled.
        let mut file = self.file.lock();
        let lines = std::mem::take(&mut *self.buffer.lock());
        if lines.is_empty() {
            return;
        }
        if let Err(error) = file.append(&lines) {
            static LIMIT: RateLimit = RateLimit::every_ms(10_000);
            if let Some(held_back) = LIMIT.pass() {
                tracing::error!(%error, held_back, lines = %String::from_utf8_lossy(&lines), "cannot write the audit trail");
            }
        }
    }
}
