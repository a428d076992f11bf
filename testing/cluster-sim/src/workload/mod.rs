//! The workload: concurrent clients whose requests are checked against reference models.
//!
//! [`plan`] chooses buckets and actions, each [`actor`] sends requests, and each bucket's [`model`] checks the
//! responses. [`files`] does the same for the filesystem. Faults may make a request fail ([`outcome`]), but never make
//! a response wrong.

mod actor;
mod bucket;
mod cleanup;
mod content;
mod files;
mod lifecycle;
mod model;
mod outcome;
mod plan;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{LocalBoxFuture, join_all};
use ozone_client::Client;
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::Process;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::actor::Actor;
use self::bucket::Bucket;
use self::files::Files;
use self::outcome::Failures;
pub use self::plan::Plan;
use crate::cluster::Cluster;

/// The deadline of each request outside the time of faults.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which the requests in flight must end after the faults have stopped.
const STOP_WITHIN: Duration = Duration::from_secs(30 * 60);
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all clients share. It outlives a killed client.
struct Shared {
    plan: Plan,
    buckets: Vec<Bucket>,
    /// The true time of the start, and the planned duration.
    started: Duration,
    duration: Duration,
    /// The rest of [`Plan::byte_budget`].
    bytes_left: AtomicU64,
    stopping: CancellationToken,
}

/// The running clients and their models.
pub struct Workload {
    cluster: Cluster,
    shared: Arc<Shared>,
    supervisor: JoinHandle<()>,
    files: Files,
}

impl Workload {
    /// Creates the buckets and starts the clients.
    pub async fn start(cluster: &Cluster, plan: Plan) -> Result<Self> {
        let mut buckets = Vec::new();
        for (index, bucket) in plan.buckets.iter().enumerate() {
            let created =
                Bucket::create(cluster.admin(), &cluster.context(TIMEOUT), format!("bucket-{index}"), bucket.clone())
                    .await;
            buckets.push(created.with_context(|| format!("failed to create {bucket:?}"))?);
        }
        let failures = Failures::new(cluster.plan().has_faults);
        let files = Files::start(cluster, &plan.files, cluster.random(), failures).await;
        let shared = Arc::new(Shared {
            buckets,
            started: ozone_sim_os::now(),
            duration: cluster.plan().duration,
            bytes_left: AtomicU64::new(plan.byte_budget),
            stopping: CancellationToken::new(),
            plan,
        });
        let start = |index| cluster.spawn_client(&format!("client{index}"), client_main(cluster, &shared));
        let clients = (1..=shared.plan.clients).map(start).collect();
        let supervisor = tokio::spawn(supervise(cluster.clone(), shared.clone(), clients));
        Ok(Self { cluster: cluster.clone(), shared, supervisor, files })
    }

    /// Lets the clients finish their present actions, and waits until they have exited.
    pub async fn stop(&mut self) -> Result<()> {
        self.shared.stopping.cancel();
        self.files.stop().await;
        Ok(timeout(STOP_WITHIN, &mut self.supervisor).await.context("a client's request never ends")??)
    }

    /// Reads everything back with a new client, and compares it with the models.
    pub async fn verify(&mut self) -> Result<()> {
        let (shared, random, (done, finished)) = (self.shared.clone(), self.cluster.random(), oneshot::channel());
        self.cluster.spawn_client("verifier", async move |client| {
            let (name, failures) = ("verifier".to_owned(), Failures::forbidden());
            let actor = Actor { name, client, random, failures, timeout: TIMEOUT, shared };
            actor.verify().await;
            actor.client.shutdown().await;
            done.send(()).expect("the director waits for the verifier");
        });
        let (finished, ()) = futures::join!(finished, self.files.verify());
        finished.context("the verifier has died")
    }

    /// Deletes all buckets and their volume.
    pub async fn delete_all(&mut self) -> Result<()> {
        self.files.delete_all().await;
        for bucket in &self.shared.buckets {
            cleanup::delete_bucket(&self.cluster, bucket).await?;
        }
        let request = om::DeleteVolume { volume: bucket::VOLUME.into() };
        self.cluster.admin().delete_volume(&self.cluster.context(TIMEOUT), request).await?;
        Ok(())
    }
}

/// Returns the main function of a client process.
fn client_main(
    cluster: &Cluster,
    shared: &Arc<Shared>,
) -> impl FnOnce(Client) -> LocalBoxFuture<'static, ()> + Send + use<> {
    let (shared, random, failures) = (shared.clone(), cluster.random(), Failures::new(cluster.plan().has_faults));
    move |client| {
        Box::pin(async move {
            let tasks = (1..=shared.plan.tasks_per_client).map(|task| {
                let (name, timeout) = (format!("{}.{task}", Process::current().name()), shared.plan.timeout);
                let (client, failures, shared) = (client.clone(), failures.clone(), shared.clone());
                Actor { name, client, random: random.fork(), failures, timeout, shared }.run()
            });
            join_all(tasks).await;
            client.shutdown().await;
        })
    }
}

/// Restarts the clients that die, and tells the models about wrong clocks. Returns when the last client has stopped.
async fn supervise(cluster: Cluster, shared: Arc<Shared>, mut clients: Vec<Process>) {
    while !clients.is_empty() {
        sleep(SUPERVISE_INTERVAL).await;
        let clock_lead_ms = lifecycle::clock_lead_ms(&cluster);
        for mut model in shared.buckets.iter().map(Bucket::model) {
            model.clock_lead_ms = model.clock_lead_ms.max(clock_lead_ms);
        }
        for dead in Vec::from_iter(clients.extract_if(.., |client| !client.is_alive())) {
            shared.buckets.iter().for_each(|bucket| bucket.model().end_calls_of(dead));
            if !shared.stopping.is_cancelled() {
                clients.push(cluster.spawn_client_on(dead.host(), &dead.name(), client_main(&cluster, &shared)));
            }
        }
    }
}
