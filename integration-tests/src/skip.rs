//! Tests that cannot run on this machine. Rust's test harness has no way to skip a test at run time.

use std::io::Write;

/// Reports that the calling test is skipped; the test must return after the call. The harness still prints `ok` for
/// it, and `./test` moves it from the passed to the skipped tests by the line written here.
///
/// # Panics
/// If stderr cannot be written.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // Not `eprintln!`, whose output the harness hides for a test that does not fail.
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
}
