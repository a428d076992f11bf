//! Polls a condition until it holds or a timeout expires.

use std::fmt::Display;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(10);

/// Calls `attempt` until it returns `Some`, and returns the value.
///
/// # Panics
/// If the timeout expires. The message includes `condition`, which describes the awaited state.
pub fn within<T>(limit: Duration, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    within_or_why(limit, what, || attempt().ok_or(""))
}

/// Like [`wait_until`], but each failed attempt returns an error that explains the failure.
///
/// # Panics
/// If the timeout expires. The message includes `condition` and the last error.
pub fn within_or_why<T, W: Display>(limit: Duration, what: &str, mut attempt: impl FnMut() -> Result<T, W>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(why) => {
                assert!(Instant::now() < deadline, "timeout after {limit:?} while waiting until: {what}\n{why}")
            }
        }
        std::thread::sleep(POLL);
    }
}

/// Calls [`wait_until`] with a timeout of one minute, for conditions that normally hold much sooner.
pub fn eventually<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    within(Duration::from_secs(60), what, attempt)
}
