//! Parsing and formatting of S3's timestamps: HTTP dates in headers, ISO 8601 in XML documents, and the ISO 8601 basic
//! format in signatures.
//!
//! Responses are in UTC. Internally, timestamps are milliseconds since the Unix epoch.
//!
//! This module does not use `httpdate` or `chrono`, because they accept and produce different dates:
//!
//! - `httpdate` rejects the `UTC`, `+0000` and `-0000` zones that S3 clients send. It also panics on a date after the
//!   year 9999, which the expiry date of a lifecycle rule can be.
//! - `chrono` accepts leap seconds and arbitrary zone offsets, and rejects a date whose weekday is wrong.

use ozone_common::time::Utc;

const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"]; // 1970 began on a Thursday
const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// Formats an HTTP date (RFC 9110), such as `Sun, 06 Nov 1994 08:49:37 GMT`. Milliseconds are truncated.
pub(crate) fn http_date(ms: u64) -> String {
    let Utc { year, month, day, hour, minute, second, .. } = Utc::from_ms(ms);
    let weekday = DAYS[(ms / 86_400_000 % 7) as usize];
    let month = MONTHS[usize::from(month - 1)];
    format!("{weekday}, {day:02} {month} {year:04} {hour:02}:{minute:02}:{second:02} GMT")
}

/// Formats a timestamp for XML documents, such as `1994-11-06T08:49:37.000Z`.
pub(crate) fn iso_8601(ms: u64) -> String {
    Utc::from_ms(ms).to_string()
}

/// Parses an `x-amz-date` value, such as `20130524T000000Z`. Returns `None` if it is malformed.
pub(crate) fn parse_amz_date(text: &[u8]) -> Option<u64> {
    if text.len() != 16 || text[8] != b'T' || text[15] != b'Z' {
        return None;
    }
    let field = |range: std::ops::Range<usize>| parse_digits(&text[range]).and_then(|number| u8::try_from(number).ok());
    let month = field(4..6)?;
    let day = field(6..8)?;
    let hour = field(9..11)?;
    let minute = field(11..13)?;
    let second = field(13..15)?;
    Utc { year: parse_digits(&text[0..4])?, month, day, hour, minute, second, millisecond: 0 }.to_ms()
}

/// Parses a timestamp from an XML document, such as `2013-05-24T00:00:00.000Z`. The fraction is optional, the zone
/// can be an offset, and a date without a time means midnight UTC. Returns `None` if the text is malformed.
pub(crate) fn parse_iso_8601(text: &str) -> Option<u64> {
    let (date, time) = text.split_once('T').unwrap_or((text, "00:00:00Z"));
    let (time, zone) = time.split_at(time.find(['Z', '+', '-'])?);
    let offset_ms = i64::from(ozone_iam::parse_zone(zone)?) * 1000;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let fields = |text: &str, separator: char| -> Option<[u64; 3]> {
        let fields: Option<Vec<u64>> = text.split(separator).map(|field| parse_digits(field.as_bytes())).collect();
        fields?.try_into().ok()
    };
    let [year, month, day] = fields(date, '-')?;
    let [hour, minute, second] = fields(time, ':')?;
    // Clients send microseconds, which are truncated to milliseconds.
    let is_number = !fraction.is_empty() && fraction.bytes().all(|digit| digit.is_ascii_digit());
    let millisecond = parse_digits(format!("{fraction:0<3}").get(..3).filter(|_| is_number)?.as_bytes())? as u16;
    let to_u8 = |field: u64| u8::try_from(field).ok();
    let month = to_u8(month)?;
    let day = to_u8(day)?;
    let hour = to_u8(hour)?;
    let local = Utc { year, month, day, hour, minute: to_u8(minute)?, second: to_u8(second)?, millisecond };
    local.to_ms()?.checked_add_signed(-offset_ms)
}

/// Parses an HTTP date in the preferred format or either obsolete format (RFC 9110 §5.6.7). Returns `None` if it is
/// malformed, in which case the caller ignores the condition.
pub(crate) fn parse_http_date(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.trim();
    let fields: Vec<&str> = text.split([' ', '-', ',']).filter(|field| !field.is_empty()).collect();
    let (day, month, year, time) = match fields[..] {
        // Python clients send "-0000", which the split above turns into "0000".
        [_, day, month, year, time, "GMT" | "UTC" | "+0000" | "0000"] => (day, month, year, time),
        [_, month, day, time, year] => (day, month, year, time),
        _ => return None,
    };
    let parse_u8 = |field: &str| parse_digits(field.as_bytes()).and_then(|number| u8::try_from(number).ok());
    let mut time_fields = time.split(':').map(|field| parse_u8(field).filter(|_| field.len() == 2));
    let hour = time_fields.next()??;
    let minute = time_fields.next()??;
    let second = time_fields.next()??;
    let month = 1 + MONTHS.iter().position(|name| name.eq_ignore_ascii_case(month))? as u8;
    let year = match (year.len(), parse_digits(year.as_bytes())?) {
        (4, year) => year,
        (2, year) => year + if year < 70 { 2000 } else { 1900 },
        _ => return None,
    };
    let timestamp = Utc { year, month, day: parse_u8(day)?, hour, minute, second, millisecond: 0 };
    timestamp.to_ms().filter(|_| time_fields.next().is_none())
}

fn parse_digits(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || digits.len() > 4 {
        return None;
    }
    digits.iter().try_fold(0, |value, digit| digit.is_ascii_digit().then(|| value * 10 + u64::from(digit - b'0')))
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
        assert_eq!(parse_amz_date(b"20130524T000000Z"), Some(1_369_353_600_000));
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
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
            ("1994-11-06T08:49Z", None),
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
