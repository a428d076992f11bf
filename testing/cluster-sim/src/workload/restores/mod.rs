//! The workload of snapshot restores, after which keys, versions and snapshots share their blocks.
//!
//! One `restorer` changes a small bucket, restores it and undoes restores. It sends one request at a time, so `model`
//! knows the exact result of each restore. If a change has an unknown outcome, the restorer leaves its bucket for a new
//! one. `reader` compares all buckets with the model.

mod model;
mod reader;
mod restorer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::proto::om::v1 as om;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::model::{Model, Period};
use self::reader::Reader;
use self::restorer::Restorer;
use super::outcome::Failures;
use super::{STOP_WITHIN, TIMEOUT, cleanup};
use crate::cluster::Cluster;
use crate::random::Random;

const VOLUME: &str = "restores";

/// The kinds of buckets, which restores treat differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Flat,
    Versioned,
    Directories,
}

/// The restorer's buckets and its pace.
#[derive(Clone, Debug)]
pub struct Plan {
    kind: Kind,
    replications: Vec<&'static str>,
    is_encrypted: bool,
    /// The pause after each few changes and a restore.
    pause: Duration,
}

impl Plan {
    /// Chooses a workload of about 20 restores in `duration`.
    pub fn new(random: &Random, replications: &[&'static str], duration: Duration) -> Self {
        let kind = random.weighted(&[(1, Kind::Flat), (1, Kind::Versioned), (1, Kind::Directories)]);
        Self { kind, replications: replications.to_vec(), is_encrypted: random.chance(0.3), pause: duration / 20 }
    }
}

fn address(bucket: &str) -> om::BucketAddress {
    om::BucketAddress { volume: VOLUME.into(), bucket: bucket.into() }
}

/// The running workload.
pub struct Restores {
    cluster: Cluster,
    kind: Kind,
    model: Arc<Mutex<Model>>,
    ended: oneshot::Receiver<()>,
}

impl Restores {
    /// Creates the volume, and starts the restorer, which records its changes in `model` until `stopping` is cancelled.
    pub async fn start(
        cluster: &Cluster,
        plan: Plan,
        model: Arc<Mutex<Model>>,
        stopping: CancellationToken,
    ) -> Result<Self> {
        let request = om::CreateVolume { volume: VOLUME.into(), ..Default::default() };
        cluster.admin().create_volume(&cluster.context(TIMEOUT), request).await?;
        let failures = Failures::new(cluster.plan().has_faults, cluster.damage_log());
        let (kind, random, shared, (done, ended)) = (plan.kind, cluster.random(), model.clone(), oneshot::channel());
        cluster.spawn_client("restorer", async move |client| {
            Restorer::new(Reader { client: client.clone(), model: shared }, plan, random, failures).run(stopping).await;
            client.shutdown().await;
            done.send(()).expect("the director waits for the restorer");
        });
        Ok(Self { cluster: cluster.clone(), kind, model, ended })
    }

    /// Waits until the restorer has seen the end of its last restore.
    pub async fn stop(&mut self) -> Result<()> {
        timeout(STOP_WITHIN, &mut self.ended).await.context("a restore never ends")?.context("the restorer has died")
    }

    /// Compares the keys and snapshots of all buckets with the model, and their data too unless some `is_lost`.
    pub async fn verify(&self, is_lost: bool) -> Result<()> {
        let (model, (done, outcome)) = (self.model.clone(), oneshot::channel());
        self.cluster.spawn_client("restores-verifier", async move |client| {
            let result = Reader { client: client.clone(), model }.verify(is_lost).await;
            client.shutdown().await;
            done.send(result).expect("the director waits for the verifier");
        });
        outcome.await.context("the verifier has died")?
    }

    /// Deletes the volume with all its buckets, including those that the model does not know of.
    pub async fn delete_all(&self) -> Result<()> {
        let (cluster, client) = (&self.cluster, self.cluster.admin());
        let request = om::ListBuckets { volume: VOLUME.into(), ..Default::default() };
        let buckets = client.list_buckets(&cluster.context(TIMEOUT), request).await?.buckets;
        for bucket in buckets.into_iter().filter_map(|info| info.address) {
            if self.kind == Kind::Directories {
                cleanup::delete_snapshots(cluster, &bucket).await?;
                cleanup::abort_uploads(cluster, &bucket).await?;
                let (fs, root) = (FileSystem::new(client.clone(), Root::Volumes), ResolvedPath::In(bucket, "".into()));
                fs.delete(&cluster.context(TIMEOUT), &root, true).await?;
            } else {
                cleanup::delete_bucket(cluster, &bucket).await?;
            }
        }
        client.delete_volume(&cluster.context(TIMEOUT), om::DeleteVolume { volume: VOLUME.into() }).await?;
        Ok(())
    }
}
