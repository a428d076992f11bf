//! Checks that the fault matrix has a row for every fault, and that the tests and scenarios which it names exist.

use std::collections::BTreeSet;

use super::lexer::code_only;

/// The page with the matrix.
pub(super) const PAGE: &str = "docs/internals/faults.md";
const FAULTS: u32 = 35;
/// The simulator's scenarios, whose names are string literals in this directory.
const SCENARIOS: &str = "testing/cluster-sim/src/scenarios/";
/// The pytest suites.
const SUITES: &str = "integration-tests/suites/";

/// The names of all tests and scenarios.
#[derive(Default)]
pub(super) struct Names(BTreeSet<String>);

impl Names {
    /// Adds the names that a file defines.
    pub(super) fn add_file(&mut self, path: &str, text: &str) {
        if path.starts_with(SUITES) && path.ends_with("_test.py") {
            let functions = text.lines().filter_map(|line| Some(line.strip_prefix("def ")?.split_once('(')?.0));
            self.0.extend(functions.filter(|name| name.starts_with("test_")).map(str::to_owned));
        }
        if !path.ends_with(".rs") {
            return;
        }
        let code = code_only(text);
        let tests = ["#[test]", "#[tokio::test"].into_iter().flat_map(|attribute| code.split(attribute).skip(1));
        let tests = tests.filter_map(|rest| Some(rest.split_once("fn ")?.1.split_once('(')?.0));
        self.0.extend(tests.map(str::to_owned));
        if path.starts_with(SCENARIOS) {
            let literals = text.lines().flat_map(|line| line.split('"').skip(1).step_by(2));
            self.0.extend(literals.filter(|literal| literal.contains('-')).map(str::to_owned));
        }
    }
}

/// Reports each fault without a row or without a test, and each name in a row's last cell that does not exist.
pub(super) fn check(page: &str, names: &Names) -> Vec<String> {
    let mut findings = Vec::new();
    for fault in 1..=FAULTS {
        let row = page.lines().find(|line| line.starts_with(&format!("| F{fault} |")));
        let cell = row.and_then(|row| row.rsplit('|').nth(1)).unwrap_or_default();
        let named: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        if named.is_empty() {
            findings.push(format!("{PAGE}: F{fault} needs a row that names a test"));
        }
        let unknown = named.into_iter().filter(|name| !names.0.contains(*name));
        findings.extend(unknown.map(|name| format!("{PAGE}: F{fault} names `{name}`, which is no test or scenario")));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_missing_rows_and_unknown_names() {
        let mut names = Names::default();
        names.add_file("om/a.rs", "#[test]\nfn plain() {}\nfn helper() {}\n// #[test]\n// fn removed() {}");
        names.add_file("om/b.rs", "#[tokio::test(start_paused = true)]\nasync fn paused() { run(\"not-a-scenario\") }");
        names.add_file(&format!("{SCENARIOS}mod.rs"), "Scenario { name: \"kill-all\" }");
        names.add_file(&format!("{SUITES}a/b_test.py"), "def test_python(bed):\n# def test_removed():\ndef step():");
        names.add_file(&format!("{SUITES}a/uncollected.py"), "def test_uncollected():");
        let page = |first: &str| {
            let rows = (2..=FAULTS).map(|fault| format!("| F{fault} | `EIO` | `plain`, `paused`, `kill-all` |\n"));
            rows.collect::<String>() + first
        };
        assert_eq!(check(&page("| F1 | a crash | `test_python` |"), &names), Vec::<String>::new());
        for (row, expected) in [
            ("", "F1 needs a row"),
            ("| F1 | `plain` | none |", "F1 needs a row"),
            ("| F1 | a crash | `plain`, `helper` |", "`helper`"),
            ("| F1 | a crash | `removed` |", "`removed`"),
            ("| F1 | a crash | `step` |", "`step`"),
            ("| F1 | a crash | `test_removed` |", "`test_removed`"),
            ("| F1 | a crash | `test_uncollected` |", "`test_uncollected`"),
            ("| F1 | a crash | `not-a-scenario` |", "`not-a-scenario`"),
        ] {
            let findings = check(&page(row), &names);
            assert!(findings.len() == 1 && findings[0].contains(expected), "{row}: {findings:?}");
        }
    }
}
