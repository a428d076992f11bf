//! Limits the sessions of each user, and ends a session when its credential stops being valid.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::user::{ReceivedProof, UserVerifier};

/// LIMIT: open sessions per user at one server. A client process has one.
const OPEN_MAX: usize = 4096;
/// LIMIT: sessions that a user may open per [`WINDOW`]. A group stores the replies of 131,072 sessions and evicts none
/// that was active in the last minute, so one user must not be able to fill that table.
const OPENED_MAX: usize = 32_768;
const WINDOW: Duration = Duration::from_secs(60);
/// Interval at which the credential of an open session is verified again.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// The numbers of the users' sessions. A typed call counts as a session while it runs.
#[derive(Default)]
pub(crate) struct UserSessions(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    open: HashMap<String, usize>,
    /// The sessions opened in the current window, which ends at `window_end`.
    opened: HashMap<String, usize>,
    window_end: Option<Instant>,
}

/// One open session of a user.
pub(crate) struct Slot {
    counts: Arc<Mutex<Counts>>,
    user: String,
}

impl UserSessions {
    /// Counts a new session of `user` until the slot is dropped.
    ///
    /// # Errors
    /// `Overloaded` if the user has reached a limit.
    pub fn admit(&self, user: &str, now: Instant) -> Result<Slot, Error> {
        let mut counts = self.0.lock();
        if counts.window_end.is_none_or(|end| now >= end) {
            counts.opened = HashMap::new();
            counts.window_end = Some(now + WINDOW);
        }
        if counts.opened.get(user).is_some_and(|count| *count >= OPENED_MAX) {
            return Err(overloaded(user, &format!("opened the maximum of {OPENED_MAX} sessions within a minute")));
        }
        let slot = self.open(&mut counts, user)?;
        *counts.opened.entry(user.to_owned()).or_default() += 1;
        Ok(slot)
    }

    /// Counts a call that adds nothing to the group's table of replies, until the slot is dropped.
    ///
    /// # Errors
    /// `Overloaded` if the user has reached the limit.
    pub fn admit_unnumbered(&self, user: &str) -> Result<Slot, Error> {
        self.open(&mut self.0.lock(), user)
    }

    fn open(&self, counts: &mut Counts, user: &str) -> Result<Slot, Error> {
        if counts.open.get(user).is_some_and(|count| *count >= OPEN_MAX) {
            return Err(overloaded(user, &format!("the maximum of {OPEN_MAX} open sessions or calls")));
        }
        *counts.open.entry(user.to_owned()).or_default() += 1;
        Ok(Slot { counts: self.0.clone(), user: user.to_owned() })
    }
}

fn overloaded(user: &str, text: &str) -> Error {
    Error::new(ErrorCode::Overloaded, format!("user `{user}` has {text}; retry later"))
}

impl Slot {
    /// Starts a task that holds the slot for as long as `proof` authenticates its user. The session must end when the
    /// task does. The client then reconnects, and the handshake reports the cause or redirects it to the leader.
    ///
    /// The check runs in a task because a client can stop the polling of its stream by not reading the replies.
    pub fn watch(
        self,
        verifier: Arc<dyn UserVerifier>,
        proof: ReceivedProof,
        expires_ms: u64,
    ) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(async move {
            let slot = self;
            loop {
                tokio::time::sleep(VERIFY_INTERVAL).await;
                match verifier.verify(proof.clone()).await {
                    // A key that has been given an expiry has fewer rights than the session was opened with.
                    Ok(user) if user.name == slot.user && user.expires_ms >= expires_ms => {}
                    outcome => {
                        let error = outcome.err().map(tracing::field::display);
                        tracing::debug!(user = slot.user, error, "ending a session that cannot be verified any more");
                        return;
                    }
                }
            }
        }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.open.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.open.remove(&self.user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_open_sessions_of_each_user() {
        let (sessions, now) = (UserSessions::default(), Instant::now());
        let mut slots: Vec<Slot> = (0..OPEN_MAX).map(|_| sessions.admit("alice", now).unwrap()).collect();
        assert_eq!(sessions.admit("alice", now + WINDOW).err().map(|error| error.code), Some(ErrorCode::Overloaded));
        assert!(sessions.admit_unnumbered("alice").is_err());
        assert!(sessions.admit("bob", now).is_ok());
        slots.pop();
        assert!(sessions.admit("alice", now).is_ok());
        slots.clear();
        assert!(sessions.0.lock().open.is_empty());
    }

    #[test]
    fn limits_the_new_sessions_of_each_user_per_minute() {
        let (sessions, now) = (UserSessions::default(), Instant::now());
        assert_eq!((0..=OPENED_MAX).filter(|_| sessions.admit("alice", now).is_ok()).count(), OPENED_MAX);
        assert!(sessions.admit_unnumbered("alice").is_ok());
        assert!(sessions.admit("bob", now).is_ok());
        assert!(sessions.admit("alice", now + WINDOW).is_ok());
    }
}
