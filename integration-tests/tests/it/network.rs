//! Tests advertised addresses, the discovery of managers and gateways, and restarts under load.

use std::process::Command;

use ozone_integration_tests::{program, root, run, skip, tool};

#[test]
fn hosts_advertise_their_names_and_follow_the_managers() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount"]);
        command
    };
    if !unshare().args(["ip", "route"]).output().is_ok_and(|output| output.status.success()) {
        return skip("network namespaces need root and iproute2");
    }
    let is_long = std::env::var_os("OZONE_TEST_LONG").is_some();
    for mode in if is_long { &["certificates", "secret"][..] } else { &["short"] } {
        let mut command = unshare();
        command.arg(tool("python3")).arg("-B").arg(root().join("integration-tests/clients/operations/addresses.py"));
        assert_eq!(run(command.arg(mode).env("OZONE_PROGRAM", program())), "passed\n");
    }
}

#[test]
fn no_request_fails_while_datanodes_restart_and_gateways_drain() {
    crate::deployment::scenario("restarts");
}
