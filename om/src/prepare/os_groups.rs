//! The groups that the operating system knows for a user, which includes LDAP through SSSD.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Clock;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Time for which a user's groups are cached, as in Hadoop.
const TTL: Duration = Duration::from_secs(300);
/// LIMIT: number of cached users. A full cache drops its expired entries, or all entries if none has expired.
const USERS_MAX: usize = 16_384;
/// LIMIT: concurrent lookups, each of which blocks a thread.
const LOOKUPS_MAX: usize = 8;

/// A blocking function that returns a user's groups, or none if the user is unknown.
pub(crate) type Lookup = fn(&str) -> io::Result<Vec<String>>;

/// A cache in front of the operating system's user database.
pub(crate) struct OsGroups {
    clock: Arc<dyn Clock>,
    lookup: Lookup,
    users: Arc<Mutex<HashMap<String, (Duration, Vec<String>)>>>,
    lookups: Arc<Semaphore>,
}

impl OsGroups {
    /// Creates an empty cache in front of `lookup`, which is [`from_system`] outside of tests.
    pub fn new(clock: Arc<dyn Clock>, lookup: Lookup) -> Self {
        Self { clock, lookup, users: Arc::default(), lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }

    fn cached(&self, user: &str) -> Option<Vec<String>> {
        let users = self.users.lock();
        let (started, groups) = users.get(user)?;
        (self.clock.boot().saturating_sub(*started) < TTL).then(|| groups.clone())
    }

    /// Returns the groups of `user`. Cancel-safe: a slow lookup completes and fills the cache.
    ///
    /// # Errors
    /// `Unavailable` if the lookup fails. Proceeding without the groups could skip a `Deny` in a group's policy.
    pub async fn get(&self, user: &str) -> Result<Vec<String>, Error> {
        if let Some(groups) = self.cached(user) {
            return Ok(groups);
        }
        let permit = self.lookups.clone().acquire_owned().await.expect("the semaphore is never closed");
        if let Some(groups) = self.cached(user) {
            return Ok(groups);
        }
        let (name, lookup, users, now) = (user.to_owned(), self.lookup, self.users.clone(), self.clock.boot());
        let task = tokio::task::spawn_blocking(move || -> io::Result<Vec<String>> {
            let _permit = permit;
            let groups = lookup(&name)?;
            let mut users = users.lock();
            if users.len() >= USERS_MAX {
                users.retain(|_, (started, _)| now.saturating_sub(*started) < TTL);
            }
            if users.len() >= USERS_MAX {
                users.clear();
            }
            users.insert(name, (now, groups.clone()));
            Ok(groups)
        });
        task.await.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            let text = format!("failed to look up the groups of user `{user}` in the operating system: {error}");
            Error::new(ErrorCode::Unavailable, text)
        })
    }
}

/// Looks up a user's groups with `getpwnam_r` and `getgrouplist`.
pub(crate) fn from_system(user: &str) -> io::Result<Vec<String>> {
    // The library returns `None` both for an unknown user and for a failure, so only `errno` tells them apart.
    errno::set_errno(errno::Errno(0));
    let Some(entry) = uzers::get_user_by_name(user) else {
        let error = io::Error::last_os_error();
        let is_unknown = error.raw_os_error() == Some(0) || error.kind() == io::ErrorKind::NotFound;
        return if is_unknown { Ok(Vec::new()) } else { Err(error) };
    };
    let groups = uzers::get_user_groups(user, entry.primary_group_id())
        .ok_or_else(|| io::Error::other("the user is in more than 1024 groups"))?;
    Ok(groups.iter().map(|group| group.name().to_string_lossy().into_owned()).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use ozone_common::env::ManualClock;

    use super::*;

    #[test]
    fn tells_known_from_unknown_users() {
        assert!(from_system("root").unwrap().contains(&"root".to_owned()));
        for unknown in ["no-such-user-of-o3", "", "a\0b"] {
            assert_eq!(from_system(unknown).unwrap(), Vec::<String>::new());
        }
    }

    #[tokio::test]
    async fn caches_groups_for_five_minutes_and_never_caches_a_failure() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let clock = Arc::new(ManualClock::at(0));
        let groups = OsGroups::new(clock.clone(), |_| match CALLS.fetch_add(1, Ordering::SeqCst) {
            1 => Err(io::Error::other("the directory is down")),
            call => Ok(vec![call.to_string()]),
        });
        assert_eq!(groups.get("bob").await.unwrap(), ["0"]);
        clock.advance(299_999);
        assert_eq!(groups.get("bob").await.unwrap(), ["0"]);
        clock.advance(1);
        assert_eq!(groups.get("bob").await.unwrap_err().code, ErrorCode::Unavailable);
        assert_eq!(groups.get("bob").await.unwrap(), ["2"]);
    }
}
