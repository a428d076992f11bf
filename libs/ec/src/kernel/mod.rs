//! Computes linear combinations of whole shards with the fastest instructions that the processor supports.
//!
//! A kernel reads one strip of every input and accumulates all outputs in registers, so it reads the data once
//! regardless of the number of parity shards. Kernels process only whole strips. The tail of a shard is copied into a
//! zero-padded strip.
//!
//! The SIMD kernels do not use SIMD instructions in closures. Standard library functions are compiled without the
//! target features and cannot inline such a closure, which doubles the run time.

#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(target_arch = "x86_64")]
mod gfni;
mod portable;

use std::fmt;
use std::slice::{from_mut, from_ref};

use crate::matrix::Coefficients;

/// Number of bytes of each shard that a kernel processes at a time.
const STRIP_BYTES: usize = 64;
type Strip = [u8; STRIP_BYTES];

/// An implementation of the field arithmetic for one instruction set.
///
/// Invariant: this processor supports the instructions of every `Kernel` value, because only [`Kernel::available`]
/// creates one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kernel(Instructions);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Instructions {
    #[cfg(target_arch = "x86_64")]
    Gfni,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    Portable,
}

impl Kernel {
    /// Returns the kernels that this processor supports, fastest first.
    pub fn available() -> impl Iterator<Item = Self> {
        let all = [
            #[cfg(target_arch = "x86_64")]
            (Instructions::Gfni, is_x86_feature_detected!("gfni") && is_x86_feature_detected!("avx512f")),
            #[cfg(target_arch = "x86_64")]
            (Instructions::Avx2, is_x86_feature_detected!("avx2")),
            (Instructions::Portable, true),
        ];
        all.into_iter().filter(|(_, is_supported)| *is_supported).map(|(instructions, _)| Self(instructions))
    }

    /// Returns the fastest supported kernel.
    pub(crate) fn best() -> Self {
        Self::available().next().expect("the portable kernel is always available")
    }

    /// Sets each output to the sum of all inputs, each multiplied by its coefficient for that output. If `accumulate`
    /// is set, adds that sum to the output instead.
    ///
    /// All inputs and outputs must have the same length. There must be one set of coefficients per input, and at most
    /// four outputs.
    pub(crate) fn combine(
        self,
        coefficients: &[Coefficients],
        inputs: &[&[u8]],
        outputs: &mut [&mut [u8]],
        accumulate: bool,
    ) {
        let length = inputs[0].len();
        assert_eq!(coefficients.len(), inputs.len(), "each input needs coefficients");
        assert!(inputs.iter().all(|input| input.len() == length), "all inputs must have the same length");
        assert!(outputs.iter().all(|output| output.len() == length), "outputs must be as long as inputs");
        match outputs {
            [] => {}
            [a] => self.combine_into([a], coefficients, inputs, accumulate),
            [a, b] => self.combine_into([a, b], coefficients, inputs, accumulate),
            [a, b, c] => self.combine_into([a, b, c], coefficients, inputs, accumulate),
            [a, b, c, d] => self.combine_into([a, b, c, d], coefficients, inputs, accumulate),
            _ => unreachable!("no code has more than four parity shards"),
        }
    }

    fn combine_into<const N: usize>(
        self,
        mut outputs: [&mut [u8]; N],
        coefficients: &[Coefficients],
        inputs: &[&[u8]],
        accumulate: bool,
    ) {
        let strips: Vec<&[Strip]> = inputs.iter().map(|input| input.as_chunks().0).collect();
        self.combine_strips(
            outputs.each_mut().map(|output| output.as_chunks_mut().0),
            coefficients,
            &strips,
            accumulate,
        );

        let mut tails = outputs.map(|output| output.as_chunks_mut::<STRIP_BYTES>().1);
        if tails[0].is_empty() {
            return;
        }
        let padded = |tail: &[u8]| {
            let mut strip = [0; STRIP_BYTES];
            strip[..tail.len()].copy_from_slice(tail);
            strip
        };
        let inputs: Vec<Strip> = inputs.iter().map(|input| padded(input.as_chunks::<STRIP_BYTES>().1)).collect();
        let inputs: Vec<&[Strip]> = inputs.iter().map(from_ref).collect();
        let mut sums = tails.each_ref().map(|tail| padded(tail));
        self.combine_strips(sums.each_mut().map(from_mut), coefficients, &inputs, accumulate);
        for (tail, sum) in tails.iter_mut().zip(sums) {
            tail.copy_from_slice(&sum[..tail.len()]);
        }
    }

    #[cfg_attr(target_arch = "x86_64", expect(unsafe_code, reason = "CPU features are detected at run time"))]
    fn combine_strips<const N: usize>(
        self,
        outputs: [&mut [Strip]; N],
        coefficients: &[Coefficients],
        inputs: &[&[Strip]],
        accumulate: bool,
    ) {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: The function requires only AVX-512F and GFNI. This `Kernel` exists only if the processor supports
            // both.
            Instructions::Gfni => unsafe { gfni::combine(outputs, coefficients, inputs, accumulate) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: The function requires only AVX2. This `Kernel` exists only if the processor supports it.
            Instructions::Avx2 => unsafe { avx2::combine(outputs, coefficients, inputs, accumulate) },
            Instructions::Portable => portable::combine(outputs, coefficients, inputs, accumulate),
        }
    }
}

impl fmt::Display for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            #[cfg(target_arch = "x86_64")]
            Instructions::Gfni => "GFNI",
            #[cfg(target_arch = "x86_64")]
            Instructions::Avx2 => "AVX2",
            Instructions::Portable => "portable",
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::field::multiply_reference;

    /// Number of guard bytes around each shard, which a kernel must not modify.
    const MARGIN: usize = 70;

    proptest! {
        #[test]
        fn all_kernels_match_the_reference(
            (inputs, outputs) in (1..=10_usize, 1..=4_usize),
            length in prop_oneof![3 => 0..=300_usize, 1 => 300..=5000_usize],
            add: bool,
            seed: u64,
        ) {
            let mut rng = StdRng::seed_from_u64(seed);
            let coefficients: Vec<Coefficients> = (0..inputs).map(|_| rng.random()).collect();
            // Each shard starts at a random offset, so most are unaligned.
            let mut shards = |count| -> Vec<(usize, Vec<u8>)> {
                let mut shard = |_| {
                    let mut memory = vec![0; length + 2 * MARGIN];
                    rng.fill(&mut memory[..]);
                    (rng.random_range(0..=MARGIN), memory)
                };
                (0..count).map(&mut shard).collect()
            };
            let (sources, before) = (shards(inputs), shards(outputs));
            let sources: Vec<&[u8]> = sources.iter().map(|(at, memory)| &memory[*at..][..length]).collect();

            let mut expected = before.clone();
            for (output, (at, memory)) in expected.iter_mut().enumerate() {
                for (byte, sum) in memory[*at..][..length].iter_mut().enumerate() {
                    let products = sources.iter().zip(&coefficients).map(|(input, coefficients)| multiply_reference(input[byte], coefficients[output]));
                    *sum = products.fold(if add { *sum } else { 0 }, |sum, product| sum ^ product);
                }
            }
            for kernel in Kernel::available() {
                let mut actual = before.clone();
                let mut sums: Vec<&mut [u8]> = actual.iter_mut().map(|(at, memory)| &mut memory[*at..][..length]).collect();
                kernel.combine(&coefficients, &sources, &mut sums, add);
                prop_assert!(actual == expected, "{kernel}");
            }
        }
    }
}
