//! Computes eight MD5 digests in parallel, by running RFC 1321 on vectors of eight words.
//!
//! Each MD5 step depends on the previous one, so a single message leaves most of a core idle. A vector step has the
//! same latency but serves eight messages: eight blocks take 1.1 times as long as one scalar block. AVX-512's rotate
//! and ternary logic instructions gain only 5%, which does not justify a second implementation.
//!
//! This module is safe code, but callers must check that the processor supports AVX2. `lanes.rs` does so.

use std::arch::x86_64::{
    __m256i, _mm_extract_epi32, _mm_set_epi32, _mm256_add_epi32, _mm256_and_si256, _mm256_andnot_si256,
    _mm256_castsi256_si128, _mm256_extracti128_si256, _mm256_or_si256, _mm256_set_m128i, _mm256_set1_epi32,
    _mm256_sllv_epi32, _mm256_srlv_epi32, _mm256_unpackhi_epi32, _mm256_unpackhi_epi64, _mm256_unpacklo_epi32,
    _mm256_unpacklo_epi64, _mm256_xor_si256,
};
use std::array::from_fn;
use std::hint::black_box;

use crate::{Block, State};

/// Number of messages in one vector.
pub(crate) const WIDTH: usize = 8;

/// The constant that each step adds: 2³² · |sin(step + 1)|.
const SINES: [[u32; 16]; 4] = [
    [
        0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501, 0x698098d8,
        0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
    ],
    [
        0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8, 0x21e1cde6,
        0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
    ],
    [
        0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70, 0x289b7ec6,
        0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
    ],
    [
        0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1, 0x6fa87e4f,
        0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
    ],
];

/// One word from each of the eight messages.
type Words = __m256i;

/// Updates each state with the blocks of its message. All messages must have as many blocks as the first.
#[target_feature(enable = "avx2")]
pub(crate) fn compress(states: &mut [State; WIDTH], messages: [&[Block]; WIDTH]) {
    let count = messages[0].len();
    let messages = messages.map(|blocks| &blocks[..count]);
    let block = |message: usize, index: usize| &messages[message][index];
    // Hide the constants from the compiler. It would add a known constant last, on the critical path of the next step,
    // which takes 1.3 times as long.
    let [sines_f, sines_g, sines_h, sines_i] = black_box(&SINES);
    let mut state = gather(|message| states[message]);
    for index in 0..count {
        let mut words = [state[0]; 16];
        for (quarter, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
            *words = gather(|message| quarter_words(block(message, index), quarter));
        }
        let f = |b, c, d| _mm256_xor_si256(d, _mm256_and_si256(b, _mm256_xor_si256(c, d)));
        let g = |b, c, d| _mm256_or_si256(_mm256_and_si256(d, b), _mm256_andnot_si256(d, c));
        let h = |b, c, d| _mm256_xor_si256(_mm256_xor_si256(c, d), b);
        let i = |b, c, d| _mm256_xor_si256(c, _mm256_or_si256(b, _mm256_xor_si256(d, _mm256_set1_epi32(-1))));
        let next = round(state, f, [7, 12, 17, 22], sines_f, |step| words[step]);
        let next = round(next, g, [5, 9, 14, 20], sines_g, |step| words[(5 * step + 1) % 16]);
        let next = round(next, h, [4, 11, 16, 23], sines_h, |step| words[(3 * step + 5) % 16]);
        let next = round(next, i, [6, 10, 15, 21], sines_i, |step| words[7 * step % 16]);
        state = from_fn(|word| _mm256_add_epi32(state[word], next[word]));
    }
    scatter(state, states);
}

/// Performs one round of sixteen steps.
#[target_feature(enable = "avx2")]
#[inline]
fn round(
    [mut a, mut b, mut c, mut d]: [Words; 4],
    mix: impl Fn(Words, Words, Words) -> Words,
    rotations: [i32; 4],
    sines: &[u32; 16],
    word: impl Fn(usize) -> Words,
) -> [Words; 4] {
    // The compiler unrolls these nested loops, but not a single loop of sixteen steps, which takes 1.6 times as long.
    for group in 0..4 {
        for (position, rotation) in rotations.into_iter().enumerate() {
            let step = 4 * group + position;
            let partial_sum =
                _mm256_add_epi32(_mm256_add_epi32(word(step), _mm256_set1_epi32(sines[step].cast_signed())), a);
            let sum = _mm256_add_epi32(partial_sum, mix(b, c, d));
            let left = _mm256_sllv_epi32(sum, _mm256_set1_epi32(rotation));
            let right = _mm256_srlv_epi32(sum, _mm256_set1_epi32(32 - rotation));
            (a, b, c, d) = (d, _mm256_add_epi32(_mm256_or_si256(left, right), b), b, c);
        }
    }
    [a, b, c, d]
}

fn quarter_words(block: &Block, quarter: usize) -> [u32; 4] {
    let words = &block.as_chunks::<4>().0[4 * quarter..];
    from_fn(|word| u32::from_le_bytes(words[word]))
}

/// Loads four words from each message, and transposes them so that vector `i` holds word `i` of every message.
#[target_feature(enable = "avx2")]
#[inline]
fn gather(message_words: impl Fn(usize) -> [u32; 4]) -> [Words; 4] {
    let row = |message| {
        let [a, b, c, d] = message_words(message).map(u32::cast_signed);
        _mm_set_epi32(d, c, b, a)
    };
    transpose(from_fn(|index| _mm256_set_m128i(row(index + 4), row(index))))
}

/// Reverses [`gather`], storing each message's words in its state.
#[target_feature(enable = "avx2")]
#[inline]
fn scatter(words: [Words; 4], states: &mut [State; WIDTH]) {
    let state = |row| {
        [
            _mm_extract_epi32::<0>(row),
            _mm_extract_epi32::<1>(row),
            _mm_extract_epi32::<2>(row),
            _mm_extract_epi32::<3>(row),
        ]
        .map(i32::cast_unsigned)
    };
    for (index, rows) in transpose(words).into_iter().enumerate() {
        states[index] = state(_mm256_castsi256_si128(rows));
        states[index + 4] = state(_mm256_extracti128_si256::<1>(rows));
    }
}

/// Transposes the 4×4 matrix in each 128-bit half of the vectors.
#[target_feature(enable = "avx2")]
#[inline]
fn transpose([a, b, c, d]: [Words; 4]) -> [Words; 4] {
    let (ab_low, ab_high) = (_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b));
    let (cd_low, cd_high) = (_mm256_unpacklo_epi32(c, d), _mm256_unpackhi_epi32(c, d));
    [
        _mm256_unpacklo_epi64(ab_low, cd_low),
        _mm256_unpackhi_epi64(ab_low, cd_low),
        _mm256_unpacklo_epi64(ab_high, cd_high),
        _mm256_unpackhi_epi64(ab_high, cd_high),
    ]
}
