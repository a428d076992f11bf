//! Parses the text of sizes and durations. Each error is the reason why the text is invalid or ambiguous.

/// LIMIT: maximum number of digits after a decimal point. It keeps all intermediate products within 128 bits.
const DECIMALS_MAX: usize = 18;
const TOO_LARGE: &str = "the value is too large";

/// Parses a size into bytes. All units are powers of 1,024, as in Apache Ozone and Hadoop.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let [(number, unit)] = terms(text)?[..] else { return Err("a size has one number and one unit".to_owned()) };
    if unit.starts_with(char::is_uppercase) && unit.ends_with('b') {
        return Err(format!("`{unit}` could mean bits or bytes"));
    }
    let lower = unit.to_ascii_lowercase();
    if matches!(&*lower, "" | "b" | "byte" | "bytes") {
        return match number.contains('.') {
            true => Err("a number of bytes has no fraction".to_owned()),
            false => scale(number, 1),
        };
    }
    let is_unit = |prefix: &str| lower.strip_prefix(prefix).is_some_and(|rest| matches!(rest, "" | "b" | "i" | "ib"));
    let index = ["k", "m", "g", "t", "p", "e"].into_iter().position(is_unit);
    scale(number, 1 << (10 * (1 + index.ok_or_else(|| format!("unknown unit `{unit}`"))?)))
}

/// Parses a duration into microseconds. A number alone means seconds. Terms add up, as in `1h30m`.
pub(super) fn parse_duration(text: &str) -> Result<u64, String> {
    const SECOND: u64 = 1_000_000;
    let terms = terms(text)?;
    let mut total = 0u64;
    let mut previous_factor = u64::MAX;
    for (number, unit) in &terms {
        let factor = match &*unit.to_ascii_lowercase() {
            "" if terms.len() > 1 => return Err(format!("`{number}` has no unit")),
            "m" if *unit == "M" => return Err("`M` could mean minutes or months".to_owned()),
            "us" | "µs" | "μs" | "microsecond" | "microseconds" => 1,
            "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => 1000,
            "" | "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
            "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3600 * SECOND,
            "d" | "day" | "days" => 86_400 * SECOND,
            "w" | "week" | "weeks" => 7 * 86_400 * SECOND,
            _ => return Err(format!("unknown unit `{unit}`")),
        };
        if factor >= std::mem::replace(&mut previous_factor, factor) {
            return Err("each unit must be smaller than the one before it".to_owned());
        }
        total = total.checked_add(scale(number, factor)?).ok_or(TOO_LARGE)?;
    }
    Ok(total)
}

/// Splits text into one or more pairs of a number and a unit. A unit may be empty.
fn terms(text: &str) -> Result<Vec<(&str, &str)>, String> {
    if text.contains(',') {
        return Err("a comma could separate decimals or thousands".to_owned());
    }
    let mut terms = Vec::new();
    let mut rest = text.trim();
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len()));
        if number.is_empty() {
            let reason = if rest.starts_with('-') { "the value is negative" } else { "the number is missing" };
            return Err(reason.to_owned());
        }
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len()));
        terms.push((number, unit.trim()));
        if after.is_empty() {
            return Ok(terms);
        }
        rest = after;
    }
}

/// Multiplies a decimal number by `factor` exactly, and rounds down. A value is never rounded to 0, because 0 disables
/// many features.
fn scale(number: &str, factor: u64) -> Result<u64, String> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    if number.ends_with('.') || decimals.contains('.') || decimals.len() > DECIMALS_MAX {
        return Err(format!("`{number}` is not a decimal number"));
    }
    let digits: u128 = [whole, decimals].concat().parse().map_err(|_| TOO_LARGE)?;
    let value = digits.checked_mul(factor.into()).ok_or(TOO_LARGE)? / 10u128.pow(decimals.len() as u32);
    if value == 0 && digits != 0 {
        return Err("the value is too small".to_owned());
    }
    u64::try_from(value).map_err(|_| TOO_LARGE.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_spelling_of_a_size() {
        for text in ["1GB", "1G", "1Gi", "1GiB", "1gb", "1g", "1gib", " 1 GB ", "1.0G", "1024m", "1073741824 bytes"] {
            assert_eq!(parse_size(text), Ok(1 << 30), "{text}");
        }
        for (text, bytes) in [("1.5GiB", 3 << 29), (".5k", 512), ("0.1KB", 102), ("15EB", 15 << 60), ("0.0MB", 0)] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for (text, reason) in [
            ("1Gb", "bits or bytes"),
            ("100Mib", "bits or bytes"),
            ("1,5GB", "comma"),
            ("1.024", "no fraction"),
            ("1.000.000KB", "not a decimal number"),
            ("1 000 MB", "one number"),
            ("10%", "unknown unit `%`"),
            ("10MB/s", "unknown unit `MB/s`"),
            ("-1", "negative"),
            ("GB", "missing"),
            ("0.0001KB", "too small"),
            ("16EB", "too large"),
        ] {
            assert!(parse_size(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn parses_every_spelling_of_a_duration() {
        for text in ["90m", "90min", "1.5h", "1h30m", "1h 30min", "1.5 Hours", "5400", "5400S", "1h29m59s1000ms"] {
            assert_eq!(parse_duration(text), Ok(5_400_000_000), "{text}");
        }
        for (text, micros) in [("0.25", 250_000), ("3 weeks", 21 * 86_400_000_000), ("7µs", 7), ("0m", 0)] {
            assert_eq!(parse_duration(text), Ok(micros), "{text}");
        }
        for (text, reason) in [
            ("1M", "minutes or months"),
            ("1h30", "`30` has no unit"),
            ("1 000ms", "`1` has no unit"),
            ("30m1h", "smaller than"),
            ("1s1s", "smaller than"),
            ("1,5h", "comma"),
            ("1:30", "unknown unit `:`"),
            ("1y", "unknown unit `y`"),
            ("PT10M", "missing"),
            ("0.1us", "too small"),
            ("99999999999w", "too large"),
        ] {
            assert!(parse_duration(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
