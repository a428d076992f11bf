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
use crate::matrix::Factors;

/// The bit matrix of each coefficient. The highest byte selects the input bits that form bit 0 of the product, and the
/// lowest byte those that form bit 7.
static MATRICES: [i64; 256] = {
    let mut matrices = [0; 256];
    let mut at = 0;
    while at < 256 * 64 {
        let (factor, from, to) = (at / 64, at / 8 % 8, at % 8);
        let bit = multiply(factor as u8, 1 << from) >> to & 1;
        matrices[factor] |= (bit as i64) << (8 * (7 - to) + from);
        at += 1;
    }
    matrices
};

/// Implements [`super::Kernel::combine`] for whole strips.
#[target_feature(enable = "avx512f,gfni")]
pub(super) fn combine<const N: usize>(
    mut outputs: [&mut [Strip]; N],
    factors: &[Factors],
    inputs: &[&[Strip]],
    add: bool,
) {
    let matrices: Vec<[i64; N]> =
        factors.iter().map(|factors| from_fn(|output| MATRICES[usize::from(factors[output])])).collect();
    for at in 0..outputs[0].len() {
        let mut sums = [_mm512_setzero_si512(); N];
        if add {
            for (sum, output) in sums.iter_mut().zip(&outputs) {
                *sum = load(&output[at]);
            }
        }
        for (input, matrices) in inputs.iter().zip(&matrices) {
            let bytes = load(&input[at]);
            for (sum, matrix) in sums.iter_mut().zip(matrices) {
                let product = _mm512_gf2p8affine_epi64_epi8::<0>(bytes, _mm512_set1_epi64(*matrix));
                *sum = _mm512_xor_si512(*sum, product);
            }
        }
        for (output, sum) in outputs.iter_mut().zip(sums) {
            store(&mut output[at], sum);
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
