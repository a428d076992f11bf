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
fn disks_are_added_replaced_enabled_and_drained_without_a_restart() {
    scenario_with_mounts("disks");
}

#[test]
fn hosts_restart_in_turn_and_datanodes_are_removed_under_load() {
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        scenario_with_mounts("nodes");
    }
}
