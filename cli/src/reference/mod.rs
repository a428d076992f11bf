//! Generates the command, settings and metrics pages of `docs/reference` and checks that they are up to date.
//!
//! To rewrite the pages, run `OZONE_KEEP=1 cargo test -p ozone-cli reference`.

mod commands;
mod metrics;
mod settings;

use crate::repository;

/// Maximum width of a line of prose.
const COLUMNS: usize = 120;

const UPDATE_COMMAND: &str = "OZONE_KEEP=1 cargo test -p ozone-cli reference";

/// A Markdown page that is being generated.
struct Page(String);

impl Page {
    fn new(title: &str) -> Self {
        Self(format!("# {title}\n\n<!-- Generated from the code by `{UPDATE_COMMAND}`. Do not edit. -->\n\n"))
    }

    /// Adds a heading or a code block, unchanged.
    fn block(&mut self, text: &str) {
        self.0.push_str(text);
        self.0.push_str("\n\n");
    }

    /// Adds a paragraph, unless `text` is empty.
    fn paragraph(&mut self, text: &str) {
        if !text.is_empty() {
            self.block(&wrap(text, "", ""));
        }
    }

    /// Adds a bulleted list, unless `items` is empty.
    fn list(&mut self, items: impl IntoIterator<Item = String>) {
        let items: Vec<String> = items.into_iter().map(|item| wrap(&item, "- ", "  ")).collect();
        if !items.is_empty() {
            self.block(&items.join("\n"));
        }
    }

    /// Compares the page with its file in `docs/reference`, or rewrites the file if `OZONE_KEEP` is set.
    #[expect(clippy::disallowed_methods, reason = "the file belongs to the repository")]
    fn check(self, name: &str) {
        let path = format!("docs/reference/{name}");
        let text = format!("{}\n", self.0.trim_end());
        if std::env::var_os("OZONE_KEEP").is_some() {
            std::fs::write(repository::root().join(path), text).unwrap();
        } else {
            assert!(repository::read(&path) == text, "{path} is out of date; run `{UPDATE_COMMAND}`");
        }
    }
}

/// Escapes and wraps `text`. The first line starts with `first`, and the other lines with `indent`.
fn wrap(text: &str, first: &str, indent: &str) -> String {
    // The parts at odd positions are code spans, which need no escapes.
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    let text = text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`");
    let mut words = text.split_whitespace();
    let mut lines = vec![format!("{first}{}", words.next().unwrap_or_default())];
    for word in words {
        let line = lines.last_mut().unwrap();
        if line.chars().count() + 1 + word.chars().count() <= COLUMNS {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(format!("{indent}{word}"));
        }
    }
    lines.join("\n")
}

/// Formats names as code spans, separated by commas.
fn code_list(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
