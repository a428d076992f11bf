//! A clock that makes tests independent of the machine's speed. It needs a single-threaded runtime.

use std::time::{Duration, Instant};

/// The real time after which a test counts as hung.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `test` while Tokio's clock moves only through [`tokio::time::advance`]. Panics if `test` hangs, for example
/// because it waits for a timer.
pub async fn with_frozen_clock(test: impl Future<Output = ()>) {
    // A paused clock does not advance by itself while a blocking task runs.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    let watchdog = tokio::task::spawn_blocking(move || finished.recv_timeout(HANG_TIMEOUT));
    tokio::time::pause();
    tokio::select! {
        biased;
        _ = watchdog => panic!("the test hung while the clock was frozen"),
        () = test => tokio::time::resume(),
    }
}

/// Runs `operation`. In the soak, where these tests run alone, it must finish within `seconds` of real time.
pub async fn promptly<T>(seconds: u64, operation: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let output = operation.await;
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        assert!(started.elapsed() < Duration::from_secs(seconds), "the operation took {:?}", started.elapsed());
    }
    output
}
