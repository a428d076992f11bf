//! Computes the CRC32C of four windows in parallel.
//!
//! The `crc32` instruction has a latency of three cycles but a throughput of one per cycle, so a single checksum uses
//! only a third of its capacity. A library must split one message and recombine the parts, whereas windows are already
//! independent. On AMD Zen 3, this module takes 0.7 of the time of `crc_fast` for 16 KiB windows, and 0.45 for Hadoop's
//! 512-byte windows. With AVX-512, `crc_fast` folds 64 bytes per step and is used instead.

#![expect(unsafe_code, reason = "uses an SSE 4.2 instruction after detecting it at run time")]

use std::arch::x86_64::_mm_crc32_u64;

/// Appends the CRCs of the leading `size`-byte windows to `crcs`, four at a time, and returns the remaining bytes.
///
/// Returns all of `bytes` if this method is unsupported or slower than `crc_fast`.
pub(super) fn checksum_windows<'a>(bytes: &'a [u8], size: usize, crcs: &mut Vec<u32>) -> &'a [u8] {
    let library_is_faster = is_x86_feature_detected!("avx512vl") && is_x86_feature_detected!("vpclmulqdq");
    if library_is_faster || !size.is_multiple_of(8) || !is_x86_feature_detected!("sse4.2") {
        return bytes;
    }
    let groups = bytes.chunks_exact(4 * size);
    let rest = groups.remainder();
    for group in groups {
        // SAFETY: the check above confirmed that the processor supports SSE 4.2.
        crcs.extend(unsafe { checksum_quarters(group.as_chunks().0) });
    }
    rest
}

/// Returns the CRC32C of each quarter of `words`.
#[target_feature(enable = "sse4.2")]
fn checksum_quarters(words: &[[u8; 8]]) -> [u32; 4] {
    let length = words.len() / 4;
    let a = &words[..length];
    let b = &words[length..][..length];
    let c = &words[2 * length..][..length];
    let d = &words[3 * length..][..length];
    let mut sums = [u64::from(u32::MAX); 4];
    for index in 0..length {
        sums[0] = _mm_crc32_u64(sums[0], u64::from_le_bytes(a[index]));
        sums[1] = _mm_crc32_u64(sums[1], u64::from_le_bytes(b[index]));
        sums[2] = _mm_crc32_u64(sums[2], u64::from_le_bytes(c[index]));
        sums[3] = _mm_crc32_u64(sums[3], u64::from_le_bytes(d[index]));
    }
    sums.map(|sum| !(sum as u32))
}
