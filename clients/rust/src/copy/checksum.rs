//! Finds the CRC32C of a range of encrypted data that a copy shares, and that so passes through no writer.

use std::ops::Range;

use ozone_common::Error;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_proto::om::v1 as om;

use super::Source;
use crate::context::CallContext;
use crate::read::KeyReader;

/// The number of zero bytes whose appending maps each CRC32C register to itself.
const PERIOD: u64 = (1 << 31) - 1;

/// Reads the rest of `reader`, and returns the CRC32C of those bytes.
///
/// # Errors
/// The same as [`KeyReader::next`].
pub async fn read_crc32c(mut reader: KeyReader) -> Result<u32, Error> {
    let mut crc = 0;
    while let Some(bytes) = reader.next().await? {
        crc = crc32c_combine(crc, crc32c(&bytes), bytes.len() as u64);
    }
    Ok(crc)
}

/// Returns the CRC32C of `range` of `source`, whose lookup returned `found`. For a truncate, this reads the kept or the
/// removed bytes, whichever are fewer.
pub(super) async fn of_range(
    ctx: &CallContext,
    source: &Source,
    found: &om::KeyFound,
    range: Range<u64>,
) -> Result<u32, Error> {
    let info = source.info();
    let rest = info.length - range.end;
    let readable: u64 = found.segments.iter().filter(|it| !it.key.is_empty()).map(|it| it.length).sum();
    let whole = info.meta.as_ref().and_then(|meta| meta.checksum.as_ref()?.to_crc32c());
    if let Some(whole) = whole.filter(|_| range.start == 0 && rest < range.end && readable == info.length) {
        match read_crc32c(source.reader(ctx, range.end..info.length)?).await {
            Ok(removed) => return Ok(without_suffix(whole, removed, rest)),
            // A user may truncate a file because its end is lost.
            Err(error) => tracing::warn!(%error, "failed to read the end of a file; reading its start instead"),
        }
    }
    read_crc32c(source.reader(ctx, range)?).await
}

/// Reverses [`crc32c_combine`]: returns the CRC32C of the bytes before a suffix.
const fn without_suffix(whole: u32, suffix: u32, suffix_length: u64) -> u32 {
    crc32c_combine(whole ^ suffix, 0, PERIOD - suffix_length % PERIOD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_suffix_reverses_combining() {
        for length in [0, 1, 70_000, PERIOD - 1, PERIOD, PERIOD + 1, 5 << 40] {
            for (first, second) in [(0, 0), (1, 2), (0xdead_beef, 0x0102_0304), (u32::MAX, 7)] {
                assert_eq!(without_suffix(crc32c_combine(first, second, length), second, length), first, "{length}");
            }
        }
    }
}
