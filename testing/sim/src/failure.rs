//! The report of a failed run.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A failed run. Its message includes the command that replays it.
#[derive(Debug, thiserror::Error)]
#[error("seed {seed}: {message}\nreplay: cargo run -p ozone-sim -- {simulation} --seed {seed} --trace")]
pub struct Failure {
    /// The name of the simulation.
    pub simulation: &'static str,
    /// The seed of the run.
    pub seed: u64,
    /// A description of the failure.
    pub message: String,
}

/// Calls `run`, and converts its error or panic into a [`Failure`] for `seed`.
pub(crate) fn catch_failure<T>(
    simulation: &'static str,
    seed: u64,
    run: impl FnOnce() -> anyhow::Result<T>,
) -> Result<T, Failure> {
    let failure = |message: String| Failure { simulation, seed, message };
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(outcome) => outcome.map_err(|error| failure(format!("{error:#}"))),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(failure(text.unwrap_or_else(|| "panicked".to_owned())))
        }
    }
}
