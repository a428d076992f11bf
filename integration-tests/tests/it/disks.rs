//! Tests the routine work on disks and datanodes, with the scenarios in `clients/deployment/disks.py`.

use std::process::Command;

use ozone_integration_tests::{program, root, run, skip, tool};

fn scenario_with_mounts(name: &str) {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.arg("--mount");
        command
    };
    if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
        return skip("mounting disks needs root");
    }
    let mut command = unshare();
    command.arg(tool("python3")).arg("-B").arg(root().join("integration-tests/clients/deployment/main.py")).arg(name);
    assert_eq!(run(command.env("OZONE_PROGRAM", program())), format!("{name}: passed\n"));
}

#[test]
fn routine_work_on_disks_and_datanodes_loses_no_object() {
    scenario_with_mounts("disks");
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        scenario_with_mounts("nodes");
    }
}
