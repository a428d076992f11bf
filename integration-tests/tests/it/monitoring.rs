//! Tests the alert rules and the dashboards in `packaging/monitoring` with a real Prometheus.

use std::process::Command;

use ozone_integration_tests::{program, root, run, tool};

/// Runs a script in a private mount namespace, which requires either root or unprivileged user namespaces.
fn check(script: &str) {
    let clients = root().join("integration-tests/clients");
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount"]).arg(tool("python3")).arg("-B");
    command.arg(clients.join("monitoring").join(script));
    let output = run(command.env("OZONE_PROGRAM", program()).env("PYTHONPATH", clients.join("deployment")));
    assert!(output.ends_with("passed\n"), "{output}");
}

#[test]
fn rules_and_dashboards_are_valid() {
    check("files.py");
}

#[test]
fn prometheus_scrapes_a_cluster_and_alerts_on_faults() {
    check("cluster.py");
}
