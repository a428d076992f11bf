//! Plans the reads of encrypted keys (docs/internals/decisions/0008-encryption.md).
//!
//! A lookup returns the keys of the segments in its range. Callers use plaintext offsets, whereas block locations use
//! stored offsets.

use std::ops::Range;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{FrameDecryptor, segment, stored_length};
use ozone_proto::om::v1::{self as om, KeyFound, KeyInfo};

pub(crate) fn encryption_of(info: &KeyInfo) -> Option<&om::Encryption> {
    info.meta.as_ref()?.encryption.as_ref()
}

fn is_encrypted(found: &KeyFound) -> bool {
    found.info.as_ref().and_then(encryption_of).is_some()
}

/// Checks that a lookup with `want_data` has the keys that decrypt the data, if it needs any.
///
/// # Errors
/// The OM's reason for withholding the keys, such as `NotSupported` for SSE-C, or `PermissionDenied` from a KMS.
pub fn check_readable(found: &KeyFound) -> Result<(), Error> {
    found.key_error.clone().map_or(Ok(()), |error| Err(error.into()))
}

/// Returns whether `found` has everything that a read of `range` needs. This is for callers that cache lookups.
pub fn covers(found: &KeyFound, range: &Range<u64>) -> bool {
    let is_too_short = || found.info.as_ref().is_none_or(|info| info.length < range.end);
    if is_encrypted(found)
        && (is_too_short() || found.segments.is_empty() || !segment::has_keys(&found.segments, range))
    {
        return false;
    }
    let (Some(first), Some(last)) = (found.blocks.first(), found.blocks.last()) else {
        // A rewrite keeps the content ID of an inline file, which can then grow.
        return found.is_inline && !is_too_short();
    };
    let range = stored_range(found, range);
    let end = last.offset + last.block.as_ref().map_or(0, |block| block.length);
    first.offset <= range.start && range.end <= end
}

/// Returns the stored bytes that a read of `range` needs.
pub(super) fn stored_range(found: &KeyFound, range: &Range<u64>) -> Range<u64> {
    if is_encrypted(found) { segment::stored_range(&found.segments, range) } else { range.clone() }
}

/// Returns the decryptor for `range` if the key is encrypted, and the stored bytes to read.
pub(super) fn plan(found: &KeyFound, range: Range<u64>) -> Result<(Option<Box<FrameDecryptor>>, Range<u64>), Error> {
    if !is_encrypted(found) {
        return Ok((None, range));
    }
    check_readable(found)?;
    if !range.is_empty() && (found.segments.is_empty() || !segment::has_keys(&found.segments, &range)) {
        let text = format!("the key is encrypted, and its lookup returned no keys for the range {range:?}");
        return Err(Error::new(ErrorCode::NotSupported, text));
    }
    let (decryptor, stored) = FrameDecryptor::new(&found.segments, &range)?;
    Ok((Some(Box::new(decryptor)), stored))
}

/// The last segment that a reader needs. A merge encrypts the last segments of a file again, so a later lookup has the
/// same stored bytes only if it still has this segment.
#[derive(Clone)]
pub(super) struct LastSegment {
    salt: Bytes,
}

impl LastSegment {
    /// Returns the segment that contains the stored byte before `stored_end`, or `None` if the key is not encrypted.
    pub fn find(found: &KeyFound, stored_end: u64) -> Option<Self> {
        let mut segments = segment::with_offsets(&found.segments);
        let (last, ..) = segments.find(|(segment, _, start)| start + stored_length(segment.length) >= stored_end)?;
        Some(Self { salt: last.salt.clone() })
    }

    /// Returns `found` if it has the segment, and otherwise `KeyChanged`.
    pub fn require(&self, found: KeyFound) -> Result<KeyFound, Error> {
        match found.segments.iter().any(|segment| segment.salt == self.salt) {
            true => Ok(found),
            false => Err(Error::new(ErrorCode::KeyChanged, "the file's last blocks were merged during the read")),
        }
    }
}
