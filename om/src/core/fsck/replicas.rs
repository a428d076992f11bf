//! Decides from the block lists of a container's replicas which blocks can be read.

use ozone_common::replication::{Redundancy, Replication};
use ozone_common::scheme::Code;
use ozone_proto::om::v1::BlockState;

use super::local_set::LocalSet;

/// The blocks of one replica. The default describes a datanode that does not have the replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub blocks: LocalSet,
    pub tombstones: LocalSet,
    /// Whether the replica knows of no block that it has lost.
    pub is_complete: bool,
}

/// A replica that a container has or should have.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// The shard's index from 0 or, for a full replica, any number.
    pub shard: usize,
    pub is_member: bool,
    pub is_quarantined: bool,
    /// `None` if the datanode did not respond.
    pub listing: Option<Listing>,
}

impl Replica {
    fn has(&self, local: u32) -> bool {
        self.listing.as_ref().is_some_and(|listing| listing.blocks.contains(local))
    }

    fn is_complete(&self) -> bool {
        self.listing.as_ref().is_some_and(|listing| listing.is_complete)
    }
}

/// The blocks of a container that cannot be read safely. See [`BlockState`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    pub lost: LocalSet,
    pub unavailable: LocalSet,
    pub suspect: LocalSet,
}

impl Damage {
    /// Returns the state of a block, or `None` if it is not damaged.
    pub fn state(&self, local: u32) -> Option<BlockState> {
        let states = [BlockState::Lost, BlockState::Unavailable, BlockState::Suspect];
        self.sets().into_iter().zip(states).find(|(set, _)| set.contains(local)).map(|(_, state)| state)
    }

    pub fn sets(&self) -> [&LocalSet; 3] {
        [&self.lost, &self.unavailable, &self.suspect]
    }

    pub fn is_empty(&self) -> bool {
        self.sets().iter().all(|set| set.is_empty())
    }

    /// Makes blocks lost, whatever their state was.
    pub fn lose(&mut self, blocks: &LocalSet) {
        self.lost.add(blocks);
        self.unavailable.subtract(blocks);
        self.suspect.subtract(blocks);
    }

    /// Removes the blocks that `needed` lacks.
    pub fn intersect(&mut self, needed: &LocalSet) {
        [&mut self.lost, &mut self.unavailable, &mut self.suspect].into_iter().for_each(|set| set.intersect(needed));
    }
}

/// Everything that the SCM and the datanodes report about the blocks of a container.
#[derive(Clone, Debug)]
pub(crate) struct Holdings {
    replication: Replication,
    replicas: Vec<Replica>,
    /// The blocks that are deleted on some replica, or that the SCM is about to delete.
    deleted: LocalSet,
}

impl Holdings {
    /// Combines the replicas with the deletes that the SCM has not finished.
    pub fn new(replication: Replication, replicas: Vec<Replica>, mut deleted: LocalSet) -> Self {
        // A merge applies the deletes of any replica to all others.
        replicas.iter().filter_map(|replica| replica.listing.as_ref()).for_each(|list| deleted.add(&list.tombstones));
        Self { replication, replicas, deleted }
    }

    /// Returns whether a block is deleted or about to be.
    pub fn is_deleted(&self, local: u32) -> bool {
        self.deleted.contains(local)
    }

    /// Returns whether a member did not respond.
    pub fn is_partly_listed(&self) -> bool {
        self.replicas.iter().any(|replica| replica.is_member && replica.listing.is_none())
    }

    /// Returns the blocks that a member stores and that are not being deleted.
    pub fn live_blocks(&self) -> LocalSet {
        let mut blocks = LocalSet::default();
        let members = self.replicas.iter().filter(|replica| replica.is_member);
        let with_data = members.filter(|replica| !is_packed_parity(self.replication, replica.shard));
        with_data.filter_map(|replica| replica.listing.as_ref()).for_each(|listing| blocks.add(&listing.blocks));
        blocks.subtract(&self.deleted);
        blocks
    }

    /// Returns those of the `needed` blocks that cannot be read safely.
    pub fn damage(&self, needed: &LocalSet) -> Damage {
        let mut damage = Damage::default();
        for local in needed.iter() {
            match self.state(local) {
                None | Some(BlockState::Unspecified) => {}
                Some(BlockState::Lost) => damage.lost.insert(local, 1),
                Some(BlockState::Unavailable) => damage.unavailable.insert(local, 1),
                Some(BlockState::Suspect) => damage.suspect.insert(local, 1),
            }
        }
        damage
    }

    fn state(&self, local: u32) -> Option<BlockState> {
        if self.deleted.contains(local) {
            return Some(BlockState::Lost);
        }
        match self.replication.redundancy {
            Redundancy::EcPacked(scheme) => self.packed_state(scheme.code(), local),
            Redundancy::One | Redundancy::Three | Redundancy::EcSmall(_) | Redundancy::Ec(_) => {
                self.state_from(self.replication.readable_from(), |_| true, |replica| replica.has(local))
            }
        }
    }

    /// A packed block is stored whole in its column. Without that column, it is decoded from the other shards.
    fn packed_state(&self, code: Code, local: u32) -> Option<BlockState> {
        let is_column = |replica: &Replica| replica.shard == code.column(local);
        let stored = self.state_from(1, is_column, |replica| replica.has(local))?;
        let is_intact = |replica: &Replica| replica.is_member && replica.is_complete() && !replica.is_quarantined;
        if self.replicas.iter().any(|replica| is_column(replica) && is_intact(replica)) {
            // The block was left out of the packing, so the parity does not cover it either.
            return Some(BlockState::Lost);
        }
        let decoded = self.state_from(code.data(), |replica| !is_column(replica), Replica::is_complete)?;
        Some(stored.min(decoded))
    }

    /// Returns the state of data that needs `required` different shards among the replicas that `is_source` selects.
    fn state_from(
        &self,
        required: usize,
        is_source: impl Fn(&Replica) -> bool,
        has_data: impl Fn(&Replica) -> bool,
    ) -> Option<BlockState> {
        let mut healthy = 0u64;
        let mut listed = 0u64;
        let mut possible = 0u64;
        for replica in self.replicas.iter().filter(|replica| is_source(replica)) {
            let shard = 1 << (replica.shard % 64);
            if has_data(replica) {
                healthy |= if replica.is_quarantined { 0 } else { shard };
                listed |= shard;
            } else if replica.listing.is_none() {
                possible |= shard;
            }
        }
        let is_enough = |shards: u64| shards.count_ones() as usize >= required;
        if is_enough(healthy) {
            None
        } else if is_enough(listed) {
            Some(BlockState::Suspect)
        } else if is_enough(listed | possible) {
            Some(BlockState::Unavailable)
        } else {
            Some(BlockState::Lost)
        }
    }
}

/// Returns whether a shard holds the parity of a packed container, whose block numbers are not those of keys.
pub(crate) fn is_packed_parity(replication: Replication, shard: usize) -> bool {
    matches!(replication.redundancy, Redundancy::EcPacked(scheme) if shard >= scheme.code().data())
}

#[cfg(test)]
mod tests {
    use BlockState::{Lost, Suspect, Unavailable};

    use super::*;

    /// A block of column 0 under `rs-3-2`.
    const BLOCK: u32 = 2;

    /// Builds one member per letter: `h` has the block, `q` has it but is quarantined, `o` is intact without it, `t`
    /// has its tombstone, `-` has no replica and `?` did not respond.
    fn holdings(replication: &str, members: &str) -> Holdings {
        let only_if = |is_set: bool| LocalSet::from_iter(is_set.then_some(BLOCK));
        let replica = |(shard, letter): (usize, char)| Replica {
            shard,
            is_member: true,
            is_quarantined: letter == 'q',
            listing: (letter != '?').then(|| Listing {
                blocks: only_if("hq".contains(letter)),
                tombstones: only_if(letter == 't'),
                is_complete: letter != '-',
            }),
        };
        Holdings::new(replication.parse().unwrap(), members.chars().enumerate().map(replica).collect(), only_if(false))
    }

    #[test]
    fn a_block_has_the_state_that_its_replicas_allow() {
        let (coded, packed) = ("EC/rs-3-2-1024k", "EC-PACKED/rs-3-2-1024k");
        for (replication, members, expected) in [
            ("THREE", "hhh", None),
            ("THREE", "-?h", None),
            ("THREE", "qo?", Some(Suspect)),
            ("THREE", "o-?", Some(Unavailable)),
            ("THREE", "oo-", Some(Lost)),
            ("THREE", "hht", Some(Lost)),
            ("THREE", "", Some(Lost)),
            (coded, "h-h?h", None),
            (coded, "hq-h-", Some(Suspect)),
            (coded, "hh?-o", Some(Unavailable)),
            (coded, "h?-oo", Some(Lost)),
            (packed, "h----", None),
            (packed, "?oo?o", None),
            (packed, "-oooh", None),
            (packed, "qoooo", None),
            (packed, "q--oo", Some(Suspect)),
            (packed, "?--oo", Some(Unavailable)),
            (packed, "-o?-o", Some(Unavailable)),
            (packed, "-o--o", Some(Lost)),
            (packed, "ooohh", Some(Lost)),
        ] {
            let damage = holdings(replication, members).damage(&LocalSet::from_iter([BLOCK]));
            assert_eq!(damage.state(BLOCK), expected, "{replication} {members}");
        }
    }

    #[test]
    fn live_blocks_exclude_deleted_blocks_and_packed_parity() {
        for (replication, members, expected) in [
            ("THREE", "o?h", true),
            ("THREE", "hht", false),
            ("EC/rs-3-2-1024k", "ooooh", true),
            ("EC-PACKED/rs-3-2-1024k", "ooohh", false),
            ("EC-PACKED/rs-3-2-1024k", "hoooo", true),
        ] {
            assert_eq!(holdings(replication, members).live_blocks().contains(BLOCK), expected, "{members}");
        }
    }
}
