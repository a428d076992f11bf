//! The results of a run, formatted as text or JSON.

use std::fmt::Write;

use serde::Serialize;

use crate::driver::{LoadOptions, Measurements, OperationStats};

/// The parameters and results of a run. The JSON output uses these field names in camel case.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Name of the load generator, such as `ockg`.
    pub test: &'static str,
    /// Number of concurrent operations.
    pub threads: u32,
    /// Size of each key in bytes.
    pub size: u64,
    /// Duration of the run in seconds.
    pub seconds: f64,
    /// Results by operation type, followed by an `ALL` entry if there are several types.
    pub operations: Vec<OperationReport>,
    /// Number of failed operations.
    pub errors: u64,
    /// Messages of the first few errors.
    pub first_errors: Vec<String>,
    /// Resource usage of each monitored process, followed by a `total` entry if there are several processes.
    pub processes: Vec<ProcessUsage>,
    /// CPU seconds used by the load generator itself.
    pub load_cpu_seconds: f64,
}

/// The results for one operation type.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationReport {
    /// Name of the operation type.
    pub name: String,
    /// Number of successful operations.
    pub count: u64,
    /// Number of failed operations.
    pub errors: u64,
    /// Number of keys processed.
    pub items: u64,
    /// Successful operations per second.
    pub per_second: f64,
    /// Keys processed per second.
    pub items_per_second: f64,
    /// Data throughput in MiB/s.
    pub mib_per_second: f64,
    /// Latency of the successful operations in milliseconds.
    pub latency_ms: Latency,
}

/// A summary of latencies in milliseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Latency {
    /// Arithmetic mean.
    pub mean: f64,
    /// Median.
    pub p50: f64,
    /// 95th percentile.
    pub p95: f64,
    /// 99th percentile.
    pub p99: f64,
    /// Maximum.
    pub max: f64,
}

/// The resource usage of one process during a run.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProcessUsage {
    /// Name of the process's role.
    pub role: String,
    /// User and system CPU time in seconds.
    pub cpu_seconds: f64,
    /// CPU time per successful operation, in microseconds.
    pub cpu_us_per_operation: f64,
    /// CPU time per processed key, in microseconds.
    pub cpu_us_per_item: f64,
    /// CPU seconds per GiB of data transferred, or 0 if no data was transferred.
    pub cpu_seconds_per_gib: f64,
    /// Resident memory at the end of the run, in bytes.
    pub resident: u64,
    /// Peak resident memory since the process started, in bytes.
    pub resident_peak: u64,
}

impl Report {
    /// Computes the report from the raw measurements of a run.
    pub fn new(test: &'static str, load: &LoadOptions, size: u64, measured: &Measurements) -> Self {
        let seconds = measured.elapsed.as_secs_f64().max(1e-9);
        let mut operations: Vec<_> =
            measured.operations.iter().map(|(name, totals)| OperationReport::new(name, totals, seconds)).collect();
        let mut all = OperationStats::default();
        for totals in measured.operations.values() {
            all.merge(totals);
        }
        if operations.len() > 1 {
            operations.push(OperationReport::new("ALL", &all, seconds));
        }
        let ratio = |cpu: f64, count: f64| if count > 0.0 { cpu / count } else { 0.0 };
        let process = |role: &str, cpu_seconds: f64, resident, resident_peak| ProcessUsage {
            role: role.to_owned(),
            cpu_seconds,
            cpu_us_per_operation: ratio(cpu_seconds * 1e6, all.latencies.count() as f64),
            cpu_us_per_item: ratio(cpu_seconds * 1e6, all.items as f64),
            cpu_seconds_per_gib: ratio(cpu_seconds, all.bytes as f64 / (1u64 << 30) as f64),
            resident,
            resident_peak,
        };
        let usages = &measured.processes;
        let mut processes: Vec<_> = usages
            .iter()
            .map(|(role, usage)| process(role, usage.cpu_seconds, usage.resident, usage.resident_peak))
            .collect();
        if usages.len() > 1 {
            let sum = |field: fn(&crate::cpu::Usage) -> u64| usages.iter().map(|(_, usage)| field(usage)).sum();
            let cpu = usages.iter().map(|(_, usage)| usage.cpu_seconds).sum();
            processes.push(process("total", cpu, sum(|usage| usage.resident), sum(|usage| usage.resident_peak)));
        }
        Self {
            test,
            threads: load.threads,
            size,
            seconds,
            operations,
            errors: all.errors,
            first_errors: measured.error_messages.clone(),
            processes,
            load_cpu_seconds: measured.generator_usage.cpu_seconds,
        }
    }

    /// Formats the report as text tables.
    pub fn text(&self) -> String {
        let Self { test, threads, size, seconds, .. } = self;
        let mut text = format!("{test}: {threads} threads, {size} bytes per key, {seconds:.2} s\n\n");
        let mut line = |arguments: std::fmt::Arguments<'_>| {
            text.write_fmt(arguments).expect("writing to a String cannot fail");
            text.push('\n');
        };
        line(format_args!(
            "{:<11} {:>9} {:>7} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "OPERATION", "COUNT", "ERRORS", "PER S", "MIB/S", "MEAN MS", "P50", "P95", "P99", "MAX"
        ));
        for op in &self.operations {
            let Latency { mean, p50, p95, p99, max } = op.latency_ms;
            line(format_args!(
                "{:<11} {:>9} {:>7} {:>10.1} {:>9.2} {mean:>9.2} {p50:>9.2} {p95:>9.2} {p99:>9.2} {max:>9.2}",
                op.name, op.count, op.errors, op.per_second, op.mib_per_second
            ));
        }
        for op in self.operations.iter().filter(|op| op.items != op.count) {
            line(format_args!("{:<11} {:>9} keys, {:.1} a second", op.name, op.items, op.items_per_second));
        }
        line(format_args!(""));
        if !self.processes.is_empty() {
            line(format_args!(
                "{:<11} {:>9} {:>9} {:>10} {:>9} {:>9} {:>9}",
                "PROCESS", "CPU S", "US/OP", "US/KEY", "S/GIB", "RSS MIB", "PEAK MIB"
            ));
        }
        for process in &self.processes {
            line(format_args!(
                "{:<11} {:>9.2} {:>9.1} {:>10.2} {:>9.2} {:>9} {:>9}",
                process.role,
                process.cpu_seconds,
                process.cpu_us_per_operation,
                process.cpu_us_per_item,
                process.cpu_seconds_per_gib,
                process.resident >> 20,
                process.resident_peak >> 20,
            ));
        }
        line(format_args!("load itself {:>9.2}", self.load_cpu_seconds));
        for message in &self.first_errors {
            line(format_args!("error: {message}"));
        }
        text
    }
}

impl OperationReport {
    fn new(name: &str, totals: &OperationStats, seconds: f64) -> Self {
        let latencies = &totals.latencies;
        let quantile = |fraction| latencies.quantile_us(fraction) as f64 / 1000.0;
        Self {
            name: name.to_owned(),
            count: latencies.count(),
            errors: totals.errors,
            items: totals.items,
            per_second: latencies.count() as f64 / seconds,
            items_per_second: totals.items as f64 / seconds,
            mib_per_second: totals.bytes as f64 / seconds / (1u64 << 20) as f64,
            latency_ms: Latency {
                mean: latencies.mean_us() / 1000.0,
                p50: quantile(0.5),
                p95: quantile(0.95),
                p99: quantile(0.99),
                max: latencies.max_us() as f64 / 1000.0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::cpu::Usage;
    use crate::driver::Processes;

    #[test]
    fn computes_report_from_measurements() {
        let mut totals = OperationStats { items: 4, bytes: 4 << 20, errors: 1, ..OperationStats::default() };
        for ms in [1, 2, 3, 4] {
            totals.latencies.record(Duration::from_millis(ms));
        }
        let usage = Usage { cpu_seconds: 0.5, resident: 10 << 20, resident_peak: 20 << 20 };
        let measured = Measurements {
            elapsed: Duration::from_secs(2),
            operations: BTreeMap::from([("PUT", totals.clone()), ("GET", totals)]),
            error_messages: vec!["PUT: no".into()],
            processes: vec![("om".into(), usage), ("scm".into(), usage)],
            generator_usage: usage,
        };
        let load =
            LoadOptions { threads: 3, number_of_tests: 8, duration: None, pids: Processes::default(), errors_max: 1 };
        let report = Report::new("s3kg", &load, 1 << 20, &measured);
        let names: Vec<_> = report.operations.iter().map(|op| op.name.as_str()).collect();
        assert_eq!(names, ["GET", "PUT", "ALL"]);
        let all = &report.operations[2];
        assert_eq!((all.count, all.errors, all.per_second, all.mib_per_second), (8, 2, 4.0, 4.0));
        assert_eq!((all.latency_ms.mean, all.latency_ms.max), (2.5, 4.0));
        let total = &report.processes[2];
        assert_eq!((total.role.as_str(), total.cpu_seconds, total.cpu_us_per_operation), ("total", 1.0, 125_000.0));
        assert_eq!((total.cpu_seconds_per_gib, total.resident), (128.0, 20 << 20));
        let text = report.text();
        for part in ["s3kg: 3 threads", "\nPUT ", "\ntotal ", "error: PUT: no"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["operations"][0]["latencyMs"]["p50"], 2.007, "expected the upper bound of the bucket");
    }

    #[test]
    fn empty_run_does_not_divide_by_zero() {
        let load =
            LoadOptions { threads: 1, number_of_tests: 0, duration: None, pids: Processes::default(), errors_max: 1 };
        let report = Report::new("ockg", &load, 0, &Measurements::default());
        assert!(report.operations.is_empty() && report.text().contains("ockg"));
    }
}
