//! The JSON format of the log and the audit log: one object per line.
//!
//! ```text
//! {"time":"2026-01-31T12:00:00.000000Z","level":"INFO","target":"ozone_om","message":"OM started","fields":{}}
//! ```
//! The fields of an event are nested, so that they cannot replace the other members.

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// The text with which every line starts.
pub const LINE_START: &str = "{\"time\":";
/// The text after the last field of a line.
pub const LINE_END: &str = "}}\n";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Returns whether this process logs in JSON.
pub fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

pub(crate) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Returns a line with the current time, including its newline.
pub fn line(level: Level, target: &str, message: &str, fields: &[(&str, &str)]) -> String {
    render(level, target, message, fields.iter().map(|(name, value)| (*name, Value::from(*value))))
}

/// Returns the line of an event.
pub(crate) fn event_line(event: &Event<'_>) -> String {
    let mut collected = Collected::default();
    event.record(&mut collected);
    render(*event.metadata().level(), event.metadata().target(), &collected.message, collected.fields.into_iter())
}

fn render<'a>(level: Level, target: &str, message: &str, fields: impl Iterator<Item = (&'a str, Value)>) -> String {
    let mut line = start_line(level, target, message);
    for (index, (name, value)) in fields.enumerate() {
        line.push_str(if index == 0 { "" } else { "," });
        push_text(&mut line, name);
        line.push(':');
        match value {
            Value::String(text) => push_text(&mut line, &text),
            other => write!(line, "{other}").expect("writing to a String does not fail"),
        }
    }
    line + LINE_END
}

/// Returns the part of a line before its first field, with the current time.
pub fn start_line(level: Level, target: &str, message: &str) -> String {
    let mut line = String::with_capacity(384);
    let write = |line: &mut String| {
        write!(line, "{LINE_START}\"")?;
        SystemTime.format_time(&mut Writer::new(line))?;
        write!(line, r#"","level":"{level}","target":"#)?;
        push_text(line, target);
        line.push_str(r#","message":"#);
        push_text(line, message);
        line.write_str(r#","fields":{"#)
    };
    write(&mut line).expect("writing to a String does not fail");
    line
}

/// Appends `text` as a JSON string.
pub fn push_text(line: &mut String, text: &str) {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
        return line.extend(["\"", text, "\""]);
    }
    for c in Value::from(text).to_string().chars() {
        // JSON allows these characters in a string, but some readers end a line at them, and terminals interpret them.
        match c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
            true => write!(line, "\\u{:04x}", u32::from(c)).expect("writing to a String does not fail"),
            false => line.push(c),
        }
    }
}

#[derive(Default)]
struct Collected {
    message: String,
    fields: Vec<(&'static str, Value)>,
}

impl Collected {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match value.into() {
            Value::String(text) if field.name() == "message" => self.message = text,
            value => self.fields.push((field.name(), value)),
        }
    }
}

impl Visit for Collected {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_stays_in_one_line_and_round_trips() {
        let text: String = ('\0'..'\u{2100}').collect();
        let line = line(Level::WARN, "audit", &text, &[("level", &text), ("empty", "")]);
        assert!(line.starts_with(LINE_START));
        let body = line.strip_suffix('\n').unwrap();
        assert!(!body.contains(['\n', '\r', '\u{1b}', '\u{85}', '\u{9b}', '\u{2028}', '\u{2029}']));
        let parsed: Value = serde_json::from_str(body).unwrap();
        assert_eq!([&parsed["level"], &parsed["target"], &parsed["message"]], ["WARN", "audit", text.as_str()]);
        assert_eq!(parsed["fields"], serde_json::json!({"level": text, "empty": ""}));
    }
}
