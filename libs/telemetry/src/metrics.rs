//! Exports the metrics of this process in the Prometheus text format.
//!
//! All roles in a process share one recorder, and metric names include the role (`ozone_<role>_…`). Histograms buffer
//! their samples until they are aggregated into buckets, either by [`render_metrics`] or by a background thread every
//! few seconds.
//!
//! The recorder never forgets a series. Series that must be able to disappear, such as those of a bucket or of a
//! leader, come from a [`Collector`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;

/// Interval at which histogram samples are aggregated into buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Bucket bounds of latency histograms (`…_seconds`).
const LATENCY_BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];
/// Bucket bounds of size histograms (`…_bytes`), from 256 B to 1 GiB.
const SIZE_BUCKETS: [f64; 12] = [
    256.0,
    1024.0,
    4096.0,
    16384.0,
    65536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
    1_073_741_824.0,
];
/// Bucket bounds of all other histograms, which record counts such as the number of calls in a batch.
const COUNT_BUCKETS: [f64; 13] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0, 16384.0];

static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
/// The help text of each metric, by name.
static HELP: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
static COLLECTORS: Mutex<Vec<Arc<Collect>>> = Mutex::new(Vec::new());

type Collect = dyn Fn(Scraper) + Send + Sync;

/// The client for which metrics are rendered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scraper {
    /// A client without a credential.
    Anonymous,
    /// An admin's monitoring, which may see the names of buckets and tenants.
    Authenticated,
}

/// A function that reports metrics at each scrape, until this handle is dropped.
#[must_use = "dropping a collector unregisters it"]
pub struct Collector {
    collect: Arc<Collect>,
}

impl Collector {
    /// Registers `collect`, which reports current values with `gauge!(..).set(..)` or `counter!(..).absolute(..)`.
    ///
    /// A scrape contains only the series that `collect` reports during that scrape. It runs on a thread that may block,
    /// but must not wait for the network. A metric is reported either by collectors or through the global recorder,
    /// never by both.
    pub fn register(collect: impl Fn() + Send + Sync + 'static) -> Self {
        Self::register_by_scraper(move |_| collect())
    }

    /// Like [`Collector::register`], for series that not every client may see.
    pub fn register_by_scraper(collect: impl Fn(Scraper) + Send + Sync + 'static) -> Self {
        let collect: Arc<Collect> = Arc::new(collect);
        COLLECTORS.lock().push(collect.clone());
        Self { collect }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        COLLECTORS.lock().retain(|collect| !Arc::ptr_eq(collect, &self.collect));
    }
}

impl std::fmt::Debug for Collector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Collector").finish_non_exhaustive()
    }
}

/// Sets the help texts of metrics, given as pairs of a name and a single line of text.
pub fn describe_metrics(help: impl IntoIterator<Item = (&'static str, &'static str)>) {
    HELP.lock().extend(help);
}

/// Installs the global metrics recorder. Later calls have no effect.
pub fn install_metrics() {
    HANDLE.get_or_init(|| {
        let recorder = PrometheusBuilder::new()
            .set_buckets(&COUNT_BUCKETS)
            .and_then(|b| b.set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &LATENCY_BUCKETS))
            .and_then(|b| b.set_buckets_for_metric(Matcher::Suffix("_bytes".into()), &SIZE_BUCKETS))
            .expect("the bounds are not empty")
            .build_recorder();
        let handle = recorder.handle();
        if metrics::set_global_recorder(recorder).is_err() {
            tracing::warn!("another metrics recorder is already installed; `/metrics` will be empty");
            return None;
        }
        let upkeep_handle = handle.clone();
        let spawned = std::thread::Builder::new().name("metrics".into()).stack_size(128 << 10).spawn(move || {
            loop {
                std::thread::sleep(UPKEEP_INTERVAL);
                upkeep_handle.run_upkeep();
            }
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "failed to start the metrics thread; samples will accumulate until scraped");
        }
        Some(handle)
    });
}

/// Renders all metrics, including those of the collectors and the process's CPU time, memory, threads and open files.
pub fn render_metrics() -> String {
    render_metrics_for(Scraper::Anonymous)
}

/// Like [`render_metrics`], with the series that the collectors report to `scraper`.
pub fn render_metrics_for(scraper: Scraper) -> String {
    let mut text = HANDLE.get().and_then(Option::as_ref).map(PrometheusHandle::render).unwrap_or_default();
    text.push_str(&render_collectors(scraper));
    let stats = process_stats();
    for (name, kind, value) in [
        ("process_cpu_seconds_total", "counter", stats.cpu_seconds),
        ("process_resident_memory_bytes", "gauge", stats.resident_bytes),
        ("process_threads", "gauge", stats.threads),
        ("process_open_fds", "gauge", stats.open_files),
        ("process_max_fds", "gauge", stats.open_files_max),
    ] {
        if let Some(value) = value {
            writeln!(text, "# TYPE {name} {kind}\n{name} {value}").expect("writing to a String does not fail");
        }
    }
    with_help(&text)
}

/// Runs the collectors against an empty recorder, and renders that recorder.
fn render_collectors(scraper: Scraper) -> String {
    let collectors = COLLECTORS.lock().clone();
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        for collect in &collectors {
            collect(scraper);
        }
    });
    recorder.handle().render()
}

/// Inserts a `# HELP` line before the `# TYPE` line of each metric that has a help text.
fn with_help(text: &str) -> String {
    let help = HELP.lock();
    let mut output = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let name = line.strip_prefix("# TYPE ").and_then(|rest| rest.split(' ').next());
        if let Some((name, help)) = name.and_then(|name| help.get_key_value(name)) {
            writeln!(output, "# HELP {name} {}", help.replace('\\', "\\\\"))
                .expect("writing to a String does not fail");
        }
        output.push_str(line);
    }
    output
}

/// The resource usage of this process. A field is `None` if `/proc` does not provide it.
struct ProcessStats {
    cpu_seconds: Option<f64>,
    resident_bytes: Option<f64>,
    threads: Option<f64>,
    open_files: Option<f64>,
    open_files_max: Option<f64>,
}

fn process_stats() -> ProcessStats {
    let usage = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    ProcessStats {
        cpu_seconds: Some(usage.tv_sec as f64 + usage.tv_nsec as f64 / 1e9),
        resident_bytes: field("VmRSS:").map(|kib| kib * 1024.0),
        threads: field("Threads:"),
        open_files: std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64),
        open_files_max: rustix::process::getrlimit(rustix::process::Resource::Nofile).current.map(|max| max as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_recorded_and_process_metrics() {
        install_metrics();
        install_metrics();
        metrics::counter!("ozone_test_things_total").increment(3);
        metrics::histogram!("ozone_test_wait_seconds").record(0.003);
        metrics::histogram!("ozone_test_value_bytes").record(5000.0);
        metrics::histogram!("ozone_test_batch_calls").record(3.0);
        let text = render_metrics();
        for line in [
            "ozone_test_things_total 3",
            "ozone_test_wait_seconds_bucket{le=\"0.0025\"} 0",
            "ozone_test_wait_seconds_bucket{le=\"0.005\"} 1",
            "ozone_test_value_bytes_bucket{le=\"16384\"} 1",
            "ozone_test_batch_calls_bucket{le=\"4\"} 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
        let value = |name: &str| -> f64 {
            text.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
        };
        assert!(value("process_resident_memory_bytes") > 1e5);
        assert!(value("process_cpu_seconds_total") > 0.0);
        assert!(value("process_threads") >= 2.0);
        assert!(value("process_open_fds") >= 3.0);
        assert!(value("process_max_fds") >= value("process_open_fds"));
    }

    #[test]
    fn help_precedes_the_type() {
        install_metrics();
        describe_metrics([("ozone_test_described_total", r"A \ B."), ("ozone_test_unused", "Never recorded.")]);
        metrics::counter!("ozone_test_described_total").increment(1);
        let text = render_metrics();
        let expected = "# HELP ozone_test_described_total A \\\\ B.\n# TYPE ozone_test_described_total counter\n";
        assert!(text.contains(expected), "{text}");
        assert!(!text.contains("ozone_test_unused"), "{text}");
    }

    #[test]
    fn collected_series_disappear() {
        let collected = || {
            let text = render_metrics();
            let lines = text.lines().filter(|line| line.contains("ozone_test_collected"));
            let mut lines: Vec<String> = lines.map(|line| line.replace("ozone_test_collected", "x")).collect();
            lines.sort();
            lines
        };
        describe_metrics([("ozone_test_collected", "Collected.")]);
        let names = Arc::new(Mutex::new(vec!["a", "b"]));
        let shared_names = names.clone();
        let first = Collector::register(move || {
            for name in shared_names.lock().iter() {
                metrics::gauge!("ozone_test_collected", "name" => *name).set(1.0);
            }
        });
        let second = Collector::register(|| metrics::gauge!("ozone_test_collected", "name" => "c").set(2.0));
        let (help, kind) = ("# HELP x Collected.", "# TYPE x gauge");
        assert_eq!(collected(), [help, kind, r#"x{name="a"} 1"#, r#"x{name="b"} 1"#, r#"x{name="c"} 2"#]);
        names.lock().pop();
        // A scrape that is still running holds the function, but must not keep it registered.
        let _running_scrape = second.collect.clone();
        drop(second);
        assert_eq!(collected(), [help, kind, r#"x{name="a"} 1"#]);
        drop(first);
        assert!(collected().is_empty());
    }
}
