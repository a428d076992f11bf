//! Generates the default settings file, which lists every setting with its description and default value.
//!
//! The descriptions are the doc comments of the settings structs, so they exist in only one place. The output cannot
//! become incomplete: rendering fails if a setting has no doc comment, and a test renders all settings.

use std::fmt::Write;

use serde::Serialize;
use toml::{Table, Value};

use crate::Error;

/// Identifies the struct that defines a section.
#[derive(Clone, Copy, Debug)]
pub struct Definition<'a> {
    /// The section, such as `om` or `client.tuning`; empty for the whole file.
    pub section: &'a str,
    /// The name of the struct.
    pub name: &'a str,
    /// The contents of the source file that defines the struct.
    pub source: &'a str,
}

/// A struct field and the lines of its doc comment.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Field<'a> {
    name: &'a str,
    doc_lines: Vec<&'a str>,
}

/// Renders a settings file in which every setting is commented out and shows its default value.
///
/// `definitions` must cover the top-level struct and every section that is not in `hidden`.
///
/// # Errors
/// `Internal` if a section has no definition, a struct is not found in its source, or a setting has no doc comment.
pub fn render(defaults: &impl Serialize, definitions: &[Definition<'_>], hidden: &[&str]) -> Result<String, Error> {
    let defaults = Table::try_from(defaults)
        .map_err(|error| Error::internal(format!("failed to serialize the default settings: {error}")))?;
    let mut text = String::new();
    for field in documented_fields(definitions, "", &defaults)? {
        if hidden.contains(&field.name) {
            continue;
        }
        match defaults.get(field.name) {
            Some(Value::Table(values)) => write_section(&mut text, &field, field.name, values, definitions)?,
            value => write_setting(&mut text, &field, value),
        }
    }
    Ok(text)
}

fn write_section(
    text: &mut String,
    section_field: &Field<'_>,
    path: &str,
    values: &Table,
    definitions: &[Definition<'_>],
) -> Result<(), Error> {
    if !text.is_empty() {
        text.push('\n');
    }
    write_comment(text, section_field);
    write_line(text, format_args!("[{path}]"));
    let fields = documented_fields(definitions, path, values)?;
    // An empty map is rendered as a setting, not as a section.
    let is_section = |value: Option<&Value>| value.and_then(Value::as_table).is_some_and(|inner| !inner.is_empty());
    let (sections, settings): (Vec<_>, Vec<_>) = fields.iter().partition(|field| is_section(values.get(field.name)));
    for field in settings {
        write_setting(text, field, values.get(field.name));
    }
    for field in sections {
        if let Some(Value::Table(inner)) = values.get(field.name) {
            write_section(text, field, &format!("{path}.{}", field.name), inner, definitions)?;
        }
    }
    Ok(())
}

fn write_setting(text: &mut String, field: &Field<'_>, value: Option<&Value>) {
    write_comment(text, field);
    match value {
        Some(value) => write_line(text, format_args!("#{} = {value}", field.name)),
        None => write_line(text, format_args!("#{} is not set", field.name)),
    }
}

fn write_comment(text: &mut String, field: &Field<'_>) {
    for doc_line in &field.doc_lines {
        write_line(text, format_args!("{}", format!("# {doc_line}").trim_end()));
    }
}

fn write_line(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    writeln!(text, "{arguments}").expect("writing to a String does not fail");
}

/// Returns the fields of a section's struct, after checking that every key in `values` is a documented field.
fn documented_fields<'a>(
    definitions: &[Definition<'a>],
    section: &str,
    values: &Table,
) -> Result<Vec<Field<'a>>, Error> {
    let definition = definitions
        .iter()
        .find(|definition| definition.section == section)
        .ok_or_else(|| Error::internal(format!("section `{section}` has no definition")))?;
    let fields = parse_fields(definition).ok_or_else(|| {
        Error::internal(format!("`{}` is not in the source that defines `{section}`", definition.name))
    })?;
    for key in values.keys() {
        if !fields.iter().any(|field| field.name == key && !field.doc_lines.is_empty()) {
            return Err(Error::internal(format!("setting `{key}` of `{section}` has no comment")));
        }
    }
    Ok(fields)
}

/// Extracts a struct's public fields and their doc comments. Expects rustfmt's layout, with one field per line.
fn parse_fields<'a>(definition: &Definition<'a>) -> Option<Vec<Field<'a>>> {
    let header = format!("pub struct {} {{", definition.name);
    let mut lines = definition.source.lines().skip_while(|line| line.trim() != header);
    lines.next()?;
    let mut fields = Vec::new();
    let mut doc_lines = Vec::new();
    let mut skipped = false;
    let mut renamed = None;
    for line in lines {
        let line = line.trim();
        if let Some(comment) = line.strip_prefix("///") {
            doc_lines.push(comment.trim());
        } else if line.starts_with("#[serde(skip)]") {
            skipped = true;
        } else if let Some(rest) = line.strip_prefix("#[serde(rename = \"") {
            renamed = rest.split('"').next();
        } else if let Some((name, _)) = line.strip_prefix("pub ").and_then(|rest| rest.split_once(':')) {
            let field = Field { name: renamed.take().unwrap_or(name), doc_lines: std::mem::take(&mut doc_lines) };
            if !std::mem::take(&mut skipped) {
                fields.push(field);
            }
        } else if line == "}" {
            return Some(fields);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
        /// Not this one.
        pub struct Other {
            pub name: String,
        }
        pub struct Whole {
            /// Its name.
            pub name: String,
            /// The first role,
            /// in two lines.
            pub role: Role,
            /// Kept to itself.
            pub own: Own,
        }
        #[derive(Default)]
        pub struct Role {
            /// Where it listens.
            #[serde(rename = \"bind\", alias = \"address\")]
            pub address: String,
            /// Where it logs.
            pub log: Option<String>,
            /// How it is tuned.
            pub tuning: Tuning,
            /// Set elsewhere.
            #[serde(skip)]
            pub secure: bool,
        }
        pub struct Tuning {
            /// Depth.
            pub depth: u32,
        }
    ";
    const DEFINITIONS: [Definition<'_>; 3] = [
        Definition { section: "", name: "Whole", source: SOURCE },
        Definition { section: "role", name: "Role", source: SOURCE },
        Definition { section: "role.tuning", name: "Tuning", source: SOURCE },
    ];

    fn defaults() -> Table {
        "name = 'a'\n[role]\nbind = 'b:1'\n[role.tuning]\ndepth = 3\n[own]\nx = 1".parse().unwrap()
    }

    #[test]
    fn every_setting_has_its_comment_and_default() {
        let text = render(&defaults(), &DEFINITIONS, &["own"]).unwrap();
        assert_eq!(
            text,
            "# Its name.\n#name = \"a\"\n\n\
             # The first role,\n# in two lines.\n[role]\n# Where it listens.\n#bind = \"b:1\"\n# Where it logs.\n#log is not set\n\n\
             # How it is tuned.\n[role.tuning]\n# Depth.\n#depth = 3\n"
        );
        // The rendered text is a valid settings file that overrides nothing.
        let table: Table = text.parse().unwrap();
        assert_eq!(table, "[role.tuning]".parse().unwrap());
    }

    #[test]
    fn rejects_undocumented_settings() {
        let render = |text: &str, definitions: &[Definition<'_>]| {
            let defaults: Table = text.parse().unwrap();
            render(&defaults, definitions, &["own"]).unwrap_err().message
        };
        assert!(render("[role]", &DEFINITIONS[..1]).contains("`role` has no definition"));
        assert!(render("[role]\nport = 1", &DEFINITIONS).contains("setting `port` of `role` has no comment"));
        let missing_struct = [Definition { name: "Nowhere", ..DEFINITIONS[0] }];
        assert!(render("name = 'a'", &missing_struct).contains("`Nowhere` is not in the source"));
    }
}
