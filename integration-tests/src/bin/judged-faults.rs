//! Runs the linearizability test for a configurable time: `cargo run -p ozone-integration-tests --bin judged-faults --
//! --time 600`.
//!
//! Starts three OMs and three SCMs from the built binary (`$OZONE_PROGRAM`, or the debug build). Clients contend for a
//! few keys with conditional writes while members are killed and paused. An independent checker then decides whether
//! the clients' history is linearizable. Requires Go.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use ozone_integration_tests::{LinearizabilityTest, check_history};

#[derive(Parser)]
struct Args {
    /// Run the load and inject faults for this many seconds.
    #[arg(long, default_value_t = 60)]
    time: u64,
    /// Wait this many seconds between faults.
    #[arg(long, default_value_t = 3)]
    every: u64,
    /// Use this seed for the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run this many rounds, each with the next seed and a new cluster.
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// Check this history from an earlier run instead of starting a cluster.
    #[arg(long)]
    history: Option<PathBuf>,
}

fn main() {
    let args = Args::parse();
    if let Some(history) = args.history {
        let history = std::path::absolute(history).expect("failed to resolve the history path");
        return println!("{}", check_history(&history));
    }
    let (duration, interval) = (Duration::from_secs(args.time), Duration::from_secs(args.every));
    for seed in args.seed..args.seed + args.rounds {
        eprintln!("seed {seed}");
        LinearizabilityTest { duration, interval, seed }.run();
    }
    println!("linearizable");
}
