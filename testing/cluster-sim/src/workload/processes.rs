//! The client processes, and the supervisor that restarts them when they are killed.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use ozone_client::Client;
use ozone_sim_os::Process;
use tokio::task::JoinHandle;

use super::actor::Actor;
use super::bucket::Bucket;
use super::outcome::Failures;
use super::{Shared, lifecycle};
use crate::cluster::Cluster;

const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the clients. The returned task ends when the last one has exited.
pub(super) fn start(cluster: &Cluster, shared: &Arc<Shared>) -> JoinHandle<()> {
    let spawn = |index| cluster.spawn_client(&format!("client{index}"), client_main(cluster, shared));
    let clients = Vec::from_iter((1..=shared.plan.clients).map(spawn));
    shared.busy.lock().extend(&clients);
    tokio::spawn(supervise(cluster.clone(), shared.clone(), clients))
}

/// Returns the main function of a client process.
fn client_main(
    cluster: &Cluster,
    shared: &Arc<Shared>,
) -> impl FnOnce(Client) -> LocalBoxFuture<'static, ()> + Send + use<> {
    let (shared, random) = (shared.clone(), cluster.random());
    let failures = Failures::new(cluster.plan().has_faults, cluster.damage_log());
    move |client| {
        Box::pin(async move {
            let tasks = (1..=shared.plan.tasks_per_client).map(|task| {
                let (name, timeout) = (format!("{}.{task}", Process::current().name()), shared.plan.timeout);
                let (client, failures, shared) = (client.clone(), failures.clone(), shared.clone());
                Actor { name, client, random: random.fork(), failures, timeout, shared }.run()
            });
            join_all(tasks).await;
            shared.busy.lock().remove(&Process::current());
            shared.verifying.cancelled().await;
            Actor::strict(client.clone(), random, shared).verify_recovery().await;
            client.shutdown().await;
        })
    }
}

/// Restarts the clients that die, and reports wrong clocks to the models.
async fn supervise(cluster: Cluster, shared: Arc<Shared>, mut clients: Vec<Process>) {
    while !clients.is_empty() {
        tokio::time::sleep(SUPERVISE_INTERVAL).await;
        let clock_lead_ms = lifecycle::clock_lead_ms(&cluster);
        for mut model in shared.buckets.iter().map(Bucket::model) {
            model.clock_lead_ms = model.clock_lead_ms.max(clock_lead_ms);
        }
        for dead in Vec::from_iter(clients.extract_if(.., |client| !client.is_alive())) {
            shared.busy.lock().remove(&dead);
            shared.buckets.iter().for_each(|bucket| bucket.model().end_calls_of(dead));
            if !shared.stopping.is_cancelled() {
                let restarted = cluster.spawn_client_on(dead.host(), &dead.name(), client_main(&cluster, &shared));
                shared.busy.lock().insert(restarted);
                clients.push(restarted);
            }
        }
    }
}
