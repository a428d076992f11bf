//! Parsing and formatting of S3's timestamps: HTTP dates in headers, ISO 8601 in XML documents, and the ISO 8601 basic
//! format in signatures.
//!
//! Responses are in UTC. Internally, timestamps are milliseconds since the Unix epoch.

use std::fmt::Write;

use jiff::civil::DateTime;
use jiff::fmt::temporal::DateTimeParser;
use ozone_common::time::{self, Utc};

/// Formats an HTTP date (RFC 9110), such as `Sun, 06 Nov 1994 08:49:37 GMT`. Milliseconds are truncated.
pub(crate) fn http_date(ms: u64) -> String {
    let mut text = String::with_capacity("Sun, 06 Nov 1994 08:49:37 GMT".len());
    write!(text, "{}", Utc::from_ms(ms).format("%a, %d %b %Y %T GMT")).expect("writing to a String does not fail");
    text
}

/// Formats a timestamp for XML documents, such as `1994-11-06T08:49:37.000Z`.
pub(crate) fn iso_8601(ms: u64) -> String {
    Utc::from_ms(ms).to_string()
}

/// Formats an `x-amz-date` value, such as `20130524T000000Z`.
pub(crate) fn amz_date(ms: u64) -> String {
    Utc::from_ms(ms).format("%Y%m%dT%H%M%SZ").to_string()
}

/// Parses an `x-amz-date` value. Returns `None` if it is malformed.
pub(crate) fn parse_amz_date(text: &[u8]) -> Option<u64> {
    // The parser for ISO 8601 is faster than `strptime`, but also accepts other forms and leap seconds.
    let [date @ .., b'T', _, _, _, _, b'0'..=b'5', _, b'Z'] = <&[u8; 16]>::try_from(text).ok()? else { return None };
    if !date.iter().chain(&text[9..15]).all(u8::is_ascii_digit) {
        return None;
    }
    Utc::from_civil(DateTimeParser::new().parse_datetime(&text[..15]).ok()?).map(Utc::to_ms)
}

/// Parses a timestamp from an XML document or a header, such as `2013-05-24T00:00:00.000Z`. The fraction is optional,
/// the zone can be an offset, and a date without a time means midnight UTC. Returns `None` if the text is malformed.
pub(crate) fn parse_iso_8601(text: &str) -> Option<u64> {
    let ms = time::parse_iso_8601(text).or_else(|| time::parse_iso_8601(&format!("{text}T00:00Z")));
    // A retention date in a form that policies cannot read would escape their conditions.
    ms.filter(|_| ozone_iam::parse_calendar_time(text).is_some())
}

/// Parses an HTTP date in the preferred format or either obsolete format (RFC 9110 §5.6.7), and ignores its weekday.
/// Returns `None` if it is malformed, in which case the caller ignores the condition.
pub(crate) fn parse_http_date(text: &[u8]) -> Option<u64> {
    // jiff's parser for RFC 2822 lacks the obsolete formats, and reads an unknown zone such as `CET` as UTC.
    let text = std::str::from_utf8(text).ok()?.trim().split_once([',', ' '])?.1.trim_start();
    let (text, formats): (_, &[_]) = match text.rsplit_once(' ')? {
        (text, "GMT" | "UTC" | "+0000" | "-0000") => {
            (text.trim_end(), &["%d %b %Y %T", "%d %b %y %T", "%d-%b-%Y %T", "%d-%b-%y %T"])
        }
        _ => (text, &["%b %e %T %Y"]),
    };
    formats.iter().find_map(|format| Utc::from_civil(DateTime::strptime(format, text).ok()?)).map(Utc::to_ms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formats_and_parses_known_timestamps() {
        assert_eq!(http_date(784_111_777_000), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(iso_8601(784_111_777_123), "1994-11-06T08:49:37.123Z");
        assert_eq!(http_date(0), "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(http_date(u64::MAX), "Fri, 31 Dec 9999 23:59:59 GMT");
        assert_eq!(amz_date(1_369_353_600_999), "20130524T000000Z");
        assert_eq!(parse_amz_date(b"20130524T000000Z"), Some(1_369_353_600_000));
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            "Sun, 06-Nov-1994 08:49:37 GMT",
            "Sun, 6 nov 94 08:49:37 UTC",
            "Mon, 06 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sun, 06 Nov 1994 08:49:37 -0000",
        ] {
            assert_eq!(parse_http_date(text.as_bytes()), Some(784_111_777_000), "{text}");
        }
    }

    #[test]
    fn parses_iso_8601_dates() {
        for (text, ms) in [
            ("1994-11-06T08:49:37.123Z", Some(784_111_777_123)),
            ("1994-11-06T08:49:37.1239999Z", Some(784_111_777_123)),
            ("1994-11-06T08:49:37Z", Some(784_111_777_000)),
            ("1994-11-06T08:49:37.5+00:00", Some(784_111_777_500)),
            ("1994-11-06T14:19:37+05:30", Some(784_111_777_000)),
            ("1994-11-06T03:49:37.000-0500", Some(784_111_777_000)),
            ("1970-01-01T00:00:00+01:00", None),
            ("1994-11-06", Some(784_080_000_000)),
            ("1994-11-06T08:49:37", None),
            ("1994-11-06T08:49Z", Some(784_111_740_000)),
            ("9999-12-31T23:59:59Z", Some(253_402_300_799_000)),
            // Policies cannot read these forms of ISO 8601.
            ("19941106T084937Z", None),
            ("1994-11-06T08Z", None),
            ("1994-11-06T23:59:60Z", None),
            ("1994-11-06T08:49:37Z[UTC]", None),
            ("1994-11-06T08:49:37.Z", None),
            ("1994-11-06T08:49:37.-1Z", None),
            ("1994-13-06", None),
            ("19941106", None),
            ("", None),
        ] {
            assert_eq!(parse_iso_8601(text), ms, "{text}");
        }
    }

    #[test]
    fn rejects_malformed_dates() {
        for text in [
            "",
            "20130524T000000",
            "20130229T000000Z",
            "2013052aT000000Z",
            "20130524T240000Z",
            "20131301T000000Z",
            "20130524 000000Z",
            "20130524T235960Z",
            "20130524T00+000Z",
        ] {
            assert_eq!(parse_amz_date(text.as_bytes()), None, "{text}");
        }
        for text in [
            "",
            "yesterday",
            "Sun, 06 Nov 1994 08:49 GMT",
            "Sun, 31 Feb 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 CET",
            "Sun, 06 Nov 1994 08:49:37:00 GMT",
        ] {
            assert_eq!(parse_http_date(text.as_bytes()), None, "{text}");
        }
        assert!(parse_amz_date(b"20000229T235959Z").is_some() && parse_amz_date(b"21000229T000000Z").is_none());
    }

    proptest! {
        #[test]
        fn dates_round_trip(ms in 0u64..253_402_300_800_000) {
            let second = ms / 1000 * 1000;
            prop_assert_eq!(parse_http_date(http_date(ms).as_bytes()), Some(second));
            let basic: String = iso_8601(second).replace(['-', ':'], "").replace(".000", "");
            prop_assert_eq!(parse_amz_date(basic.as_bytes()), Some(second));
        }
    }

    #[test]
    fn fuzz_date_parsers() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/dates");
        ozone_fuzz::fuzz(corpus, &[b"GMT", b"Feb", b"29", b":", b"-"], |bytes| {
            let (basic, http) = (parse_amz_date(bytes), parse_http_date(bytes));
            for ms in [basic, http].into_iter().flatten() {
                assert_eq!(parse_http_date(http_date(ms).as_bytes()), Some(ms));
            }
            (basic.is_some(), http.is_some())
        });
    }
}
