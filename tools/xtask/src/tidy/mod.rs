//! Checks repository rules that the compiler does not enforce: allowed dependencies between crates and modules, purity
//! of `core` modules, justification of `unsafe`, file size limits, dependency licenses, the names in the fault
//! matrix, the default members and profiles, and that some mode runs each test.
//!
//! Each rule is a function from its input to a list of findings, so that unit tests can verify that it reports
//! violations.

mod edges;
mod fault_matrix;
mod layers;
mod lexer;
mod licenses;
mod modes;
mod sources;
mod test_util;
mod workspace;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

/// The parts of the `cargo metadata` output that the rules use.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: Vec<String>,
    workspace_default_members: Vec<String>,
    workspace_root: PathBuf,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    version: String,
    license: Option<String>,
    dependencies: Vec<Dependency>,
    features: BTreeMap<String, Vec<String>>,
    manifest_path: PathBuf,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// Path of the dependency. Present only for workspace members.
    path: Option<PathBuf>,
    /// `dev`, `build`, or `None` for a normal dependency.
    kind: Option<String>,
    /// The features that the dependent package enables.
    features: Vec<String>,
}

/// Runs all checks and returns the sorted findings, one line each.
pub fn run() -> Result<Vec<String>> {
    let metadata = metadata()?;
    let root = &metadata.workspace_root;
    let mut findings = edges::check(&metadata);
    findings.extend(edges::check_libraries(&metadata));
    findings.extend(licenses::check(&metadata)?);
    for member in metadata.members() {
        let manifest = std::fs::read_to_string(&member.manifest_path)
            .with_context(|| format!("failed to read {}", member.manifest_path.display()))?;
        let path = relative(root, &member.manifest_path);
        findings.extend(sources::check_manifest(&path, &manifest));
        findings.extend(member.dependencies.iter().filter_map(|dependency| test_util::check(&path, dependency)));
        let default_features = member.features.get("default").map_or(&[][..], Vec::as_slice);
        let is_default = metadata.workspace_default_members.contains(&member.id);
        findings.extend(workspace::check_member(&path, default_features, is_default));
    }
    let manifest = std::fs::read_to_string(root.join("Cargo.toml")).context("failed to read the root manifest")?;
    findings.extend(workspace::check_profiles(&manifest.parse().context("failed to parse the root manifest")?));
    let mut test_names = fault_matrix::Names::default();
    let mut programs = modes::Programs::default();
    for path in tracked_files(root)? {
        match std::fs::read(root.join(&path)) {
            Ok(bytes) => {
                findings.extend(sources::check_size(&path, bytes.len()));
                if let Ok(text) = String::from_utf8(bytes) {
                    findings.extend(sources::check_file(&path, &text));
                    findings.extend(layers::check_file(&path, &text));
                    test_names.add_file(&path, &text);
                    programs.add_file(&path, &text);
                }
            }
            // Skip files whose deletion is not committed yet, and dangling symlinks.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("failed to read {path}")),
        }
    }
    let matrix = std::fs::read_to_string(root.join(fault_matrix::PAGE)).context("failed to read the fault matrix")?;
    findings.extend(fault_matrix::check(&matrix, &test_names));
    findings.extend(programs.check());
    findings.sort();
    Ok(findings)
}

impl Metadata {
    fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(|package| self.workspace_members.contains(&package.id))
    }
}

fn metadata() -> Result<Metadata> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // Filter by platform, because crates for other platforms are neither downloaded nor linked, so their licenses do
    // not apply.
    let output = Command::new(cargo)
        .args(["metadata", "--format-version=1", "--locked", "--filter-platform"])
        .arg(format!("{}-unknown-linux-gnu", std::env::consts::ARCH))
        // In the directory of a member, Cargo reports that member as the only default.
        .current_dir(crate::dist::workspace_root()?)
        .output()
        .context("failed to run cargo metadata")?;
    ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    serde_json::from_slice(&output.stdout).context("failed to parse the output of cargo metadata")
}

/// Returns the files that git tracks, and the untracked files that it does not ignore.
fn tracked_files(root: &Path) -> Result<Vec<String>> {
    let output = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .context("failed to run git ls-files")?;
    ensure!(output.status.success(), "git ls-files failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    let names =
        String::from_utf8(output.stdout).context("git ls-files returned a file name that is not valid UTF-8")?;
    Ok(names.split_terminator('\0').map(str::to_owned).collect())
}

fn relative(root: &Path, path: &Path) -> String {
    path.strip_prefix(root).unwrap_or(path).display().to_string()
}
