//! Tests group members that start on older copies of their directories, or on empty directories after `--init`.

use std::path::Path;
use std::process::Command;

use ozone_integration_tests::{Cluster, Group, Options, eventually, run};

const MEMBERS: [&str; 3] = ["om", "om2", "om3"];

fn copy(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).expect("failed to remove the old directory");
    }
    run(Command::new("cp").arg("-a").arg(from).arg(to));
}

/// Returns a member's command with `--bootstrap` removed and `flags` added.
fn with_flags(command: &Command, flags: &[&str]) -> Command {
    let mut changed = Command::new(command.get_program());
    changed.args(command.get_args().filter(|word| *word != "--bootstrap")).args(flags);
    changed
}

/// Returns the sorted health states of all voters as seen by the member at `address`, or `None` if that member does not
/// respond.
fn health(cluster: &Cluster, address: &str) -> Option<Vec<String>> {
    let output =
        cluster.ozone(&["admin", "om", "roles", "--json", "--om", address]).output().expect("failed to run ozone");
    let roles: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
    let voters = roles["members"].as_array()?.iter().filter(|member| member["role"] != "LISTENER");
    let mut health: Vec<String> = voters.filter_map(|member| Some(member["health"].as_str()?.to_owned())).collect();
    health.sort();
    Some(health)
}

fn wait_until_healthy(cluster: &Cluster) {
    for address in Group::Om.addresses(cluster) {
        eventually("all members are healthy voters", || health(cluster, &address).filter(|all| *all == ["HEALTHY"; 3]));
    }
    Group::Om.wait_for_convergence(cluster);
}

fn create_volume(cluster: &Cluster, volume: &str) {
    run(&mut cluster.ozone(&["sh", "volume", "create", volume]));
}

fn volume_exists(cluster: &Cluster, volume: &str) -> bool {
    cluster.ozone(&["sh", "volume", "info", volume]).output().expect("failed to run ozone").status.success()
}

#[test]
fn members_restored_from_older_copies_catch_up() {
    let mut cluster = Cluster::start(Options { oms: 3, ..Options::processes() });
    wait_until_healthy(&cluster);
    for role in MEMBERS {
        cluster.pause_role(role);
        cluster.wait_until_paused(role);
        copy(&cluster.data().join(role), &cluster.scratch().join(role));
        cluster.resume_role(role);
    }
    let addresses = Group::Om.addresses(&cluster);
    for (volume, restored) in [("/one", &MEMBERS[2..]), ("/two", &MEMBERS[..2])] {
        create_volume(&cluster, volume);
        wait_until_healthy(&cluster);
        let commands: Vec<Command> = restored.iter().map(|role| cluster.kill_role(role)).collect();
        let survivor = &addresses[if restored.len() == 1 { 0 } else { 2 }];
        let unreachable = |all: &Vec<String>| all.iter().filter(|health| *health == "UNREACHABLE").count();
        eventually("the survivor reports the unreachable members", || {
            health(&cluster, survivor).filter(|all| unreachable(all) == restored.len())
        });
        if restored.len() > 1 {
            let roles = || run(&mut cluster.ozone(&["admin", "om", "roles", "--om", survivor]));
            eventually("the survivor reports the lost quorum", || {
                roles().contains("no quorum: 1 of 3 voters").then_some(())
            });
        }
        for (role, command) in restored.iter().zip(commands) {
            copy(&cluster.scratch().join(role), &cluster.data().join(role));
            cluster.spawn_role(role, command);
        }
        wait_until_healthy(&cluster);
        assert!(volume_exists(&cluster, "/one") && volume_exists(&cluster, volume));
    }
    assert!(run(&mut cluster.ozone(&["admin", "om", "time", "confirm"])).contains("CONFIRMED"));
}

#[test]
fn init_creates_no_second_group_and_one_member_can_recover() {
    let mut cluster = Cluster::start(Options { oms: 3, ..Options::processes() });
    let commands = MEMBERS.map(|role| with_flags(&cluster.command_of(role), &[]));
    let wipe_and_init = |cluster: &mut Cluster, index: usize| {
        std::fs::remove_dir_all(cluster.data().join(MEMBERS[index])).expect("failed to wipe the directory");
        run(cluster.run_as_server(&mut with_flags(&commands[index], &["--init"])));
        cluster.spawn_role(MEMBERS[index], with_flags(&commands[index], &[]));
    };
    let kill_all = |cluster: &mut Cluster| MEMBERS.iter().for_each(|role| drop(cluster.kill_role(role)));
    create_volume(&cluster, "/kept");
    wait_until_healthy(&cluster);
    // An SCM that knows the group would make `--init` fail. Without an SCM, only the other members can detect the
    // existing group.
    cluster.kill_role("scm");

    // The first member loses its disk, and is initialized and started while the others are down.
    kill_all(&mut cluster);
    wipe_and_init(&mut cluster, 0);
    eventually("the member waits for its peers", || {
        cluster.logs().contains("cannot found or join the om group").then_some(())
    });
    for index in [1, 2] {
        cluster.spawn_role(MEMBERS[index], with_flags(&commands[index], &[]));
    }
    eventually("the member joins the group", || cluster.data().join("om/OM").exists().then_some(()));
    wait_until_healthy(&cluster);
    assert!(volume_exists(&cluster, "/kept"));

    // Two members lose their disks.
    kill_all(&mut cluster);
    run(cluster.run_as_server(&mut with_flags(&commands[2], &["--recover"])));
    cluster.spawn_role(MEMBERS[2], with_flags(&commands[2], &[]));
    (0..2).for_each(|index| wipe_and_init(&mut cluster, index));
    wait_until_healthy(&cluster);
    assert!(volume_exists(&cluster, "/kept"));

    // All members are initialized, as in a new cluster.
    kill_all(&mut cluster);
    (0..3).for_each(|index| wipe_and_init(&mut cluster, index));
    wait_until_healthy(&cluster);
}
