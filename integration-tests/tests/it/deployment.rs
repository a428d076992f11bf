//! Tests how clusters get their certificates. The scenarios in `clients/deployment` set up hosts and roles as the
//! manual describes. `scripts/deployment-tests.sh` runs the slow ones.

use std::process::Command;

use ozone_integration_tests::{Cluster, Options, program, python, root, run, tool};

pub fn scenario(name: &str) {
    let mut command = Command::new(tool("python3"));
    command.arg("-B").arg(root().join("integration-tests/clients/deployment/main.py")).arg(name);
    assert_eq!(run(command.env("OZONE_PROGRAM", program())), format!("{name}: passed\n"));
}

#[test]
fn hosts_are_set_up_with_one_command_each() {
    scenario("init_and_join");
}

#[test]
fn standalone_server_supervises_its_roles() {
    scenario("standalone");
}

#[test]
fn server_applies_declarations_and_reloads_its_settings() {
    scenario("declarations");
}

#[test]
fn development_cluster_has_root_credentials_and_reopens_its_logs() {
    scenario("development_cluster");
}

#[test]
fn nodes_join_rotate_under_load_and_are_revoked() {
    scenario("lifecycle");
}

#[test]
fn shared_secret_cluster_migrates_to_certificates() {
    scenario("migration");
}

#[test]
fn site_pki_replaces_the_certificate_authority() {
    scenario("site_pki");
}

#[test]
fn backup_restores_a_host_that_lost_its_managers_and_keys() {
    scenario("backup_and_restore");
}

#[test]
fn backup_schedule_warns_and_expires_backups_in_s3() {
    scenario("backup_schedule");
}

#[test]
fn lost_quorum_is_recovered_from_one_member() {
    scenario("lost_quorum");
}

#[test]
fn secure_start_migrates_cluster_of_release_d36e603() {
    // The open upload and the open file must not expire, however old the fixture is.
    let set = ["om.admins=['fixture']", "om.multipart_upload_ttl=0s", "om.lease_hard_limit=36500d"];
    let mut cluster =
        Cluster::unstarted(Options { datanodes: 5, set: set.map(String::from).into(), ..Options::default() });
    let step = |cluster: &Cluster, verb: &str| {
        let mut script = python(cluster, "release_fixture.py");
        script.arg(verb).arg(root().join("integration-tests/fixtures/d36e603")).arg(cluster.data());
        run(script.env("AWS_EC2_METADATA_DISABLED", "true"));
    };
    step(&cluster, "unpack");
    cluster.set(format!("s3.kms=file:{}", cluster.data().join("kms.keys").display()));
    cluster.launch();
    run(&mut cluster.ozone(&["admin", "safemode", "wait"]));
    step(&cluster, "check");
    assert!(!cluster.data().join("cluster.secret").exists());
}
