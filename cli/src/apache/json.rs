//! The layout of Apache Ozone's JSON, on which scripts that use `grep` depend.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Writes `value` with one field per line and a space before each colon. Arrays add no lines.
pub fn write(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    value.serialize(&mut Serializer::with_formatter(out, Layout::default())).map_err(io::Error::from)
}

/// The text before the first item of an array, between two items, and after the last item.
pub const LIST_SEPARATORS: [&str; 3] = [" ", ", ", " "];

/// Returns the name of an erasure codec, such as `rs`, in the selected rendering.
pub fn codec(name: &str) -> String {
    if super::is_selected() { name.to_ascii_uppercase() } else { name.to_owned() }
}

#[derive(Default)]
struct Layout {
    indent: usize,
    has_fields: bool,
}

impl Formatter for Layout {
    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        out.write_all(LIST_SEPARATORS[usize::from(!first)].as_bytes())
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        out.write_all(b" ]")
    }

    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.indent += 2;
        self.has_fields = false;
        out.write_all(b"{")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        write!(out, "{}\n{:2$}", if first { "" } else { "," }, "", self.indent)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        out.write_all(b" : ")
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.has_fields = true;
        Ok(())
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.indent -= 2;
        if self.has_fields { write!(out, "\n{:1$}}}", "", self.indent) } else { out.write_all(b" }") }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn nests_objects_and_arrays() {
        let mut out = Vec::new();
        super::write(&mut out, &serde_json::json!([{"a": [1, 2], "b": {"c": "x\": y", "d": {}}}, {"e": []}])).unwrap();
        let expected = r#"[ {
  "a" : [ 1, 2 ],
  "b" : {
    "c" : "x\": y",
    "d" : { }
  }
}, {
  "e" : [ ]
} ]"#;
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
