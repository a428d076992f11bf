//! The workload: concurrent clients whose requests are checked against reference models.
//!
//! [`plan`] chooses buckets and actions, each [`actor`] sends requests, and each bucket's [`model`] checks the
//! responses. [`files`] does the same for the filesystem, [`restores`] for restores from snapshots, and [`copies`] for
//! copies over S3. Faults may make a request fail ([`outcome`]), but never make a response wrong.

mod actor;
mod bucket;
mod cleanup;
pub mod content;
mod copies;
mod files;
mod lifecycle;
mod model;
mod outcome;
mod plan;
mod processes;
mod restores;
mod timeline;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::Process;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::actor::Actor;
use self::bucket::Bucket;
use self::copies::Copies;
use self::files::Files;
use self::outcome::Failures;
pub use self::plan::Plan;
use self::restores::Restores;
pub use self::timeline::{Period, Timeline};
pub use self::workers::WorkerPlan;
use self::workers::Workers;
use crate::checks;
use crate::cluster::Cluster;
use crate::disk::MARKER;

/// The deadline of each request outside the time of faults.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which the requests in flight must end after the faults have stopped.
const STOP_WITHIN: Duration = Duration::from_secs(5 * 60);
const STOP_POLL: Duration = Duration::from_millis(100);
/// The user whose S3 secret is [`MARKER`]. The OM encrypts it, and does so again after each rotation of its keys.
const SECRET_OWNER: &str = "owner-of-a-secret";

/// The bucket and the name of each key that has lost data.
pub type LostKeys = BTreeSet<(String, String)>;

/// The state that all clients share. It outlives a killed client.
struct Shared {
    plan: Plan,
    buckets: Vec<Bucket>,
    restores: Arc<Mutex<restores::Model>>,
    copies: Arc<Mutex<copies::Model>>,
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
    workers: Workers,
    files: Files,
    restores: Option<Restores>,
    copies: Option<Copies>,
    is_deleted: bool,
}

impl Workload {
    /// Creates the buckets and starts the clients.
    pub async fn start(cluster: &Cluster, plan: Plan) -> Result<Self> {
        let request = om::SetSecret { user: SECRET_OWNER.into(), secret_key: MARKER.into() };
        cluster.admin().set_secret(&cluster.context(TIMEOUT), request).await.context("failed to store a secret")?;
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
            restores: Arc::default(),
            copies: Arc::default(),
            started: ozone_sim_os::now(),
            duration: cluster.plan().duration,
            bytes_left: AtomicU64::new(plan.byte_budget),
            busy: Mutex::default(),
            stopping: CancellationToken::new(),
            verifying: CancellationToken::new(),
            plan,
        });
        let supervisor = processes::start(cluster, &shared);
        let workers = Workers::start(cluster, shared.plan.workers, shared.stopping.clone());
        let restores = match shared.plan.restores.clone() {
            Some(plan) => Some(Restores::start(cluster, plan, shared.restores.clone(), shared.stopping.clone()).await?),
            None => None,
        };
        let copies = match shared.plan.copies.clone() {
            Some(plan) => Some(Copies::start(cluster, plan, shared.copies.clone(), shared.stopping.clone()).await?),
            None => None,
        };
        Ok(Self { cluster: cluster.clone(), supervisor, workers, shared, files, restores, copies, is_deleted: false })
    }

    /// Returns the handle with which an admin records its backups in the models.
    pub fn timeline(&self) -> Timeline {
        Timeline { shared: self.shared.clone(), files: self.files.recorder() }
    }

    /// Lets the clients finish their present actions, and waits until they are idle.
    pub async fn stop(&mut self) -> Result<()> {
        self.shared.stopping.cancel();
        self.files.stop().await?;
        if let Some(restores) = &mut self.restores {
            restores.stop().await?;
        }
        if let Some(copies) = &mut self.copies {
            copies.stop().await?;
        }
        let idle = async {
            while !self.shared.busy.lock().is_empty() {
                sleep(STOP_POLL).await;
            }
        };
        timeout(STOP_WITHIN, idle).await.context("a client's request never ends")
    }

    /// Requires that the workers finish all background rewrites, and then stops them.
    pub async fn finish_rewrites(&mut self) -> Result<()> {
        for bucket in self.shared.buckets.iter().filter(|_| self.shared.plan.workers.count > 0) {
            checks::await_rewritten(&self.cluster, &bucket.address().unwrap_or_default()).await?;
        }
        self.workers.stop().await
    }

    /// Checks that the clients work again, and then reads everything back with a new client.
    pub async fn verify(&mut self) -> Result<()> {
        self.refresh_buckets().await?;
        self.shared.verifying.cancel();
        (&mut self.supervisor).await?;
        self.read_back(LostKeys::new()).await
    }

    async fn refresh_buckets(&self) -> Result<()> {
        for bucket in &self.shared.buckets {
            let request = om::InfoBucket { address: bucket.address() };
            let info = self.cluster.admin().info_bucket(&self.cluster.context(TIMEOUT), request).await?;
            *bucket.info.lock() = info;
        }
        Ok(())
    }

    /// Compares everything with the models, and writes new data. If any keys are `lost`, it only reads the others.
    pub async fn read_back(&self, lost: LostKeys) -> Result<()> {
        let request = om::GetSecret { user: SECRET_OWNER.into(), ..Default::default() };
        let secret = self.cluster.admin().get_secret(&self.cluster.context(TIMEOUT), request).await;
        ensure!(secret.context("I1: failed to read a secret")?.secret_key == MARKER, "I2: a secret has changed");
        if self.is_deleted {
            return Ok(());
        }
        let (shared, random, (done, finished)) = (self.shared.clone(), self.cluster.random(), oneshot::channel());
        let lost = Arc::new(lost);
        let lost_objects = lost.clone();
        self.cluster.spawn_client("verifier", async move |client| {
            let actor = Actor::strict(client, random, shared);
            match lost_objects.is_empty() {
                true => actor.verify().await,
                false => actor.verify_except(&lost_objects).await,
            }
            actor.client.shutdown().await;
            done.send(()).expect("the director waits for the verifier");
        });
        if let Some(restores) = &self.restores {
            restores.verify(!lost.is_empty()).await?;
        }
        if let Some(copies) = &self.copies {
            copies.verify(!lost.is_empty()).await?;
        }
        self.files.verify(lost).await?;
        finished.await.context("the verifier has died")
    }

    /// Expects everything to be as it was during a backup, which the OM now runs on. The clients must have ended.
    pub async fn rewind(&mut self, period: &Period) -> Result<()> {
        self.shared.buckets.iter().zip(&period.buckets).for_each(|(bucket, period)| bucket.model().rewind(period));
        self.shared.restores.lock().rewind(&period.restores);
        self.shared.copies.lock().rewind(&period.copies);
        self.is_deleted = false;
        self.refresh_buckets().await?;
        self.files.rewind(period.files).await
    }

    /// Verifies the data once more. If the buckets were deleted, it creates them again and writes to them.
    pub async fn verify_again(&mut self) -> Result<()> {
        if !self.is_deleted {
            return self.read_back(LostKeys::new()).await;
        }
        let mut plan = self.shared.plan.clone();
        (plan.clients, plan.files.clients, plan.workers.count, plan.restores, plan.copies) = (0, 0, 0, None, None);
        *self = Self::start(&self.cluster, plan).await?;
        self.stop().await?;
        self.verify().await
    }

    /// Deletes all buckets and their volume, unless they were deleted before.
    pub async fn delete_all(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_deleted, true) {
            return Ok(());
        }
        self.files.delete_all().await?;
        if let Some(restores) = &self.restores {
            restores.delete_all().await?;
        }
        if let Some(copies) = &self.copies {
            copies.delete_all().await?;
        }
        for bucket in &self.shared.buckets {
            cleanup::delete_bucket(&self.cluster, &bucket.address().unwrap_or_default()).await?;
        }
        let request = om::DeleteVolume { volume: bucket::VOLUME.into() };
        self.cluster.admin().delete_volume(&self.cluster.context(TIMEOUT), request).await?;
        Ok(())
    }
}
