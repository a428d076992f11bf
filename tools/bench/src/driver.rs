//! Runs concurrent workers for a fixed number of operations or a fixed duration, and collects their statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::{Args, arg};
use ozone_common::config::TimeSpan;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cpu::{self, Process, Usage};
use crate::histogram::Histogram;

/// LIMIT: Maximum number of error messages kept for the report.
const ERROR_MESSAGES_MAX: usize = 5;

/// Options that control the concurrency and length of a run.
#[derive(Args, Clone, Debug)]
#[command(arg(arg!(fail_at_end: -f --"fail-at-end" "Continue after any number of failed operations")))]
pub struct LoadOptions {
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
    #[arg(conflicts_with = "fail_at_end", default_value_if("fail_at_end", "true", "18446744073709551615"))]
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
pub struct CompletedOperation {
    /// Name of the operation type, such as `PUT`.
    pub operation: &'static str,
    /// Number of keys processed.
    pub items: u64,
    /// Number of data bytes transferred.
    pub bytes: u64,
}

/// The outcome of one call to [`Worker::step`].
pub enum StepOutcome {
    /// The operation succeeded.
    Completed(CompletedOperation),
    /// An operation of the named type failed.
    Failed(&'static str, anyhow::Error),
    /// The worker has no work left and stops.
    NoMoreWork,
}

/// A task of a load generator, which runs one operation at a time.
pub trait Worker: Send + 'static {
    /// Runs operation number `n`. Operations are numbered across all workers of the run.
    fn step(&mut self, n: u64) -> impl Future<Output = StepOutcome> + Send;

    /// Releases the worker's resources, such as an open file, after its last operation.
    fn finish(self) -> impl Future<Output = anyhow::Result<()>> + Send
    where
        Self: Sized,
    {
        std::future::ready(Ok(()))
    }
}

/// Statistics for one operation type.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct OperationStats {
    /// Latencies of the successful operations.
    pub latencies: Histogram,
    /// Number of failed operations.
    pub errors: u64,
    /// Number of keys processed.
    pub items: u64,
    /// Number of data bytes transferred.
    pub bytes: u64,
    /// Sum of the transfer rates of the individual operations, in MiB/s.
    pub rate_sum: f64,
    /// Sum of the squares of those rates, used to compute their standard deviation.
    pub squared_rate_sum: f64,
}

impl OperationStats {
    /// Records a successful operation.
    pub fn add(&mut self, latency: Duration, items: u64, bytes: u64) {
        self.latencies.record(latency);
        self.items += items;
        self.bytes += bytes;
        let rate = bytes as f64 / (1u64 << 20) as f64 / latency.as_secs_f64().max(1e-9);
        self.rate_sum += rate;
        self.squared_rate_sum += rate * rate;
    }

    /// Adds the statistics of `other` to these statistics.
    pub fn merge(&mut self, other: &Self) {
        self.latencies.add(&other.latencies);
        self.errors += other.errors;
        self.items += other.items;
        self.bytes += other.bytes;
        self.rate_sum += other.rate_sum;
        self.squared_rate_sum += other.squared_rate_sum;
    }
}

/// The raw measurements of a run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Measurements {
    /// Duration of the run.
    pub elapsed: Duration,
    /// Statistics by operation type.
    pub operations: BTreeMap<&'static str, OperationStats>,
    /// Messages of the first few errors.
    pub error_messages: Vec<String>,
    /// Role and usage of each monitored process: its CPU time during the run, and its memory at the end.
    pub processes: Vec<(String, Usage)>,
    /// Resource usage of the load generator itself.
    pub generator_usage: Usage,
}

impl Measurements {
    /// Returns the number of failed operations.
    pub fn errors(&self) -> u64 {
        self.operations.values().map(|totals| totals.errors).sum()
    }
}

/// The statistics collected by one worker, or merged from several workers.
#[derive(Default)]
struct WorkerStats {
    operations: BTreeMap<&'static str, OperationStats>,
    error_messages: Vec<String>,
}

impl WorkerStats {
    fn add(&mut self, outcome: StepOutcome, latency: Duration) {
        match outcome {
            StepOutcome::Completed(completed) => {
                self.operations.entry(completed.operation).or_default().add(latency, completed.items, completed.bytes);
            }
            StepOutcome::Failed(operation, error) => {
                self.operations.entry(operation).or_default().errors += 1;
                if self.error_messages.len() < ERROR_MESSAGES_MAX {
                    self.error_messages.push(format!("{operation}: {error:#}"));
                }
            }
            StepOutcome::NoMoreWork => {}
        }
    }

    fn merge(&mut self, other: Self) {
        for (operation, other_stats) in other.operations {
            self.operations.entry(operation).or_default().merge(&other_stats);
        }
        self.error_messages.extend(other.error_messages);
        self.error_messages.truncate(ERROR_MESSAGES_MAX);
    }
}

/// Runs `load.threads` workers concurrently until the run ends. Calls `progress` with the number of operations started
/// so far.
///
/// # Errors
/// Fails if a monitored process has exited.
pub async fn run_workers<W: Worker>(
    load: &LoadOptions,
    workers: impl Iterator<Item = W>,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> anyhow::Result<Measurements> {
    let before = sample_usage(&load.pids.0)?;
    let generator_before = cpu::usage(std::process::id())?;
    let start = Instant::now();
    let run = Arc::new(RunState {
        deadline: load.duration.map(|duration| start + duration.duration()),
        operation_count: load.number_of_tests,
        errors_max: load.errors_max,
        next_number: AtomicU64::new(0),
        errors: AtomicU64::new(0),
        progress,
    });
    let mut tasks = JoinSet::new();
    for worker in workers.take(load.threads as usize) {
        tasks.spawn(run.clone().run_worker(worker));
    }
    let mut stats = WorkerStats::default();
    while let Some(worker_stats) = tasks.join_next().await {
        stats.merge(worker_stats?);
    }
    let elapsed = start.elapsed();
    let usage_delta =
        |after: Usage, before: Usage| Usage { cpu_seconds: after.cpu_seconds - before.cpu_seconds, ..after };
    let after = sample_usage(&load.pids.0)?;
    let processes = load.pids.0.iter().zip(after.into_iter().zip(before));
    Ok(Measurements {
        elapsed,
        operations: stats.operations,
        error_messages: stats.error_messages,
        processes: processes
            .map(|(process, (after, before))| (process.role.clone(), usage_delta(after, before)))
            .collect(),
        generator_usage: usage_delta(cpu::usage(std::process::id())?, generator_before),
    })
}

fn sample_usage(processes: &[Process]) -> anyhow::Result<Vec<Usage>> {
    processes.iter().map(|process| cpu::usage(process.pid)).collect()
}

/// The stop conditions and counters that all workers of a run share.
struct RunState<P> {
    deadline: Option<Instant>,
    operation_count: u64,
    errors_max: u64,
    next_number: AtomicU64,
    errors: AtomicU64,
    progress: P,
}

impl<P: Fn(u64) + Send + Sync + 'static> RunState<P> {
    async fn run_worker<W: Worker>(self: Arc<Self>, mut worker: W) -> WorkerStats {
        let mut stats = WorkerStats::default();
        while let Some(n) = self.next_operation() {
            let start = Instant::now();
            let outcome = worker.step(n).await;
            let latency = start.elapsed();
            match &outcome {
                StepOutcome::NoMoreWork => break,
                StepOutcome::Failed(..) => {
                    self.errors.fetch_add(1, Ordering::Relaxed);
                }
                StepOutcome::Completed(_) => {}
            }
            stats.add(outcome, latency);
        }
        if let Err(error) = worker.finish().await {
            stats.add(StepOutcome::Failed("END", error), Duration::ZERO);
        }
        stats
    }

    /// Claims the number of the next operation, or returns `None` if the run has ended.
    fn next_operation(&self) -> Option<u64> {
        if self.errors.load(Ordering::Relaxed) >= self.errors_max.max(1) {
            return None;
        }
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return None;
        }
        let n = self.next_number.fetch_add(1, Ordering::Relaxed);
        if self.deadline.is_none() && n >= self.operation_count {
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

    fn load(threads: u32, number_of_tests: u64) -> LoadOptions {
        LoadOptions { threads, number_of_tests, duration: None, pids: Processes::default(), errors_max: 100 }
    }

    #[derive(Clone)]
    struct FakeWorker {
        seen: Arc<parking_lot::Mutex<Vec<u64>>>,
        fail_every: u64,
        stop_at: u64,
    }

    impl Worker for FakeWorker {
        async fn step(&mut self, n: u64) -> StepOutcome {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if n >= self.stop_at {
                return StepOutcome::NoMoreWork;
            }
            self.seen.lock().push(n);
            if n % self.fail_every == self.fail_every - 1 {
                return StepOutcome::Failed("TEST", anyhow!("number {n}"));
            }
            StepOutcome::Completed(CompletedOperation { operation: "TEST", items: 1, bytes: 10 })
        }
    }

    async fn run(load: &LoadOptions, fail_every: u64, stop_at: u64) -> (Measurements, Vec<u64>) {
        let seen = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let worker = FakeWorker { seen: seen.clone(), fail_every, stop_at };
        let measured = run_workers(load, std::iter::repeat(worker), |_| {}).await.unwrap();
        let mut seen = seen.lock().clone();
        seen.sort_unstable();
        (measured, seen)
    }

    #[tokio::test]
    async fn runs_and_counts_every_operation_once() {
        let (measured, seen) = run(&load(7, 100), 10, u64::MAX).await;
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
        let totals = &measured.operations["TEST"];
        assert_eq!((totals.latencies.count(), totals.errors, totals.items, totals.bytes), (90, 10, 90, 900));
        assert_eq!((measured.errors(), measured.error_messages.len()), (10, 5));
        assert!(totals.latencies.quantile_us(0.5) >= 1000);
    }

    #[tokio::test]
    async fn stops_on_deadline_error_limit_or_end_of_work() {
        let timed = LoadOptions { duration: Some(TimeSpan::millis(50)), ..load(3, 1) };
        let (measured, _) = run(&timed, u64::MAX, u64::MAX).await;
        assert!(measured.elapsed >= Duration::from_millis(50), "{:?}", measured.elapsed);
        let long = LoadOptions { duration: Some(TimeSpan::hours(1)), ..load(3, 1) };
        let (_, seen) = run(&long, u64::MAX, 20).await;
        assert_eq!(seen.len(), 20, "a duration overrides the number of operations");
        let (measured, _) = run(&load(2, 100_000), 1, u64::MAX).await;
        assert!((100..=101).contains(&measured.errors()), "{}", measured.errors());
        let (_, seen) = run(&load(4, 100_000), u64::MAX, 20).await;
        assert_eq!(seen.len(), 20);
    }

    #[tokio::test]
    async fn measures_monitored_processes_and_fails_if_one_is_missing() {
        let own_process = Process { role: "all".into(), pid: std::process::id() };
        let monitored = LoadOptions { pids: Processes(vec![own_process.clone()]), ..load(1, 3) };
        let (measured, _) = run(&monitored, u64::MAX, u64::MAX).await;
        assert_eq!(measured.processes[0].0, "all");
        assert!(measured.processes[0].1.resident > 0 && measured.processes[0].1.cpu_seconds >= 0.0);
        let missing_process =
            LoadOptions { pids: Processes(vec![Process { pid: u32::MAX, ..own_process }]), ..load(1, 3) };
        let worker = FakeWorker { seen: Arc::default(), fail_every: 9, stop_at: 9 };
        assert!(run_workers(&missing_process, std::iter::repeat(worker), |_| {}).await.is_err());
    }
}
