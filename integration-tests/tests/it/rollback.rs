//! Starts each role on older, truncated or empty data directories, first for one member and then for all members.

use std::process::Command;

use ozone_integration_tests::{Cluster, Group, Role, RollbackFixture, StateLoss, eventually, run};
use serde_json::Value;

const OM: Role = Role::Manager(Group::Om);
const SCM: Role = Role::Manager(Group::Scm);

/// Generates the tests `one_member` and `all_members` in a nested module for each role and each kind of state loss.
macro_rules! matrix {
    ($($module:ident: $role:expr),*) => {$(
        mod $module {
            matrix!(@loss $role; older: Older, truncated: Truncated, wiped: Wiped);
        }
    )*};
    (@loss $role:expr; $($module:ident: $loss:ident),*) => {$(
        mod $module {
            use super::super::*;

            #[test]
            fn one_member() {
                check_one_member_damaged($role, StateLoss::$loss);
            }

            #[test]
            fn all_members() {
                check_all_members_damaged($role, StateLoss::$loss);
            }
        }
    )*};
}

matrix!(om: OM, scm: SCM, datanode: Role::Datanode);

fn check_one_member_damaged(role: Role, loss: StateLoss) {
    let mut fixture = RollbackFixture::prepare();
    let members = fixture.members(role);
    // The last member is started with `--bootstrap`, like every member except the one that created the group.
    let (others, victim) = members.split_at(2);
    fixture.apply_loss(victim, loss);
    fixture.start(victim);
    fixture.check_complete();

    // The repaired member must be able to take over from the others.
    match role {
        Role::Manager(group) => {
            fixture.wait_for(&format!("admin {} roles", group.name()), |roles| {
                let members = roles["members"].as_array().map_or(&[][..], Vec::as_slice);
                members.len() == 3
                    && members.iter().all(|member| member["role"] == "LEADER" || member["role"] == "FOLLOWER")
            });
            group.wait_for_convergence(&fixture.cluster);
            fixture.stop(&others[..1]);
            fixture.write("last");
        }
        Role::Datanode => fixture.stop(others),
    }
    fixture.verify(&["early", "later", "new"]);
}

fn check_all_members_damaged(role: Role, loss: StateLoss) {
    let mut fixture = RollbackFixture::prepare();
    let members = fixture.members(role);
    fixture.apply_loss(&members, loss);
    if let (Role::Manager(_), StateLoss::Wiped) = (role, loss) {
        // Simulate an operator's mistake: initialize a new group in place of the lost one.
        let init_status = fixture.command(&members[0], &["--init", "--force"]).status().unwrap();
        assert!(init_status.success(), "{}", fixture.stderr(&members[0]));
    }
    fixture.start(&members);
    match (role, loss) {
        (Role::Manager(group), StateLoss::Truncated) => {
            // Depending on which files were truncated, a member either refuses to start or waits for a member that has
            // all entries.
            for name in &members {
                eventually("the member reports the cause and the next step", || {
                    let log = std::fs::read_to_string(fixture.cluster.data().join(format!("log/{name}.log"))).unwrap();
                    let has_failed = fixture.cluster.exit_status(name).is_some_and(|status| !status.success());
                    let is_waiting = log.contains("was committed; start a member that has that entry");
                    // The error names the member's directory or a file in it.
                    let names_files =
                        ['/', '`'].iter().any(|end| fixture.stderr(name).contains(&format!("/{name}{end}")));
                    (is_waiting || has_failed && names_files).then_some(())
                });
            }
            assert_eq!(group.leader(&fixture.cluster), None);
        }
        (Role::Manager(group), _) => assert_fenced(&fixture, group, loss),
        (Role::Datanode, StateLoss::Older) => {
            let is_reported = |status: &Value| status["affectedContainers"].as_u64() > Some(0);
            fixture.wait_for("admin rollback status", is_reported);
            fixture.wait_for("admin container report", |report| report["stats"]["ROLLED_BACK"].as_u64() > Some(0));
        }
        (Role::Datanode, _) => {
            let is_lost =
                |stats: &Value| ["MISSING", "UNHEALTHY"].iter().any(|health| stats[health].as_u64() > Some(0));
            fixture.wait_for("admin container report", |report| is_lost(&report["stats"]));
        }
    }
    fixture.restore(&members);
    fixture.check_complete();
}

/// Asserts that the manager is reported as behind, that it rejects writes with an error naming the cause, and that
/// reads continue.
fn assert_fenced(fixture: &RollbackFixture, group: Group, loss: StateLoss) {
    fixture.wait_for("admin rollback status", |status| status[format!("{}Behind", group.name())].is_string());
    let cause = format!("the {}'s state is older than the cluster's", group.name().to_uppercase());
    // The OM has no spare block IDs for this replication, so the write needs an allocation from the SCM.
    let result = fixture.ozone("sh bucket create /vol1/refused --replication ONE");
    let error = result.and_then(|_| fixture.ozone("sh key put /vol1/refused/key /bin/sh")).unwrap_err();
    assert!(error.contains(&cause) && error.contains("newest data directories"), "{error}");
    match (group, loss) {
        (Group::Om, StateLoss::Wiped) => {}
        (Group::Om, _) => fixture.verify(&["early"]),
        (Group::Scm, _) => fixture.verify(&["early", "late", "later"]),
    }
}

#[test]
fn datanodes_detect_that_both_managers_are_older() {
    let mut fixture = RollbackFixture::prepare();
    let members = [fixture.members(OM), fixture.members(SCM)].concat();
    fixture.apply_loss(&members, StateLoss::Older);
    fixture.start(&members);
    fixture
        .wait_for("admin rollback status", |status| status["omBehind"].is_string() && status["scmBehind"].is_string());
    assert_fenced(&fixture, Group::Om, StateLoss::Older);
    fixture.restore(&members);
    fixture.check_complete();
}

#[test]
fn admin_can_accept_older_om() {
    let mut fixture = RollbackFixture::prepare();
    let members = fixture.members(OM);
    fixture.apply_loss(&members, StateLoss::Older);
    fixture.start(&members);
    assert_fenced(&fixture, Group::Om, StateLoss::Older);
    assert!(fixture.ozone("admin rollback accept om").unwrap_err().contains("--yes"));
    fixture.ozone("admin rollback accept om --yes").unwrap();
    fixture.write("new");
    // These deletes reuse queue positions that the lost history also used.
    fixture.delete("early");
    fixture.wait_for_block_count(3);
    fixture.verify(&["new"]);
}

#[test]
fn admin_can_accept_new_scm_and_keys_stay_readable() {
    let mut fixture = RollbackFixture::prepare();
    let (scms, oms) = (fixture.members(SCM), fixture.members(OM));
    fixture.apply_loss(&scms, StateLoss::Wiped);
    assert!(fixture.command(&scms[0], &["--init", "--force"]).status().unwrap().success());
    // Restart the OMs to clear their cached container locations.
    fixture.stop(&oms);
    fixture.start(&[scms, oms].concat());
    assert_fenced(&fixture, Group::Scm, StateLoss::Wiped);
    fixture.wait_for("admin datanode list", |nodes| nodes.as_array().is_some_and(|nodes| nodes.len() == 3));
    fixture.ozone("admin rollback accept scm --yes").unwrap();
    fixture.write("new");
    fixture.verify(&["early", "late", "later", "new"]);
    // Datanodes accept the new SCM's commands although its term is lower, and the adopted containers are freed.
    fixture.delete("early");
    fixture.delete("new");
    fixture.close_containers();
    fixture.wait_for_block_count(2);
    fixture.verify(&["late", "later"]);
}

#[test]
fn ozone_dev_starts_on_older_om_and_serves_reads() {
    let mut cluster = Cluster::single();
    let shell = |cluster: &Cluster, line: &str| cluster.ozone(&line.split(' ').collect::<Vec<_>>());
    let (om, older) = (cluster.data().join("om"), cluster.scratch().join("om"));
    run(&mut shell(&cluster, "freon ockg -n 5 --inline never"));
    run(&mut cluster.dev("stop"));
    run(Command::new("cp").arg("-a").arg(&om).arg(&older));
    cluster.launch();
    run(&mut shell(&cluster, "freon ockg -n 5 -p later --inline never"));
    run(&mut cluster.dev("stop"));
    std::fs::remove_dir_all(&om).unwrap();
    std::fs::rename(&older, &om).unwrap();

    cluster.launch();
    run(&mut shell(&cluster, "freon ockv -n 5"));
    assert!(run(&mut shell(&cluster, "admin rollback status")).contains("BEHIND: the OM's state is older"));
    run(&mut shell(&cluster, "admin rollback accept om --yes"));
    run(&mut shell(&cluster, "freon ockg -n 5 -p later"));
}

#[test]
fn init_rejects_group_known_to_other_manager() {
    let mut fixture = RollbackFixture::prepare();
    for role in [OM, SCM] {
        let members = fixture.members(role);
        fixture.apply_loss(&members, StateLoss::Wiped);
        assert!(!fixture.command(&members[0], &["--init"]).status().unwrap().success());
        assert!(fixture.stderr(&members[0]).contains("this cluster already has an"), "{}", fixture.stderr(&members[0]));
        fixture.restore(&members);
        fixture.write("new");
    }
}
