//! Runs a typical workload (`integration-tests/clients/daily`) for each client that every release must support.
//! `scripts/s3-clients.sh` covers many more clients.

use std::thread;

use ozone_integration_tests::{Cluster, day, installed, run};

#[test]
fn each_client_has_its_day() {
    let cluster = Cluster::single();
    let folder = installed("daily/quick.txt");
    thread::scope(|scope| {
        for client in ["s3cmd", "s3fs", "pyarrow", "duckdb"] {
            let mut day = day(&cluster, &folder, client);
            scope.spawn(move || eprint!("{}", run(&mut day)));
        }
    });
}
