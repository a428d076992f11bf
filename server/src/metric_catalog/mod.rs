//! Describes every metric. The `# HELP` lines of `/metrics` and the metrics reference come from this catalog.
//!
//! When you add a metric to the code, add it to the file of its role; a test of `ozone-cli` compares the two. A new
//! label name also needs its bound in [`LABELS`].

mod datanode;
mod gateways;
mod om;
mod scm;
mod shared;

use std::sync::Once;

use ozone_common::env::Env;
use ozone_common::telemetry::{describe_metrics, install_metrics};

use crate::Role;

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
    ("Console", gateways::CONSOLE),
    ("Client library (in both gateways)", gateways::CLIENT),
    ("Ozone Manager (OM)", om::OM),
    ("Storage Container Manager (SCM)", scm::SCM),
    ("Datanode", datanode::DATANODE),
    ("Raft (in the OM and the SCM)", shared::CONSENSUS),
    ("Metadata store", shared::STORE),
    ("RPC", shared::RPC),
    ("Certificates", shared::NODE),
    ("Background tasks", shared::TASKS),
    ("Process", shared::PROCESS),
];

/// Every label name, with its meaning and the bound on the number of its values. No request can add a value, except for
/// the buckets, whose number is capped.
pub const LABELS: &[(&str, &str)] = &[
    ("action", "The effect of a rate limit; 3 values."),
    ("address", "A datanode's host and data port; one per `id`."),
    ("blocks_read", "A number of data blocks; 4 values."),
    ("bucket", "A bucket; at most 200 at a time: the largest, and those nearest to a quota."),
    ("group", "The Raft group, `om` or `scm`."),
    ("health", "The health of datanodes (3 values) or of containers (5 values)."),
    ("id", "The process's own ID. On the SCM leader, a datanode's ID, until `ozone admin datanode remove`."),
    ("kind", "What space is used for; 6 values."),
    ("limit", "A limit of the gRPC server; 6 values."),
    ("member", "The address of a current member of the Raft group."),
    ("method", "A Hadoop RPC method that the gateway implements. Unknown methods are not recorded."),
    ("op", "An operation that the role implements. Unknown operations share one value or are not recorded."),
    ("path", "The directory of a current disk volume of the datanode."),
    ("protocol", "`hdfs` or `webhdfs`."),
    ("result", "The class of a request's result; at most 3 values per metric."),
    ("role", "The role in the process's own certificate, or the role that runs a `task`."),
    ("scope", "The subject of a rate limit, `user` or `bucket`."),
    ("section", "The section of the settings that names the certificate, such as `s3`."),
    ("server", "The kind of port, such as `S3` or `gRPC`; at most 6 values per process."),
    ("service", "The session service of the OM or the SCM."),
    ("state", "A datanode's operational state; one per `id` at a time."),
    ("target", "A notification target in the OM's settings, or a former one that has undelivered events."),
    ("task", "The name of a background task; at most 20 values per role."),
    ("version", "The version of the running program."),
    ("volume", "The volume of a `bucket`."),
];

/// Installs the recorder with the help texts, and creates the metrics that `role` has from its start.
pub(crate) fn register(role: Role, env: &Env) {
    static PROCESS: Once = Once::new();
    let all = || CATALOG.iter().flat_map(|(_, metrics)| *metrics);
    PROCESS.call_once(|| {
        install_metrics();
        describe_metrics(all().map(|metric| (metric.name, metric.help)));
        metrics::gauge!("ozone_build_info", "version" => ozone_rpc::version()).set(1.0);
        metrics::counter!("ozone_log_write_failures_total").increment(0);
        metrics::gauge!("process_start_time_seconds").set((env.clock.now_ms() / 1000) as f64);
    });
    let prefixes: &[&str] = match role.command() {
        "om" => &["ozone_om_", "ozone_consensus_"],
        "scm" => &["ozone_scm_", "ozone_consensus_"],
        "datanode" => &["ozone_datanode_"],
        "s3g" => &["ozone_s3g_", "ozone_client_"],
        "httpfs" => &["ozone_fs_", "ozone_client_"],
        _ => &["ozone_console_", "ozone_client_"],
    };
    // Prometheus sees a counter's first increase only if the counter started at 0. Labeled counters are created by the
    // code that knows their values.
    for metric in all().filter(|metric| metric.kind == "counter" && metric.labels.is_empty()) {
        if prefixes.iter().any(|prefix| metric.name.starts_with(prefix)) {
            metrics::counter!(metric.name).increment(0);
        }
    }
}
