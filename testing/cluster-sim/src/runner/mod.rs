//! Runs many cases in parallel, and reports the failures and the coverage.

mod child;
mod summary;

use std::num::NonZero;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use parking_lot::Mutex;
use summary::Summary;

use crate::report::Outcome;

/// Everything that determines a run.
#[derive(Args, Clone, Debug)]
pub struct Case {
    /// The seed of all random choices
    pub seed: u64,
    /// Run this scenario instead of random faults
    #[arg(long, value_name = "NAME", value_parser = crate::scenarios::parse_name)]
    pub scenario: Option<String>,
    #[command(flatten)]
    pub variant: Variant,
}

/// Changes to the plan of a seed.
#[derive(Args, Clone, Copy, Debug)]
pub struct Variant {
    /// Inject no random faults
    #[arg(long)]
    pub no_faults: bool,
    /// Shorten no timer, unless a scenario sets it
    #[arg(long)]
    pub default_timers: bool,
}

impl Case {
    /// Returns the command-line arguments that select this case.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![self.seed.to_string()];
        arguments.extend(self.scenario.iter().flat_map(|name| ["--scenario".to_owned(), name.clone()]));
        arguments.extend(self.variant.no_faults.then(|| "--no-faults".to_owned()));
        arguments.extend(self.variant.default_timers.then(|| "--default-timers".to_owned()));
        arguments
    }
}

/// How to run a set of cases.
#[derive(Args, Debug)]
pub struct Options {
    /// Number of parallel runs [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Start no further run after this much real time
    #[arg(long, value_name = "SECONDS")]
    time: Option<NonZero<u64>>,
    /// Start no further run after the first failure
    #[arg(long)]
    fail_fast: bool,
    /// Run each case twice, and fail if the runs differ
    #[arg(long)]
    check_determinism: bool,
    /// Print the counters of faults, operations and the roles' metrics
    #[arg(long)]
    coverage: bool,
    /// Print a line for each run that passes
    #[arg(short, long)]
    verbose: bool,
}

/// Runs `cases`, and returns whether all passed.
pub fn run_all(cases: impl Iterator<Item = Case> + Send, options: &Options) -> Result<bool> {
    let (cases, summary, started) = (Mutex::new(cases), Mutex::new(Summary::default()), Instant::now());
    let next = || {
        let is_late = options.time.is_some_and(|seconds| started.elapsed() >= Duration::from_secs(seconds.get()));
        let has_failed = options.fail_fast && summary.lock().failures > 0;
        if is_late || has_failed { None } else { cases.lock().next() }
    };
    let work = || -> Result<()> {
        while let Some(case) = next() {
            let outcome = run_case(&case, options.check_determinism)?;
            if outcome.violation.is_some() || options.verbose {
                print(&case, &outcome);
            }
            summary.lock().add(&outcome);
        }
        Ok(())
    };
    let jobs = options.jobs.map_or_else(std::thread::available_parallelism, Ok)?.get();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker panicked"))
    })?;
    Ok(finish(&summary.lock(), options.coverage))
}

/// Runs one case with its log, and returns whether it passed.
pub fn replay(case: &Case, log_filter: &str, shows_coverage: bool) -> Result<bool> {
    let (outcome, mut summary) = (child::run(case, Some(log_filter))?, Summary::default());
    print(case, &outcome);
    summary.add(&outcome);
    Ok(finish(&summary, shows_coverage))
}

fn run_case(case: &Case, checks_determinism: bool) -> Result<Outcome> {
    let mut outcome = child::run(case, None)?;
    if checks_determinism {
        let second = child::run(case, None)?;
        if (outcome.trace, outcome.simulated_time) != (second.trace, second.simulated_time) {
            outcome.violation =
                Some(format!("two runs differ, with traces {:x} and {:x}", outcome.trace, second.trace));
        }
    }
    Ok(outcome)
}

fn print(case: &Case, outcome: &Outcome) {
    let arguments = case.arguments().join(" ");
    let (simulated, cpu) = (outcome.simulated_time.as_secs_f64(), outcome.cpu_time.as_secs_f64());
    let statistics = format!("{simulated:.3} s simulated, {cpu:.1} s CPU, trace {:016x}", outcome.trace);
    match &outcome.violation {
        None => println!("ok {arguments} ({statistics})"),
        Some(text) => {
            println!("FAILED {arguments} ({statistics})\n  {text}\n  replay: scripts/simulate.sh replay {arguments}")
        }
    }
}

fn finish(summary: &Summary, shows_coverage: bool) -> bool {
    if shows_coverage {
        print!("{}", summary.coverage());
    }
    println!("{summary}");
    summary.failures == 0
}
