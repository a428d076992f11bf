//! Follows the operations manual on test hosts that run the Debian package, with shortened timers.

use std::process::Command;

use ozone_integration_tests::{program, root, skip};

#[test]
fn cluster_keeps_its_objects_through_the_procedures_of_the_manual() {
    let mut script = Command::new(root().join("scripts/operations-tests.sh"));
    let output = script.arg("short").env("OZONE_PROGRAM", program()).output().expect("the script starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.code() == Some(2) && stderr.contains("test hosts need root") {
        return skip("test hosts need root, network namespaces and overlayfs");
    }
    assert!(output.status.success() && stdout.ends_with("short: passed\n"), "{stdout}\n{stderr}");
}
