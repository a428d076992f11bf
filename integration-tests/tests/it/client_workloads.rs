//! Runs a typical workload (`integration-tests/clients/daily`) for each client that every release must support.
//! `scripts/s3-clients.sh` covers many more clients.

use std::thread;

use ozone_integration_tests::{Cluster, client_workload, install_clients, run};

#[test]
fn typical_workload_of_each_client_succeeds() {
    let cluster = Cluster::single();
    let bin_dir = install_clients("daily/quick.txt");
    thread::scope(|scope| {
        for client in ["s3cmd", "s3fs", "pyarrow", "duckdb"] {
            let mut workload = client_workload(&cluster, &bin_dir, client);
            scope.spawn(move || eprint!("{}", run(&mut workload)));
        }
    });
}
