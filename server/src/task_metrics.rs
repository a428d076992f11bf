//! Reports the background tasks of a role as metrics.

use std::collections::BTreeMap;

use metrics::{counter, gauge};
use ozone_client::proto::scm::v1::TaskStatus;
use ozone_common::telemetry::Collector;
use ozone_rpc::background::TaskList;

/// Reports the tasks at each scrape, until the result is dropped. Tasks of the same name share their series.
pub(crate) fn register(role: &'static str, tasks: TaskList) -> Collector {
    Collector::register(move || {
        let mut by_name = BTreeMap::<String, Vec<TaskStatus>>::new();
        for task in tasks.report() {
            by_name.entry(task.name.clone()).or_default().push(task);
        }
        for (name, tasks) in by_name {
            let steps = tasks.iter().map(|task| task.steps).sum();
            let failures = tasks.iter().map(|task| task.failures).sum();
            let stuck = tasks.iter().filter(|task| task.is_stuck).count();
            let success_ms = tasks.iter().map(|task| task.last_success_ms).min().unwrap_or_default();
            counter!("ozone_task_steps_total", "role" => role, "task" => name.clone()).absolute(steps);
            counter!("ozone_task_failures_total", "role" => role, "task" => name.clone()).absolute(failures);
            gauge!("ozone_task_stuck", "role" => role, "task" => name.clone()).set(stuck as f64);
            gauge!("ozone_task_last_success_timestamp_seconds", "role" => role, "task" => name)
                .set((success_ms / 1000) as f64);
        }
    })
}
