//! Tests the filesystem gateway with clients that support only HDFS.

use ozone_integration_tests::{Cluster, Options, install_clients, root, run};

#[test]
fn hdfs_webhdfs_and_s3_clients_see_same_files() {
    let cluster = Cluster::start(Options { set: vec!["om.read_token_ttl=6s".into()], ..Options::default() });
    let mut script = std::process::Command::new(install_clients("daily/quick.txt").join("python3"));
    script.arg(root().join("integration-tests/clients/filesystem.py")).envs(cluster.environment());
    eprint!("{}", run(&mut script));
}
