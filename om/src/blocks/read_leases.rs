//! Read leases, which keep the blocks of running reads from being purged after their key is deleted.
//!
//! A deleted block is retained for `om.read_token_ttl`. A reader that takes longer acquires a lease on its blocks
//! within that time, and renews the lease before it expires. Leases are stored only in the leader's memory. A new
//! leader therefore purges nothing for one lease period, during which every running reader renews its lease.
//!
//! All times are from the monotonic boot clock.

use std::collections::BTreeMap;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;

/// Minimum TTL of a lease. Readers on a busy machine could fail to renew a shorter lease in time.
const TTL_MIN: Duration = Duration::from_secs(5);
/// LIMIT: leased blocks, at about 50 bytes each.
const BLOCKS_MAX: usize = 4 << 20;

/// The leases that this member has granted.
pub struct ReadLeases {
    ttl: Duration,
    state: Mutex<State>,
    leased: metrics::Gauge,
}

struct State {
    /// When the lease of each block ends.
    ends: BTreeMap<u64, Duration>,
    pruned_at: Duration,
    /// The latest term in which this member was seen leading, and since when.
    leading: Option<(u64, Duration)>,
}

impl ReadLeases {
    /// Creates an empty set. `leading` is the current term if this member is the leader already.
    pub fn new(token_ttl: Duration, leading: Option<u64>, now: Duration) -> Self {
        let state = State { ends: BTreeMap::new(), pruned_at: now, leading: leading.map(|term| (term, now)) };
        let leased = metrics::gauge!("ozone_om_read_lease_blocks");
        Self { ttl: token_ttl.max(TTL_MIN), state: Mutex::new(state), leased }
    }

    /// Returns how long a lease lasts.
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Grants or renews the leases of `blocks`.
    ///
    /// # Errors
    /// `Overloaded` if too many blocks are leased. Existing leases are still renewed.
    pub fn renew(&self, blocks: impl Iterator<Item = u64>, now: Duration) -> Result<(), Error> {
        let mut state = self.state.lock();
        self.prune(&mut state, now);
        let mut outcome = Ok(());
        for block in blocks {
            if state.ends.len() < BLOCKS_MAX || state.ends.contains_key(&block) {
                state.ends.insert(block, now + self.ttl);
            } else if outcome.is_ok() {
                let text = format!("cannot grant a read lease: {BLOCKS_MAX} blocks are leased already");
                outcome = Err(Error::new(ErrorCode::Overloaded, text));
            }
        }
        self.leased.set(state.ends.len() as f64);
        outcome
    }

    fn prune(&self, state: &mut State, now: Duration) {
        if now >= state.pruned_at + self.ttl {
            state.ends.retain(|_, end| *end > now);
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
        within.filter(|(_, end)| **end > now).map(|(block, _)| *block).take(limit).collect()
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
        leases.renew([1, 3, 7].into_iter(), Duration::ZERO).unwrap();
        leases.renew([7].into_iter(), TTL / 2).unwrap();
        assert_eq!((leased(TTL / 2), leased(TTL), leased(2 * TTL)), (vec![1, 7], vec![7], vec![]));
        leases.renew([].into_iter(), 2 * TTL).unwrap();
        assert!(leases.state.lock().ends.is_empty());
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
