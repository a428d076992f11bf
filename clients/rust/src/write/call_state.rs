//! Keeps a writer from continuing after a call that has failed or was cancelled, because that may have lost bytes.

use ozone_common::Error;

/// The state of a writer's calls.
#[derive(Default)]
pub(super) enum CallState {
    #[default]
    Idle,
    /// A call is running. A later call that finds this state knows that it was cancelled.
    Running,
    Failed(Error),
}

impl CallState {
    /// Fails unless all earlier calls have succeeded.
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::Idle => Ok(()),
            Self::Running => Err(Error::internal("the writer is unusable because an earlier call was cancelled")),
            Self::Failed(error) => Err(error.clone()),
        }
    }

    /// Begins a call, if [`Self::check`] allows that.
    pub fn begin(&mut self) -> Result<(), Error> {
        self.check()?;
        *self = Self::Running;
        Ok(())
    }

    /// Ends a call, and returns its outcome.
    pub fn end(&mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        debug_assert!(matches!(self, Self::Running));
        *self = outcome.clone().map_or_else(Self::Failed, |()| Self::Idle);
        outcome
    }
}
