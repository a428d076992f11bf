//! One pass over blocks of several messages: all at once where the processor has vectors for it, else one after the other.

use md5::block_api::compress as compress_one;

#[cfg(target_arch = "x86_64")]
use crate::avx2;
use crate::{Block, State};

/// A message's part of a pass.
pub(crate) struct Lane<'a> {
    /// What the blocks change.
    pub state: &'a mut State,
    /// The message's next blocks.
    pub blocks: &'a [Block],
}

/// The number of messages that take a pass no longer than one does.
pub(crate) fn width() -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        return avx2::WIDTH;
    }
    1
}

/// Takes every message on over its blocks. All have equally many; the messages are at most [`width`].
pub(crate) fn compress(lanes: &mut [Lane<'_>]) {
    #[cfg(target_arch = "x86_64")]
    if lanes.len() > 1 && is_x86_feature_detected!("avx2") {
        use std::array::from_fn;
        // Where messages are missing, the first one's blocks stand in: they are at hand, and what comes of them is dropped.
        let blocks = from_fn(|at| lanes.get(at).unwrap_or(&lanes[0]).blocks);
        let mut states = from_fn(|at| lanes.get(at).map_or([0; 4], |lane| *lane.state));
        // SAFETY: the function needs AVX2 and nothing else, and the processor has it.
        #[expect(unsafe_code, reason = "what the processor has is known at run time only")]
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
        fn together_as_one_by_one(
            mut states in vec(any::<State>(), 0..=width()),
            seeds in uniform32(any::<u8>()),
            count in 0..5_usize,
        ) {
            // Every block of every message is another one.
            let block = |lane: usize, at: usize| -> Block {
                std::array::from_fn(|byte| seeds[byte % 32].wrapping_mul(byte as u8 | 1).wrapping_add((lane * 31 + at) as u8))
            };
            let messages: Vec<Vec<Block>> =
                (0..states.len()).map(|lane| (0..count).map(|at| block(lane, at)).collect()).collect();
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
