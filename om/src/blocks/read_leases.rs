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
const LIFE_MIN: Duration = Duration::from_secs(5);
/// LIMIT: leased blocks, at about 50 bytes each.
const BLOCKS_MAX: usize = 4 << 20;

/// The leases that this member has granted.
pub struct ReadLeases {
    life: Duration,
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
    pub fn new(token_life: Duration, leading: Option<u64>, now: Duration) -> Self {
        let state = State { ends: BTreeMap::new(), pruned_at: now, leading: leading.map(|term| (term, now)) };
        let leased = metrics::gauge!("ozone_om_read_lease_blocks");
        Self { life: token_life.max(LIFE_MIN), state: Mutex::new(state), leased }
    }

    /// Returns how long a lease lasts.
    pub const fn life(&self) -> Duration {
        self.life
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
                state.ends.insert(block, now + self.life);
            } else if outcome.is_ok() {
                let text = format!("cannot grant a read lease: {BLOCKS_MAX} blocks are leased already");
                outcome = Err(Error::new(ErrorCode::Overloaded, text));
            }
        }
        self.leased.set(state.ends.len() as f64);
        outcome
    }

    fn prune(&self, state: &mut State, now: Duration) {
        if now >= state.pruned_at + self.life {
            state.ends.retain(|_, end| *end > now);
            state.pruned_at = now;
            self.leased.set(state.ends.len() as f64);
        }
    }

    /// Returns how long the leader of `term` must still wait until all running readers have renewed their leases with
    /// it.
    pub fn unknown_for(&self, term: u64, now: Duration) -> Duration {
        let mut state = self.state.lock();
        self.prune(&mut state, now);
        let (_, since) = state.leading.filter(|(known, _)| *known == term).unwrap_or((term, now));
        state.leading = Some((term, since));
        (since + self.life).saturating_sub(now)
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

    const LIFE: Duration = Duration::from_secs(60);

    #[test]
    fn a_lease_lasts_one_life_from_its_latest_renewal() {
        let leases = ReadLeases::new(LIFE, None, Duration::ZERO);
        let leased = |now| leases.leased_among([(1, 2), (7, 1)].into_iter(), 10, now);
        leases.renew([1, 3, 7].into_iter(), Duration::ZERO).unwrap();
        leases.renew([7].into_iter(), LIFE / 2).unwrap();
        assert_eq!((leased(LIFE / 2), leased(LIFE), leased(2 * LIFE)), (vec![1, 7], vec![7], vec![]));
        leases.renew([].into_iter(), 2 * LIFE).unwrap();
        assert!(leases.state.lock().ends.is_empty());
    }

    #[test]
    fn each_new_term_waits_one_life_for_the_readers() {
        let leases = ReadLeases::new(LIFE, Some(1), Duration::ZERO);
        assert_eq!(leases.unknown_for(1, LIFE), Duration::ZERO);
        assert_eq!(leases.unknown_for(3, 5 * LIFE), LIFE);
        assert_eq!(leases.unknown_for(3, 5 * LIFE + LIFE / 4), LIFE / 4 * 3);
        assert_eq!(leases.unknown_for(3, 6 * LIFE), Duration::ZERO);
    }
}
