//! Parsing of the `Range` and `x-amz-copy-source-range` headers (RFC 9110 §14; S3 API, "GetObject", "UploadPartCopy").

use std::ops::Range;

/// The byte range that a read requests. As in S3, multiple ranges, other units and malformed ranges are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ByteRange {
    /// The first and last byte, both inclusive. Without a last byte, the range extends to the end of the object.
    From(u64, Option<u64>),
    /// The given number of bytes at the end of the object.
    Last(u64),
}

/// The error for a range that contains no byte of the object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotSatisfiable;

impl ByteRange {
    /// Parses a `Range` header. Returns `None` if the header is to be ignored, so that the whole object is read.
    pub fn parse(header: &str) -> Option<Self> {
        let (unit, spec) = header.trim().split_once('=')?;
        if !unit.trim().eq_ignore_ascii_case("bytes") {
            return None;
        }
        let (first, last) = spec.trim().split_once('-')?;
        if first.is_empty() {
            return Some(Self::Last(parse_offset(last)?));
        }
        let first = parse_offset(first)?;
        if last.is_empty() {
            return Some(Self::From(first, None));
        }
        let last = parse_offset(last)?;
        (first <= last).then_some(Self::From(first, Some(last)))
    }

    /// Returns the offsets that this range selects in an object of `length` bytes.
    ///
    /// # Errors
    /// [`NotSatisfiable`] if the range selects no bytes: it starts at or after the end, or requests the last 0 bytes.
    pub fn resolve(self, length: u64) -> Result<Range<u64>, NotSatisfiable> {
        match self {
            Self::From(first, _) if first >= length => Err(NotSatisfiable),
            Self::From(first, last) => Ok(first..last.map_or(length, |last| last.saturating_add(1).min(length))),
            Self::Last(count) if count == 0 || length == 0 => Err(NotSatisfiable),
            Self::Last(count) => Ok(length.saturating_sub(count)..length),
        }
    }
}

/// Parses an `x-amz-copy-source-range` header. Both ends must be present and in order.
pub fn parse_copy_range(header: &str) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let (first, last) = (parse_offset(first)?, parse_offset(last)?);
    (first <= last && last < u64::MAX).then(|| first..last + 1)
}

/// Parses a number that consists only of digits, unlike `u64::from_str`, which also accepts a sign. A number that
/// overflows becomes `u64::MAX`, which is beyond the end of every object.
fn parse_offset(text: &str) -> Option<u64> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_resolves_ranges() {
        for (header, expected) in [
            ("bytes=0-0", Some(Ok(0..1))),
            ("bytes=0-9", Some(Ok(0..10))),
            ("bytes=2-4", Some(Ok(2..5))),
            ("bytes=2-", Some(Ok(2..10))),
            ("bytes=9-", Some(Ok(9..10))),
            ("bytes=5-100", Some(Ok(5..10))),
            ("bytes=5-99999999999999999999999", Some(Ok(5..10))),
            ("bytes=10-", Some(Err(NotSatisfiable))),
            ("bytes=10-20", Some(Err(NotSatisfiable))),
            ("bytes=99999999999999999999999-", Some(Err(NotSatisfiable))),
            ("bytes=-3", Some(Ok(7..10))),
            ("bytes=-10", Some(Ok(0..10))),
            ("bytes=-11", Some(Ok(0..10))),
            ("bytes=-0", Some(Err(NotSatisfiable))),
            ("Bytes=1-2", Some(Ok(1..3))),
            (" bytes = 1-2 ", Some(Ok(1..3))),
            ("bytes=4-2", None),
            ("bytes=0-1,3-4", None),
            ("bytes=-", None),
            ("bytes=", None),
            ("bytes", None),
            ("bytes=a-b", None),
            ("bytes=+1-2", None),
            ("bytes=1--2", None),
            ("items=0-1", None),
            ("", None),
        ] {
            assert_eq!(ByteRange::parse(header).map(|range| range.resolve(10)), expected, "{header}");
        }
    }

    #[test]
    fn no_range_is_satisfiable_for_an_empty_object() {
        for header in ["bytes=0-", "bytes=0-0", "bytes=-1", "bytes=-0"] {
            assert_eq!(ByteRange::parse(header).unwrap().resolve(0), Err(NotSatisfiable), "{header}");
        }
    }

    #[test]
    fn copy_range_requires_both_ends() {
        assert_eq!(parse_copy_range("bytes=0-21"), Some(0..22));
        assert_eq!(parse_copy_range("bytes=3-3"), Some(3..4));
        for bad in [
            "0-2",
            "bytes=0",
            "bytes=hello-world",
            "bytes=0-bar",
            "bytes=hello-",
            "bytes=0-2,3-5",
            "bytes=-5",
            "bytes=5-",
            "bytes=4-2",
            "bytes=0-18446744073709551615",
        ] {
            assert_eq!(parse_copy_range(bad), None, "{bad}");
        }
    }
}
