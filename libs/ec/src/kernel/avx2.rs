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
use crate::matrix::Factors;

/// The products of one coefficient with all low nibbles, followed by those with all high nibbles. Each set is stored
/// twice, because VPSHUFB performs separate lookups in each half of a register.
type Table = Strip;

static TABLES: [Table; 256] = {
    let mut tables = [[0; 64]; 256];
    let mut at = 0;
    while at < 256 * 64 {
        let (factor, high, bits) = (at / 64, at / 32 % 2, at % 16);
        tables[factor][at % 64] = multiply(factor as u8, (bits << (4 * high)) as u8);
        at += 1;
    }
    tables
};

/// Implements [`super::Kernel::combine`] for whole strips.
#[target_feature(enable = "avx2")]
pub(super) fn combine<const N: usize>(
    mut outputs: [&mut [Strip]; N],
    factors: &[Factors],
    inputs: &[&[Strip]],
    add: bool,
) {
    let tables: Vec<[Table; N]> =
        factors.iter().map(|factors| from_fn(|output| TABLES[usize::from(factors[output])])).collect();
    for at in 0..outputs[0].len() {
        let mut sums = [[_mm256_setzero_si256(); 2]; N];
        if add {
            for (sum, output) in sums.iter_mut().zip(&outputs) {
                *sum = load(&output[at]);
            }
        }
        for (input, tables) in inputs.iter().zip(&tables) {
            let [first, second] = load(&input[at]);
            for (sum, table) in sums.iter_mut().zip(tables) {
                let table = load(table);
                sum[0] = _mm256_xor_si256(sum[0], products(table, first));
                sum[1] = _mm256_xor_si256(sum[1], products(table, second));
            }
        }
        for (output, sum) in outputs.iter_mut().zip(sums) {
            store(&mut output[at], sum);
        }
    }
}

#[target_feature(enable = "avx2")]
#[inline]
fn products([of_low, of_high]: [__m256i; 2], bytes: __m256i) -> __m256i {
    let four_bits = _mm256_set1_epi8(15);
    let low = _mm256_and_si256(bytes, four_bits);
    let high = _mm256_and_si256(_mm256_srli_epi64::<4>(bytes), four_bits);
    _mm256_xor_si256(_mm256_shuffle_epi8(of_low, low), _mm256_shuffle_epi8(of_high, high))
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
