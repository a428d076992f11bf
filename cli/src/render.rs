//! Formats the output of commands, as text and tables or as JSON.
//!
//! Text output escapes the control characters in names, so that a key name cannot send escape sequences to the
//! terminal. JSON output has the names unchanged. A name that is not UTF-8 is shown with replacement characters, and
//! JSON output adds its bytes in hexadecimal.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::io::{self, Write};

use clap::Args;
use comfy_table::{Cell, CellAlignment, Table, presets};
use ozone_common::time::Utc;
use serde::Serialize;

use crate::apache;
use crate::exit::Usage;

/// The environment variable that selects the default output format of the commands in [`JSON_BY_VARIABLE`].
pub const OUTPUT_VARIABLE: &str = "OZONE_OUTPUT";
/// The commands that list or describe something. The variable does not affect the others, so that for example
/// `eval "$(ozone s3 getsecret -e)"` works with any value.
const JSON_BY_VARIABLE: [&str; 6] = ["list", "info", "show", "getacl", "checksum", "listDiff"];

/// Writes a command's output to stdout, in the format that `--json` and `OZONE_COMPAT` select.
#[derive(Args, Clone, Copy, Debug)]
pub struct Output {
    /// Print the output as JSON; `list` and `info` also do so if OZONE_OUTPUT=json is set
    #[arg(short, long, global = true)]
    pub json: bool,
    /// Whether the command prints no text, as in Apache Ozone.
    #[arg(skip)]
    pub is_silent: bool,
    /// Whether the command prints Apache Ozone's text and JSON instead of O3's.
    #[arg(skip = apache::is_selected())]
    pub is_apache: bool,
}

/// The output of a command that has no `--json` option, and only one text.
pub const TEXT_OUTPUT: Output = Output { json: false, is_silent: false, is_apache: false };

/// The heading and alignment of a table column.
#[derive(Clone, Copy, Debug)]
pub enum Column {
    /// A left-aligned column.
    Text(&'static str),
    /// A right-aligned column.
    Number(&'static str),
}

impl Output {
    /// Returns the output of a command that has its own `--json` option.
    pub fn new(json: bool) -> Self {
        Self { json, is_silent: false, is_apache: apache::is_selected() }
    }

    /// Applies `value`, the value of [`OUTPUT_VARIABLE`], to the command whose innermost subcommand is `command`.
    /// Apache Ozone's rendering ignores it.
    ///
    /// # Errors
    /// Fails if the value is not a known format.
    pub fn apply_default(&mut self, command: &str, value: Option<&OsStr>) -> Result<(), Usage> {
        let value = value.filter(|_| !self.is_apache).unwrap_or_default().to_string_lossy();
        match value.to_ascii_lowercase().as_str() {
            "" | "text" => {}
            "json" => self.json |= JSON_BY_VARIABLE.contains(&command),
            _ => return Err(Usage(format!("invalid {OUTPUT_VARIABLE} `{value}`: expected json or text"))),
        }
        Ok(())
    }

    /// Prints one line of text, or nothing in JSON mode.
    pub fn line(self, text: impl std::fmt::Display) -> io::Result<()> {
        if self.json || self.is_silent { Ok(()) } else { writeln!(io::stdout(), "{text}") }
    }

    /// Prints `value` in JSON mode, and otherwise the text that `to_text` returns.
    pub fn show<T: Serialize>(self, value: &T, to_text: impl FnOnce() -> String) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if self.json {
            match self.is_apache {
                true => apache::json::write(&mut out, value)?,
                false => serde_json::to_writer_pretty(&mut out, value)?,
            }
            writeln!(out)
        } else {
            let text = if self.is_silent { String::new() } else { to_text() };
            out.write_all(text.as_bytes())?;
            if text.is_empty() || text.ends_with('\n') { Ok(()) } else { writeln!(out) }
        }
    }

    /// Like [`Self::show`], for a result that has the same JSON in Apache Ozone, but another text.
    pub fn show_either<T: Serialize>(
        self,
        value: &T,
        own_text: impl FnOnce() -> String,
        apache_text: impl FnOnce() -> String,
    ) -> io::Result<()> {
        self.show(value, || if self.is_apache { apache_text() } else { own_text() })
    }

    /// Returns an empty JSON array with this output's layout.
    pub const fn json_list(self) -> JsonList {
        JsonList { is_apache: self.is_apache, has_items: false }
    }
}

/// A JSON array that is written item by item.
#[derive(Debug)]
pub struct JsonList {
    is_apache: bool,
    has_items: bool,
}

impl JsonList {
    /// Writes the opening bracket.
    pub fn begin(&mut self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(b"[")
    }

    /// Writes one item.
    pub fn item(&mut self, out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
        out.write_all(self.separators()[usize::from(self.has_items)].as_bytes())?;
        self.has_items = true;
        if self.is_apache { apache::json::write(out, value) } else { Ok(serde_json::to_writer(out, value)?) }
    }

    /// Writes the closing bracket.
    pub fn end(&mut self, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "{}]", self.separators()[2])
    }

    fn separators(&self) -> [&'static str; 3] {
        match self.is_apache {
            true => apache::json::LIST_SEPARATORS,
            false => ["\n  ", ",\n  ", if self.has_items { "\n" } else { "" }],
        }
    }
}

/// Formats a table. The heading line is included even if there are no rows.
pub fn table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let aligned = |column: &Column, text: String| match column {
        Column::Text(_) => Cell::new(text),
        Column::Number(_) => Cell::new(text).set_alignment(CellAlignment::Right),
    };
    table.set_header(columns.iter().map(|column| match column {
        Column::Text(name) | Column::Number(name) => aligned(column, (*name).to_owned()),
    }));
    for row in rows {
        debug_assert_eq!(row.len(), columns.len());
        table.add_row(columns.iter().zip(row).map(|(column, text)| aligned(column, text)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    trim_line_ends(&table)
}

/// Formats one name and value per line, with the values aligned.
pub fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let pairs: Vec<_> = pairs.into_iter().collect();
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (name, value) in pairs {
        text.push_str(format!("{name:width$}  {value}").trim_end());
        text.push('\n');
    }
    text
}

fn trim_line_ends(table: &Table) -> String {
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Joins the reasons for a refusal into one line, as an error must be. Several get numbers.
pub fn reasons(reasons: &[String]) -> String {
    match reasons {
        [only] => only.clone(),
        _ => (1u32..).zip(reasons).map(|(number, text)| format!("({number}) {text}")).collect::<Vec<_>>().join("; "),
    }
}

/// Formats a name for the terminal, with control characters escaped.
pub fn name(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    if !text.chars().any(needs_escape) {
        return text.into_owned();
    }
    text.chars().map(|c| if needs_escape(c) { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Returns whether `c` is a control character or a Unicode mark that changes the text direction.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns a name as a string for JSON, and also its bytes in hexadecimal if it is not valid UTF-8.
pub fn json_name(bytes: &[u8]) -> (Cow<'_, str>, Option<String>) {
    match String::from_utf8_lossy(bytes) {
        Cow::Borrowed(text) => (Cow::Borrowed(text), None),
        lossy => (lossy, Some(hex::encode(bytes))),
    }
}

/// Formats milliseconds since the Unix epoch as a UTC timestamp, or as `-` if `ms` is 0.
pub fn time(ms: u64) -> String {
    if ms == 0 { "-".into() } else { Utc::from_ms(ms).to_string() }
}

/// Like [`time`], but returns `None` if `ms` is 0.
pub fn optional_time(ms: u64) -> Option<String> {
    (ms != 0).then(|| time(ms))
}

/// Formats a size with three significant digits and a binary unit. A size below 1 KiB is exact.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut value = count as f64 / 1024.0;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let digits = if value >= 99.95 {
        0
    } else if value >= 9.995 {
        1
    } else {
        2
    };
    format!("{value:.digits$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_tables_and_pairs() {
        let rows = [vec!["a".into(), "1".into()], vec!["longer".into(), "200".into()]];
        assert_eq!(
            table(&[Column::Text("NAME"), Column::Number("SIZE")], rows),
            "NAME    SIZE\na          1\nlonger   200\n"
        );
        assert_eq!(table(&[Column::Text("NAME")], []), "NAME\n");
        assert_eq!(pairs([("a", "1".to_owned()), ("long", String::new())]), "a     1\nlong\n");
    }

    #[test]
    fn variable_selects_json_only_for_commands_that_list_or_describe() {
        for (json, command, value, expected) in [
            (false, "list", None, Some(false)),
            (false, "list", Some(""), Some(false)),
            (false, "list", Some("json"), Some(true)),
            (false, "info", Some("JSON"), Some(true)),
            (false, "getsecret", Some("json"), Some(false)),
            (true, "list", Some("text"), Some(true)),
            (true, "create", Some("yaml"), None),
        ] {
            let mut output = Output { json, ..TEXT_OUTPUT };
            let actual = output.apply_default(command, value.map(OsStr::new)).ok().map(|()| output.json);
            assert_eq!(actual, expected, "{command} {value:?}");
        }
    }

    #[test]
    fn json_list_is_valid_for_any_length() {
        for count in 0..3 {
            let (mut out, mut list) = (Vec::new(), TEXT_OUTPUT.json_list());
            list.begin(&mut out).unwrap();
            for i in 0..count {
                list.item(&mut out, &i).unwrap();
            }
            list.end(&mut out).unwrap();
            let parsed: Vec<u32> = serde_json::from_slice(&out).unwrap();
            assert_eq!(parsed, (0..count).collect::<Vec<_>>());
        }
    }

    #[test]
    fn apache_output_has_its_own_list_layout_and_ignores_the_variable() {
        let mut output = Output { is_apache: true, ..TEXT_OUTPUT };
        for value in ["json", "yaml"] {
            output.apply_default("list", Some(OsStr::new(value))).unwrap();
            assert!(!output.json);
        }
        let mut out = Vec::new();
        let mut list = output.json_list();
        list.begin(&mut out).unwrap();
        list.item(&mut out, &1).unwrap();
        list.item(&mut out, &serde_json::json!({ "a": 2 })).unwrap();
        list.end(&mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "[ 1, {\n  \"a\" : 2\n} ]\n");
    }

    #[test]
    fn reasons_stay_on_one_line() {
        let texts = ["a; b".to_owned(), "c".to_owned()];
        assert_eq!(reasons(&texts[..1]), "a; b");
        assert_eq!(reasons(&texts), "(1) a; b; (2) c");
    }

    #[test]
    fn escapes_control_characters_in_names() {
        assert_eq!(name("a/é b".as_bytes()), "a/é b");
        assert_eq!(name(b"a\x1b[31m\n\xff"), "a\\u{1b}[31m\\n\u{fffd}");
        assert_eq!(name("a\u{202e}b".as_bytes()), "a\\u{202e}b");
        assert_eq!(json_name(b"a\n"), ("a\n".into(), None));
        assert_eq!(json_name(b"a\xff"), ("a\u{fffd}".into(), Some("61ff".into())));
    }

    #[test]
    fn formats_sizes_and_times() {
        for (count, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.00 KiB"),
            (10 << 10, "10.0 KiB"),
            (100 << 10, "100 KiB"),
            (1023 << 10, "1.00 MiB"),
            (5 << 30, "5.00 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(bytes(count), text);
        }
        assert_eq!((time(0), time(1)), ("-".into(), "1970-01-01T00:00:00.001Z".into()));
    }
}
