//! Collects the licence texts of the crates in the program. Most licences require binaries to come with their text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::Deserialize;

use super::{cargo, output, tree};

const INTRODUCTION: &str = "\
The program `ozone` contains these crates, and C and C++ libraries that they bundle. If a library offers a choice of
licences, as RocksDB does, O3 uses it under the permissive one and not under the GPL or the AGPL.

";

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    license: Option<String>,
    /// `None` for the workspace's own crates.
    source: Option<String>,
    manifest_path: PathBuf,
}

/// Returns a list of the crates with their licences, followed by each distinct licence file.
pub(super) fn collect(root: &Path) -> Result<String> {
    let run = |arguments: &str| output(cargo().args(arguments.split(' ')).current_dir(root));
    let linked = run("tree --locked --package ozone-cli --edges normal,no-proc-macro --prefix none")?;
    let linked: BTreeSet<Vec<&str>> = linked.lines().map(|line| line.split(' ').take(2).collect()).collect();
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = run(&format!("metadata --format-version=1 --locked --filter-platform {platform}"))?;
    let metadata: Metadata = serde_json::from_str(&metadata).context("failed to parse the output of cargo metadata")?;

    let mut report = INTRODUCTION.to_owned();
    let mut sources_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Package { name, version, license, source, manifest_path } in &metadata.packages {
        let tag = format!("v{version}");
        if source.is_none() || !linked.contains(&vec![name.as_str(), tag.as_str()]) {
            continue;
        }
        report += &format!("{name} {version}: {}\n", license.as_deref().unwrap_or("see its files below"));
        let directory = manifest_path.parent().context("a manifest has no directory")?;
        for path in tree::files(directory)?.into_iter().filter(|path| is_license(path)) {
            let bytes = std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
            let origin = format!("{name} {version}: {}", path.strip_prefix(directory)?.display());
            sources_by_text.entry(String::from_utf8_lossy(&bytes).trim().to_owned()).or_default().push(origin);
        }
    }
    for (text, sources) in sources_by_text {
        report += &format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), sources.join("\n"));
    }
    Ok(report)
}

fn is_license(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    !name.ends_with(".RS") && ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|prefix| name.starts_with(prefix))
}
