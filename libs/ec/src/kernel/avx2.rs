//! The AVX2 kernel, which computes 32 products with two table lookups.
//!
//! The product of a byte and a constant is the sum of the products of the byte's low and high nibbles. Each nibble has
//! 16 possible products, which fit in a register, and VPSHUFB looks up all bytes at once. See Plank, Greenan and
//! Miller, "Screaming Fast Galois Field Arithmetic Using Intel SIMD Instructions", FAST 2013.

use std::arch::x86_64::{
    __m256i, _mm256_and_si256, _mm256_loadu_si256, _mm256_set1_epi8, _mm256_setzero_si256, _mm256_shuffle_epi8,
    _mm256_srli_epi64, _mm256_storeu_si256, _mm256_xor_si256,
};
use std::array::from_fn;

use super::Strip;
use crate::field::multiply;
use crate::matrix::Coefficients;

/// The products of one coefficient with all low nibbles, followed by those with all high nibbles. Each set is stored
/// twice, because VPSHUFB performs separate lookups in each half of a register.
type Table = Strip;

static TABLES: [Table; 256] = {
    let mut tables = [[0; 64]; 256];
    let mut index = 0;
    while index < 256 * 64 {
        let coefficient = index / 64;
        let high = index / 32 % 2;
        let nibble = index % 16;
        tables[coefficient][index % 64] = multiply(coefficient as u8, (nibble << (4 * high)) as u8);
        index += 1;
    }
    tables
};

/// Implements [`super::Kernel::combine`] for whole strips.
#[target_feature(enable = "avx2")]
pub(super) fn combine<const N: usize>(
    mut outputs: [&mut [Strip]; N],
    coefficients: &[Coefficients],
    inputs: &[&[Strip]],
    accumulate: bool,
) {
    let tables: Vec<[Table; N]> =
        coefficients.iter().map(|coefficients| from_fn(|output| TABLES[usize::from(coefficients[output])])).collect();
    for strip in 0..outputs[0].len() {
        let mut sums = [[_mm256_setzero_si256(); 2]; N];
        if accumulate {
            for (sum, output) in sums.iter_mut().zip(&outputs) {
                *sum = load(&output[strip]);
            }
        }
        for (input, tables) in inputs.iter().zip(&tables) {
            let [first, second] = load(&input[strip]);
            for (sum, table) in sums.iter_mut().zip(tables) {
                let table = load(table);
                sum[0] = _mm256_xor_si256(sum[0], products(table, first));
                sum[1] = _mm256_xor_si256(sum[1], products(table, second));
            }
        }
        for (output, sum) in outputs.iter_mut().zip(sums) {
            store(&mut output[strip], sum);
        }
    }
}

#[target_feature(enable = "avx2")]
#[inline]
fn products([low_table, high_table]: [__m256i; 2], bytes: __m256i) -> __m256i {
    let nibble_mask = _mm256_set1_epi8(15);
    let low = _mm256_and_si256(bytes, nibble_mask);
    let high = _mm256_and_si256(_mm256_srli_epi64::<4>(bytes), nibble_mask);
    _mm256_xor_si256(_mm256_shuffle_epi8(low_table, low), _mm256_shuffle_epi8(high_table, high))
}

#[target_feature(enable = "avx2")]
#[inline]
#[expect(unsafe_code, reason = "SIMD loads have no safe API")]
fn load(from: &Strip) -> [__m256i; 2] {
    let from: *const __m256i = from.as_ptr().cast();
    // SAFETY: Each load reads 32 bytes and needs no alignment, and `from` points to 64 bytes.
    unsafe { [_mm256_loadu_si256(from), _mm256_loadu_si256(from.add(1))] }
}

#[target_feature(enable = "avx2")]
#[inline]
#[expect(unsafe_code, reason = "SIMD stores have no safe API")]
fn store(to: &mut Strip, [first, second]: [__m256i; 2]) {
    let to: *mut __m256i = to.as_mut_ptr().cast();
    // SAFETY: Each store writes 32 bytes and needs no alignment, and `to` points to 64 exclusively borrowed bytes.
    unsafe {
        _mm256_storeu_si256(to, first);
        _mm256_storeu_si256(to.add(1), second);
    }
}
