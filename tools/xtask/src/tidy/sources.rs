//! Rules that check one file at a time.

use super::lexer::{code_only, without_test_items, words};

// LIMIT: Maximum number of lines in a source file. Split a file by topic once it grows past about 600 lines.
const LINES_MAX: usize = 900;
// LIMIT: Maximum size of a file in bytes. A larger file is almost certainly generated, and can be regenerated instead
// of being committed.
const SIZE_MAX: usize = 256 << 10;

/// Identifiers that pure code in `core` modules must not use, each with the reason.
const FORBIDDEN_IN_CORE: &[(&str, &str)] = &[
    ("tokio", "core code performs no I/O"),
    ("tonic", "core code performs no I/O"),
    ("rocksdb", "read rows from a view and return changes as effects"),
    ("Instant", "pass the time in the command"),
    ("SystemTime", "pass the time in the command"),
    ("rand", "pass random IDs in the command"),
    ("HashMap", "its iteration order differs between group members; use BTreeMap or a sorted Vec"),
    ("HashSet", "its iteration order differs between group members; use BTreeSet or a sorted Vec"),
    ("tracing", "pure code does not log; return the information in the effects"),
];

/// Package registry hosts that must not be hard-coded, because a build environment may be unable to reach them.
/// Packages must be fetched through their package managers.
const REGISTRIES: &[&str] = &[
    concat!("crates", ".io/"),
    concat!("static.crates", ".io"),
    concat!("index.crates", ".io"),
    concat!("pypi", ".org"),
    concat!("files.python", "hosted.org"),
    concat!("repo1.", "maven.org"),
    concat!("repo.maven.", "apache.org"),
    concat!("deb.debian", ".org"),
    concat!("registry.npm", "js.org"),
    concat!("proxy.go", "lang.org"),
];

/// Reports a file that is too large. Large files are costly because a clone downloads every version of every file.
pub(super) fn check_size(path: &str, size: usize) -> Option<String> {
    (size > SIZE_MAX)
        .then(|| format!("{path}: {size} bytes exceeds the maximum of {SIZE_MAX}; commit its generator or remove it"))
}

pub(super) fn check_file(path: &str, text: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let extension = path.rsplit('.').next().unwrap_or_default();
    if path != "Cargo.lock" {
        for (number, line) in text.lines().enumerate() {
            if let Some(host) = REGISTRIES.iter().find(|host| line.contains(**host)) {
                findings.push(format!(
                    "{path}:{}: hard-codes the registry host {host}; use the package manager's settings",
                    number + 1
                ));
            }
        }
    }
    if matches!(extension, "rs" | "proto" | "py" | "sh" | "java") && text.lines().count() > LINES_MAX {
        findings.push(format!(
            "{path}: {} lines exceeds the maximum of {LINES_MAX}; split the file by topic",
            text.lines().count()
        ));
    }
    if extension == "rs" {
        let code = code_only(text);
        findings.extend(check_unsafe(path, text, &code));
        for (number, _) in code.lines().enumerate().filter(|(_, line)| line.contains("cfg!(test)")) {
            findings.push(format!("{path}:{}: only unit tests reach this case; pass a value instead", number + 1));
        }
        if path.contains("/src/core/") && !path.ends_with("_test.rs") && !path.ends_with("/tests.rs") {
            findings.extend(check_core(path, &code));
        }
    }
    findings
}

/// Reports a manifest that does not inherit the workspace lints, which deny `unsafe`.
pub(super) fn check_manifest(path: &str, text: &str) -> Option<String> {
    let mut lines = text.lines().map(str::trim).skip_while(|line| *line != "[lints]").skip(1);
    let inherits_lints = lines.find(|line| !line.is_empty()).is_some_and(|line| line == "workspace = true");
    (!inherits_lints).then(|| format!("{path}: `[lints] workspace = true` is missing"))
}

fn check_unsafe(path: &str, text: &str, code: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let lines: Vec<&str> = text.lines().collect();
    let has_expect_attribute = code.contains("expect(unsafe_code");
    for (number, line) in code.lines().enumerate() {
        if line.contains("allow(unsafe_code") {
            findings
                .push(format!("{path}:{}: replace `allow` with `#[expect(unsafe_code, reason = \"…\")]`", number + 1));
        }
        if words(line).any(|word| word == "unsafe") {
            let above = lines.get(number.saturating_sub(6)..=number).unwrap_or_default();
            if !has_expect_attribute || !above.iter().any(|line| line.contains("// SAFETY:")) {
                findings.push(format!("{path}:{}: unsafe without `#[expect(unsafe_code` or `// SAFETY:`", number + 1));
            }
        }
    }
    findings
}

/// Reports forbidden identifiers in a `core` module. Items under `#[cfg(test)]` are exempt.
fn check_core(path: &str, code: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, line) in without_test_items(code).lines().enumerate() {
        for (name, reason) in FORBIDDEN_IN_CORE {
            if words(line).any(|word| word == *name) {
                findings.push(format!("{path}:{}: core must not use `{name}`: {reason}", number + 1));
            }
        }
        if line.contains("std::time") && !line.contains("std::time::Duration") {
            findings
                .push(format!("{path}:{}: core must not use `std::time`: pass the time in the command", number + 1));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str, expected: &[&str]) {
        let findings = check_file(path, text);
        assert_eq!(findings.len(), expected.len(), "{path}: {text}: {findings:?}");
        for (finding, expected) in findings.iter().zip(expected) {
            assert!(finding.contains(expected), "`{finding}` does not contain `{expected}`");
        }
    }

    #[test]
    fn reports_forbidden_identifiers_in_core() {
        check("om/src/core/key.rs", "use tokio::sync::mpsc;\n", &["om/src/core/key.rs:1: core must not use `tokio`"]);
        check("om/src/core/key.rs", "fn f() {\n  let m: std::collections::HashMap<u8, u8>;\n}", &["key.rs:2"]);
        check("om/src/core/key.rs", "use std::time::Instant;", &["`Instant`", "`std::time`"]);
        check("om/src/core/key.rs", "use std::{time::SystemTime};", &["`SystemTime`"]);
        check("om/src/core/key.rs", "use rand::Rng;", &["`rand`"]);
        check("om/src/core/key.rs", "// tokio\nlet brand = \"HashMap\"; use std::time::Duration;", &[]);
        check("om/src/core/key.rs", "fn f() {}\n#[cfg(test)]\nmod tests {\n  use std::collections::HashMap;\n}", &[]);
        check("om/src/service/key.rs", "use tokio::sync::mpsc;", &[]);
    }

    #[test]
    fn code_after_a_test_item_is_checked() {
        for item in [
            "mod key_test;",
            "use std::collections::{HashMap, HashSet};",
            "const N: [HashSet<u8>; 2] = [a(), b()];",
            "#[expect(x)] pub(crate) fn f<A, B>(a: A, b: [B; 2]) -> HashMap<A, B> { if a { tokio() } }",
            "impl<A, B> T for S<A, B> where A: X, B: Y { fn f() { let s = \"}\"; rand() } }",
            "mod tests { mod inner { use tokio; } use rand; }",
        ] {
            check("om/src/core/key.rs", &format!("#[cfg(test)]\n{item}\nuse tonic;"), &["key.rs:3: core must not"]);
        }
        let fields = "struct S {\n#[cfg(test)]\na: Instant,\nb: HashSet<u8>,\n#[cfg(test)]\nc: Instant\n}\nuse rand;";
        check("om/src/core/key.rs", fields, &["key.rs:4", "key.rs:8"]);
    }

    #[test]
    fn unsafe_requires_expect_attribute_and_safety_comment() {
        let valid = "#[expect(unsafe_code, reason = \"x\")]\nfn f() {\n  // SAFETY: proven\n  unsafe { g() }\n}";
        check("a/src/lib.rs", valid, &[]);
        check("a/src/lib.rs", &valid.replace("// SAFETY: proven", ""), &["a/src/lib.rs:4"]);
        check(
            "a/src/lib.rs",
            &valid.replace("expect(", "allow("),
            &["replace `allow` with `#[expect(", "unsafe without"],
        );
        check("a/src/lib.rs", "// unsafe\nlet text = \"unsafe\"; fn unsafe_name() {}", &[]);
    }

    #[test]
    fn reports_long_files_and_registry_hosts() {
        check("a/src/lib.rs", &"\n".repeat(LINES_MAX), &[]);
        check("a/src/lib.rs", &"\n".repeat(LINES_MAX + 1), &["901 lines"]);
        check("docs/long.md", &"\n".repeat(LINES_MAX + 1), &[]);
        for host in REGISTRIES {
            check("scripts/x", &format!("\ncurl https://{host}/x\n"), &["scripts/x:2: hard-codes the registry host"]);
        }
        check("Cargo.lock", &format!("source = \"registry+https://github.com/rust-lang/{}\"", REGISTRIES[0]), &[]);
    }

    #[test]
    fn reports_values_that_differ_in_unit_tests() {
        check("a/src/lib.rs", "\nconst N: u8 = if cfg!(test) { 1 } else { 9 };", &["lib.rs:2: only unit tests"]);
        check("a/src/lib.rs", "// cfg!(test)\n#[cfg(test)]\nmod tests;", &[]);
    }

    #[test]
    fn reports_large_files() {
        assert_eq!(check_size("a/golden", SIZE_MAX), None);
        assert!(check_size("a/golden", SIZE_MAX + 1).is_some());
    }

    #[test]
    fn reports_manifest_without_workspace_lints() {
        assert_eq!(check_manifest("a/Cargo.toml", "[package]\n[lints]\nworkspace = true\n"), None);
        assert!(check_manifest("a/Cargo.toml", "[package]\n[dependencies]\nworkspace = true\n").is_some());
        assert!(check_manifest("a/Cargo.toml", "[lints]\n[lints.rust]\nunsafe_code = \"allow\"").is_some());
    }
}
