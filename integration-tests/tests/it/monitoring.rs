//! Tests the alert rules and the dashboards in `packaging/monitoring` with a real Prometheus.

use std::process::Command;

use ozone_integration_tests::{program, root, run, skip, tool};

/// Runs a script of `clients/monitoring`. `python` is the command up to the interpreter.
fn check(mut python: Command, script: &str) {
    let clients = root().join("integration-tests/clients");
    let modules = std::env::join_paths([clients.join("deployment"), clients.clone()]).expect("the paths have no colon");
    python.arg("-B").arg(clients.join("monitoring").join(script));
    assert_eq!(run(python.env("OZONE_PROGRAM", program()).env("PYTHONPATH", modules)), "passed\n");
}

#[test]
fn rules_and_dashboards_are_valid() {
    check(Command::new(tool("python3")), "files.py");
}

#[test]
fn prometheus_scrapes_a_cluster_and_alerts_on_faults() {
    if !Command::new("unshare").args(["--mount", "true"]).output().is_ok_and(|output| output.status.success()) {
        return skip("mounting disks needs root");
    }
    let mut command = Command::new("unshare");
    command.arg("--mount").arg(tool("python3"));
    check(command, "cluster.py");
}
