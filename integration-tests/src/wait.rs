//! Polls a condition until it holds or a timeout expires.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The pause between attempts doubles up to the maximum. Many attempts start a process, so frequent ones would take the
/// CPU from the cluster that they wait for.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Calls `attempt` until it returns `Some`, and returns the value.
///
/// # Panics
/// If the timeout expires. The message includes `condition`, which describes the awaited state.
pub fn wait_until<T>(timeout: Duration, condition: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    wait_until_ok(timeout, condition, || attempt().ok_or(""))
}

/// Like [`wait_until`], but each failed attempt returns an error that explains the failure.
///
/// # Panics
/// If the timeout expires. The message includes `condition` and the last error.
pub fn wait_until_ok<T, E: Display>(
    timeout: Duration,
    condition: &str,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + timeout;
    let mut pause = PAUSE_MIN;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => {
                assert!(
                    Instant::now() < deadline,
                    "timeout after {timeout:?} while waiting until: {condition}\n{error}"
                )
            }
        }
        std::thread::sleep(pause);
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Calls [`wait_until`] with a timeout of one minute, for conditions that normally hold much sooner.
pub fn eventually<T>(condition: &str, attempt: impl FnMut() -> Option<T>) -> T {
    wait_until(Duration::from_secs(60), condition, attempt)
}
