//! Converts between Unix timestamps and calendar dates in UTC.
//!
//! This module does not use `chrono`, because [`Utc::from_ms`] is a `const fn` that accepts every `u64`. `chrono` has
//! a smaller range, and its accessors for the calendar fields are not `const`.

use std::fmt;

/// A UTC date and time, split into calendar fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Utc {
    /// The year, 1970 or later.
    pub year: u64,
    /// The month, 1 to 12.
    pub month: u8,
    /// The day of the month, 1 to 31.
    pub day: u8,
    /// The hour, 0 to 23.
    pub hour: u8,
    /// The minute, 0 to 59.
    pub minute: u8,
    /// The second, 0 to 59. Leap seconds are not counted.
    pub second: u8,
    /// The millisecond, 0 to 999.
    pub millisecond: u16,
}

impl Utc {
    /// Converts milliseconds since the Unix epoch to a date and time, using Hinnant's `civil_from_days` algorithm.
    pub const fn from_ms(ms: u64) -> Self {
        let days = ms / 86_400_000;
        let ms = ms % 86_400_000;
        let shifted = days + 719_468; // days since 0000-03-01
        let era = shifted / 146_097;
        let day_of_era = shifted % 146_097;
        let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month = (5 * day_of_year + 2) / 153; // March is month 0
        let day = day_of_year - (153 * month + 2) / 5 + 1;
        let month = if month < 10 { month + 3 } else { month - 9 };
        Self {
            year: year_of_era + era * 400 + (month <= 2) as u64,
            month: month as u8,
            day: day as u8,
            hour: (ms / 3_600_000) as u8,
            minute: (ms / 60_000 % 60) as u8,
            second: (ms / 1000 % 60) as u8,
            millisecond: (ms % 1000) as u16,
        }
    }

    /// Returns the milliseconds since the Unix epoch, using Hinnant's `days_from_civil` algorithm.
    ///
    /// Returns `None` if the date or time is invalid, or if the year is outside 1970 to 9999.
    pub const fn to_ms(self) -> Option<u64> {
        let Self { year, month, day, hour, minute, second, millisecond } = self;
        let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let last_day = match month {
            2 => 28 + leap as u8,
            4 | 6 | 9 | 11 => 30,
            1..=12 => 31,
            _ => return None,
        };
        let in_range = year >= 1970 && year <= 9999 && day >= 1 && day <= last_day;
        if !in_range || hour > 23 || minute > 59 || second > 59 || millisecond > 999 {
            return None;
        }
        let year = year - (month <= 2) as u64; // years start in March
        let era = year / 400;
        let year_of_era = year % 400;
        let day_of_year = (153 * ((month as u64 + 9) % 12) + 2) / 5 + day as u64 - 1;
        let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
        let days = era * 146_097 + day_of_era - 719_468;
        let seconds = ((days * 24 + hour as u64) * 60 + minute as u64) * 60 + second as u64;
        Some(seconds * 1000 + millisecond as u64)
    }
}

impl fmt::Display for Utc {
    /// Formats the time as in RFC 3339, such as `2026-01-31T12:00:00.000Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { year, month, day, hour, minute, second, millisecond } = *self;
        if year > 9999 {
            return write!(f, "{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z");
        }
        // A listing page formats a thousand timestamps. Writing the digits by hand is four times faster than `write!`.
        let mut text = *b"0000-00-00T00:00:00.000Z";
        let two_digit_fields =
            [(5, month), (8, day), (11, hour), (14, minute), (17, second)].map(|(offset, n)| (offset, 2, u64::from(n)));
        for (offset, digits, mut number) in
            two_digit_fields.into_iter().chain([(0, 4, year), (20, 3, millisecond.into())])
        {
            for digit in text[offset..offset + digits].iter_mut().rev() {
                *digit += (number % 10) as u8;
                number /= 10;
            }
        }
        f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_known_dates() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
            (253_402_300_800_000, "10000-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(Utc::from_ms(ms).to_string(), text);
        }
    }

    #[test]
    fn round_trips_valid_times_and_rejects_invalid_ones() {
        for ms in (0..253_402_300_800_000).step_by(86_400_000 * 13 + 12_345_677).chain([253_402_300_799_999]) {
            assert_eq!(Utc::from_ms(ms).to_ms(), Some(ms));
        }
        let valid = Utc { year: 2024, month: 2, day: 29, hour: 23, minute: 59, second: 59, millisecond: 999 };
        assert!(valid.to_ms().is_some());
        for invalid in [
            Utc { year: 2023, ..valid },
            Utc { year: 2100, ..valid },
            Utc { year: 1968, ..valid },
            Utc { year: 12_000, ..valid },
            Utc { month: 0, ..valid },
            Utc { month: 13, ..valid },
            Utc { day: 0, ..valid },
            Utc { month: 4, day: 31, ..valid },
            Utc { hour: 24, ..valid },
            Utc { minute: 60, ..valid },
            Utc { second: 60, ..valid },
            Utc { millisecond: 1000, ..valid },
        ] {
            assert_eq!(invalid.to_ms(), None, "{invalid}");
        }
    }
}
