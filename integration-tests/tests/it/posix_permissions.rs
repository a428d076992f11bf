//! Tests that modes and POSIX ACLs apply over every protocol, and that the filesystem's root belongs to an admin.

use ozone_integration_tests::{Cluster, Options, Security, python, run};

fn check(security: Security) {
    let set = ["om.groups={staff=['bob'],operators=['otto']}", "om.superuser_group=operators", "fs.root_mode=755"];
    let cluster = Cluster::start(Options { security, set: set.map(String::from).into(), ..Options::default() });
    run(&mut python(&cluster, "posix_permissions.py"));
}

#[test]
fn protocols_agree_in_a_secure_cluster() {
    check(Security::Certificates);
}

#[test]
fn protocols_agree_without_security_and_native_acls() {
    check(Security::Off);
}
