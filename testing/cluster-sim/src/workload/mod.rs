//! The workload: concurrent clients whose requests are checked against reference models.
//!
//! [`plan`] chooses buckets and actions, each [`actor`] sends requests, and each bucket's [`model`] checks the
//! responses. [`files`] does the same for the filesystem. Faults may make a request fail ([`outcome`]), but never make
//! a response wrong.

mod actor;
mod bucket;
mod cleanup;
pub mod content;
mod files;
mod lifecycle;
mod model;
mod outcome;
mod plan;
mod processes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result};
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::Process;
use parking_lot::Mutex;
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
const STOP_WITHIN: Duration = Duration::from_secs(5 * 60);
const STOP_POLL: Duration = Duration::from_millis(100);

/// The state that all clients share. It outlives a killed client.
struct Shared {
    plan: Plan,
    buckets: Vec<Bucket>,
    /// The true time of the start, and the planned duration.
    started: Duration,
    duration: Duration,
    /// The rest of [`Plan::byte_budget`].
    bytes_left: AtomicU64,
    /// The clients that have not finished their last round.
    busy: Mutex<BTreeSet<Process>>,
    stopping: CancellationToken,
    /// Cancelled when the cluster is healthy again.
    verifying: CancellationToken,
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
        let failures = Failures::new(cluster.plan().has_faults, cluster.damage_log());
        let files = Files::start(cluster, &plan.files, cluster.random(), failures).await?;
        let shared = Arc::new(Shared {
            buckets,
            started: ozone_sim_os::now(),
            duration: cluster.plan().duration,
            bytes_left: AtomicU64::new(plan.byte_budget),
            busy: Mutex::default(),
            stopping: CancellationToken::new(),
            verifying: CancellationToken::new(),
            plan,
        });
        Ok(Self { cluster: cluster.clone(), supervisor: processes::start(cluster, &shared), shared, files })
    }

    /// Lets the clients finish their present actions, and waits until they are idle.
    pub async fn stop(&mut self) -> Result<()> {
        self.shared.stopping.cancel();
        self.files.stop().await?;
        let idle = async {
            while !self.shared.busy.lock().is_empty() {
                sleep(STOP_POLL).await;
            }
        };
        timeout(STOP_WITHIN, idle).await.context("a client's request never ends")
    }

    /// Checks that the clients work again, and then reads everything back with a new client.
    pub async fn verify(&mut self) -> Result<()> {
        for bucket in &self.shared.buckets {
            let request = om::InfoBucket { address: bucket.address() };
            let info = self.cluster.admin().info_bucket(&self.cluster.context(TIMEOUT), request).await?;
            *bucket.info.lock() = info;
        }
        self.shared.verifying.cancel();
        (&mut self.supervisor).await?;
        let (shared, random, (done, finished)) = (self.shared.clone(), self.cluster.random(), oneshot::channel());
        self.cluster.spawn_client("verifier", async move |client| {
            let actor = Actor::strict(client, random, shared);
            actor.verify().await;
            actor.client.shutdown().await;
            done.send(()).expect("the director waits for the verifier");
        });
        self.files.verify().await?;
        finished.await.context("the verifier has died")
    }

    /// Deletes all buckets and their volume.
    pub async fn delete_all(&mut self) -> Result<()> {
        self.files.delete_all().await?;
        for bucket in &self.shared.buckets {
            cleanup::delete_bucket(&self.cluster, bucket).await?;
        }
        let request = om::DeleteVolume { volume: bucket::VOLUME.into() };
        self.cluster.admin().delete_volume(&self.cluster.context(TIMEOUT), request).await?;
        Ok(())
    }
}
