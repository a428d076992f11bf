//! Keeps a wrong password from locking the OM's account in Ranger Admin, which by default does that after five failures
//! in five minutes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::RangerSource;

/// How long a refused password is not sent again.
pub(super) const PAUSE: Duration = Duration::from_mins(5);
/// LIMIT: how long a download waits for another with the same account. A refusal takes less, and a server that hangs
/// must not delay all services.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The accounts by their users and servers. Several services may share one.
#[derive(Default)]
pub(super) struct Accounts(Mutex<BTreeMap<Vec<String>, Arc<Account>>>);

impl Accounts {
    pub fn of(&self, source: &RangerSource) -> Arc<Account> {
        let key = [&source.user].into_iter().chain(&source.urls).cloned().collect();
        let new = || Arc::new(Account { logins: Semaphore::new(1), refusals: Mutex::default() });
        self.0.lock().entry(key).or_insert_with(new).clone()
    }
}

/// A user of Ranger Admin.
pub(super) struct Account {
    logins: Semaphore,
    /// The last refusal of each password.
    refusals: Mutex<BTreeMap<String, Refusal>>,
}

#[derive(Clone, Copy)]
struct Refusal {
    /// The index of the server.
    server: usize,
    /// The boot time at which the password may be sent again.
    until: Duration,
}

impl Account {
    /// Waits until no other service tries a password, so that all of them learn from one refusal.
    pub async fn wait_for_others(&self) -> Option<SemaphorePermit<'_>> {
        let permit = tokio::time::timeout(WAIT_MAX, self.logins.acquire()).await.ok()?;
        Some(permit.expect("the semaphore is never closed"))
    }

    /// Returns the index of the first server to try, or `None` if `password` must not be sent. A server that has refused
    /// it comes last, because the fault may be that server's.
    pub fn first_server(&self, password: &str, now: Duration) -> Option<usize> {
        match self.refusals.lock().get(password) {
            Some(refusal) => (now >= refusal.until).then_some(refusal.server + 1),
            None => Some(0),
        }
    }

    pub fn note_refusal(&self, password: &str, server: usize, now: Duration) {
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, refusal| now < refusal.until);
        refusals.insert(password.to_owned(), Refusal { server, until: now + PAUSE });
    }
}
