//! The standard gRPC health service. It needs no credentials, and reveals only whether the member is ready and leads.

use std::sync::Arc;
use std::time::Duration;

use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::{HealthReporter, health_reporter};

use super::Manager;

/// The name that is serving only on a leader, so that a client's load balancer can select that member.
const LEADER: &str = "leader";
/// The maximum delay with which a status follows the manager's state.
const INTERVAL: Duration = Duration::from_millis(500);

/// Returns the service, and starts the task that updates its statuses until the manager shuts down.
pub(super) async fn service(manager: Arc<Manager>) -> HealthServer<impl Health> {
    let (mut reporter, service) = health_reporter();
    let names = ["", manager.api.service, LEADER];
    let mut reported = [None; 3];
    report(&reporter, names, statuses(&manager), &mut reported).await;
    manager.tasks.clone().spawn(async move {
        while manager.config.shutdown.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
            report(&reporter, names, statuses(&manager), &mut reported).await;
        }
        report(&reporter, names, [false; 3], &mut reported).await;
        // This ends the streams of `Watch`, for which the server would otherwise wait.
        for name in names {
            reporter.clear_service_status(name).await;
        }
    });
    service
}

fn statuses(manager: &Manager) -> [bool; 3] {
    let is_ready = (manager.readiness)().is_empty();
    // A leader that is not ready, such as an SCM in safe mode, must stay reachable for the admin who repairs it.
    [is_ready, is_ready, (manager.is_leader)()]
}

/// Reports the statuses that have changed, because each report is a message to every watcher.
async fn report(reporter: &HealthReporter, names: [&str; 3], current: [bool; 3], reported: &mut [Option<bool>; 3]) {
    for index in 0..names.len() {
        if reported[index].replace(current[index]) != Some(current[index]) {
            let status = if current[index] { ServingStatus::Serving } else { ServingStatus::NotServing };
            reporter.set_service_status(names[index], status).await;
        }
    }
}
