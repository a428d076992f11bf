//! Runs concurrent workers for a fixed number of operations or a fixed duration, and collects their statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Args;
use ozone_common::config::TimeSpan;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cpu::{self, Process, Usage};
use crate::histogram::Histogram;

/// LIMIT: Maximum number of error messages kept for the report.
const MESSAGES_MAX: usize = 5;

/// Options that control the concurrency and length of a run.
#[derive(Args, Clone, Debug)]
pub struct Load {
    /// Run this many operations concurrently
    #[arg(short, long, visible_alias = "thread", default_value_t = 10, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub threads: u32,
    /// Run this many operations in total
    #[arg(short, long, visible_alias = "number", default_value_t = 1000, value_name = "COUNT")]
    pub number_of_tests: u64,
    /// Run for this long instead of for a fixed number of operations
    #[arg(long, value_name = "TIME")]
    pub duration: Option<TimeSpan>,
    /// Measure the CPU time and memory of these processes, such as `om=12 scm=13`
    #[arg(long, env = "OZONE_PIDS", value_name = "PIDS", default_value = "", value_parser = parse_processes)]
    pub pids: Processes,
    /// Stop after this many failed operations
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    pub errors_max: u64,
}

/// The processes to monitor. This is a newtype because clap treats a `Vec` field as a repeated argument.
#[derive(Clone, Debug, Default)]
pub struct Processes(pub Vec<Process>);

fn parse_processes(text: &str) -> anyhow::Result<Processes> {
    Ok(Processes(cpu::parse_pids(text)?))
}

/// The work done by one successful operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Done {
    /// Name of the operation type, such as `PUT`.
    pub operation: &'static str,
    /// Number of keys processed.
    pub items: u64,
    /// Number of data bytes transferred.
    pub bytes: u64,
}

/// The outcome of one call to [`Worker::step`].
pub enum Step {
    /// The operation succeeded.
    Done(Done),
    /// An operation of the named type failed.
    Failed(&'static str, anyhow::Error),
    /// The worker has no work left and stops.
    Over,
}

/// A task of a load generator, which runs one operation at a time.
pub trait Worker: Send + 'static {
    /// Runs operation number `n`. Operations are numbered across all workers of the run.
    fn step(&mut self, n: u64) -> impl Future<Output = Step> + Send;

    /// Releases the worker's resources, such as an open file, after its last operation.
    fn end(self) -> impl Future<Output = anyhow::Result<()>> + Send
    where
        Self: Sized,
    {
        std::future::ready(Ok(()))
    }
}

/// Statistics for one operation type.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Totals {
    /// Latencies of the successful operations.
    pub latencies: Histogram,
    /// Number of failed operations.
    pub errors: u64,
    /// Number of keys processed.
    pub items: u64,
    /// Number of data bytes transferred.
    pub bytes: u64,
    /// Sum of the transfer rates of the individual operations, in MiB/s.
    pub rates: f64,
    /// Sum of the squares of those rates, used to compute their standard deviation.
    pub squared_rates: f64,
}

impl Totals {
    /// Records a successful operation.
    pub fn add(&mut self, latency: Duration, items: u64, bytes: u64) {
        self.latencies.record(latency);
        self.items += items;
        self.bytes += bytes;
        let rate = bytes as f64 / (1u64 << 20) as f64 / latency.as_secs_f64().max(1e-9);
        self.rates += rate;
        self.squared_rates += rate * rate;
    }

    /// Adds the statistics of `other` to these statistics.
    pub fn merge(&mut self, other: &Self) {
        self.latencies.add(&other.latencies);
        self.errors += other.errors;
        self.items += other.items;
        self.bytes += other.bytes;
        self.rates += other.rates;
        self.squared_rates += other.squared_rates;
    }
}

/// The raw measurements of a run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Measured {
    /// Duration of the run.
    pub elapsed: Duration,
    /// Statistics by operation type.
    pub operations: BTreeMap<&'static str, Totals>,
    /// Messages of the first few errors.
    pub messages: Vec<String>,
    /// Role and usage of each monitored process: its CPU time during the run, and its memory at the end.
    pub processes: Vec<(String, Usage)>,
    /// Resource usage of the load generator itself.
    pub own: Usage,
}

impl Measured {
    /// Returns the number of failed operations.
    pub fn errors(&self) -> u64 {
        self.operations.values().map(|totals| totals.errors).sum()
    }
}

/// The statistics collected by one worker, or merged from several workers.
#[derive(Default)]
struct Tally {
    operations: BTreeMap<&'static str, Totals>,
    messages: Vec<String>,
}

impl Tally {
    fn add(&mut self, step: Step, latency: Duration) {
        match step {
            Step::Done(done) => {
                self.operations.entry(done.operation).or_default().add(latency, done.items, done.bytes);
            }
            Step::Failed(operation, error) => {
                self.operations.entry(operation).or_default().errors += 1;
                if self.messages.len() < MESSAGES_MAX {
                    self.messages.push(format!("{operation}: {error:#}"));
                }
            }
            Step::Over => {}
        }
    }

    fn merge(&mut self, other: Self) {
        for (operation, theirs) in other.operations {
            self.operations.entry(operation).or_default().merge(&theirs);
        }
        self.messages.extend(other.messages);
        self.messages.truncate(MESSAGES_MAX);
    }
}

/// Runs `load.threads` workers concurrently until the run ends. Calls `progress` with the number of operations started
/// so far.
///
/// # Errors
/// Fails if a monitored process has exited.
pub async fn drive<W: Worker>(
    load: &Load,
    workers: impl Iterator<Item = W>,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> anyhow::Result<Measured> {
    let before = watch(&load.pids.0)?;
    let own_before = cpu::usage(std::process::id())?;
    let begun = Instant::now();
    let run = Arc::new(Run {
        end: load.duration.map(|duration| begun + duration.duration()),
        number: load.number_of_tests,
        errors_max: load.errors_max,
        next: AtomicU64::new(0),
        errors: AtomicU64::new(0),
        progress,
    });
    let mut tasks = JoinSet::new();
    for worker in workers.take(load.threads as usize) {
        tasks.spawn(run.clone().work(worker));
    }
    let mut tally = Tally::default();
    while let Some(part) = tasks.join_next().await {
        tally.merge(part?);
    }
    let elapsed = begun.elapsed();
    let since = |after: Usage, before: Usage| Usage { cpu_seconds: after.cpu_seconds - before.cpu_seconds, ..after };
    let after = watch(&load.pids.0)?;
    let processes = load.pids.0.iter().zip(after.into_iter().zip(before));
    Ok(Measured {
        elapsed,
        operations: tally.operations,
        messages: tally.messages,
        processes: processes.map(|(process, (after, before))| (process.role.clone(), since(after, before))).collect(),
        own: since(cpu::usage(std::process::id())?, own_before),
    })
}

fn watch(processes: &[Process]) -> anyhow::Result<Vec<Usage>> {
    processes.iter().map(|process| cpu::usage(process.pid)).collect()
}

/// The stop conditions and counters that all workers of a run share.
struct Run<P> {
    end: Option<Instant>,
    number: u64,
    errors_max: u64,
    next: AtomicU64,
    errors: AtomicU64,
    progress: P,
}

impl<P: Fn(u64) + Send + Sync + 'static> Run<P> {
    async fn work<W: Worker>(self: Arc<Self>, mut worker: W) -> Tally {
        let mut tally = Tally::default();
        while let Some(n) = self.take() {
            let begun = Instant::now();
            let step = worker.step(n).await;
            let latency = begun.elapsed();
            match &step {
                Step::Over => break,
                Step::Failed(..) => {
                    self.errors.fetch_add(1, Ordering::Relaxed);
                }
                Step::Done(_) => {}
            }
            tally.add(step, latency);
        }
        if let Err(error) = worker.end().await {
            tally.add(Step::Failed("END", error), Duration::ZERO);
        }
        tally
    }

    /// Claims the number of the next operation, or returns `None` if the run has ended.
    fn take(&self) -> Option<u64> {
        if self.errors.load(Ordering::Relaxed) >= self.errors_max.max(1) {
            return None;
        }
        if self.end.is_some_and(|end| Instant::now() >= end) {
            return None;
        }
        let n = self.next.fetch_add(1, Ordering::Relaxed);
        if self.end.is_none() && n >= self.number {
            return None;
        }
        (self.progress)(n);
        Some(n)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn load(threads: u32, number_of_tests: u64) -> Load {
        Load { threads, number_of_tests, duration: None, pids: Processes::default(), errors_max: 100 }
    }

    #[derive(Clone)]
    struct Counter {
        seen: Arc<parking_lot::Mutex<Vec<u64>>>,
        fail_each: u64,
        over_at: u64,
    }

    impl Worker for Counter {
        async fn step(&mut self, n: u64) -> Step {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if n >= self.over_at {
                return Step::Over;
            }
            self.seen.lock().push(n);
            if n % self.fail_each == self.fail_each - 1 {
                return Step::Failed("TEST", anyhow!("number {n}"));
            }
            Step::Done(Done { operation: "TEST", items: 1, bytes: 10 })
        }
    }

    async fn run(load: &Load, fail_each: u64, over_at: u64) -> (Measured, Vec<u64>) {
        let seen = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let worker = Counter { seen: seen.clone(), fail_each, over_at };
        let measured = drive(load, std::iter::repeat(worker), |_| {}).await.unwrap();
        let mut seen = seen.lock().clone();
        seen.sort_unstable();
        (measured, seen)
    }

    #[tokio::test]
    async fn every_operation_is_done_once_and_counted() {
        let (measured, seen) = run(&load(7, 100), 10, u64::MAX).await;
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
        let totals = &measured.operations["TEST"];
        assert_eq!((totals.latencies.count(), totals.errors, totals.items, totals.bytes), (90, 10, 90, 900));
        assert_eq!((measured.errors(), measured.messages.len()), (10, 5));
        assert!(totals.latencies.quantile_us(0.5) >= 1000);
    }

    #[tokio::test]
    async fn a_run_ends_by_time_by_errors_or_where_nothing_is_left() {
        let timed = Load { duration: Some(TimeSpan::millis(50)), ..load(3, 1) };
        let (measured, seen) = run(&timed, u64::MAX, u64::MAX).await;
        assert!(seen.len() > 3 && measured.elapsed >= Duration::from_millis(50), "{}", seen.len());
        let (measured, _) = run(&load(2, 100_000), 1, u64::MAX).await;
        assert!((100..=101).contains(&measured.errors()), "{}", measured.errors());
        let (_, seen) = run(&load(4, 100_000), u64::MAX, 20).await;
        assert_eq!(seen.len(), 20);
    }

    #[tokio::test]
    async fn watched_processes_are_measured_and_missed() {
        let own = Process { role: "all".into(), pid: std::process::id() };
        let watching = Load { pids: Processes(vec![own.clone()]), ..load(1, 3) };
        let (measured, _) = run(&watching, u64::MAX, u64::MAX).await;
        assert_eq!(measured.processes[0].0, "all");
        assert!(measured.processes[0].1.resident > 0 && measured.processes[0].1.cpu_seconds >= 0.0);
        let gone = Load { pids: Processes(vec![Process { pid: u32::MAX, ..own }]), ..load(1, 3) };
        let worker = Counter { seen: Arc::default(), fail_each: 9, over_at: 9 };
        assert!(drive(&gone, std::iter::repeat(worker), |_| {}).await.is_err());
    }
}
