//! Generates `metrics.md` from the metric catalog, and checks the catalog against the source code.

use std::collections::BTreeSet;

use ozone_server::metric_catalog::{CATALOG, LABELS};

use super::{Page, code_list};
use crate::repository;

#[test]
fn the_catalog_lists_exactly_the_metrics_in_the_source() {
    let mut listed = BTreeSet::new();
    for metric in CATALOG.iter().flat_map(|(_, metrics)| *metrics).filter(|metric| metric.name.starts_with("ozone_")) {
        let entry = [&[metric.name, metric.kind], metric.labels].concat().join(" ");
        assert!(listed.insert(entry), "{} is listed twice", metric.name);
    }
    let used = repository::metrics();
    let (missing, unused): (Vec<_>, Vec<_>) = (used.difference(&listed).collect(), listed.difference(&used).collect());
    assert!(missing.is_empty() && unused.is_empty(), "metric_catalog: add {missing:?} and remove {unused:?}");
}

#[test]
fn every_label_has_a_documented_bound() {
    let metrics = CATALOG.iter().flat_map(|(_, metrics)| *metrics);
    let used: BTreeSet<&str> = metrics.flat_map(|metric| metric.labels).copied().collect();
    assert_eq!(used, LABELS.iter().map(|(name, _)| *name).collect::<BTreeSet<_>>());
}

#[test]
fn the_metrics_reference_is_up_to_date() {
    let mut page = Page::new("Metrics reference");
    page.paragraph(
        "Each role serves its metrics in the Prometheus text format at `/metrics` on its `http_bind` address. Roles that \
         share a process also share their metrics. Some labeled series appear only after their first event. \
         [Monitoring](../operations/monitoring.md) describes the alert rules and the dashboards.",
    );
    for (title, metrics) in CATALOG {
        page.block(&format!("## {title}"));
        page.list(metrics.iter().map(|metric| {
            let labels =
                if metric.labels.is_empty() { String::new() } else { format!(" by {}", code_list(metric.labels)) };
            format!("`{}` ({}{labels}): {}", metric.name, metric.kind, metric.help)
        }));
    }
    page.block("## Labels");
    page.paragraph("Every label has a bounded set of values, so requests cannot make the number of series grow.");
    page.list(LABELS.iter().map(|(name, bound)| format!("`{name}`: {bound}")));
    page.check("metrics.md");
}
