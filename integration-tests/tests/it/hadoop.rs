//! Runs a subset of Hadoop's filesystem contract tests. `scripts/hadoop-contract.sh` can run all of them.

use std::process::Command;

use ozone_integration_tests::{Cluster, root, run};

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
