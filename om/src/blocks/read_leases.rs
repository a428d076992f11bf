//! Read leases, which keep the blocks of running reads from being purged after their key is deleted.
//!
//! A deleted block is retained for `om.read_token_ttl`. A reader that takes longer acquires a lease on its blocks
//! within that time, and renews the lease before it expires. Leases are stored only in the leader's memory. A new
//! leader therefore purges nothing for one lease period, during which every running reader renews its lease.
//!
//! All times are from the monotonic boot clock.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;

/// Minimum TTL of a lease. Readers on a busy machine could fail to renew a shorter lease in time.
const TTL_MIN: Duration = Duration::from_secs(5);
/// LIMIT: leased blocks, at about 70 bytes each.
const BLOCKS_MAX: usize = 4 << 20;
/// LIMIT: blocks leased by one user who connects directly.
const USER_BLOCKS_MAX: usize = BLOCKS_MAX / 16;

/// The leases that this member has granted.
pub struct ReadLeases {
    ttl: Duration,
    state: Mutex<State>,
    leased: metrics::Gauge,
}

struct State {
    /// When the lease of each block ends, and the user that it counts against, who was the first to lease the block.
    ends: BTreeMap<u64, (Duration, Option<Arc<str>>)>,
    /// The number of leases that count against each user.
    per_user: HashMap<Arc<str>, usize>,
    pruned_at: Duration,
    /// The latest term in which this member was seen leading, and since when.
    leading: Option<(u64, Duration)>,
}

impl State {
    fn add(&mut self, block: u64, end: Duration, user: Option<&Arc<str>>) -> Result<(), Error> {
        let refuse = |reason| Err(Error::new(ErrorCode::Overloaded, format!("cannot grant a read lease: {reason}")));
        if self.ends.len() >= BLOCKS_MAX {
            return refuse(format!("{BLOCKS_MAX} blocks are leased already"));
        }
        if let Some(user) = user {
            let count = self.per_user.entry(user.clone()).or_default();
            if *count >= USER_BLOCKS_MAX {
                return refuse(format!("user `{user}` has leased {USER_BLOCKS_MAX} blocks already"));
            }
            *count += 1;
        }
        self.ends.insert(block, (end, user.cloned()));
        Ok(())
    }
}

impl ReadLeases {
    /// Creates an empty set. `leading` is the current term if this member is the leader already.
    pub fn new(token_ttl: Duration, leading: Option<u64>, now: Duration) -> Self {
        let leading = leading.map(|term| (term, now));
        let state = State { ends: BTreeMap::new(), per_user: HashMap::new(), pruned_at: now, leading };
        let leased = metrics::gauge!("ozone_om_read_lease_blocks");
        Self { ttl: token_ttl.max(TTL_MIN), state: Mutex::new(state), leased }
    }

    /// Returns how long a lease lasts.
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Grants or renews the leases of `blocks`. `user` is the reader if it is a user who connected directly.
    ///
    /// # Errors
    /// `Overloaded` if too many blocks are leased. Existing leases are still renewed.
    pub fn renew(&self, blocks: impl Iterator<Item = u64>, user: Option<&str>, now: Duration) -> Result<(), Error> {
        let mut state = self.state.lock();
        self.prune(&mut state, now);
        let mut outcome = Ok(());
        let user: Option<Arc<str>> = user.map(Arc::from);
        for block in blocks {
            match state.ends.get_mut(&block) {
                Some((end, _)) => *end = now + self.ttl,
                None if outcome.is_ok() => outcome = state.add(block, now + self.ttl, user.as_ref()),
                None => {}
            }
        }
        self.leased.set(state.ends.len() as f64);
        outcome
    }

    fn prune(&self, state: &mut State, now: Duration) {
        if now >= state.pruned_at + self.ttl {
            state.ends.retain(|_, (end, user)| {
                if *end <= now
                    && let Some(count) = user.as_ref().and_then(|user| state.per_user.get_mut(user))
                {
                    *count -= 1;
                }
                *end > now
            });
            state.per_user.retain(|_, count| *count > 0);
            state.pruned_at = now;
            self.leased.set(state.ends.len() as f64);
        }
    }

    /// Returns how long the leader of `term` must still wait until all running readers have renewed their leases with
    /// it.
    pub fn remaining_grace_period(&self, term: u64, now: Duration) -> Duration {
        let mut state = self.state.lock();
        self.prune(&mut state, now);
        let (_, since) = state.leading.filter(|(seen_term, _)| *seen_term == term).unwrap_or((term, now));
        state.leading = Some((term, since));
        (since + self.ttl).saturating_sub(now)
    }

    /// Returns up to `limit` leased blocks within the ranges, each of which is a first id and a count.
    pub fn leased_among(&self, ranges: impl Iterator<Item = (u64, u64)>, limit: usize, now: Duration) -> Vec<u64> {
        let state = self.state.lock();
        let within = ranges.flat_map(|(first, count)| state.ends.range(first..first + count));
        within.filter(|(_, (end, _))| *end > now).map(|(block, _)| *block).take(limit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(60);

    #[test]
    fn lease_expires_one_ttl_after_its_latest_renewal() {
        let leases = ReadLeases::new(TTL, None, Duration::ZERO);
        let leased = |now| leases.leased_among([(1, 2), (7, 1)].into_iter(), 10, now);
        leases.renew([1, 3, 7].into_iter(), None, Duration::ZERO).unwrap();
        leases.renew([7].into_iter(), None, TTL / 2).unwrap();
        assert_eq!((leased(TTL / 2), leased(TTL), leased(2 * TTL)), (vec![1, 7], vec![7], vec![]));
        leases.renew([].into_iter(), None, 2 * TTL).unwrap();
        assert!(leases.state.lock().ends.is_empty());
    }

    #[test]
    fn limits_the_leases_of_each_user() {
        let (leases, max) = (ReadLeases::new(TTL, None, Duration::ZERO), USER_BLOCKS_MAX as u64);
        leases.renew(0..max, Some("alice"), Duration::ZERO).unwrap();
        let refused = leases.renew([max, 0].into_iter(), Some("alice"), TTL / 2).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Overloaded);
        leases.renew([max + 1].into_iter(), Some("bob"), TTL / 2).unwrap();
        leases.renew([max + 2].into_iter(), Some("alice"), TTL).unwrap();
        assert_eq!(leases.leased_among([(0, 2 * max)].into_iter(), 10, TTL), [0, max + 1, max + 2]);
        leases.renew([].into_iter(), None, 2 * TTL).unwrap();
        assert!(leases.state.lock().per_user.is_empty());
    }

    #[test]
    fn each_new_term_waits_one_ttl_for_the_readers() {
        let leases = ReadLeases::new(TTL, Some(1), Duration::ZERO);
        assert_eq!(leases.remaining_grace_period(1, TTL), Duration::ZERO);
        assert_eq!(leases.remaining_grace_period(3, 5 * TTL), TTL);
        assert_eq!(leases.remaining_grace_period(3, 5 * TTL + TTL / 4), TTL / 4 * 3);
        assert_eq!(leases.remaining_grace_period(3, 6 * TTL), Duration::ZERO);
    }
}
