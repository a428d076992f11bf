//! Reads the repository's files for the tests of the reference pages and of compatibility.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Directories that contain no production code.
const TEST_DIRECTORIES: [&str; 4] = ["benches", "integration-tests", "testing", "tests"];

/// Returns the repository's root directory.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Reads a text file. `path` is relative to the root.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}

/// Lists the files below `directory` whose names end with `suffix`. All paths are relative to the root.
pub fn files(directory: impl AsRef<Path>, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(&directory)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = directory.as_ref().join(&name);
        if name.starts_with('.') || name == "target" {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(path, suffix));
        } else if name.ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

/// Returns the text of each Rust file below `directory`, without test files and inline test modules.
pub fn production_sources(directory: &str) -> Vec<String> {
    let is_test = |path: &PathBuf| {
        let mut names = path.iter().map(|name| name.to_string_lossy());
        names.any(|name| TEST_DIRECTORIES.contains(&&*name) || name.ends_with("_test.rs") || name == "tests.rs")
    };
    let without_tests = |text: String| text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned();
    files(directory, ".rs").iter().filter(|path| !is_test(path)).map(read).map(without_tests).collect()
}

/// Returns `NAME TYPE LABEL...` for each `ozone_*` metric that production code passes to a `metrics` macro.
pub fn metrics() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for source in production_sources("") {
        for kind in ["counter", "gauge", "histogram"] {
            for call in source.split(&format!("{kind}!(")).skip(1) {
                // String literals are at the odd positions. A literal before `=>` is a label.
                let parts: Vec<&str> = arguments(call).split('"').collect();
                let Some(name) = parts.get(1).filter(|name| name.starts_with("ozone_")) else { continue };
                let labels = parts.windows(2).filter(|pair| pair[1].starts_with(" =>")).map(|pair| pair[0]);
                found.insert([*name, kind].into_iter().chain(labels).collect::<Vec<_>>().join(" "));
            }
        }
    }
    found
}

/// Returns the text up to the parenthesis that closes a call. `call` starts after the opening parenthesis.
fn arguments(call: &str) -> &str {
    let mut depth = 1;
    let end = call.find(|character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        depth == 0
    });
    &call[..end.unwrap_or(call.len())]
}
