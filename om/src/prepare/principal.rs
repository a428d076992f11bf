//! The groups and identity policies of users, cached so that a request reads and parses none of them.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_iam::{Policy, stored_session_policy};
use parking_lot::Mutex;

use crate::core::access::Principal;

/// Time for which a principal is cached. A change takes effect at once on the OM that makes it, and within this time on
/// an OM that takes over.
const TTL: Duration = Duration::from_secs(1);
/// LIMIT: number of entries in each cache. A full cache is emptied.
const ENTRIES_MAX: usize = 4096;

/// Values that were read from the rows within the last [`TTL`].
pub(crate) struct Recent<T>(Mutex<Entries<T>>);

struct Entries<T> {
    /// Each value with the time at which its lookup started.
    values: HashMap<String, (Duration, T)>,
    /// The number of invalidations. A lookup that overlaps one is not cached.
    generation: u64,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(Entries { values: HashMap::new(), generation: 0 }))
    }
}

impl<T: Clone> Recent<T> {
    /// Returns the value of `key` if it is valid at `now`, and otherwise the generation to pass to [`Self::insert`].
    fn get(&self, key: &str, now: Duration) -> Result<T, u64> {
        let entries = self.0.lock();
        let valid = entries.values.get(key).filter(|(started, _)| now.saturating_sub(*started) < TTL);
        valid.map(|(_, value)| value.clone()).ok_or(entries.generation)
    }

    fn insert(&self, key: &str, now: Duration, generation: u64, value: T) -> T {
        let mut entries = self.0.lock();
        if entries.generation == generation {
            if entries.values.len() >= ENTRIES_MAX {
                entries.values.clear();
            }
            entries.values.insert(key.to_owned(), (now, value.clone()));
        }
        value
    }

    /// Returns the value of `key`. Calls `load` unless the cache has one that is valid at `now`.
    pub fn get_or_load<E>(&self, key: &str, now: Duration, load: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.get(key, now).or_else(|generation| Ok(self.insert(key, now, generation, load()?)))
    }

    /// Discards all values.
    pub fn invalidate(&self) {
        let mut entries = self.0.lock();
        entries.values.clear();
        entries.generation += 1;
    }
}

/// Recently used principals and session policies.
#[derive(Default)]
pub(crate) struct PrincipalCache {
    principals: Recent<Arc<Principal>>,
    sessions: Mutex<HashMap<String, Arc<Policy>>>,
}

impl PrincipalCache {
    /// Returns the principal of `user` with the groups that an identity provider asserted. Calls `load` unless the cache
    /// has an entry that is valid at `now`.
    pub async fn get<E>(
        &self,
        (user, asserted_groups): (&str, &[String]),
        now: Duration,
        load: impl Future<Output = Result<Principal, E>>,
    ) -> Result<Arc<Principal>, E> {
        // The quoted form is unambiguous, and a name that could be mistaken for it is quoted too.
        let key: Cow<'_, str> = match asserted_groups.is_empty() && !user.starts_with('"') {
            true => user.into(),
            false => format!("{user:?}{asserted_groups:?}").into(),
        };
        match self.principals.get(&key, now) {
            Ok(principal) => Ok(principal),
            Err(generation) => Ok(self.principals.insert(&key, now, generation, Arc::new(load.await?))),
        }
    }

    /// Discards all principals, after a change to a policy, a group or a tenant.
    pub fn invalidate(&self) {
        self.principals.invalidate();
    }

    /// Returns the parsed form of the policy that restricts a session of `user`.
    pub fn session_policy(&self, user: &str, document: &str) -> Arc<Policy> {
        if let Some(policy) = self.sessions.lock().get(document) {
            return policy.clone();
        }
        let policy = Arc::new(stored_session_policy(user, document));
        let mut sessions = self.sessions.lock();
        if sessions.len() >= ENTRIES_MAX {
            sessions.clear();
        }
        sessions.insert(document.to_owned(), policy.clone());
        policy
    }
}
