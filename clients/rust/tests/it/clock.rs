//! Clocks that make tests independent of the machine's speed. They need a single-threaded runtime.

use std::time::Duration;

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

/// Makes Tokio's paused clock advance by 1 ms each time the runtime is idle, and no faster than real time.
///
/// Time spent computing or waiting for a CPU does not count, so timeouts do not depend on the machine's speed. Small
/// steps keep the clock from jumping to a deadline while bytes are in a socket. Both peers must run on this runtime.
pub fn step_clock_when_idle() {
    const STEP: Duration = Duration::from_millis(1);
    tokio::spawn(async {
        loop {
            tokio::time::sleep(STEP).await;
            std::thread::sleep(STEP);
        }
    });
}
