//! A clock for tests of timeouts over real sockets.

use std::time::Duration;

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
