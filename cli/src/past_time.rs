//! Parses a time in the past as people type it, and prints times with their zone.
//!
//! A time is a duration with `ago`, a Unix time, or words in any order that give a day, a time of day and a zone. A
//! text with two readings is refused, because a restore to the wrong time looks like a success.

use std::fmt;

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::civil::{Date, DateTime, Time, Weekday};
use jiff::fmt::strtime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, ToSpan, ZonedDateTime};
use ozone_common::env::Env;

use crate::exit::{self, Usage};

const EXAMPLES: &str = "expected a time such as `2027-01-03 14:30`, `yesterday 14:00`, `3pm UTC` or `2 hours ago`";

/// A time that the user has typed, in the zone in which it was understood.
#[derive(Clone, Debug)]
pub struct PastTime {
    time: ZonedDateTime,
    last_ms: u64,
}

impl PastTime {
    /// Parses `text` with this host's clock and time zone.
    ///
    /// # Errors
    /// [`Usage`] if the text is invalid, ambiguous or in the future, or if `TZ` names no zone.
    pub fn parse(text: &str) -> Result<Self> {
        let zone = match (TimeZone::try_system(), std::env::var_os("TZ")) {
            (Ok(zone), _) => zone,
            (Err(_), None) => TimeZone::UTC,
            (Err(_), Some(name)) => {
                bail!(Usage(format!("this host has no time zone `{}`; set TZ to one such as UTC", name.display())))
            }
        };
        let now = Timestamp::from_millisecond(Env::system().clock.now_ms().try_into()?)?.to_zoned_datetime(zone);
        Self::parse_at(text, &now)
            .map_err(|error| Usage(format!("invalid time `{text}`: {}", exit::describe(&error))).into())
    }

    fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Self> {
        let text = text.trim();
        let time = match relative(text, now)?.or(unix(text, now)?) {
            Some(time) => time,
            None => Words::parse(text)?.resolve(now)?,
        };
        ensure!(time <= *now, "{} is in the future; it is now {}", format(&time), format(&whole_second(now)?));
        let ms = u64::try_from(time.timestamp().as_millisecond()).ok().filter(|ms| *ms > 0);
        let ms = ms.with_context(|| format!("{} is not after 1970-01-01 00:00 UTC", format(&time)))?;
        // Most listings cut off the milliseconds, and a time that is copied from one must include its entry.
        let rest_ms = if time.subsec_nanosecond() == 0 && !has_milliseconds(text) { 999 } else { 0 };
        Ok(Self { last_ms: (ms + rest_ms).min(now.timestamp().as_millisecond().try_into()?), time })
    }

    /// Returns the first millisecond that the time includes, since the Unix epoch.
    pub fn first_ms(&self) -> u64 {
        self.time.timestamp().as_millisecond().unsigned_abs()
    }

    /// Returns the last millisecond that the time includes, since the Unix epoch.
    pub fn last_ms(&self) -> u64 {
        self.last_ms
    }

    /// Formats another time to the millisecond in this one's zone, so that the two are easy to compare.
    pub fn exact_in_same_zone(&self, ms: u64) -> String {
        in_zone(ms, self.time.time_zone().clone(), format_exact)
    }
}

impl fmt::Display for PastTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format(&self.time))
    }
}

/// Returns whether a valid time was typed with a fraction of a second, even if that is zero.
fn has_milliseconds(text: &str) -> bool {
    let has_fraction = |word: &str| word.contains([':', 'T']) && (word.contains(".0") || word.contains(",0"));
    let digits = text.trim_start_matches('@');
    text.split_whitespace().any(has_fraction) || digits.len() == 13 && digits.parse::<u64>().is_ok()
}

/// Returns this host's zone, or UTC if that is unknown.
fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

/// Formats milliseconds since the Unix epoch to the second, with this host's zone.
pub fn local(ms: u64) -> String {
    in_zone(ms - ms % 1000, local_zone(), format)
}

/// Like [`local`], but to the millisecond.
pub fn exact_local(ms: u64) -> String {
    in_zone(ms, local_zone(), format_exact)
}

/// Formats a time in this host's zone with a `strftime` pattern. A time after the year 9999 is shown as its last days.
pub fn local_as(ms: u64, pattern: &str) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
    time.to_zoned_datetime(local_zone()).strftime(pattern).to_string()
}

fn in_zone(ms: u64, zone: TimeZone, format: fn(&ZonedDateTime) -> String) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{ms} ms after 1970"), |time| format(&time.to_zoned_datetime(zone)))
}

/// Formats a time as `2027-01-03 14:30:00 +01:00 (Europe/Berlin)`, which [`PastTime::parse`] accepts.
fn format(time: &ZonedDateTime) -> String {
    with_zone(time, "%F %T%.f")
}

/// Like [`format`], but always with milliseconds, so that the text does not stand for a whole second.
fn format_exact(time: &ZonedDateTime) -> String {
    with_zone(time, "%F %T%.3f")
}

fn with_zone(time: &ZonedDateTime, pattern: &str) -> String {
    let abbreviation = time.strftime("%Z").to_string();
    let is_word = abbreviation.starts_with(|letter: char| letter.is_ascii_alphabetic());
    let name = time.time_zone().iana_name().or(is_word.then_some(&abbreviation));
    let name = name.map(|name| format!(" ({name})")).unwrap_or_default();
    format!("{} {}{name}", time.strftime(pattern), time.strftime("%:z"))
}

fn whole_second(time: &ZonedDateTime) -> Result<ZonedDateTime> {
    Ok(Timestamp::from_second(time.timestamp().as_second())?.to_zoned_datetime(time.time_zone().clone()))
}

/// Parses `now`, or a duration with `ago`.
fn relative(text: &str, now: &ZonedDateTime) -> Result<Option<ZonedDateTime>> {
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return whole_second(now).map(Some);
    }
    let Some(amount) = lower.strip_suffix(" ago").map(str::trim_end) else {
        let is_duration = !text.contains(':') && lower.parse::<Span>().is_ok();
        ensure!(!is_duration, "a duration needs `ago`, as in `{} ago`", text.trim_start_matches(['-', '+']));
        return Ok(None);
    };
    let mut units = text.split(|letter: char| !letter.is_ascii_alphabetic());
    ensure!(!units.any(|unit| unit == "M"), "`M` could mean minutes or months");
    let one = amount.strip_prefix("an ").or(amount.strip_prefix("a ")).map(|unit| format!("1 {unit}"));
    let span = format!("{} ago", one.as_deref().unwrap_or(amount)).parse::<Span>();
    let span = span.ok().context("expected a duration such as `90m ago`, `2 hours ago` or `1 day 6 hours ago`")?;
    whole_second(&now.checked_add(span)?).map(Some)
}

/// Parses seconds since the Unix epoch, as `date +%s` prints them, or the milliseconds of O3's JSON.
fn unix(text: &str, now: &ZonedDateTime) -> Result<Option<ZonedDateTime>> {
    let digits = text.strip_prefix('@').unwrap_or(text);
    let time = match (digits.parse(), digits.len()) {
        (Ok(seconds), 10) => Timestamp::from_second(seconds)?,
        (Ok(ms), 13) => Timestamp::from_millisecond(ms)?,
        _ => return Ok(None),
    };
    Ok(Some(time.to_zoned_datetime(now.time_zone().clone())))
}

/// The parts that the words of a time have given.
#[derive(Default)]
struct Words {
    date: Option<Date>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    days_ago: Option<i8>,
    weekday: Option<Weekday>,
    /// Whether the weekday follows `last`, and so is not today.
    is_last: bool,
    time: Option<Time>,
    offset: Option<Offset>,
    zone: Option<TimeZone>,
    /// A name such as `CET`, which different zones can use for different offsets.
    abbreviation: Option<String>,
}

fn set<T>(part: &mut Option<T>, value: T, name: &str) -> Result<()> {
    ensure!(part.replace(value).is_none(), "it has more than one {name}");
    Ok(())
}

/// Returns the first result of parsing `word` with one of the `strptime` formats.
fn scan(formats: &[&str], word: &str) -> Option<strtime::BrokenDownTime> {
    formats.iter().find_map(|format| strtime::parse(format, word).ok())
}

impl Words {
    fn parse(text: &str) -> Result<Self> {
        let trimmed = text.split_whitespace().map(|word| word.trim_matches([',', '(', ')']));
        let mut rest = trimmed.filter(|word| !word.is_empty()).peekable();
        let mut words = Self::default();
        while let Some(word) = rest.next() {
            let half = rest.next_if(|next| ["am", "pm"].iter().any(|half| next.eq_ignore_ascii_case(half)));
            words.add(&format!("{word}{}", half.unwrap_or_default()))?;
        }
        Ok(words)
    }

    fn add(&mut self, word: &str) -> Result<()> {
        match word.to_ascii_lowercase().as_str() {
            "at" | "on" => Ok(()),
            "last" => {
                self.is_last = true;
                Ok(())
            }
            "today" => set(&mut self.days_ago, 0, "day"),
            "yesterday" => set(&mut self.days_ago, 1, "day"),
            "tomorrow" => bail!("it is in the future"),
            "noon" => set(&mut self.time, Time::constant(12, 0, 0, 0), "time of day"),
            "midnight" => bail!("`midnight` could be the start or the end of the day; write 00:00 or 23:59:59"),
            _ if word.starts_with(|letter: char| letter.is_ascii_digit()) => self.add_digits(word),
            _ => self.add_name(word),
        }
    }

    fn add_name(&mut self, word: &str) -> Result<()> {
        let upper = word.to_ascii_uppercase();
        let offset = upper.strip_prefix("UTC").or(upper.strip_prefix("GMT")).unwrap_or(&upper);
        if let Some(weekday) = scan(&["%A", "%a"], word).and_then(|parts| parts.weekday()) {
            set(&mut self.weekday, weekday, "weekday")
        } else if let Some(month) = scan(&["%B", "%b"], word).and_then(|parts| parts.month()) {
            set(&mut self.month, month, "month")
        } else if offset.is_empty() || offset == "Z" {
            set(&mut self.zone, TimeZone::UTC, "zone")
        } else if let Some(digits) = offset.strip_prefix(['+', '-']) {
            let padding = if digits.split(':').next().is_some_and(|hours| hours.len() == 1) { "0" } else { "" };
            let parts = scan(&["%:z", "%z", "%:::z"], &format!("{}{padding}{digits}", &offset[..1]));
            let offset = parts.and_then(|parts| parts.offset());
            set(&mut self.offset, offset.with_context(|| format!("`{word}` is no offset such as +02:00"))?, "offset")
        } else if word.contains('/') {
            let zone = TimeZone::get(word.trim_matches(['[', ']'])).ok();
            set(&mut self.zone, zone.with_context(|| format!("this host has no time zone `{word}`"))?, "zone")
        } else if (3..=5).contains(&word.len()) && word.bytes().all(|letter| letter.is_ascii_alphabetic()) {
            set(&mut self.abbreviation, upper, "zone")
        } else {
            bail!("`{word}` is not understood; {EXAMPLES}")
        }
    }

    fn add_digits(&mut self, word: &str) -> Result<()> {
        let numbers: Vec<&str> = word.split(['-', '/', '.']).collect();
        let is_numeric = numbers.iter().all(|it| !it.is_empty() && it.bytes().all(|digit| digit.is_ascii_digit()));
        let lower = word.to_ascii_lowercase();
        let day = ["st", "nd", "rd", "th"].iter().find_map(|suffix| lower.strip_suffix(suffix)).unwrap_or(word);
        match numbers[..] {
            [_] if day.len() <= 2 && day.parse::<i8>().is_ok() => set(&mut self.day, day.parse()?, "day"),
            [year] if is_numeric && year.len() == 4 => set(&mut self.year, year.parse()?, "year"),
            [year, month, day] if is_numeric && year.len() == 4 => {
                let date = || Date::new(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?).ok();
                set(&mut self.date, date().with_context(|| format!("the calendar has no day {word}"))?, "day")
            }
            [_, _] | [_, _, _] if is_numeric => {
                bail!("`{word}` is ambiguous; write a day as YYYY-MM-DD, a time as HH:MM")
            }
            _ => match Pieces::parse(word) {
                Ok(pieces) => self.add_iso(&pieces),
                Err(_) => self.add_time_of_day(word),
            },
        }
    }

    /// Adds a word in the format of ISO 8601, which includes RFC 3339.
    fn add_iso(&mut self, pieces: &Pieces<'_>) -> Result<()> {
        set(&mut self.date, pieces.date(), "day")?;
        pieces.time().map_or(Ok(()), |time| set(&mut self.time, time, "time of day"))?;
        pieces.to_numeric_offset().map_or(Ok(()), |offset| set(&mut self.offset, offset, "offset"))?;
        pieces.to_time_zone()?.map_or(Ok(()), |zone| set(&mut self.zone, zone, "zone"))
    }

    /// Adds a word such as `14:30`, `2:30pm` or `14:30:05.123+01:00`.
    fn add_time_of_day(&mut self, word: &str) -> Result<()> {
        let (clock, zone) = word.split_at(word.find(['+', '-', 'Z', 'z', 'U', 'u']).unwrap_or(word.len()));
        let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f%p", "%I:%M%p", "%I%p"];
        let time = scan(&formats, clock).and_then(|parts| parts.to_time().ok());
        set(&mut self.time, time.with_context(|| format!("`{word}` is not understood; {EXAMPLES}"))?, "time of day")?;
        if zone.is_empty() { Ok(()) } else { self.add_name(zone) }
    }

    fn resolve(self, now: &ZonedDateTime) -> Result<ZonedDateTime> {
        let zone = match (&self.zone, self.offset, &self.abbreviation) {
            (Some(zone), ..) => zone.clone(),
            (None, Some(offset), None) => TimeZone::fixed(offset),
            _ => now.time_zone().clone(),
        };
        let now = whole_second(&now.with_time_zone(zone.clone()))?;
        let date = self.date(now.date())?;
        let civil = match (self.time, self.days_ago) {
            (Some(time), _) => date.to_datetime(time),
            (None, Some(0)) => bail!("`today` needs a time of day, as in `today 09:00`"),
            (None, Some(_)) => date.to_datetime(now.time()),
            (None, None) => date.to_zoned_datetime(zone.clone())?.datetime(),
        };
        self.in_zone(civil, zone)
    }

    fn date(&self, today: Date) -> Result<Date> {
        ensure!(!self.is_last || self.weekday.is_some(), "`last` needs a weekday; {EXAMPLES}");
        let date = match (self.date, self.days_ago, (self.year, self.month, self.day)) {
            (Some(date), None, (None, None, None)) => date,
            (None, Some(days), (None, None, None)) => today.checked_sub(days.days())?,
            (None, None, (year, Some(month), Some(day))) => {
                Date::new(year.unwrap_or(today.year()), month, day).ok().context("the calendar has no such day")?
            }
            (None, None, (None, None, None)) => match self.weekday {
                Some(weekday) if self.is_last || weekday != today.weekday() => today.nth_weekday(-1, weekday)?,
                None if self.time.is_none() => bail!(EXAMPLES),
                _ => today,
            },
            _ => bail!(EXAMPLES),
        };
        ensure!(self.weekday.is_none_or(|weekday| weekday == date.weekday()), "{date} is a {}", date.strftime("%A"));
        Ok(date)
    }

    /// Returns the one instant at which the clocks of `zone` showed `civil`, with the typed offset and abbreviation.
    fn in_zone(&self, civil: DateTime, zone: TimeZone) -> Result<ZonedDateTime> {
        let shown = civil.strftime("%F %T");
        let name = zone.iana_name().unwrap_or("the local zone");
        let offsets = match zone.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            AmbiguousOffset::Gap { .. } => bail!("{name} skipped {shown} when its clocks were put forward"),
        };
        let mut times = Vec::new();
        for offset in offsets.into_iter().filter(|offset| self.offset.is_none_or(|typed| typed == *offset)) {
            times.push(offset.to_timestamp(civil)?.to_zoned_datetime(zone.clone()));
        }
        if let Some(typed) = &self.abbreviation {
            times.retain(|time| time.strftime("%Z").to_string() == *typed);
        }
        match (&times[..], &self.abbreviation) {
            ([time], _) => Ok(time.clone()),
            ([first, second], _) => Err(anyhow!(
                "{name} had {shown} twice, because its clocks were put back; add the offset {} or {}",
                first.strftime("%:z"),
                second.strftime("%:z")
            )),
            (_, Some(typed)) => Err(anyhow!(
                "`{typed}` is not the abbreviation of {name} at {shown}; write UTC, an offset such as +01:00, or a \
                 zone such as Europe/Berlin"
            )),
            _ => Err(anyhow!("{name} had another offset at {shown}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 2027-01-04 15:20:30.400 in Berlin.
    fn now() -> ZonedDateTime {
        "2027-01-04T15:20:30.4+01:00[Europe/Berlin]".parse().unwrap()
    }

    fn parse(text: &str) -> PastTime {
        PastTime::parse_at(text, &now()).unwrap_or_else(|error| panic!("{text}: {error:#}"))
    }

    #[test]
    fn times_are_echoed_with_their_zone_and_the_echo_means_the_same() {
        let berlin = |time: &str| format!("{time} +01:00 (Europe/Berlin)");
        let utc = |time: &str| format!("{time} +00:00 (UTC)");
        for (text, expected) in [
            ("2027-01-03T14:30:00Z", utc("2027-01-03 14:30:00")),
            ("2027-01-03T14:30:00.123Z", utc("2027-01-03 14:30:00.123")),
            ("20270103T143000Z", utc("2027-01-03 14:30:00")),
            ("2027-01-03T14:30:00-05:00", "2027-01-03 14:30:00 -05:00".into()),
            ("2027-01-03T14:30:00+01:00[Europe/Berlin]", berlin("2027-01-03 14:30:00")),
            ("2027-01-03T14:30", berlin("2027-01-03 14:30:00")),
            (" 2027-01-03  14:30 ", berlin("2027-01-03 14:30:00")),
            ("2027/1/3 9:05:07", berlin("2027-01-03 09:05:07")),
            ("2027-01-03", berlin("2027-01-03 00:00:00")),
            ("2027-01-03 14:30 utc", utc("2027-01-03 14:30:00")),
            ("2027-01-03 14:30 UTC+2", "2027-01-03 14:30:00 +02:00".into()),
            ("2027-01-03 14:30 +5:30", "2027-01-03 14:30:00 +05:30".into()),
            ("2027-01-03 14:30 america/new_york", "2027-01-03 14:30:00 -05:00 (America/New_York)".into()),
            ("14:30", berlin("2027-01-04 14:30:00")),
            ("3pm", berlin("2027-01-04 15:00:00")),
            ("12 AM", berlin("2027-01-04 00:00:00")),
            ("today 2:05 pm UTC", utc("2027-01-04 14:05:00")),
            ("Yesterday", berlin("2027-01-03 15:20:30")),
            ("yesterday at noon", berlin("2027-01-03 12:00:00")),
            ("yesterday 14:00", berlin("2027-01-03 14:00:00")),
            ("yesterday 14:00 Pacific/Kiritimati", "2027-01-04 14:00:00 +14:00 (Pacific/Kiritimati)".into()),
            ("friday 17:00", berlin("2027-01-01 17:00:00")),
            ("monday 9am", berlin("2027-01-04 09:00:00")),
            ("last monday 9am", berlin("2026-12-28 09:00:00")),
            ("January 2nd, 8:00", berlin("2027-01-02 08:00:00")),
            ("now", berlin("2027-01-04 15:20:30")),
            ("2 hours ago", berlin("2027-01-04 13:20:30")),
            ("An hour ago", berlin("2027-01-04 14:20:30")),
            ("90m ago", berlin("2027-01-04 13:50:30")),
            ("1 day 1h30m ago", berlin("2027-01-03 13:50:30")),
            // The forms of `date`, without options and with -R, -Ins, --rfc-3339 and +%s.
            ("Sun Jan  3 14:30:05 CET 2027", berlin("2027-01-03 14:30:05")),
            ("Sun Jan  3 02:30:05 PM UTC 2027", utc("2027-01-03 14:30:05")),
            ("Sun  3 Jan 14:30:05 +04 2027", "2027-01-03 14:30:05 +04:00".into()),
            ("Sun, 03 Jan 2027 14:30:05 -0330", "2027-01-03 14:30:05 -03:30".into()),
            ("Sun, 03 Jan 2027 14:30:05 GMT", utc("2027-01-03 14:30:05")),
            ("2027-01-03T14:30:05,5+00:00", utc("2027-01-03 14:30:05.5")),
            ("2027-01-03 14:30:05+02:00", "2027-01-03 14:30:05 +02:00".into()),
            ("@1799020800", berlin("2027-01-04 01:00:00")),
            ("1799020800123", berlin("2027-01-04 01:00:00.123")),
            // An offset or an abbreviation selects one of the two instants at the end of daylight saving time.
            ("2026-10-25 02:30 CEST", "2026-10-25 02:30:00 +02:00 (Europe/Berlin)".into()),
            ("2026-10-25 02:30 +01:00 Europe/Berlin", berlin("2026-10-25 02:30:00")),
        ] {
            let time = parse(text);
            assert_eq!(time.to_string(), expected, "{text}");
            assert_eq!(parse(&expected).last_ms(), time.last_ms(), "{text}");
        }
    }

    #[test]
    fn time_includes_its_last_second_but_not_the_future() {
        let monday_ms = 1_799_020_800_000;
        assert_eq!(parse("2027-01-04 01:00").last_ms(), monday_ms + 999);
        assert_eq!(parse(&crate::render::time(monday_ms + 7)).last_ms(), monday_ms + 7);
        assert_eq!(parse("now").last_ms().cast_signed(), now().timestamp().as_millisecond());
        assert_eq!(parse("1pm UTC").exact_in_same_zone(monday_ms + 7), "2027-01-04 00:00:00.007 +00:00 (UTC)");
    }

    #[test]
    fn displayed_time_includes_its_entry_and_nothing_that_is_displayed_as_later() {
        for ms in [1_799_020_800_000, 1_799_020_842_007] {
            for exact in [crate::render::time(ms), parse("1pm").exact_in_same_zone(ms), ms.to_string()] {
                assert_eq!(parse(&exact).last_ms(), ms, "{exact}");
            }
        }
        // The forms of `ozone fs -ls` and of the console.
        for text in
            ["2027-01-04 01:00:42", "Jan 4, 2027, 01:00:42", "Jan 4, 2027, 09:00:42 GMT+9", "4 Jan 2027, 1:00:42"]
        {
            assert_eq!(parse(text).last_ms(), 1_799_020_842_999, "{text}");
        }
    }

    #[test]
    fn errors_say_why_a_time_is_refused() {
        for (text, expected) in [
            ("", "expected a time such as"),
            ("soon", "expected a time such as"),
            ("é 14:00", "`é` is not understood"),
            ("14", "expected a time such as"),
            ("2027", "expected a time such as"),
            ("01/02/2027", "`01/02/2027` is ambiguous"),
            ("1.2.27 14:00", "is ambiguous"),
            ("14.30", "is ambiguous"),
            ("midnight", "the start or the end of the day"),
            ("today", "needs a time of day"),
            ("2h", "as in `2h ago`"),
            ("1M ago", "minutes or months"),
            ("a while ago", "expected a duration"),
            ("2026-02-30", "the calendar has no day 2026-02-30"),
            ("25:00", "`25:00` is not understood"),
            ("13pm", "`13pm` is not understood"),
            ("14:00 15:00", "more than one time of day"),
            ("yesterday 2027-01-01", "expected a time such as"),
            ("Mon Jan 3 14:30:05 UTC 2027", "2027-01-03 is a Sunday"),
            ("14:00 Mars/Olympus", "no time zone `Mars/Olympus`"),
            ("14:00 +99", "is no offset"),
            ("14:00 CST", "`CST` is not the abbreviation of Europe/Berlin"),
            ("14:00 +03:00 Europe/Berlin", "had another offset"),
            ("2026-03-29 02:30", "Europe/Berlin skipped 2026-03-29 02:30:00"),
            ("2026-10-25 02:30", "add the offset +02:00 or +01:00"),
            ("4pm", "2027-01-04 16:00:00 +01:00 (Europe/Berlin) is in the future; it is now 2027-01-04 15:20:30 +01"),
            ("tomorrow", "in the future"),
            ("1969-12-31", "not after 1970"),
        ] {
            let error = format!("{:#}", PastTime::parse_at(text, &now()).expect_err(text));
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
