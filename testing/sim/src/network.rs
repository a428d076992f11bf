//! The network between members: loses, delays, repeats and reorders messages; links may be cut in one direction.

use std::collections::BTreeSet;

use ozone_consensus::core::MemberId;

use crate::dice::Dice;

/// What becomes of messages. Chances are per mille.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    /// Chance that a message is lost.
    pub drop: u64,
    /// Chance that it comes twice.
    pub duplicate: u64,
    /// Chance that it comes much later.
    pub straggle: u64,
    /// Longest ordinary delay of a message, microseconds.
    pub delay_us_max: u64,
}

impl Links {
    /// Draws some; all is well where they are not to be `rough`.
    pub(crate) fn draw(dice: &mut Dice, rough: bool) -> Self {
        let at_most = |dice: &mut Dice, max: u64| if rough { dice.below(max) } else { 0 };
        let (drop, duplicate, straggle) = (at_most(dice, 200), at_most(dice, 200), at_most(dice, 100));
        Self { drop, duplicate, straggle, delay_us_max: dice.between(500, 30_000) }
    }

    /// Nothing goes wrong.
    pub(crate) const HEALED: Self = Self { drop: 0, duplicate: 0, straggle: 0, delay_us_max: 2_000 };
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    /// Links that carry nothing, from whom to whom.
    cut: BTreeSet<(MemberId, MemberId)>,
}

impl Network {
    /// When the copies of a message arrive, after now, in microseconds. None, one or two.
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

    /// Messages from `from` to `to` are lost from now on.
    pub(crate) fn cut(&mut self, from: MemberId, to: MemberId) {
        self.cut.insert((from, to));
    }

    /// All links carry messages again.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }
}
