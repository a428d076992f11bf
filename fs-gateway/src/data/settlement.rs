//! The state machine that adds the acknowledged data of an open file to the file. It performs no I/O: `unsynced.rs` takes
//! each action, gets the file's write stream again, and reports both.
//!
//! ```text
//!   ask the stream's gateway to sync ──▶ done
//!      │ it has lost the stream, or does not respond and this is the last chance
//!      ▼
//!   read the block back from the datanodes, and append it to the file
//!      │ this is the last chance
//!      ▼
//!   ask the standby to append what it holds
//!      │ the client has resumed the file at another gateway meanwhile
//!      ▼
//!   start again with that gateway
//! ```
//! An append uses the epoch of the lost stream, so the OM rejects it once the client has resumed the file elsewhere.

use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use tokio::time::Instant;

/// The pause before the next attempt to reach the gateway that writes a file.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// LIMIT: the time for which a settlement waits until a gateway that has resumed the file records its own stream.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// LIMIT: that time if the writer keeps its lease. Should that gateway still be alive, a copy makes its write fail.
const LIVE_TAKEOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// Why the data of an open file is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    Read,
    /// The writer loses its lease, so its gateway must acknowledge nothing early from now on.
    LeaseRecovery,
    /// The OM has not heard from the writer's gateway.
    DeadGateway,
    /// The client has flushed this many bytes of its current block.
    Flush(u64),
}

impl Need {
    /// Returns whether nobody else may ever ask for the data. It is then taken even if its gateway may be alive.
    const fn is_last_chance(self) -> bool {
        matches!(self, Self::LeaseRecovery | Self::DeadGateway)
    }

    /// Returns whether the writing gateway must acknowledge only durable data for the rest of its block.
    pub(super) const fn ends_early_acks(self) -> bool {
        matches!(self, Self::LeaseRecovery | Self::Flush(_))
    }
}

/// A file's write stream at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Stream {
    /// The address of its gateway. It is empty if the client has resumed the file at a gateway that has no stream yet.
    pub gateway: String,
    /// Whether datanodes may hold the data that follows the end of the file.
    pub has_block: bool,
    pub has_standby: bool,
    /// The number of bytes of the stream's HDFS block that are in the file.
    pub synced: u64,
}

/// What a settlement does next.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Action {
    /// Asks the stream's gateway to sync, after a pause. If it does, the settlement has succeeded.
    Ask(Duration),
    /// Appends the stream's block to the file.
    Copy,
    /// Asks the standby to append its data to the stream as it is now.
    AskStandby,
    End(Result<(), Error>),
}

/// The result of an [`Action`] that has not ended the settlement.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// The gateway does not have the write.
    Lost,
    /// The gateway may be alive.
    NoResponse,
    Copied(Result<(), Error>),
    /// Whether the standby has appended all data that it can provide.
    StandbyAsked(bool),
}

pub(super) struct Settlement {
    need: Need,
    /// The time at which a flush fails.
    deadline: Instant,
    /// The gateway that was asked last.
    gateway: String,
    takeover_deadline: Option<Instant>,
    /// Whether that deadline had passed when the gateway was asked.
    is_late: bool,
}

impl Settlement {
    /// Starts a settlement, whose first action is to ask the gateway of `stream`.
    pub fn new(need: Need, stream: &Stream, deadline: Instant) -> Self {
        Self { need, deadline, gateway: stream.gateway.clone(), takeover_deadline: None, is_late: false }
    }

    /// Returns the next action. `stream` is from after the last one.
    pub fn next(&mut self, outcome: Outcome, stream: Option<&Stream>, now: Instant) -> Action {
        // A stream that has ended in the meantime has synced its data.
        let Some(stream) = stream else { return Action::End(Ok(())) };
        let is_last_chance = self.need.is_last_chance();
        if matches!(outcome, Outcome::Lost | Outcome::NoResponse) {
            self.is_late = self.takeover_deadline.is_some_and(|deadline| now >= deadline);
        }
        // A gateway that has resumed the file may have died before it recorded its own stream.
        let is_abandoned = self.is_late && is_last_chance;
        if stream.gateway != self.gateway || self.gateway.is_empty() && !is_abandoned {
            return self.follow(stream, now);
        }
        match outcome {
            Outcome::Lost if stream.has_block => return Action::Copy,
            Outcome::NoResponse if stream.has_block && is_last_chance => return Action::Copy,
            // Waiting would only repeat the copy.
            Outcome::Copied(Err(error)) if is_refused(&error) && self.lacks_flush(stream) => {
                return Action::End(Err(error));
            }
            // A copy also fails if another one has come first. That one has committed the whole block at once.
            Outcome::Copied(Err(error)) if stream.has_block && is_last_chance && !is_gone(&error) => {
                let context = "failed to recover the data that the file's gateway has acknowledged";
                return Action::End(Err(error.context(context)));
            }
            Outcome::StandbyAsked(true) => return Action::End(Ok(())),
            Outcome::StandbyAsked(false) => {
                let text = "the standby gateway failed to append the data that the file's gateway has acknowledged";
                return Action::End(Err(Error::new(ErrorCode::Unavailable, text)));
            }
            _ => {}
        }
        match self.need {
            _ if self.lacks_flush(stream) => self.retry_flush(false, now),
            _ if is_last_chance && stream.has_standby => Action::AskStandby,
            _ => Action::End(Ok(())),
        }
    }

    fn lacks_flush(&self, stream: &Stream) -> bool {
        matches!(self.need, Need::Flush(flushed) if stream.synced < flushed)
    }

    /// Continues with the gateway at which the client has resumed the file, or waits until that is known.
    fn follow(&mut self, stream: &Stream, now: Instant) -> Action {
        let action = match self.need {
            Need::Flush(flushed) => self.retry_flush(stream.synced >= flushed, now),
            // A reader gets the file as of its last sync, but nobody may drop a gateway's data without asking it.
            Need::Read if self.is_late => Action::End(Ok(())),
            need => {
                let timeout = if need == Need::DeadGateway { LIVE_TAKEOVER_TIMEOUT } else { TAKEOVER_TIMEOUT };
                if need.is_last_chance() && stream.gateway != self.gateway {
                    self.takeover_deadline = None;
                    self.is_late = false;
                }
                self.takeover_deadline.get_or_insert(now + timeout);
                Action::Ask(RETRY_INTERVAL)
            }
        };
        self.gateway.clone_from(&stream.gateway);
        action
    }

    /// Tries until the deadline even if the data `is_durable`, so that the writing gateway learns of the flush.
    fn retry_flush(&self, is_durable: bool, now: Instant) -> Action {
        if now + RETRY_INTERVAL < self.deadline {
            return Action::Ask(RETRY_INTERVAL);
        } else if is_durable {
            return Action::End(Ok(()));
        }
        let text = format!("cannot flush: the gateway {} that writes the file does not respond", self.gateway);
        Action::End(Err(Error::new(ErrorCode::Unavailable, text)))
    }
}

/// Returns whether a copy has failed because the data no longer exists.
const fn is_gone(error: &Error) -> bool {
    matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted | ErrorCode::Corrupt)
}

/// Returns whether a copy has failed because the OM does not let the writer add the data: a quota or another limit is
/// reached, the writer has lost a permission, or the bucket now requires encryption.
pub(super) const fn is_refused(error: &Error) -> bool {
    use ErrorCode::{NotSupported, PermissionDenied, QuotaExceeded, TooLarge};
    matches!(error.code, QuotaExceeded | TooLarge | PermissionDenied | NotSupported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_copy_is_not_repeated_and_fails_whoever_needs_its_data() {
        let stream = Stream { gateway: "a:1".into(), has_block: true, has_standby: true, synced: 10 };
        let (now, refusal) = (Instant::now(), Error::new(ErrorCode::QuotaExceeded, "full"));
        for need in [Need::Read, Need::LeaseRecovery, Need::DeadGateway, Need::Flush(10), Need::Flush(11)] {
            let mut settlement = Settlement::new(need, &stream, now + Duration::from_secs(30));
            assert_eq!(settlement.next(Outcome::Lost, Some(&stream), now), Action::Copy);
            let Action::End(result) = settlement.next(Outcome::Copied(Err(refusal.clone())), Some(&stream), now) else {
                panic!("{need:?} continues");
            };
            let expected = if matches!(need, Need::Read | Need::Flush(10)) { Ok(()) } else { Err(refusal.code) };
            assert_eq!(result.map_err(|error| error.code), expected, "{need:?}");
        }
    }
}
