//! Describes every metric. The `# HELP` lines of `/metrics` and the metrics reference come from this catalog.
//!
//! When you add a metric to the code, add it to the file of its role; a test of `ozone-cli` compares the two. A new
//! label name also needs its bound in [`LABELS`].

mod datanode;
mod gateways;
mod om;
mod scm;
mod shared;

/// The description of a metric.
pub struct Metric {
    /// The name in the Prometheus output.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: &'static str,
    /// The label names, in the order that the code gives them.
    pub labels: &'static [&'static str],
    /// One sentence that explains the value.
    pub help: &'static str,
}

impl Metric {
    const fn by(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "counter", labels: &[], help }
}

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "gauge", labels: &[], help }
}

const fn histogram(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "histogram", labels: &[], help }
}

/// All metrics, grouped under the title of their component.
pub const CATALOG: &[(&str, &[Metric])] = &[
    ("S3 gateway", gateways::S3_GATEWAY),
    ("Filesystem gateway", gateways::FILESYSTEM_GATEWAY),
    ("Client library (in both gateways)", gateways::CLIENT),
    ("Ozone Manager (OM)", om::OM),
    ("Storage Container Manager (SCM)", scm::SCM),
    ("Datanode", datanode::DATANODE),
    ("Raft (in the OM and the SCM)", shared::CONSENSUS),
    ("Metadata store", shared::STORE),
    ("RPC", shared::RPC),
    ("Certificates (in every role)", shared::NODE),
    ("Process", shared::PROCESS),
];

/// Every label name, with its meaning and the bound on the number of its values.
pub const LABELS: &[(&str, &str)] = &[("action", "The effect of a rate limit: `refused`, `delayed` or `paced`.")];

/// Gives the help texts to the recorder.
pub(crate) fn describe() {
    let metrics = CATALOG.iter().flat_map(|(_, metrics)| *metrics);
    ozone_common::telemetry::describe_metrics(metrics.map(|metric| (metric.name, metric.help)));
}
