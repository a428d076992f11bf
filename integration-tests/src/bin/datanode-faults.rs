//! Runs the datanode fault test for a configurable time: `cargo run -p ozone-integration-tests --bin datanode-faults --
//! --time 900`.

use std::time::Duration;

use clap::Parser;
use ozone_integration_tests::DatanodeFaults;

#[derive(Parser)]
struct Args {
    /// Run the load and inject faults for this many seconds.
    #[arg(long, default_value_t = 60)]
    time: u64,
    /// Use this seed for the faults and the load.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Store keys with this replication: THREE, or an erasure code such as rs-3-2-1024k.
    #[arg(long, default_value = "THREE")]
    replication: String,
    /// Start this many datanodes, at least as many as the replication needs.
    #[arg(long, default_value_t = 5)]
    datanodes: u32,
    /// Set the container size, in MiB.
    #[arg(long, default_value_t = 64)]
    container_mib: u32,
    /// Give each datanode two small disks and inject disk faults too. Requires root.
    #[arg(long)]
    disks: bool,
}

fn main() {
    let Args { time, seed, replication, datanodes, container_mib, disks } = Args::parse();
    DatanodeFaults { duration: Duration::from_secs(time), seed, replication, datanodes, container_mib, disks }.run();
    println!("no data was lost");
}
