//! A client that writes and reads at a steady pace, and measures each operation in simulated time.
//!
//! The probe repeats no failed operation, so any error of the client library counts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client};
use ozone_sim_os::{Host, Process};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::steps::on_host;
use crate::cluster::{Cluster, Node};
use crate::random::Random;
use crate::workload::content::Content;

/// The deadline of each operation, which is also that of the gateways.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The objects that a probe writes.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    replication: &'static str,
    length: u64,
    pause: Duration,
}

impl Load {
    /// Small blocks with three replicas.
    pub const REPLICATED: Self = Self { replication: "THREE", length: 3000, pause: Duration::from_millis(250) };
    /// Small blocks without redundancy, which the workload never writes.
    pub const SINGLE_REPLICA: Self = Self { replication: "ONE", ..Self::REPLICATED };
    /// Blocks that are just large enough to be written as shards.
    pub const ERASURE_CODED: Self =
        Self { replication: "rs-3-2-1024k", length: 1_100_000, pause: Duration::from_secs(2) };
}

/// A bucket of a scenario, in a volume of its own.
#[derive(Clone)]
pub struct Bucket(om::BucketInfo);

impl Bucket {
    /// Creates a bucket that stores no object inline.
    pub async fn create(cluster: &Cluster, replication: &str) -> Result<Self> {
        let volume = format!("scenario-{:08x}", cluster.random().next_u64() as u32);
        let request = om::CreateBucket {
            address: Some(om::BucketAddress { volume, bucket: "probe".into() }),
            replication: replication.into(),
            inline: om::InlinePolicy::Never.into(),
            create_volume: true,
            ..Default::default()
        };
        Ok(Self(cluster.admin().create_bucket(&call(), request).await?))
    }

    pub fn info(&self) -> &om::BucketInfo {
        &self.0
    }

    pub fn address(&self) -> Option<om::BucketAddress> {
        self.0.address.clone()
    }

    /// Writes an object under the name that [`key`] gives it.
    pub async fn put(&self, client: &Client, content: Content) -> Result<()> {
        let context = call();
        self.write(client, content, || context.clone()).await
    }

    /// Writes an object as a gateway does: the upload may take any time, and the commit has its own deadline.
    pub async fn upload(&self, client: &Client, content: Content) -> Result<()> {
        self.write(client, content, call).await
    }

    async fn write(&self, client: &Client, content: Content, context: impl Fn() -> CallContext) -> Result<()> {
        let mut writer = client.writer(&context(), &self.0, Some(content.length))?;
        writer.write(content.bytes(0..content.length)).await?;
        let request = om::CommitKey { bucket: self.address(), key: key(content).into(), ..Default::default() };
        let (request, _hold) = writer.finish().await?.into_commit(request);
        client.commit_key(&context(), request).await?;
        Ok(())
    }

    /// Looks a key up with the locations of its blocks.
    pub async fn lookup(&self, client: &Client, key: String) -> Result<om::KeyFound, ozone_common::Error> {
        let request = om::LookupKey { bucket: self.address(), key: key.into(), want_data: true, ..Default::default() };
        client.lookup_key(&call(), request).await
    }

    /// Returns the datanodes that store the first block of an object.
    pub async fn holders(&self, cluster: &Cluster, content: Content) -> Result<Vec<Node>> {
        let found = self.lookup(cluster.admin(), key(content)).await?;
        let replicas = &found.blocks.first().context("the object has no block")?.replicas;
        let mut nodes = cluster.datanodes();
        nodes.retain(|node| replicas.iter().any(|replica| replica.host == node.host().ip().to_string()));
        Ok(nodes)
    }

    /// Reads an object, and checks its bytes.
    pub async fn get(&self, client: &Client, content: Content) -> Result<()> {
        let found = self.lookup(client, key(content)).await?;
        let mut reader = client.reader(&call(), &self.address().unwrap_or_default(), &found, 0..content.length)?;
        let mut offset = 0;
        while let Some(bytes) = reader.next().await? {
            if let Some(wrong) = content.mismatch(offset, &bytes) {
                crate::report::violation("I2", format_args!("byte {wrong} of the probe's {} is wrong", key(content)));
            }
            offset += bytes.len() as u64;
        }
        ensure!(offset == content.length, "the object ends after {offset} bytes");
        Ok(())
    }

    /// Deletes the bucket with its keys and its volume.
    pub async fn delete(&self, cluster: &Cluster) -> Result<()> {
        let client = cluster.admin();
        loop {
            let list = om::ListVersions { bucket: self.address(), limit: 500, ..Default::default() };
            let listed = client.list_versions(&call(), list).await?.versions.into_iter().filter_map(|it| it.info);
            let (keys, versions): (Vec<_>, Vec<_>) = listed.map(|info| (info.key, info.version)).unzip();
            if keys.is_empty() {
                break;
            }
            let request = om::DeleteKeys { bucket: self.address(), keys, versions, ..Default::default() };
            client.delete_keys(&call(), request).await?;
        }
        client.delete_bucket(&call(), om::DeleteBucket { address: self.address() }).await?;
        client.delete_volume(&call(), om::DeleteVolume { volume: self.address().unwrap_or_default().volume }).await?;
        Ok(())
    }
}

/// Returns the context of a call by the client's own user.
pub fn call() -> CallContext {
    CallContext::new("scenario", None, TIMEOUT)
}

/// Returns the name of an object.
pub fn key(content: Content) -> String {
    format!("key-{}", content.seed)
}

/// One finished operation.
struct Sample {
    operation: String,
    latency: Duration,
    error: Option<String>,
}

#[derive(Default)]
struct Log {
    /// The operations since the last check.
    samples: Vec<Sample>,
    /// The number of finished rounds, each of which is a write and a read.
    rounds: u64,
    acknowledged: Vec<Content>,
    is_stopping: bool,
}

/// A running probe.
pub struct Probe {
    cluster: Cluster,
    bucket: Bucket,
    process: Process,
    log: Arc<Mutex<Log>>,
}

impl Probe {
    /// Starts a probe, and returns after its first write.
    pub async fn start(cluster: &Cluster, load: Load) -> Result<Self> {
        let (bucket, log) = (Bucket::create(cluster, load.replication).await?, Arc::new(Mutex::new(Log::default())));
        let (own_bucket, own_log, random) = (bucket.clone(), log.clone(), cluster.random());
        let process = cluster.spawn_client("probe", move |client| run(client, own_bucket, load, random, own_log));
        let probe = Self { cluster: cluster.clone(), bucket, process, log };
        probe.expect("before any fault", TIMEOUT).await?;
        Ok(probe)
    }

    pub fn host(&self) -> Host {
        self.process.host()
    }

    /// Waits for the operations in flight, and returns all since the last call.
    async fn take_samples(&self) -> Vec<Sample> {
        let rounds = self.log.lock().rounds;
        while self.log.lock().rounds == rounds {
            sleep(POLL_INTERVAL).await;
        }
        std::mem::take(&mut self.log.lock().samples)
    }

    /// Requires that each operation since the last check has succeeded within `limit`.
    pub async fn expect(&self, situation: &str, limit: Duration) -> Result<()> {
        let samples = self.take_samples().await;
        for Sample { operation, latency, error } in &samples {
            if let Some(error) = error {
                bail!("{situation}: {operation} failed after {latency:?}: {error}");
            }
            ensure!(*latency <= limit, "{situation}: {operation} took {latency:?}, which is more than {limit:?}");
        }
        let slowest = samples.iter().map(|sample| sample.latency).max();
        tracing::info!(situation, operations = samples.len(), ?slowest, "the probe's operations succeeded");
        Ok(())
    }

    /// Ignores earlier failures, and requires that a write and a read succeed within `limit`.
    pub async fn expect_recovery(&self, situation: &str, limit: Duration) -> Result<()> {
        let started = ozone_sim_os::now();
        self.log.lock().samples.clear();
        loop {
            let (samples, elapsed) = (self.take_samples().await, ozone_sim_os::now() - started);
            let error = samples.into_iter().find_map(|sample| sample.error);
            ensure!(elapsed <= limit, "{situation}: the probe has not recovered after {elapsed:?}: {error:?}");
            if error.is_none() {
                tracing::info!(situation, ?elapsed, "the probe has recovered");
                return Ok(());
            }
        }
    }

    /// Returns the datanodes that store the latest object.
    pub async fn holders(&self) -> Result<Vec<Node>> {
        let latest = self.log.lock().acknowledged.last().copied().context("the probe has written nothing")?;
        self.bucket.holders(&self.cluster, latest).await
    }

    /// Returns a datanode that stores the latest object.
    pub async fn holder(&self) -> Result<Node> {
        self.holders().await?.pop().context("no datanode stores the object")
    }

    /// Stops the probe after its present round.
    pub async fn stop(&self) {
        self.log.lock().is_stopping = true;
        while self.process.is_alive() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads every acknowledged object with a new client.
    pub async fn verify(&self) -> Result<()> {
        let (bucket, objects) = (self.bucket.clone(), self.log.lock().acknowledged.clone());
        on_host(&self.cluster, self.host(), async move |client| {
            for content in objects {
                bucket.get(&client, content).await.with_context(|| format!("I1: failed to read {}", key(content)))?;
            }
            Ok(())
        })
        .await
    }

    /// Stops the probe, verifies its objects and deletes them.
    pub async fn finish(self) -> Result<()> {
        self.stop().await;
        self.verify().await?;
        self.bucket.delete(&self.cluster).await
    }
}

async fn run(client: Client, bucket: Bucket, load: Load, random: Random, log: Arc<Mutex<Log>>) {
    let record = |operation: String, started: Duration, outcome: Result<()>| {
        let (latency, error) = (ozone_sim_os::now() - started, outcome.err().map(|error| format!("{error:#}")));
        log.lock().samples.push(Sample { operation: format!("{operation} at {started:?}"), latency, error });
    };
    for seed in (0..).take_while(|_| !log.lock().is_stopping) {
        let (content, started) = (Content { seed, length: load.length }, ozone_sim_os::now());
        let outcome = bucket.put(&client, content).await;
        log.lock().acknowledged.extend(outcome.is_ok().then_some(content));
        record(format!("the write of {}", key(content)), started, outcome);

        let earlier = random.pick(&log.lock().acknowledged).copied();
        if let Some(content) = earlier {
            let started = ozone_sim_os::now();
            record(format!("the read of {}", key(content)), started, bucket.get(&client, content).await);
        }
        log.lock().rounds += 1;
        sleep(load.pause).await;
    }
    client.shutdown().await;
}
