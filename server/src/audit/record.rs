//! Parses the lines of an audit file, which `ozone_common::telemetry` writes as text or as JSON.

use ozone_client::proto::scm::v1::{AuditField, AuditRecord};
use ozone_common::telemetry::json::LINE_START;
use ozone_common::time::parse_iso_8601;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The length of a time up to its milliseconds, such as `2026-01-31T12:00:00.000`.
pub(super) const STAMP_LENGTH: usize = 23;

/// Returns whether a line is in Ranger's format. Such a line repeats a decision that has its own record.
pub(super) fn is_foreign(line: &[u8]) -> bool {
    line.starts_with(b"{") && !line.starts_with(LINE_START.as_bytes())
}

/// Returns the text of a record's time, up to its milliseconds. Such texts sort like the times.
pub(super) fn stamp_of(line: &[u8]) -> Option<&[u8]> {
    let start = if line.starts_with(b"{") { LINE_START.len() + 1 } else { 0 };
    line.get(start..start + STAMP_LENGTH).filter(|stamp| stamp[0].is_ascii_digit() && stamp[10] == b'T')
}

/// Returns a record's time.
pub(super) fn time_of(line: &[u8]) -> Option<u64> {
    parse_iso_8601(&[str::from_utf8(stamp_of(line)?).ok()?, "Z"].concat())
}

/// The record of a line.
#[derive(Debug, PartialEq)]
pub(super) struct Parsed {
    pub record: AuditRecord,
    /// Whether release 0.3.0 wrote it, whose S3 gateway gave the URL's path as the resource.
    pub is_of_0_3: bool,
}

/// Parses a line. Returns `None` if it is malformed or incomplete.
pub(super) fn parse(line: &[u8]) -> Option<Parsed> {
    let text = str::from_utf8(line).ok()?.trim_end_matches('\n');
    let mut fields = match text.starts_with('{') {
        true => serde_json::from_str::<JsonLine>(text).ok()?.fields.0,
        false => text_fields(text.split_once(' ')?.1)?,
    };
    let is_of_0_3 = !fields.iter().any(|field| field.name == "access_key");
    fields.retain(|field| !field.value.is_empty());
    let is_whole = fields.iter().filter(|field| field.name == "result").count() == 1;
    Some(Parsed { record: AuditRecord { time_ms: time_of(line).filter(|_| is_whole)?, fields }, is_of_0_3 })
}

fn text_fields(mut rest: &str) -> Option<Vec<AuditField>> {
    let mut fields = Vec::with_capacity(16);
    while !rest.is_empty() {
        let (name, text) = rest.split_once('=')?;
        let (value, next) = match text.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let (value, next) = text.split_once(' ').unwrap_or((text, ""));
                (if value == "-" { String::new() } else { value.to_owned() }, next)
            }
        };
        fields.push(AuditField { name: name.to_owned(), value });
        rest = next.trim_start_matches(' ');
    }
    Some(fields)
}

/// Reverses `str::escape_debug` up to the closing quote, and returns the value and the text after that quote.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut value, mut rest) = (String::new(), text.chars());
    loop {
        value.push(match rest.next()? {
            '"' => return Some((value, rest.as_str())),
            '\\' => match rest.next()? {
                '0' => '\0',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'u' => {
                    let (digits, next) = rest.as_str().strip_prefix('{')?.split_once('}')?;
                    rest = next.chars();
                    char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
                }
                literal => literal,
            },
            plain => plain,
        });
    }
}

#[derive(Deserialize)]
struct JsonLine {
    fields: JsonFields,
}

/// The members of an object, in their order.
struct JsonFields(Vec<AuditField>);

impl<'de> Deserialize<'de> for JsonFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::with_capacity(16)))
    }
}

impl<'de> Visitor<'de> for JsonFields {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = members.next_entry()? {
            self.0.push(AuditField { name, value });
        }
        Ok(self)
    }
}
