//! `ozone freon dfsio`: a benchmark that follows Hadoop's TestDFSIO. It writes files of equal size and then reads them.
//! Several tasks run concurrently, and each file is processed sequentially by one task.
//!
//! The results are computed as in `analyzeResult` of `org.apache.hadoop.fs.TestDFSIO`. Throughput is the total bytes
//! divided by the sum of the task times. The average rate is the mean of the per-file rates, and their standard
//! deviation shows how evenly the tasks ran. The report adds the CPU time per GiB and the total cost of the run.

use std::fmt::Write;

use anyhow::Result;
use ozone_client::Client;
use ozone_client::proto::om::v1::BucketInfo;
use serde::{Deserialize, Serialize};

use crate::driver::{LoadOptions, Measurements};
use crate::{KeySpace, ockg, ockv};

const MIB: f64 = (1u64 << 20) as f64;
const GIB: f64 = (1u64 << 30) as f64;

/// Resource prices, in any currency.
#[derive(Clone, Copy, PartialEq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Prices {
    /// Price of one fully used core for one hour.
    pub core_hour: f64,
    /// Price of one GiB of memory for one hour.
    pub memory_gib_hour: f64,
}

/// The results of both phases of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Results of the write phase.
    pub write: PhaseReport,
    /// Results of the read phase, which validates every byte.
    pub read: PhaseReport,
}

/// The results of the write phase or the read phase.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PhaseReport {
    /// Number of files that were completely written or read.
    pub files: u64,
    /// Total size of those files in bytes.
    pub bytes: u64,
    /// Number of files that failed.
    pub errors: u64,
    /// Messages of the first few errors.
    pub first_errors: Vec<String>,
    /// Time from the start of the first task to the end of the last task, in seconds.
    pub seconds: f64,
    /// Total bytes divided by the sum of the task times, in MiB/s.
    pub throughput: f64,
    /// Mean of the per-file rates, in MiB/s.
    pub average_rate: f64,
    /// Standard deviation of the per-file rates, in MiB/s.
    pub rate_deviation: f64,
    /// CPU seconds that the cluster's processes used per GiB.
    pub cpu_seconds_per_gib: f64,
    /// CPU seconds that the benchmark's tasks used per GiB.
    pub task_cpu_seconds_per_gib: f64,
    /// Cost of the CPU time and memory of the cluster and the tasks, or `None` if no prices were given.
    pub cost: Option<f64>,
}

/// Writes `load.number_of_tests` files and reads them back. Calls `progress` once per phase to create that phase's
/// progress callback.
///
/// # Errors
/// Fails if a monitored process has exited. Failed files are counted in the report instead.
pub async fn run<P: Fn(u64) + Send + Sync + 'static>(
    client: &Client,
    bucket: &BucketInfo,
    load: &LoadOptions,
    files: &KeySpace,
    prices: Option<Prices>,
    progress: impl Fn(&'static str) -> P,
) -> Result<Report> {
    let written = ockg::measure(client, bucket, load, files, progress("write")).await?;
    let address = bucket.address.clone().unwrap_or_default();
    let read = ockv::measure(client, &address, load, files, progress("read")).await?;
    Ok(Report { write: PhaseReport::new(&written, prices), read: PhaseReport::new(&read, prices) })
}

impl PhaseReport {
    fn new(measured: &Measurements, prices: Option<Prices>) -> Self {
        let totals = measured.operations.values().next().cloned().unwrap_or_default();
        let seconds = measured.elapsed.as_secs_f64();
        let files = totals.latencies.count();
        let ratio = |amount: f64, divisor: f64| if divisor > 0.0 { amount / divisor } else { 0.0 };
        let busy_seconds = totals.latencies.mean_us() * files as f64 / 1e6;
        let average_rate = ratio(totals.rate_sum, files as f64);
        let cluster_usage = measured.processes.iter().map(|(_, usage)| usage);
        let cpu_seconds: f64 = cluster_usage.clone().map(|usage| usage.cpu_seconds).sum();
        let memory_gib: f64 =
            cluster_usage.chain([&measured.generator_usage]).map(|usage| usage.resident as f64 / GIB).sum();
        let cost = |prices: Prices| {
            let cpu_cost = (cpu_seconds + measured.generator_usage.cpu_seconds) * prices.core_hour;
            (cpu_cost + memory_gib * seconds * prices.memory_gib_hour) / 3600.0
        };
        Self {
            files,
            bytes: totals.bytes,
            errors: totals.errors,
            first_errors: measured.error_messages.clone(),
            seconds,
            throughput: ratio(totals.bytes as f64 / MIB, busy_seconds),
            average_rate,
            rate_deviation: (ratio(totals.squared_rate_sum, files as f64) - average_rate.powi(2)).max(0.0).sqrt(),
            cpu_seconds_per_gib: ratio(cpu_seconds, totals.bytes as f64 / GIB),
            task_cpu_seconds_per_gib: ratio(measured.generator_usage.cpu_seconds, totals.bytes as f64 / GIB),
            cost: prices.map(cost),
        }
    }
}

impl Report {
    /// Returns the number of failed files in both phases.
    pub fn errors(&self) -> u64 {
        self.write.errors + self.read.errors
    }

    /// Formats the report as text, with the same labels and order as TestDFSIO.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (name, phase) in [("write", &self.write), ("read", &self.read)] {
            let mut line = |label: &str, value: String| {
                writeln!(text, "{label:>26}: {value}").expect("writing to a String cannot fail");
            };
            line("----- TestDFSIO -----", name.to_owned());
            line("Number of files", phase.files.to_string());
            line("Total MBytes processed", format!("{:.1}", phase.bytes as f64 / MIB));
            line("Throughput mb/sec", format!("{:.2}", phase.throughput));
            line("Average IO rate mb/sec", format!("{:.2}", phase.average_rate));
            line("IO rate std deviation", format!("{:.2}", phase.rate_deviation));
            line("Test exec time sec", format!("{:.2}", phase.seconds));
            line("Cluster CPU sec/GiB", format!("{:.2}", phase.cpu_seconds_per_gib));
            line("Tasks CPU sec/GiB", format!("{:.2}", phase.task_cpu_seconds_per_gib));
            if let Some(cost) = phase.cost {
                line("Cost of the job", format!("{cost:.6}"));
            }
            for message in &phase.first_errors {
                line("Error", message.clone());
            }
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::cpu::Usage;
    use crate::driver::OperationStats;

    #[test]
    fn computes_results_as_testdfsio_does() {
        let mut totals = OperationStats::default();
        // Two files of 100 MiB, which take 1 s and 4 s.
        for seconds in [1, 4] {
            totals.add(Duration::from_secs(seconds), 1, 100 << 20);
        }
        let usage = Usage { cpu_seconds: 1.8, resident: 1 << 30, ..Usage::default() };
        let measured = Measurements {
            elapsed: Duration::from_secs(4),
            operations: BTreeMap::from([("PUT", totals)]),
            processes: vec![("all".into(), usage)],
            generator_usage: usage,
            ..Measurements::default()
        };
        let phase = PhaseReport::new(&measured, Some(Prices { core_hour: 1000.0, memory_gib_hour: 450.0 }));
        assert_eq!((phase.files, phase.bytes, phase.average_rate, phase.rate_deviation), (2, 200 << 20, 62.5, 37.5));
        assert!((phase.throughput - 40.0).abs() < 0.01, "expected 200 MiB in 5 s of task time: {}", phase.throughput);
        assert!((phase.cpu_seconds_per_gib - 1.8 * 5.12).abs() < 1e-9);
        assert!((phase.cost.unwrap() - 2.0).abs() < 1e-9, "expected the cost of 3.6 CPU seconds and of 2 GiB for 4 s");
        let report = Report { write: phase.clone(), read: PhaseReport::new(&Measurements::default(), None) };
        assert!(report.text().contains("Average IO rate mb/sec: 62.50\n"), "{}", report.text());
        assert_eq!((report.read.throughput, report.read.cost), (0.0, None), "an empty phase must not divide by zero");
    }
}
