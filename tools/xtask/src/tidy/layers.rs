//! Checks that imports between the top-level modules of a crate point only to lower layers.

use super::lexer::{code_only, without_test_items};

/// The top-level modules of a crate, lowest layer first. Modules in the same layer must not import each other.
type Layers = &'static [&'static [&'static str]];

/// The source directory and the layers of each layered crate. The crate's `lib.rs` describes the layers.
const CRATES: &[(&str, Layers)] = &[
    (
        "datanode/src/",
        &[
            &["types", "disk_error", "state_file", "throttle"],
            &["format"],
            &["replica_state"],
            &["index"],
            &["volume"],
            &["segment"],
            &["recovery", "inspect"],
            &["replica"],
            &["store"],
            &["background"],
            &["startup"],
            &["config", "identity", "metrics", "volume_history"],
            &["disks"],
            &["replication"],
            &["service", "heartbeat"],
            &["server"],
        ],
    ),
    (
        "fs-gateway/src/",
        &[
            &["protection", "hadoop"],
            &["config", "error"],
            &["message", "block_token", "sasl"],
            &["state"],
            &["auth"],
            &["data"],
            &["namenode"],
            &["rpc", "webhdfs"],
            &["server"],
        ],
    ),
];

/// Returns the findings for one file. `path` is relative to the workspace root.
pub(super) fn check_file(path: &str, text: &str) -> Vec<String> {
    CRATES.iter().flat_map(|(directory, layers)| check_layers(directory, layers, path, text)).collect()
}

fn check_layers(directory: &str, layers: Layers, path: &str, text: &str) -> Vec<String> {
    let Some(file) = path.strip_prefix(directory).and_then(|file| file.strip_suffix(".rs")) else { return Vec::new() };
    let module: Vec<&str> = file.split('/').filter(|name| *name != "mod").collect();
    let is_test = module.iter().any(|name| *name == "tests" || name.ends_with("_test"));
    if is_test || matches!(module[..], [] | ["lib" | "main"]) {
        return Vec::new();
    }
    let layer_of = |name: &str| layers.iter().position(|layer| layer.contains(&name));
    let own = module[0];
    let Some(own_layer) = layer_of(own) else {
        return vec![format!("{path}: module `{own}` has no layer; add it to tools/xtask/src/tidy/layers.rs")];
    };
    let code = without_test_items(&code_only(text));
    let mut findings = Vec::new();
    for root in ["crate::".to_owned(), "super::".repeat(module.len())] {
        for (at, _) in code.match_indices(&root).filter(|(at, _)| !code[..*at].ends_with(is_identifier)) {
            for name in first_segments(&code[at + root.len()..]) {
                let problem = match layer_of(name) {
                    Some(layer) if name == own || layer < own_layer => continue,
                    Some(_) => "which is not in a lower layer; move the shared item down",
                    // Inside an inline module, the same number of `super`s does not reach the crate root.
                    None if root != "crate::" => continue,
                    None => "which has no layer; import the item from the module that defines it",
                };
                let line = code[..at].matches('\n').count() + 1;
                findings.push(format!("{path}:{line}: `{own}` imports `crate::{name}`, {problem}"));
            }
        }
    }
    findings
}

/// Returns the first segment of each path in the use tree that starts `code`: `a` and `d` for `{a::{b, c}, d}`.
fn first_segments(code: &str) -> Vec<&str> {
    let Some(group) = code.strip_prefix('{') else { return vec![first_segment(code)] };
    let mut segments = vec![first_segment(group)];
    let mut depth = 0;
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => segments.push(first_segment(&group[at + 1..])),
            _ => {}
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

fn first_segment(path: &str) -> &str {
    path.trim_start().split(|c| !is_identifier(c) && c != '*').next().unwrap_or_default()
}

fn is_identifier(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str) -> Vec<String> {
        check_layers("x/src/", &[&["low"], &["left", "right"], &["high"]], path, text)
    }

    #[test]
    fn downward_imports_and_test_code_pass() {
        for (path, text) in [
            ("x/src/left/a.rs", "use crate::low::{high, A};\nuse crate::left::B;\nuse super::high;"),
            ("x/src/high.rs", "use crate::{\n    left::{a, b},\n    right,\n};"),
            ("x/src/low.rs", "/// [`crate::high`]\npub(crate) use other_crate::high;"),
            ("x/src/low.rs", "#[cfg(test)]\nmod tests { use crate::high::A; }"),
            ("x/src/low/tests/a.rs", "use crate::high::A;"),
            ("x/src/low_test.rs", "use crate::high::A;"),
            ("x/src/lib.rs", "pub use crate::high::A;"),
            ("y/src/low.rs", "use crate::high::A;"),
        ] {
            assert_eq!(check(path, text), Vec::<String>::new(), "{path}: {text}");
        }
    }

    #[test]
    fn upward_sideways_and_unlisted_imports_are_reported() {
        for (path, text, expected) in [
            ("x/src/low.rs", "\nuse crate::high::A;", "x/src/low.rs:2: `low` imports `crate::high`"),
            ("x/src/low/a.rs", "fn f() { crate::left::g() }", "`crate::left`"),
            ("x/src/left.rs", "use crate::right::A;", "`crate::right`"),
            ("x/src/left.rs", "use crate::{low::{a, b}, high::C};", "`crate::high`"),
            ("x/src/low/mod.rs", "use super::high::A;", "`crate::high`"),
            ("x/src/low/a.rs", "use super::super::high::A;", "`crate::high`"),
            ("x/src/low.rs", "use crate::Reexported;", "`crate::Reexported`, which has no layer"),
            ("x/src/low.rs", "use crate::*;", "`crate::*`, which has no layer"),
            ("x/src/new.rs", "", "module `new` has no layer"),
        ] {
            let findings = check(path, text);
            assert!(matches!(&findings[..], [finding] if finding.contains(expected)), "{text}: {findings:?}");
        }
    }
}
