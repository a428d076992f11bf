//! The GFNI kernel for AVX-512, which computes 64 products with one instruction.
//!
//! VGF2P8AFFINEQB multiplies each byte, as a vector of eight bits, by a bit matrix. Multiplication by a constant is
//! linear in the bits of the other operand, so it can be expressed as such a matrix. VGF2P8MULB would multiply
//! directly, but uses the AES polynomial instead of this field's.

use std::arch::x86_64::{
    __m512i, _mm512_gf2p8affine_epi64_epi8, _mm512_loadu_si512, _mm512_set1_epi64, _mm512_setzero_si512,
    _mm512_storeu_si512, _mm512_xor_si512,
};
use std::array::from_fn;

use super::Strip;
use crate::field::multiply;
use crate::matrix::Coefficients;

/// The bit matrix of each coefficient. The highest byte selects the input bits that form bit 0 of the product, and the
/// lowest byte those that form bit 7.
static MATRICES: [i64; 256] = {
    let mut matrices = [0; 256];
    let mut index = 0;
    while index < 256 * 64 {
        let coefficient = index / 64;
        let input_bit = index / 8 % 8;
        let output_bit = index % 8;
        let bit = multiply(coefficient as u8, 1 << input_bit) >> output_bit & 1;
        matrices[coefficient] |= (bit as i64) << (8 * (7 - output_bit) + input_bit);
        index += 1;
    }
    matrices
};

/// Implements [`super::Kernel::combine`] for whole strips.
#[target_feature(enable = "avx512f,gfni")]
pub(super) fn combine<const N: usize>(
    mut outputs: [&mut [Strip]; N],
    coefficients: &[Coefficients],
    inputs: &[&[Strip]],
    accumulate: bool,
) {
    let matrices: Vec<[i64; N]> =
        coefficients.iter().map(|coefficients| from_fn(|output| MATRICES[usize::from(coefficients[output])])).collect();
    for strip in 0..outputs[0].len() {
        let mut sums = [_mm512_setzero_si512(); N];
        if accumulate {
            for (sum, output) in sums.iter_mut().zip(&outputs) {
                *sum = load(&output[strip]);
            }
        }
        for (input, matrices) in inputs.iter().zip(&matrices) {
            let bytes = load(&input[strip]);
            for (sum, matrix) in sums.iter_mut().zip(matrices) {
                let product = _mm512_gf2p8affine_epi64_epi8::<0>(bytes, _mm512_set1_epi64(*matrix));
                *sum = _mm512_xor_si512(*sum, product);
            }
        }
        for (output, sum) in outputs.iter_mut().zip(sums) {
            store(&mut output[strip], sum);
        }
    }
}

#[target_feature(enable = "avx512f")]
#[inline]
#[expect(unsafe_code, reason = "SIMD loads have no safe API")]
fn load(from: &Strip) -> __m512i {
    // SAFETY: The load reads 64 bytes and needs no alignment, and `from` is 64 bytes long.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}

#[target_feature(enable = "avx512f")]
#[inline]
#[expect(unsafe_code, reason = "SIMD stores have no safe API")]
fn store(to: &mut Strip, bytes: __m512i) {
    // SAFETY: The store writes 64 bytes and needs no alignment, and `to` is 64 exclusively borrowed bytes.
    unsafe { _mm512_storeu_si512(to.as_mut_ptr().cast(), bytes) }
}
