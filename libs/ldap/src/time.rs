//! Parses a `GeneralizedTime` (RFC 4517, section 3.3.13). A server returns it as it was written, in any of its forms.

use jiff::civil::{DateTime, date};

const HOUR_MS: i64 = 3_600_000;
const MINUTE_MS: i64 = 60_000;

/// Returns the milliseconds since the Unix epoch, or `None` if `text` is malformed.
pub(crate) fn parse_ms(text: &str) -> Option<i64> {
    let (local, zone) = text.split_at(text.find(['Z', '+', '-'])?);
    let (whole, fraction) = local.split_once(['.', ',']).unwrap_or((local, "0"));
    // The fraction is one of the last unit.
    let (century, year, month, day, hour, rest, unit_ms) = match *pairs(whole)? {
        [c, y, m, d, h] => (c, y, m, d, h, [0, 0], HOUR_MS),
        [c, y, m, d, h, minute] => (c, y, m, d, h, [minute, 0], MINUTE_MS),
        [c, y, m, d, h, minute, second @ 0..=60] => (c, y, m, d, h, [minute, second], 1000),
        _ => return None,
    };
    let minute = DateTime::new(i16::from(century) * 100 + i16::from(year), month, day, hour, rest[0], 0, 0).ok()?;
    let minute_ms = minute.duration_since(date(1970, 1, 1).at(0, 0, 0, 0)).as_secs() * 1000;
    let is_number = !fraction.is_empty() && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let fraction: f64 = format!("0.{fraction}").parse().ok().filter(|_| is_number)?;
    Some(minute_ms + i64::from(rest[1]) * 1000 + (fraction * unit_ms as f64) as i64 - offset_ms(zone)?)
}

fn offset_ms(zone: &str) -> Option<i64> {
    let (sign, digits) = zone.split_at(1);
    let (hours, minutes) = match (sign, &*pairs(digits)?) {
        ("Z", []) => (0, 0),
        ("+" | "-", &[hours @ 0..24]) => (hours, 0),
        ("+" | "-", &[hours @ 0..24, minutes @ 0..60]) => (hours, minutes),
        _ => return None,
    };
    let length_ms = i64::from(hours) * HOUR_MS + i64::from(minutes) * MINUTE_MS;
    Some(if sign == "-" { -length_ms } else { length_ms })
}

/// Splits `text` into numbers of two digits.
fn pairs(text: &str) -> Option<Vec<i8>> {
    let number = |pair: &[u8]| match *pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some(((tens - b'0') * 10 + (ones - b'0')).cast_signed()),
        _ => None,
    };
    text.as_bytes().chunks(2).map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_a_time_are_equal() {
        for text in [
            "20270101103000Z",
            "202701011030Z",
            "2027010110.5Z",
            "20270101103000,000Z",
            "20270101102960Z",
            "202701011130+01",
            "20270101050000-0530",
        ] {
            assert_eq!(parse_ms(text), Some(1_798_799_400_000), "{text}");
        }
        assert_eq!(parse_ms("99991231235959Z"), Some(253_402_300_799_000));
    }

    #[test]
    fn refuses_a_malformed_time() {
        let texts = "Z 20270101Z 2027010110 20270101103Z 2027023010Z 2027010124Z 20270101103061Z 2027010110.Z \
                     2027010110.1e5Z 2027010110Z01 2027010110+ 2027010110+24 2027010110+0160 20270101é0Z";
        for text in texts.split(' ') {
            assert_eq!(parse_ms(text), None, "{text}");
        }
    }
}
