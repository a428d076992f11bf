//! Builds or finds the program that the artifacts contain.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::{cargo, output};

/// The shared libraries that every Linux system with glibc has. A released program may need no others.
const SYSTEM_LIBRARIES: [&str; 8] =
    ["ld-linux", "libc.", "libdl.", "libgcc_s.", "libm.", "libpthread.", "librt.", "libstdc++."];
const ROCKSDB: &str = "librocksdb.so";
/// The macros that .cargo/config.toml defines for RocksDB, each with a function that RocksDB calls only if it is set.
const ROCKSDB_FEATURES: [(&str, &str); 3] = [
    ("ROCKSDB_FALLOCATE_PRESENT", "fallocate"),
    ("ROCKSDB_RANGESYNC_PRESENT", "sync_file_range"),
    ("ROCKSDB_MALLOC_USABLE_SIZE", "malloc_usable_size"),
];

pub(super) struct Program {
    pub(super) path: PathBuf,
    /// The prebuilt RocksDB, if the program loads it from `../lib`.
    pub(super) rocksdb: Option<PathBuf>,
}

impl Program {
    /// Checks that RocksDB was compiled with the features that the tests run with.
    pub(super) fn check_rocksdb(&self) -> Result<()> {
        let file = self.rocksdb.as_ref().unwrap_or(&self.path);
        let missing = missing_features(&output(Command::new("objdump").arg("--dynamic-syms").arg(file))?).join(", ");
        ensure!(
            missing.is_empty(),
            "the RocksDB in {} was compiled without {missing}; unset HOST_CXXFLAGS, which replaces the flags in \
             .cargo/config.toml, and build it again",
            file.display()
        );
        Ok(())
    }
}

/// Returns the macros whose functions a table of dynamic symbols does not import.
fn missing_features(symbols: &str) -> Vec<&'static str> {
    let imports = || symbols.lines().filter(|line| line.contains("*UND*")).filter_map(|line| line.rsplit(' ').next());
    let missing = ROCKSDB_FEATURES.iter().filter(|(_, function)| !imports().any(|name| name == *function));
    missing.map(|(name, _)| *name).collect()
}

/// Builds the release, with RocksDB linked statically.
pub(super) fn build(root: &Path) -> Result<Program> {
    output(Command::new("clang++").arg("--version")).context("install clang, which compiles RocksDB")?;
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = variable("OZONE_CACHE")
        .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("ozone")))
        .or_else(|| Some(variable("HOME")?.join(".cache/ozone")))
        .context("set OZONE_CACHE to a directory for the build")?;
    let target = std::path::absolute(cache)?.join("target-rocksdb-source");

    let mut command = cargo();
    // `cargo run` describes xtask in variables. Some build scripts watch them, and would rerun after a plain build.
    let inherited = ["CARGO_PKG_", "CARGO_MANIFEST_", "ROCKSDB_"];
    for (name, _) in std::env::vars_os() {
        if inherited.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // The variable replaces the library search path of .cargo/config.toml, even if it is empty.
    command.env("CARGO_ENCODED_RUSTFLAGS", "");
    // The program must not depend on whether scripts/env.sh was sourced.
    command.env_remove("RUSTC_WORKSPACE_WRAPPER");
    command.env("CC", "clang").env("CXX", "clang++").env("CARGO_TARGET_DIR", &target);
    claim(&target, root)?;
    output(command.args(["build", "--profile", "dist", "--locked", "-p", "ozone-cli"]).current_dir(root))?;

    let path = target.join("dist/ozone");
    let extra = extra_libraries(&path)?;
    ensure!(extra.is_empty(), "{} is not self-contained: it needs {}", path.display(), extra.join(", "));
    Ok(Program { path, rocksdb: None })
}

/// Makes Cargo rebuild the workspace's crates if another clone used `target` last, as scripts/env.sh does. Cargo
/// compares only modification times, so it could otherwise release the other clone's code.
fn claim(target: &Path, root: &Path) -> Result<()> {
    let marker = target.join("clone");
    let owner = format!("{}\n", root.display());
    if std::fs::read_to_string(&marker).is_ok_and(|previous| previous == owner) {
        return Ok(());
    }
    let sources = "( -name .git -o -name target ) -prune -o ( -name *.rs -o -name *.proto ) -exec touch {} +";
    output(Command::new("find").arg(root).args(sources.split(' ')))?;
    super::tree::write(&marker, owner)
}

/// Returns the already built program in `directory`.
pub(super) fn find(directory: &Path) -> Result<Program> {
    let directory = std::path::absolute(directory)?;
    let path = directory.join("ozone");
    ensure!(path.is_file(), "{} does not exist", path.display());
    let needs_rocksdb = extra_libraries(&path)?.iter().any(|library| library == ROCKSDB);
    Ok(Program { path, rocksdb: needs_rocksdb.then(|| directory.join("../lib").join(ROCKSDB)) })
}

/// Returns the shared libraries that `program` needs beyond those of the system.
fn extra_libraries(program: &Path) -> Result<Vec<String>> {
    Ok(parse_extra_libraries(&output(Command::new("objdump").arg("--private-headers").arg(program))?))
}

fn parse_extra_libraries(headers: &str) -> Vec<String> {
    let needed = headers.lines().filter_map(|line| line.trim().strip_prefix("NEEDED")).map(str::trim);
    needed.filter(|name| !SYSTEM_LIBRARIES.iter().any(|prefix| name.starts_with(prefix))).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_needs_the_import_of_its_function() {
        let symbols = "0000      DF *UND*\t0000 (GLIBC_2.2.5) posix_fallocate\n\
                       0000      DF *UND*\t0000 (GLIBC_2.6)  sync_file_range\n\
                       0400 g    DF .text\t0010  Base        malloc_usable_size\n";
        assert_eq!(missing_features(symbols), ["ROCKSDB_FALLOCATE_PRESENT", "ROCKSDB_MALLOC_USABLE_SIZE"]);
    }

    #[test]
    fn every_build_from_source_defines_the_features() {
        let flags = ROCKSDB_FEATURES.map(|(name, _)| format!("-D{name}")).join(" ");
        for (text, variable) in [
            (include_str!("../../../../.cargo/config.toml"), "HOST_CXXFLAGS = "),
            (include_str!("../../../../.cargo/config.toml"), "TARGET_CXXFLAGS = "),
            (include_str!("../../../../docs/operations/install.md"), "CXXFLAGS="),
            (include_str!("../../../../integration-tests/suites/artifacts/cargo-install.sh"), "CXXFLAGS="),
        ] {
            assert!(text.contains(&format!("{variable}\"{flags}\"")), "{variable} is not `{flags}` in:\n{text}");
        }
    }

    #[test]
    fn only_system_libraries_count_as_self_contained() {
        let headers = "Dynamic Section:\n  NEEDED   librocksdb.so\n  NEEDED   libc.so.6\n  NEEDED   libcrypto.so.3\n  \
                       NEEDED   libstdc++.so.6\n  NEEDED   ld-linux-x86-64.so.2\n  RUNPATH  $ORIGIN/../lib\n";
        assert_eq!(parse_extra_libraries(headers), ["librocksdb.so", "libcrypto.so.3"]);
    }
}
