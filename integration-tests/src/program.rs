//! Locates the binary under test and the pinned client tools.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Returns the path of the `ozone` binary: `$OZONE_PROGRAM`, or else the binary in the tests' target directory, which
/// is built if needed.
///
/// # Panics
/// If the build fails.
pub fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        if let Some(path) = std::env::var_os("OZONE_PROGRAM") {
            return path.into();
        }
        // Binaries are in TARGET/PROFILE, and test executables in its subdirectory build/PACKAGE/HASH/out.
        let current_exe = std::env::current_exe().expect("failed to find the current executable");
        let directory =
            current_exe.ancestors().nth(if current_exe.with_file_name("").ends_with("out") { 5 } else { 1 });
        let directory = directory.expect("the executable should be in a build directory");
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut build = Command::new(cargo);
        build.args(["build", "--quiet", "--locked", "-p", "ozone-cli"]).current_dir(root());
        if directory.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().expect("failed to run cargo").success(), "failed to build ozone");
        directory.join("ozone")
    })
}

/// Returns the repository root.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate should be inside the repository")
}

/// Returns the path of a pinned client tool (`aws`, `python3`) that `scripts/clients.sh` installs.
///
/// # Panics
/// If the installation fails.
pub fn tool(name: &str) -> PathBuf {
    static BIN_DIR: OnceLock<PathBuf> = OnceLock::new();
    BIN_DIR.get_or_init(|| install_clients("requirements.txt")).join(name)
}

/// Installs the packages of a requirements file in `integration-tests/clients` if needed, and returns the directory of
/// their executables.
///
/// # Panics
/// If the installation fails.
pub fn install_clients(requirements: &str) -> PathBuf {
    let output = Command::new(root().join("scripts/clients.sh"))
        .arg(requirements)
        .output()
        .expect("failed to run scripts/clients.sh");
    assert!(output.status.success(), "scripts/clients.sh: {}", String::from_utf8_lossy(&output.stderr));
    PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
}
