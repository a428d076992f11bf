//! Runs `ozone admin fsck` and `ozone debug` on healthy and on damaged clusters (`clients/fsck.py`).

use ozone_integration_tests::{Cluster, Options, python, run};

fn run_scenario(scenario: &str, oms: u32) {
    let set = [
        "scm.heartbeat=200ms",
        "scm.replication_interval=300ms",
        "scm.pack_after=0s",
        "scm.open_containers=1",
        "om.read_token_ttl=1s",
    ];
    let set = set.map(str::to_owned).to_vec();
    let cluster = Cluster::start(Options { oms, datanodes: 3, set, ..Options::processes() });
    run(python(&cluster, "fsck.py").arg(scenario).arg(cluster.data()));
}

#[test]
fn finds_nothing_under_load_and_continues_after_a_failover() {
    run_scenario("load", 3);
}

#[test]
fn finds_damage_and_frees_only_orphans() {
    run_scenario("damage", 1);
}
