//! Tracks the HDFS block transfers, so that a draining gateway keeps its HDFS ports open until the streams have ended.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// How long after its last block a client may still request the next block or close the file.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of running transfers, and the time at which the last one ended.
#[derive(Default)]
pub(crate) struct Transfers(Mutex<(usize, Option<Instant>)>);

/// Counts a transfer as running until it is dropped.
pub(crate) struct Transfer<'a>(&'a Transfers);

impl Transfers {
    pub fn begin(&self) -> Transfer<'_> {
        self.0.lock().0 += 1;
        Transfer(self)
    }

    /// Waits until no transfer has been running for [`PAUSE_MAX`].
    pub async fn wait_until_idle(&self) {
        loop {
            let (running, last_end) = *self.0.lock();
            if running == 0 && last_end.is_none_or(|end| end.elapsed() >= PAUSE_MAX) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        *state = (state.0 - 1, Some(Instant::now()));
    }
}
