//! Builds commands that run real clients against a cluster.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};

use crate::cluster::Cluster;
use crate::program::{install_clients, program, root, tool};

/// Returns a command with the cluster's addresses and credentials. AWS clients in it ignore the local user's
/// configuration, and do not retry, because a retry would hide a failed request.
pub fn client(cluster: &Cluster, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.envs(cluster.environment()).envs([
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_MAX_ATTEMPTS", "1"),
    ]);
    command
}

/// Returns an AWS CLI command that uses the cluster's endpoint and credentials.
pub fn aws(cluster: &Cluster, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    let mut command = client(cluster, tool("aws"));
    command.arg("--endpoint-url").arg(cluster.endpoint()).args(arguments);
    command.env("AWS_CONFIG_FILE", root().join("integration-tests/clients/aws_config")).env("AWS_PAGER", "");
    command
}

/// Returns a command that runs a script from `integration-tests/clients`, using a Python that has boto3.
pub fn python(cluster: &Cluster, script: &str) -> Command {
    python_with(cluster, "requirements.txt", script)
}

/// Like [`python`], but with the packages of another requirements file in that directory.
pub fn python_with(cluster: &Cluster, requirements: &str, script: &str) -> Command {
    let mut command = client(cluster, install_clients(requirements).join("python3"));
    command.arg(root().join("integration-tests/clients").join(script));
    command.env("OZONE_PROGRAM", program()).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Returns a command that runs a shell line with the variables from `cluster.env`.
pub fn shell(cluster: &Cluster, line: &str) -> Command {
    let mut command = client(cluster, "sh");
    command.args(["-euc", line]);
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
