//! The portable kernel, which computes a byte's products for all outputs with one table lookup. It reaches about 2
//! GB/s, a tenth of the speed of the SIMD kernels.

use std::array::from_fn;

use super::{STRIP_BYTES, Strip};
use crate::field::multiply;
use crate::matrix::Coefficients;

/// Maps a byte to its products with one input's coefficients. The product for output `i` is in little-endian byte `i`.
type Table = [u32; 256];

/// Implements [`super::Kernel::combine`] for whole strips.
pub(super) fn combine<const N: usize>(
    mut outputs: [&mut [Strip]; N],
    coefficients: &[Coefficients],
    inputs: &[&[Strip]],
    accumulate: bool,
) {
    let tables: Vec<Table> = coefficients.iter().map(build_table).collect();
    for strip in 0..outputs[0].len() {
        let mut sums = [0; STRIP_BYTES];
        for (input, table) in inputs.iter().zip(&tables) {
            for (sum, byte) in sums.iter_mut().zip(&input[strip]) {
                *sum ^= table[usize::from(*byte)];
            }
        }
        for (output, shift) in outputs.iter_mut().zip((0..).step_by(8)) {
            let before = if accumulate { output[strip] } else { [0; STRIP_BYTES] };
            output[strip] = from_fn(|byte| before[byte] ^ (sums[byte] >> shift) as u8);
        }
    }
}

fn build_table(coefficients: &Coefficients) -> Table {
    let mut table = [0; 256];
    for bit in 0..8 {
        // Multiplication is linear, so setting this bit adds the same products to the entry of every smaller byte.
        let products = u32::from_le_bytes(coefficients.map(|coefficient| multiply(coefficient, 1 << bit)));
        let (below, above) = table.split_at_mut(1 << bit);
        for (sum, rest) in above.iter_mut().zip(below) {
            *sum = *rest ^ products;
        }
    }
    table
}
