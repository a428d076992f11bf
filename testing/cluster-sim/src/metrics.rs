//! Sums the counter metrics of all roles, to show which of their code a run has reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;

/// The counters by name. Labels are ignored.
static COUNTERS: Mutex<BTreeMap<String, Arc<AtomicU64>>> = Mutex::new(BTreeMap::new());

/// A recorder that discards gauges and histograms.
struct Totals;

impl Recorder for Totals {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let mut counters = COUNTERS.lock();
        let existing = counters.get(key.name()).cloned();
        Counter::from_arc(existing.unwrap_or_else(|| counters.entry(key.name().to_owned()).or_default().clone()))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Installs the recorder in place of the roles' own.
pub fn install() -> anyhow::Result<()> {
    metrics::set_global_recorder(Totals).map_err(|error| anyhow::anyhow!("{error}"))?;
    // The roles' recorder is refused now. Its warning about that would otherwise appear in the log of every run.
    ozone_common::telemetry::install_metrics();
    Ok(())
}

/// Returns the sum of one counter over all roles and their restarts.
pub fn total(name: &str) -> u64 {
    COUNTERS.lock().get(name).map_or(0, |counter| counter.load(Ordering::Relaxed))
}

/// Returns the sums of all counters.
pub fn totals() -> Vec<(String, u64)> {
    COUNTERS.lock().iter().map(|(name, counter)| (name.clone(), counter.load(Ordering::Relaxed))).collect()
}
