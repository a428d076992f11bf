//! Runs the crash test for a configurable number of rounds: `cargo run -p ozone-integration-tests --bin load-checker --
//! --rounds 20`.
//!
//! Starts a cluster from the built binary (`$OZONE_PROGRAM`, or the debug build). Each round runs 16 boto3 threads,
//! kills every process with SIGKILL during the load, restarts the cluster and verifies all data. By default the test
//! runs twice: with small values on datanodes, and with small values inline in the OM.

use clap::Parser;
use ozone_integration_tests::{Inline, KillRounds, Options};

#[derive(Parser)]
struct Args {
    /// Run this many rounds of load, kill, restart and verification.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Choose whether small values are stored inline. By default, test both modes in turn.
    #[arg(long)]
    inline: Option<Inline>,
    /// Run each role in its own process.
    #[arg(long)]
    processes: bool,
    /// Wait for at most this many acknowledged changes before each kill.
    #[arg(long, default_value_t = 3000)]
    changes: u64,
    /// Use this seed for the load.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also simulate a power loss on all disks. Requires root.
    #[arg(long)]
    power: bool,
}

fn main() {
    let args = Args::parse();
    for inline in args.inline.map_or(vec![Inline::Off, Inline::On], |inline| vec![inline]) {
        eprintln!("inline values {inline:?}");
        let options = Options { processes: args.processes, ..Options::default() };
        let Args { rounds, changes, seed, power, .. } = args;
        KillRounds { rounds, options, inline, changes, seed, power_loss: power }.run();
    }
    println!("no acknowledged change was lost");
}
