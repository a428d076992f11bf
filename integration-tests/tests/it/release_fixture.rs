//! Tests that the current build opens a cluster stored by an earlier release without losing data. See
//! `integration-tests/fixtures/README.md`.

use ozone_integration_tests::{Cluster, Options, Security, python, root, run};

use crate::hadoop_metadata::check_inodes;
use crate::repair::ok;

fn check(release: &str) {
    let keys = tempfile::tempdir().expect("failed to create a temporary directory");
    let kms = keys.path().join("kms.keys");
    let mut set = vec![format!("s3.kms=file:{}", kms.display())];
    // The open upload and the open file must not expire, however old the fixture is.
    let fixture_settings =
        ["om.admins=['fixture']", "scm.admins=['fixture']", "om.multipart_upload_ttl=0s", "om.lease_hard_limit=36500d"];
    set.extend(fixture_settings.map(str::to_owned));
    let mut cluster = Cluster::unstarted(Options { datanodes: 5, set, security: Security::Off, ..Options::default() });
    let fixture = root().join("integration-tests/fixtures").join(release);
    let step = |cluster: &Cluster, verb: &str| {
        let mut script = python(cluster, "release_fixture.py");
        run(script.env("AWS_EC2_METADATA_DISABLED", "true").arg(verb).arg(&fixture).arg(cluster.data()));
    };
    step(&cluster, "unpack");
    std::fs::copy(cluster.data().join("kms.keys"), &kms).expect("failed to copy the key file");
    cluster.give_to_servers(keys.path());
    cluster.launch();
    ok(&cluster, "admin safemode wait");
    step(&cluster, "check");
    step(&cluster, "change");
    let finalized = ok(&cluster, "admin om finalizeupgrade --as fixture");
    assert!(finalized.contains("Layout version 2."), "{finalized}");
    let inodes = |cluster: &Cluster| check_inodes(cluster, "fixture", "/.reserved/volumes/projects/tree/renamed");
    let inodes_before = inodes(&cluster);
    assert!(!inodes_before.is_empty());
    cluster.kill_all();
    cluster.launch();
    step(&cluster, "recheck");
    assert_eq!(inodes(&cluster), inodes_before);
}

#[test]
fn opens_and_modifies_cluster_of_release_d36e603() {
    check("d36e603");
}
