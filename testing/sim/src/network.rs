//! The simulated network. It drops, delays, duplicates and reorders messages, and its links can be cut in one
//! direction.

use std::collections::BTreeSet;

use ozone_consensus::core::MemberId;

use crate::rng::SimRng;

/// The fault rates of the network. Probabilities are per mille.
#[derive(Clone, Copy, Debug)]
pub struct NetworkFaults {
    /// Probability that a message is dropped.
    pub drop: u64,
    /// Probability that a message is delivered twice.
    pub duplicate: u64,
    /// Probability that a message is delayed far longer than usual.
    pub long_delay: u64,
    /// Maximum ordinary delay of a message in microseconds.
    pub delay_us_max: u64,
}

impl NetworkFaults {
    /// Chooses random fault rates. If `lossy` is false, messages have only ordinary delays.
    pub(crate) fn random(rng: &mut SimRng, lossy: bool) -> Self {
        let random_rate = |rng: &mut SimRng, max: u64| if lossy { rng.below(max) } else { 0 };
        let (drop, duplicate, long_delay) = (random_rate(rng, 200), random_rate(rng, 200), random_rate(rng, 100));
        Self { drop, duplicate, long_delay, delay_us_max: rng.between(500, 30_000) }
    }

    /// A healthy network.
    pub(crate) const HEALED: Self = Self { drop: 0, duplicate: 0, long_delay: 0, delay_us_max: 2_000 };
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The links that drop all messages, as (sender, recipient) pairs.
    cut_links: BTreeSet<(MemberId, MemberId)>,
}

impl Network {
    /// Returns the delay in microseconds of each delivery of a message. A message is delivered zero, one or two times.
    pub(crate) fn delivery_delays(
        &self,
        from: MemberId,
        to: MemberId,
        faults: &NetworkFaults,
        rng: &mut SimRng,
    ) -> Vec<u64> {
        if self.cut_links.contains(&(from, to)) || rng.chance(faults.drop) {
            return Vec::new();
        }
        let deliveries = if rng.chance(faults.duplicate) { 2 } else { 1 };
        let delay = |rng: &mut SimRng| {
            let scale = if rng.chance(faults.long_delay) { 50 } else { 1 };
            scale * rng.between(50, faults.delay_us_max)
        };
        (0..deliveries).map(|_| delay(rng)).collect()
    }

    pub(crate) fn is_cut(&self, from: MemberId, to: MemberId) -> bool {
        self.cut_links.contains(&(from, to))
    }

    /// Drops all future messages from `from` to `to`.
    pub(crate) fn cut(&mut self, from: MemberId, to: MemberId) {
        self.cut_links.insert((from, to));
    }

    /// Restores all cut links.
    pub(crate) fn heal(&mut self) {
        self.cut_links.clear();
    }
}
