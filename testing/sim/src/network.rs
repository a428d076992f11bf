//! The simulated network. It drops, delays, duplicates and reorders messages, and its links can be cut in one
//! direction.

use std::collections::BTreeSet;

use ozone_consensus::core::MemberId;

use crate::dice::Dice;

/// The fault rates of the network. Probabilities are per mille.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    /// Probability that a message is dropped.
    pub drop: u64,
    /// Probability that a message is delivered twice.
    pub duplicate: u64,
    /// Probability that a message is delayed far longer than usual.
    pub straggle: u64,
    /// Maximum ordinary delay of a message in microseconds.
    pub delay_us_max: u64,
}

impl Links {
    /// Chooses random fault rates. If `lossy` is false, messages have only ordinary delays.
    pub(crate) fn draw(dice: &mut Dice, rough: bool) -> Self {
        let at_most = |dice: &mut Dice, max: u64| if rough { dice.below(max) } else { 0 };
        let (drop, duplicate, straggle) = (at_most(dice, 200), at_most(dice, 200), at_most(dice, 100));
        Self { drop, duplicate, straggle, delay_us_max: dice.between(500, 30_000) }
    }

    /// A healthy network.
    pub(crate) const HEALED: Self = Self { drop: 0, duplicate: 0, straggle: 0, delay_us_max: 2_000 };
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The links that drop all messages, as (sender, recipient) pairs.
    cut: BTreeSet<(MemberId, MemberId)>,
}

impl Network {
    /// Returns the delay in microseconds of each delivery of a message. A message is delivered zero, one or two times.
    pub(crate) fn carry(&self, from: MemberId, to: MemberId, links: &Links, dice: &mut Dice) -> Vec<u64> {
        if self.cut.contains(&(from, to)) || dice.chance(links.drop) {
            return Vec::new();
        }
        let copies = if dice.chance(links.duplicate) { 2 } else { 1 };
        let delay = |dice: &mut Dice| {
            let scale = if dice.chance(links.straggle) { 50 } else { 1 };
            scale * dice.between(50, links.delay_us_max)
        };
        (0..copies).map(|_| delay(dice)).collect()
    }

    pub(crate) fn is_cut(&self, from: MemberId, to: MemberId) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Drops all future messages from `from` to `to`.
    pub(crate) fn cut(&mut self, from: MemberId, to: MemberId) {
        self.cut.insert((from, to));
    }

    /// Restores all cut links.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }
}
