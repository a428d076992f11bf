//! The quick subset of the S3 client matrix. `integration-tests/suites/s3_clients` runs the whole matrix.

use std::thread;

use ozone_integration_tests::{Cluster, python_with, run};

#[test]
fn typical_workload_of_each_client_succeeds() {
    let cluster = Cluster::shared();
    thread::scope(|scope| {
        for client in ["s3cmd", "s3fs", "pyarrow", "duckdb"] {
            let mut workload = python_with(&cluster, "daily/quick.txt", "daily/round.py");
            scope.spawn(move || eprint!("{}", run(workload.arg(client))));
        }
    });
}
