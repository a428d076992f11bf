//! Tests faults that only a real kernel can cause, with the scenarios in `clients/faults`. Their clients never retry.

use std::path::Path;
use std::process::Command;

use ozone_integration_tests::{Disk, program, root, run, skip, tool};

/// Runs a scenario on test hosts, and prints its measurements.
fn scenario(name: &str) {
    if std::env::var_os("OZONE_TEST_LONG").is_none() {
        return skip("this test checks latency and takes CPU time from the others, so it needs OZONE_TEST_LONG");
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount"]);
        command
    };
    if !unshare().args(["ip", "route"]).output().is_ok_and(|output| output.status.success()) {
        return skip("test hosts need root and iproute2");
    }
    let clients = root().join("integration-tests/clients");
    let mut command = unshare();
    command.arg(tool("python3")).arg("-B").arg(clients.join("faults/main.py")).arg(name);
    let output = run(command.env("OZONE_PROGRAM", program()).env("PYTHONPATH", clients.join("operations")));
    eprint!("{output}");
    assert!(output.ends_with(&format!("{name}: passed\n")));
}

/// Returns whether a controller of cgroup version 1 is writable. If not, the calling test is reported as skipped.
fn has_cgroup(controller: &str) -> bool {
    let path = Path::new("/sys/fs/cgroup").join(controller);
    let is_writable = rustix::fs::access(&path, rustix::fs::Access::WRITE_OK).is_ok();
    if !is_writable {
        skip(&format!("this test needs root and the `{controller}` controller of cgroup version 1"));
    }
    is_writable
}

#[test]
fn no_request_fails_during_partitions() {
    scenario("partitions");
}

#[test]
fn scm_leader_hands_over_when_it_is_cut_off() {
    scenario("handover");
}

#[test]
fn throttled_disk_delays_few_requests() {
    if Disk::is_supported() && has_cgroup("blkio") {
        scenario("throttled_disk");
    }
}

#[test]
fn overload_keeps_the_goodput_and_is_followed_by_recovery() {
    if Disk::is_supported() && has_cgroup("blkio") {
        scenario("overload");
    }
}

#[test]
fn idle_connections_do_not_exhaust_the_file_descriptors() {
    scenario("descriptors");
}

#[test]
fn roles_fit_their_memory_and_restart_after_oom_kills_and_aborts() {
    if has_cgroup("memory") {
        scenario("memory");
    }
}
