//! Records the commit that the program is built from, for `ozone version`.

use std::env;
use std::path::Path;
use std::process::Command;

/// Returns the output of a Git command, or `None` if Git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // Unpacked sources may lie inside another project's repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=OZONE_COMMIT");
    let given = env::var("OZONE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_of_checkout).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=OZONE_BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=OZONE_BUILD_SHORT_COMMIT={commit:.8}");
}
