//! Tests the filesystem gateway with clients that support only HDFS.

use ozone_integration_tests::{Cluster, Options, python_with, run};

#[test]
fn hdfs_webhdfs_and_s3_clients_see_same_files() {
    let cluster = Cluster::start(Options { set: vec!["om.read_token_ttl=6s".into()], ..Options::default() });
    eprint!("{}", run(&mut python_with(&cluster, "daily/quick.txt", "filesystem.py")));
}
