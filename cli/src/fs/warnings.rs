//! Collects the warnings of a command that handles many entries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

use ozone_common::telemetry::print_stderr;

use crate::render;

/// The differences between new entries and their sources. Each is printed once, when the command ends.
#[derive(Default)]
pub struct Warnings(RefCell<BTreeMap<String, (String, u64)>>);

impl Warnings {
    /// Records that `text` applies to the entry at `path`.
    pub fn add(&self, path: &impl Display, text: impl Into<String>) {
        self.0.borrow_mut().entry(text.into()).or_insert_with(|| (path.to_string(), 0)).1 += 1;
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        for (text, (first, count)) in self.0.get_mut() {
            let others = if *count > 1 { format!(" and {} more", *count - 1) } else { String::new() };
            print_stderr(render::name(format!("warning: `{first}`{others}: {text}").as_bytes()));
        }
    }
}
