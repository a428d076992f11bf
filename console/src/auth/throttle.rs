//! Limits failed logins, by client address and by access key.
//!
//! One address cannot use up the limit of a key, because that limit is higher. Many addresses can, so a key that has
//! logged in from an address gets a separate limit there, which the failures of others do not touch.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// LIMIT: the number of failures in a row, and the time after which one more is allowed.
const ADDRESS_RATE: (u32, Duration) = (20, Duration::from_secs(6));
const KEY_RATE: (u32, Duration) = (60, Duration::from_secs(2));
/// LIMIT: the number of entries in each table. The entry that was used least recently makes room.
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(8192).unwrap();

type KeyDigest = [u8; 16];

/// An attempt to log in.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    network: IpAddr,
    key: KeyDigest,
}

impl Attempt {
    pub fn new(address: IpAddr, key: &str) -> Self {
        let network = match address {
            IpAddr::V4(_) => address,
            // A host usually controls a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        };
        let hash = digest(&SHA256, key.as_bytes());
        Self { network, key: std::array::from_fn(|index| hash.as_ref()[index]) }
    }
}

/// What a failure counts against.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    Network(IpAddr),
    Key(KeyDigest),
    Familiar(Attempt),
}

impl Subject {
    const fn rate(self) -> (u32, Duration) {
        match self {
            Self::Network(_) | Self::Familiar(_) => ADDRESS_RATE,
            Self::Key(_) => KEY_RATE,
        }
    }
}

/// The recent failures. Times are those of `Clock::boot`.
pub(super) struct Throttle(Mutex<Tables>);

struct Tables {
    /// The time at which all of a subject's failures are forgotten.
    cleared_at: LruCache<Subject, Duration>,
    /// The attempts that have succeeded.
    familiar: LruCache<Attempt, ()>,
}

impl Default for Throttle {
    fn default() -> Self {
        Self(Mutex::new(Tables { cleared_at: LruCache::new(ENTRIES_MAX), familiar: LruCache::new(ENTRIES_MAX) }))
    }
}

impl Throttle {
    /// Returns the time to wait if the attempt is over a limit.
    pub fn admit(&self, attempt: Attempt, now: Duration) -> Result<(), Duration> {
        self.0.lock().admit(attempt, now)
    }

    /// Records the outcome of an attempt. Fails if concurrent attempts have reached a limit in the meantime. The client
    /// must then not learn the outcome, or it could make any number of guesses at once.
    pub fn settle(&self, attempt: Attempt, has_failed: bool, now: Duration) -> Result<(), Duration> {
        let mut tables = self.0.lock();
        tables.admit(attempt, now)?;
        if !has_failed {
            tables.familiar.put(attempt, ());
            return Ok(());
        }
        for subject in tables.subjects(attempt) {
            let cleared_at = tables.cleared_at.get(&subject).map_or(now, |time| now.max(*time));
            tables.cleared_at.put(subject, cleared_at + subject.rate().1);
        }
        Ok(())
    }
}

impl Tables {
    fn subjects(&self, attempt: Attempt) -> Vec<Subject> {
        match self.familiar.contains(&attempt) {
            true => vec![Subject::Familiar(attempt)],
            false => vec![Subject::Network(attempt.network), Subject::Key(attempt.key)],
        }
    }

    fn admit(&mut self, attempt: Attempt, now: Duration) -> Result<(), Duration> {
        let mut wait = Duration::ZERO;
        for subject in self.subjects(attempt) {
            let ((burst, interval), cleared_at) = (subject.rate(), self.cleared_at.get(&subject).copied());
            wait = wait.max(cleared_at.unwrap_or_default().saturating_sub(now + interval * (burst - 1)));
        }
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(1000);

    fn from(host: u32, key: &str) -> Attempt {
        Attempt::new(std::net::Ipv4Addr::from_bits(host).into(), key)
    }

    fn count_failures(throttle: &Throttle, now: Duration, attempt: impl Fn(u32) -> Attempt) -> usize {
        (0..200).filter(|n| throttle.settle(attempt(*n), true, now).is_ok()).count()
    }

    #[test]
    fn limits_each_address_and_each_key() {
        let throttle = Throttle::default();
        assert_eq!(count_failures(&throttle, START, |n| from(1, &n.to_string())), 20);
        assert_eq!(throttle.admit(from(1, "ann"), START), Err(ADDRESS_RATE.1));
        assert_eq!(throttle.settle(from(1, "ann"), false, START), Err(ADDRESS_RATE.1), "a right guess is hidden too");
        assert_eq!(count_failures(&throttle, START + ADDRESS_RATE.1 * 2, |_| from(1, "ann")), 2);
        assert_eq!(count_failures(&throttle, START, |n| from(100 + n, "bob")), 60);
        let in_one_network = |n| Attempt::new(Ipv6Addr::from_bits((1 << 100) + u128::from(n)).into(), "eve");
        assert_eq!(count_failures(&throttle, START, in_one_network), 20);
    }

    #[test]
    fn strangers_cannot_lock_a_user_out() {
        let throttle = Throttle::default();
        for second in 0..600 {
            let now = START + Duration::from_secs(second);
            count_failures(&throttle, now, |_| from(1, "ann"));
            assert_eq!(throttle.admit(from(2, "ann"), now), Ok(()), "one address exhausts no key");
        }
        throttle.settle(from(3, "bob"), false, START).unwrap();
        count_failures(&throttle, START, |n| from(100 + n, "bob"));
        count_failures(&throttle, START, |n| from(3, &n.to_string()));
        assert_eq!(throttle.admit(from(4, "bob"), START), Err(KEY_RATE.1));
        assert_eq!(count_failures(&throttle, START, |_| from(3, "bob")), 20, "a familiar address has its own limit");
    }

    #[test]
    fn remembers_a_bounded_number_of_subjects() {
        let throttle = Throttle::default();
        for n in 0..ENTRIES_MAX.get() as u32 {
            throttle.settle(from(n, &n.to_string()), true, START).unwrap();
        }
        assert_eq!(throttle.0.lock().cleared_at.len(), ENTRIES_MAX.get());
    }
}
