//! Waits for a condition of the cluster, and prints the progress on stderr.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use ozone_common::config::TimeSpan;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use tokio::time::Instant;

/// The pause between two checks grows from the first to the second value.
const PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];
/// Minimum time between two progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The `--wait` option.
#[derive(Args, Debug)]
pub struct WaitArgs {
    /// Wait for success, without a limit or, as in --wait=10min, for at most the given time
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true)]
    wait: Option<Option<TimeSpan>>,
}

impl WaitArgs {
    /// Returns a waiter if the option was given.
    pub fn start(&self) -> Option<Waiter> {
        self.wait.map(Waiter::new)
    }
}

/// Paces the checks of one wait.
pub struct Waiter {
    deadline: Option<Instant>,
    pause: Duration,
    /// The last progress message, and when it was printed.
    printed: Option<(String, Instant)>,
}

impl Waiter {
    /// Returns a waiter for at most `limit`.
    pub fn new(limit: Option<TimeSpan>) -> Self {
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit.duration()));
        Self { deadline, pause: PAUSES[0], printed: None }
    }

    /// Prints `progress` if it has changed, and sleeps until the next check. Returns false once the time is up.
    pub async fn pause(&mut self, progress: &str) -> bool {
        let now = Instant::now();
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            return false;
        }
        if self.printed.as_ref().is_none_or(|(text, at)| text != progress && now >= *at + PROGRESS_INTERVAL) {
            print_stderr(progress.trim_end());
            self.printed = Some((progress.to_owned(), now));
        }
        let next = now + self.pause;
        tokio::time::sleep_until(self.deadline.map_or(next, |deadline| deadline.min(next))).await;
        self.pause = (self.pause * 3 / 2).min(PAUSES[1]);
        true
    }

    /// Returns the response to a check, or `None` after a pause if the cluster was unreachable and time is left.
    pub(super) async fn tolerate<T>(&mut self, outcome: Result<T, Error>) -> Result<Option<T>> {
        use ErrorCode::{DeadlineExceeded, NotLeader, ShuttingDown, Unavailable};
        match outcome {
            Ok(response) => Ok(Some(response)),
            Err(error) => {
                let is_temporary = matches!(error.code, Unavailable | DeadlineExceeded | NotLeader | ShuttingDown);
                if is_temporary && self.pause(&format!("waiting: {error}")).await {
                    Ok(None)
                } else {
                    Err(error.into())
                }
            }
        }
    }
}
