//! The cluster that the tests without faults share.
//!
//! Each test is a process of its own. `scripts/nextest.sh` therefore names a directory, in which the first test starts
//! the cluster, and stops the cluster after the last test.

use std::fs::File;
use std::path::PathBuf;

use super::{Cluster, Options};

impl Cluster {
    /// Returns the run's shared cluster, which has the default options. The caller must use its own names for volumes,
    /// buckets and files, and must change nothing else. Outside `scripts/nextest.sh`, the cluster is a new one.
    ///
    /// # Panics
    /// If the cluster fails to start.
    pub fn shared() -> Self {
        let Some(directory) = std::env::var_os("OZONE_SHARED_CLUSTER").map(PathBuf::from) else {
            return Self::single();
        };
        let mut cluster = Self::unstarted(Options::default());
        let lock = File::open(&directory).expect("failed to open the shared cluster's directory");
        lock.lock().expect("failed to lock the shared cluster's directory");
        cluster.shared_directory = Some(directory.clone());
        if cluster.data().join("cluster.env").exists() {
            cluster.load_environment();
        } else {
            cluster.give_to_servers(&directory);
            cluster.launch();
        }
        cluster
    }
}
