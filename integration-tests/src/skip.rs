//! Skips tests that cannot run on this machine. Rust's test harness cannot skip a test at run time.

use std::io::Write;

/// Reports that the calling test is skipped. The test must return after this call. The harness still prints `ok`, but
/// `./test` finds the line written here and counts the test as skipped instead of passed.
///
/// # Panics
/// If stderr cannot be written.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // Avoid `eprintln!`, because the harness hides its output for tests that pass.
    std::io::stderr().write_all(line.as_bytes()).expect("failed to write to stderr");
}
