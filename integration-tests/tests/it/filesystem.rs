//! Tests the filesystem gateway with clients that support only HDFS.

use ozone_integration_tests::{Cluster, Options, installed, root, run};

#[test]
fn clients_of_hdfs_webhdfs_and_s3_see_the_same_files() {
    let cluster = Cluster::start(Options { set: vec!["om.read_token_ttl=6s".into()], ..Options::default() });
    let mut script = std::process::Command::new(installed("daily/quick.txt").join("python3"));
    script.arg(root().join("integration-tests/clients/filesystem.py")).envs(cluster.environment());
    eprint!("{}", run(&mut script));
}
