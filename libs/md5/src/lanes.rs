//! Compresses blocks of several messages in one pass: in parallel if the processor supports AVX2, and otherwise
//! sequentially.

use md5::block_api::compress as compress_one;

#[cfg(target_arch = "x86_64")]
use crate::avx2;
use crate::{Block, State};

/// One message's share of a pass.
pub(crate) struct Lane<'a> {
    /// The state to update.
    pub state: &'a mut State,
    /// The message's next blocks.
    pub blocks: &'a [Block],
}

/// Returns the number of messages that one pass hashes in about the same time as a single message.
pub(crate) fn width() -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        return avx2::WIDTH;
    }
    1
}

/// Updates each lane's state with its blocks. All lanes must have the same number of blocks, and there must be at most
/// [`width`] lanes.
pub(crate) fn compress(lanes: &mut [Lane<'_>]) {
    assert!(lanes.iter().all(|lane| lane.blocks.len() == lanes[0].blocks.len()), "the lanes have equal lengths");
    #[cfg(target_arch = "x86_64")]
    if lanes.len() > 1 && is_x86_feature_detected!("avx2") {
        use std::array::from_fn;
        assert!(lanes.len() <= avx2::WIDTH, "one pass hashes every lane");
        // Fill unused lanes with the first lane's blocks, which are already in the CPU cache, and discard their
        // results.
        let blocks = from_fn(|index| lanes.get(index).unwrap_or(&lanes[0]).blocks);
        let mut states = from_fn(|index| lanes.get(index).map_or([0; 4], |lane| *lane.state));
        // SAFETY: The function requires only AVX2, which was detected above.
        #[expect(unsafe_code, reason = "CPU features are detected at run time")]
        unsafe {
            avx2::compress(&mut states, blocks);
        }
        for (lane, state) in lanes.iter_mut().zip(states) {
            *lane.state = state;
        }
        return;
    }
    for lane in lanes {
        compress_one(lane.state, lane.blocks);
    }
}

#[cfg(test)]
mod tests {
    use proptest::array::uniform32;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parallel_compression_matches_sequential(
            mut states in vec(any::<State>(), 0..=width()),
            seeds in uniform32(any::<u8>()),
            count in 0..5_usize,
        ) {
            // Make every block of every message distinct.
            let block = |lane: usize, index: usize| -> Block {
                std::array::from_fn(|byte| seeds[byte % 32].wrapping_mul(byte as u8 | 1).wrapping_add((lane * 31 + index) as u8))
            };
            let messages: Vec<Vec<Block>> =
                (0..states.len()).map(|lane| (0..count).map(|index| block(lane, index)).collect()).collect();
            let mut expected = states.clone();
            for (state, blocks) in expected.iter_mut().zip(&messages) {
                compress_one(state, blocks);
            }
            let mut lanes: Vec<Lane<'_>> =
                states.iter_mut().zip(&messages).map(|(state, blocks)| Lane { state, blocks }).collect();
            compress(&mut lanes);
            prop_assert_eq!(states, expected);
        }
    }
}
