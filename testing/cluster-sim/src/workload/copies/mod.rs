//! The workload of copies, which share their blocks within and between buckets.
//!
//! One `copier` sends requests to a real S3 `gateway` and through the client library, and deletes keys and whole
//! buckets. A key never gets other bytes, so `model` needs to know only whether it must exist.

mod copier;
mod gateway;
mod model;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client};
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::copier::Copier;
use self::gateway::Gateway;
use self::model::{Key, State};
pub use self::model::{Model, Period};
use super::outcome::Failures;
use super::{STOP_WITHIN, TIMEOUT, cleanup};
use crate::cluster::{Cluster, Node};
use crate::random::Random;
use crate::report;

/// The copier's buckets and its pace.
#[derive(Clone, Debug)]
pub struct Plan {
    replications: Vec<&'static str>,
    is_encrypted: bool,
    /// The pause between two operations, on average.
    pause: Duration,
}

impl Plan {
    /// Chooses a workload of about 60 operations in `duration`.
    pub fn new(random: &Random, replications: &[&'static str], duration: Duration) -> Self {
        let mut replications = replications.to_vec();
        random.shuffle(&mut replications);
        Self { replications, is_encrypted: random.chance(0.4), pause: duration / 60 }
    }
}

fn address(bucket: &str) -> om::BucketAddress {
    om::BucketAddress { volume: S3_VOLUME.into(), bucket: bucket.into() }
}

fn context() -> CallContext {
    CallContext::new("copies", None, TIMEOUT)
}

fn lookup(key: &Key) -> om::LookupKey {
    let (bucket, key) = (Some(address(&key.bucket)), key.name.clone().into());
    om::LookupKey { bucket, key, want_data: true, ..Default::default() }
}

fn is_missing(error: &Error) -> bool {
    matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound)
}

/// Downloads a key, and compares its bytes with the model.
async fn read(client: &Client, key: &Key) -> Result<(), Error> {
    let found = client.lookup_key(&context(), lookup(key)).await?;
    let length = found.info.as_ref().map_or(0, |info| info.length);
    let (mut reader, mut data) = (client.reader(&context(), &address(&key.bucket), &found, 0..length)?, Vec::new());
    while let Some(bytes) = reader.next().await? {
        data.extend_from_slice(&bytes);
    }
    let is_unfinished = key.is_file && key.state != State::Written && data.is_empty();
    if key.data.bytes() != data && !is_unfinished {
        report::violation("I2", format_args!("{key:?} has other bytes"));
    }
    report::count("copies: reads");
    Ok(())
}

/// The running workload.
pub struct Copies {
    cluster: Cluster,
    gateway: Node,
    model: Arc<Mutex<Model>>,
    ended: oneshot::Receiver<()>,
}

impl Copies {
    /// Starts the gateway and the copier, which records its changes in `model` until `stopping` is cancelled.
    pub async fn start(
        cluster: &Cluster,
        plan: Plan,
        model: Arc<Mutex<Model>>,
        stopping: CancellationToken,
    ) -> Result<Self> {
        let gateway = Gateway::start(cluster).await?;
        let failures = Failures::new(cluster.plan().has_faults, cluster.damage_log());
        let (node, random, shared, (done, ended)) =
            (gateway.node.clone(), cluster.random(), model.clone(), oneshot::channel());
        cluster.spawn_client("copier", async move |client| {
            Copier::new(client.clone(), gateway, shared, plan, random, failures).run(stopping).await;
            client.shutdown().await;
            done.send(()).expect("the director waits for the copier");
        });
        Ok(Self { cluster: cluster.clone(), gateway: node, model, ended })
    }

    /// Waits until the copier has ended, and shuts the gateway down.
    pub async fn stop(&mut self) -> Result<()> {
        timeout(STOP_WITHIN, &mut self.ended).await.context("a copy never ends")?.context("the copier has died")?;
        self.gateway.stop().await;
        Ok(())
    }

    /// Checks which keys exist, and their data too unless some `is_lost`.
    pub async fn verify(&self, is_lost: bool) -> Result<()> {
        let (keys, (done, outcome)) = (self.model.lock().keys.clone(), oneshot::channel());
        self.cluster.spawn_client("copies-verifier", async move |client| {
            let result = verify(&client, &keys, is_lost).await;
            client.shutdown().await;
            done.send(result).expect("the director waits for the verifier");
        });
        outcome.await.context("the verifier has died")?
    }

    /// Deletes each source before its copies, and then the buckets.
    pub async fn delete_all(&self) -> Result<()> {
        let (cluster, client) = (&self.cluster, self.cluster.admin());
        let keys = self.model.lock().keys.clone();
        for om::LookupKey { bucket, key, .. } in keys.iter().map(lookup) {
            let request = om::DeleteKey { bucket, key, ..Default::default() };
            let deleted = client.delete_key(&cluster.context(TIMEOUT), request).await;
            deleted.map(drop).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) })?;
        }
        let request = om::ListBuckets { volume: S3_VOLUME.into(), ..Default::default() };
        let listed = client.list_buckets(&cluster.context(TIMEOUT), request).await;
        let listed = listed.or_else(|error| if is_missing(&error) { Ok(Default::default()) } else { Err(error) })?;
        for bucket in listed.buckets.into_iter().filter_map(|info| info.address) {
            cleanup::delete_bucket(cluster, &bucket).await?;
        }
        Ok(())
    }
}

async fn verify(client: &Client, keys: &[Key], is_lost: bool) -> Result<()> {
    for key in keys {
        let found = match is_lost {
            true => client.lookup_key(&context(), om::LookupKey { want_data: false, ..lookup(key) }).await.map(drop),
            false => read(client, key).await,
        };
        match found {
            Ok(()) => ensure!(key.may_exist(), "I4: {key:?} has come back"),
            Err(error) if is_missing(&error) => ensure!(!key.must_exist(), "I1: {key:?} is lost"),
            Err(error) => return Err(error).with_context(|| format!("I1: failed to read {key:?}")),
        }
    }
    Ok(())
}
