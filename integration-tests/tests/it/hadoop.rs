//! Runs a subset of Hadoop's filesystem contract tests, and a differential test against HDFS, on a secure cluster.
//! `suites/hadoop_contract` runs all of them on an insecure one.

use std::process::Command;

use ozone_integration_tests::{Cluster, Options, root, run};

#[test]
fn passes_hadoop_contract_tests() {
    let cluster = Cluster::single();
    run(&mut cluster.ozone(&["fs", "-mkdir", "-p", "/vol1/files"]));
    let ofs = format!("{}/vol1/files", cluster.variable("OZONE_OFS_URI"));
    let o3fs = cluster.variable("OZONE_OFS_URI").replace("ofs://", "o3fs://files.vol1.");
    for (uri, suites) in [
        (cluster.variable("OZONE_HDFS_URI"), "Append,Create,LeaseRecovery,Rename,Report"),
        (&ofs, "Mkdir,Open,Trash"),
        (&o3fs, "OneBucket,RootDirectory,Trash"),
    ] {
        let mut contract = Command::new(root().join("scripts/hadoop-contract.sh"));
        let output = run(contract.args([uri, suites]));
        assert!(output.contains(" passed, 0 failed"), "{output}");
    }
}

#[test]
fn random_operations_give_same_results_as_hdfs() {
    let set = vec!["om.groups={staff=['alice','bob'],wheel=['alice'],guests=['carol']}".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    let webhdfs = cluster.variable("OZONE_WEBHDFS_ENDPOINT").replace("http://", "webhdfs://");
    // Odd seeds use snapshots, and even seeds use name quotas.
    let (seeds, steps) = if std::env::var_os("OZONE_TEST_LONG").is_some() { (1..=20, "200") } else { (1..=2, "100") };
    let mut differential = Command::new(root().join("scripts/hdfs-differential.sh"));
    differential.arg(format!("{},{webhdfs}", cluster.variable("OZONE_HDFS_URI")));
    let output = run(differential.args(seeds.map(|seed| seed.to_string())).env("OZONE_DIFFERENTIAL_STEPS", steps));
    assert_eq!(output.matches(" 0 unknown differences").count(), 2, "{output}");
}
