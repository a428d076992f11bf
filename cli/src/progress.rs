//! Shows a progress bar on stderr during long operations, if stderr is a terminal.

use std::io::{self, IsTerminal};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Minimum transfer size in bytes for showing a bar. Smaller transfers finish before the user could read it.
const BAR_BYTES_MIN: u64 = 8 << 20;

/// A progress bar, which may be hidden. Dropping it clears it from the terminal.
pub struct Progress(Option<ProgressBar>);

impl Progress {
    /// Creates a bar for a transfer of `length` bytes, or a spinner if the length is unknown.
    pub fn bytes(label: String, length: Option<u64>) -> Self {
        if length.is_some_and(|length| length < BAR_BYTES_MIN) {
            return Self(None);
        }
        let template = match length {
            Some(_) => "{msg} {wide_bar} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left",
            None => "{msg} {spinner} {binary_bytes}, {binary_bytes_per_sec}",
        };
        Self::new(label, length, template)
    }

    /// Creates a bar for `count` operations, or a spinner if the run is limited by time instead.
    pub fn operations(label: String, count: Option<u64>) -> Self {
        let template = match count {
            Some(_) => "{msg} {wide_bar} {pos} of {len}, {per_sec}, {eta} left",
            None => "{msg} {spinner} {pos}, {per_sec}, {elapsed}",
        };
        Self::new(label, count, template)
    }

    fn new(label: String, length: Option<u64>, template: &str) -> Self {
        if !io::stderr().is_terminal() {
            return Self(None);
        }
        let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(label);
        Self(Some(bar))
    }

    /// Advances the bar by `count`.
    pub fn add(&self, count: u64) {
        if let Some(bar) = &self.0 {
            bar.inc(count);
        }
    }

    /// Sets the count at which the bar is full.
    pub fn set_total(&self, count: u64) {
        if let Some(bar) = &self.0 {
            bar.set_length(count);
        }
    }

    /// Replaces the text before the bar. Returns false if the bar is hidden.
    pub fn set_label(&self, label: String) -> bool {
        self.0.as_ref().map(|bar| bar.set_message(label)).is_some()
    }

    /// Prints a line on stderr, above the bar.
    pub fn print(&self, line: &str) {
        let print = || ozone_common::telemetry::print_stderr(line);
        self.0.as_ref().map_or_else(print, |bar| bar.suspend(print));
    }

    /// Sets the bar's position to `count`.
    pub fn set(&self, count: u64) {
        if let Some(bar) = &self.0 {
            bar.set_position(count);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}
