//! The simulator's command line. It replays one seed with a trace, or runs many seeds until one fails.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::{Parser, ValueEnum};
use ozone_sim::{Failure, group, raft};

/// The simulation to run.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Simulation {
    /// Simulate only the Raft core.
    Raft,
    /// Simulate complete members with their logs, stores and clients.
    Group,
}

impl Simulation {
    /// Runs one seed and returns its formatted report.
    fn check(self, seed: u64, print: bool) -> Result<String, Failure> {
        match self {
            Self::Raft => raft::check(seed, print).map(|report| format!("{report:?}")),
            Self::Group => group::check(seed, print).map(|report| format!("{report:?}")),
        }
    }
}

/// Simulate replicated groups under faults generated from a seed.
#[derive(Parser)]
struct Options {
    /// Select the simulation to run.
    world: Simulation,
    /// Start with this seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run this many consecutive seeds.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// Run this many seeds in parallel.
    #[arg(long, default_value_t = 1)]
    threads: u64,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let (next, failed) = (AtomicU64::new(options.seed), AtomicBool::new(false));
    let end = options.seed.saturating_add(options.count);
    std::thread::scope(|scope| {
        for _ in 0..options.threads.max(1) {
            scope.spawn(|| {
                while !failed.load(Ordering::SeqCst) {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= end {
                        break;
                    }
                    match options.world.check(seed, options.trace) {
                        Ok(report) if options.count <= 10 => println!("seed {seed}: {report}"),
                        Ok(_) => {}
                        Err(failure) => {
                            eprintln!("{failure}");
                            failed.store(true, Ordering::SeqCst);
                        }
                    }
                }
            });
        }
    });
    if failed.load(Ordering::SeqCst) {
        return ExitCode::FAILURE;
    }
    println!("{} seeds passed, starting at seed {}", options.count, options.seed);
    ExitCode::SUCCESS
}
