//! How a run that failed is told.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A run that failed, and how to see it again.
#[derive(Debug, thiserror::Error)]
#[error("seed {seed}: {what}\nreplay: cargo run -p ozone-sim -- {world} --seed {seed} --trace")]
pub struct Failure {
    /// Which simulation.
    pub world: &'static str,
    /// The seed.
    pub seed: u64,
    /// What went wrong.
    pub what: String,
}

/// Runs `run`; its errors and panics are failures of `seed`.
pub(crate) fn caught<T>(world: &'static str, seed: u64, run: impl FnOnce() -> anyhow::Result<T>) -> Result<T, Failure> {
    let failure = |what: String| Failure { world, seed, what };
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(outcome) => outcome.map_err(|error| failure(format!("{error:#}"))),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(failure(text.unwrap_or_else(|| "panicked".to_owned())))
        }
    }
}
