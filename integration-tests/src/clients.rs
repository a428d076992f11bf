//! Builds commands that run real clients against a cluster.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};

use crate::cluster::Cluster;
use crate::program::{program, root, tool};

/// Returns an AWS CLI command that uses the cluster's endpoint and credentials.
pub fn aws(cluster: &Cluster, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    let mut command = Command::new(tool("aws"));
    command.arg("--endpoint-url").arg(cluster.endpoint()).args(arguments).envs(cluster.environment());
    // Ignore the local user's AWS configuration.
    command
        .env("AWS_CONFIG_FILE", root().join("integration-tests/clients/aws_config"))
        .env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")
        .env("AWS_PAGER", "");
    command
}

/// Returns a command that runs a script from `integration-tests/clients`, using a Python that has boto3.
pub fn python(cluster: &Cluster, script: &str) -> Command {
    let mut command = Command::new(tool("python3"));
    command.arg(root().join("integration-tests/clients").join(script)).envs(cluster.environment());
    command.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
    command.env("OZONE_PROGRAM", program()).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Returns a command that runs one client's typical workload (`integration-tests/clients/daily/round.py`), using the
/// Python in `bin_dir`.
pub fn client_workload(cluster: &Cluster, bin_dir: &Path, client: &str) -> Command {
    let mut command = Command::new(bin_dir.join("python3"));
    command.arg(root().join("integration-tests/clients/daily/round.py")).arg(client).envs(cluster.environment());
    command.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
    command.env("OZONE_PROGRAM", program()).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Returns a command that runs a shell line with the variables from `cluster.env`.
pub fn shell(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-euc", line]).envs(cluster.environment());
    command
}

/// Runs a command to completion and returns its stdout.
///
/// # Panics
/// If the command fails. The message includes its stdout and stderr.
pub fn run(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(status.success(), "{command:?}: {status}\n{stdout}\n{stderr}");
    stdout.into_owned()
}

/// Returns the hex-encoded SHA-256 of a file.
///
/// # Panics
/// If the file cannot be read.
pub fn sha256(path: &Path) -> String {
    let output = run(Command::new("sha256sum").arg("-b").arg(path));
    output.split(' ').next().expect("sha256sum should print a digest").to_owned()
}
