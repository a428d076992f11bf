//! `ozone freon dfsio`: the method of Hadoop's TestDFSIO. Files of one size are written, then read, each from front to end by one task, several tasks at a time.
//!
//! Its figures are TestDFSIO's (`org.apache.hadoop.fs.TestDFSIO`, `analyzeResult`): throughput is all bytes over the sum of the tasks' times; the average rate is the mean of the
//! files' own rates, whose standard deviation tells how evenly tasks went. Beside them stands what is paid for: CPU time for a GiB, and the price of it all.

use std::fmt::Write;

use anyhow::Result;
use ozone_client::Client;
use ozone_client::proto::om::v1::BucketInfo;
use serde::{Deserialize, Serialize};

use crate::drive::{Load, Measured};
use crate::{KeySpace, ockg, ockv};

const MIB: f64 = (1u64 << 20) as f64;
const GIB: f64 = (1u64 << 30) as f64;

/// What resources cost, in any currency.
#[derive(Clone, Copy, PartialEq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Prices {
    /// A busy core for an hour.
    pub core_hour: f64,
    /// A GiB of memory for an hour.
    pub memory_gib_hour: f64,
}

/// Both halves of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Writing.
    pub write: Half,
    /// Reading what was written; each byte is compared.
    pub read: Half,
}

/// The figures of writing or of reading.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Half {
    /// Files that were written or read in full.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Files that failed.
    pub errors: u64,
    /// The first messages of those.
    pub first_errors: Vec<String>,
    /// From the first task's begin to the last one's end.
    pub seconds: f64,
    /// All bytes over the sum of the tasks' times, MiB/s.
    pub throughput: f64,
    /// Mean of the files' rates, MiB/s.
    pub average_rate: f64,
    /// Their standard deviation, MiB/s.
    pub rate_deviation: f64,
    /// CPU time of the cluster's processes for a GiB, seconds.
    pub cpu_seconds_per_gib: f64,
    /// CPU time of the tasks themselves for a GiB, seconds.
    pub task_cpu_seconds_per_gib: f64,
    /// What CPU time and memory of cluster and tasks cost, where prices are known.
    pub cost: Option<f64>,
}

/// Writes `load.number_of_tests` files, and reads them. `progress` is asked for the display of each half.
///
/// # Errors
/// A watched process is gone. Files that fail are counted, not returned.
pub async fn run<P: Fn(u64) + Send + Sync + 'static>(
    client: &Client,
    bucket: &BucketInfo,
    load: &Load,
    files: &KeySpace,
    prices: Option<Prices>,
    progress: impl Fn(&'static str) -> P,
) -> Result<Report> {
    let written = ockg::measure(client, bucket, load, files, progress("write")).await?;
    let address = bucket.address.clone().unwrap_or_default();
    let read = ockv::measure(client, &address, load, files, progress("read")).await?;
    Ok(Report { write: Half::new(&written, prices), read: Half::new(&read, prices) })
}

impl Half {
    fn new(measured: &Measured, prices: Option<Prices>) -> Self {
        let totals = measured.operations.values().next().cloned().unwrap_or_default();
        let seconds = measured.elapsed.as_secs_f64();
        let files = totals.latencies.count();
        let per = |amount: f64, of: f64| if of > 0.0 { amount / of } else { 0.0 };
        let busy_seconds = totals.latencies.mean_us() * files as f64 / 1e6;
        let average_rate = per(totals.rates, files as f64);
        let cluster = measured.processes.iter().map(|(_, usage)| usage);
        let cpu_seconds: f64 = cluster.clone().map(|usage| usage.cpu_seconds).sum();
        let memory: f64 = cluster.chain([&measured.own]).map(|usage| usage.resident as f64 / GIB).sum();
        let cost = |prices: Prices| {
            let cores = (cpu_seconds + measured.own.cpu_seconds) * prices.core_hour;
            (cores + memory * seconds * prices.memory_gib_hour) / 3600.0
        };
        Self {
            files,
            bytes: totals.bytes,
            errors: totals.errors,
            first_errors: measured.messages.clone(),
            seconds,
            throughput: per(totals.bytes as f64 / MIB, busy_seconds),
            average_rate,
            rate_deviation: (per(totals.squared_rates, files as f64) - average_rate.powi(2)).max(0.0).sqrt(),
            cpu_seconds_per_gib: per(cpu_seconds, totals.bytes as f64 / GIB),
            task_cpu_seconds_per_gib: per(measured.own.cpu_seconds, totals.bytes as f64 / GIB),
            cost: prices.map(cost),
        }
    }
}

impl Report {
    /// Files that failed.
    pub fn errors(&self) -> u64 {
        self.write.errors + self.read.errors
    }

    /// The figures for people, in TestDFSIO's words and order.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (name, half) in [("write", &self.write), ("read", &self.read)] {
            let mut line = |what: &str, value: String| {
                writeln!(text, "{what:>26}: {value}").expect("writing to a String does not fail");
            };
            line("----- TestDFSIO -----", name.to_owned());
            line("Number of files", half.files.to_string());
            line("Total MBytes processed", format!("{:.1}", half.bytes as f64 / MIB));
            line("Throughput mb/sec", format!("{:.2}", half.throughput));
            line("Average IO rate mb/sec", format!("{:.2}", half.average_rate));
            line("IO rate std deviation", format!("{:.2}", half.rate_deviation));
            line("Test exec time sec", format!("{:.2}", half.seconds));
            line("Cluster CPU sec/GiB", format!("{:.2}", half.cpu_seconds_per_gib));
            line("Tasks CPU sec/GiB", format!("{:.2}", half.task_cpu_seconds_per_gib));
            if let Some(cost) = half.cost {
                line("Cost of the job", format!("{cost:.6}"));
            }
            for message in &half.first_errors {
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
    use crate::drive::Totals;

    #[test]
    fn figures_are_testdfsios() {
        let mut totals = Totals::default();
        // 100 MiB in 1 s and in 4 s.
        for seconds in [1, 4] {
            totals.add(Duration::from_secs(seconds), 1, 100 << 20);
        }
        let usage = Usage { cpu_seconds: 1.8, resident: 1 << 30, ..Usage::default() };
        let measured = Measured {
            elapsed: Duration::from_secs(4),
            operations: BTreeMap::from([("PUT", totals)]),
            processes: vec![("all".into(), usage)],
            own: usage,
            ..Measured::default()
        };
        let half = Half::new(&measured, Some(Prices { core_hour: 1000.0, memory_gib_hour: 450.0 }));
        assert_eq!((half.files, half.bytes, half.average_rate, half.rate_deviation), (2, 200 << 20, 62.5, 37.5));
        assert!((half.throughput - 40.0).abs() < 0.01, "200 MiB in 5 seconds of tasks: {}", half.throughput);
        assert!((half.cpu_seconds_per_gib - 1.8 * 5.12).abs() < 1e-9);
        assert!((half.cost.unwrap() - 2.0).abs() < 1e-9, "3.6 s of a core, and 2 GiB for 4 s");
        let report = Report { write: half.clone(), read: Half::new(&Measured::default(), None) };
        assert!(report.text().contains("Average IO rate mb/sec: 62.50\n"), "{}", report.text());
        assert_eq!((report.read.throughput, report.read.cost), (0.0, None), "nothing is no division");
    }
}
