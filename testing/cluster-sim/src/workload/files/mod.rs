//! The filesystem workload: concurrent clients on one small directory tree, checked for linearizability.
//!
//! `user` chooses calls by the `plan`, `session` executes them, and `recorder` passes them to `history`, which checks
//! them against `model` and `tree`. `audit` limits the number of calls whose outcome is unknown, and verifies the tree
//! after the faults.

mod audit;
mod history;
#[cfg(test)]
mod history_test;
mod model;
mod operation;
mod plan;
mod recorder;
mod session;
mod tree;
mod user;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use ozone_client::CallContext;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::{Host, Process};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use self::model::Rules;
pub use self::plan::Plan;
pub use self::recorder::Recorder;
use self::session::{POLL_INTERVAL, Session};
use self::user::User;
use super::LostKeys;
use super::bucket::default_encryption;
use super::content::Content;
use super::outcome::Failures;
use crate::cluster::Cluster;
use crate::random::Random;
use crate::report;

const VOLUME: &str = "files";
const AUDITOR: &str = "files-auditor";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to close its files when the workload stops. It is killed afterwards.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);
/// The number of offsets in the pool at which a write can start.
const POOL_OFFSETS: u64 = 256 << 10;

/// The values that all clients of a run share.
struct Setup {
    plan: Plan,
    seed: u64,
    round_length: Duration,
    /// The OM's settings, which include the limits of leases and tokens.
    om: ozone_om::Config,
    /// The bytes from which all files are made.
    pool: Bytes,
    recorder: Recorder,
}

/// The running workload.
pub struct Files {
    cluster: Cluster,
    setup: Arc<Setup>,
    random: Random,
    tasks: Vec<JoinHandle<()>>,
}

impl Files {
    /// Creates the tree and starts the clients.
    pub async fn start(cluster: &Cluster, plan: &Plan, random: Random, failures: Failures) -> anyhow::Result<Self> {
        create_tree(cluster, plan).await.context("failed to create the tree of the filesystem workload")?;
        let (duration, length) = (cluster.plan().duration, plan.write_max + POOL_OFFSETS);
        let content = Content { seed: random.next_u64(), length };
        let pool = if plan.is_encrypted { content.secret() } else { content }.bytes(0..length);
        let recorder = Recorder::new(Rules {
            pool: pool.clone(),
            has_uniform_replication: plan.has_uniform_replication(),
            may_miss_renewals: failures.are_allowed(),
            ..Rules::default()
        });
        let (seed, round_length) = (random.next_u64(), (duration / plan.rounds).max(POLL_INTERVAL));
        let om = cluster.oms().first().context("the cluster has no OM")?.settings().om;
        let setup = Arc::new(Setup { plan: plan.clone(), seed, round_length, om, pool, recorder });
        // The auditor is a client like the others, because the director can also reach an OM that runs on older state.
        let users = (1..=plan.clients).map(|number| format!("files{number}"));
        let start =
            |name| spawn_local(supervise(cluster.clone(), name, setup.clone(), failures.clone(), random.fork()));
        let tasks = users.chain([AUDITOR.to_owned()]).map(start).collect();
        Ok(Self { cluster: cluster.clone(), setup, random, tasks })
    }

    /// Ends the clients.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.setup.recorder.lock().is_stopping = true;
        for task in self.tasks.drain(..) {
            task.await?;
        }
        Ok(())
    }

    /// Returns the records of all calls.
    pub fn recorder(&self) -> Recorder {
        self.setup.recorder.clone()
    }

    /// Expects the tree to be as it was during a backup, which the OM now runs on.
    pub async fn rewind(&self, period: usize) -> anyhow::Result<()> {
        // A late call can create a former root again, but never a later one.
        let fs = FileSystem::new(self.cluster.admin().clone(), Root::Volumes);
        let roots = fs.list(&context(0), &resolve(""), b"", 0).await?.entries;
        let mut records = self.setup.recorder.lock();
        let exists = |epoch: &u64| roots.iter().any(|root| root.name == root_name(*epoch));
        records.epoch = (0..=records.epoch).rfind(exists).context("I5: the restored bucket has no tree")?;
        records.history.rewind(period);
        Ok(())
    }

    /// Checks the tree in a healthy cluster, where no call may fail. If any keys are `lost`, it only reads the others.
    pub async fn verify(&self, lost: Arc<LostKeys>) -> anyhow::Result<()> {
        let (setup, random) = (self.setup.clone(), self.random.fork());
        let process = self.cluster.spawn_client("files-verifier", async move |client| match lost.is_empty() {
            true => audit::verify(client, setup, random).await,
            false => audit::verify_except(client, setup, lost).await,
        });
        ensure!(ends_within(process, VERIFY_TIMEOUT).await, "the verification of the files did not end");
        ensure!(self.setup.recorder.lock().history.is_checked(), "a filesystem call has no outcome");
        Ok(())
    }

    /// Deletes the snapshots, the bucket and its volume.
    pub async fn delete_all(&self) -> anyhow::Result<()> {
        let (client, ctx) = (self.cluster.admin(), &context(0));
        let prefix = format!("{}/", root_name(self.setup.recorder.lock().epoch));
        let request = om::ListSnapshots { bucket: Some(bucket()), prefix, ..Default::default() };
        for om::SnapshotInfo { bucket, name, .. } in client.list_snapshots(ctx, request).await?.snapshots {
            client.delete_snapshot(ctx, om::DeleteSnapshot { bucket, name }).await?;
        }
        let fs = FileSystem::new(client.clone(), Root::Volumes);
        for path in [resolve(""), ResolvedPath::Volume(VOLUME.to_owned())] {
            ensure!(fs.delete(ctx, &path, true).await?, "{path:?} does not exist");
        }
        Ok(())
    }
}

async fn create_tree(cluster: &Cluster, plan: &Plan) -> anyhow::Result<()> {
    let (client, ctx) = (cluster.admin(), &context(0));
    let is_erasure_coded = plan.is_erasure_coded && cluster.plan().datanodes >= 5;
    let inline = if plan.allows_inline { om::InlinePolicy::Auto } else { om::InlinePolicy::Never };
    let request = om::CreateBucket {
        address: Some(bucket()),
        replication: if is_erasure_coded { "rs-3-2-1024k" } else { "RATIS/THREE" }.to_owned(),
        inline: inline.into(),
        layout: "FILE_SYSTEM_OPTIMIZED".to_owned(),
        create_volume: true,
        settings: Vec::from_iter(plan.is_encrypted.then(default_encryption)),
        ..Default::default()
    };
    client.create_bucket(ctx, request).await?;
    // All users may enter the bucket, so that the POSIX ACLs decide.
    for bucket in [String::new(), bucket().bucket] {
        let object = Some(om::AclObject { volume: VOLUME.to_owned(), bucket, ..Default::default() });
        let request = om::ChangeAcl { object, mode: om::AclMode::Add.into(), entries: vec!["world::rl".to_owned()] };
        client.change_acl(ctx, request).await?;
    }
    FileSystem::new(client.clone(), Root::Volumes).make_directory(ctx, &resolve(&root_name(0)), 0o755, true).await?;
    let (bucket, path) = (Some(bucket()), root_name(0).into());
    let request = om::UpdateDirectory { bucket, path, snapshottable: Some(true), ..Default::default() };
    client.update_directory(ctx, request).await?;
    Ok(())
}

/// Keeps one client running until the workload stops. Kills it as often as the plan says, usually during a call.
async fn supervise(cluster: Cluster, name: String, setup: Arc<Setup>, failures: Failures, random: Random) {
    let (plan, recorder) = (&setup.plan, &setup.recorder);
    let audit_interval = cluster.plan().duration.div_f64(f64::from(plan.audits) + 0.5);
    let mut host: Option<Host> = None;
    while !recorder.lock().is_stopping {
        let (shared, failures, choices) = (setup.clone(), failures.clone(), random.fork());
        let is_auditor = name == AUDITOR;
        let main = move |client| async move {
            let session = Session::new(client, &shared, failures);
            match is_auditor {
                true => audit::run(session, audit_interval).await,
                false => User::new(session, shared, choices).run().await,
            }
        };
        let process = match host {
            Some(host) => cluster.spawn_client_on(host, &name, main),
            None => cluster.spawn_client(&name, main),
        };
        host = Some(process.host());
        while setup.next_round().await.is_some() && process.is_alive() {
            if random.chance(f64::from(plan.kills) / f64::from(plan.rounds * (plan.clients + 1))) {
                sleep(random.log_duration(Duration::ZERO..=Duration::from_millis(20))).await;
                report::count("files: clients killed");
                process.kill();
                break;
            }
        }
        if !ends_within(process, STOP_TIMEOUT).await {
            process.kill();
        }
        recorder.lock().reap(process);
    }
}

impl Setup {
    /// Waits for the start of the next round and returns its number, or `None` once the workload stops.
    async fn next_round(&self) -> Option<u64> {
        let length = self.round_length.as_micros() as u64;
        let round = ozone_sim_os::now().as_micros() as u64 / length + 1;
        let start = Duration::from_micros(round * length);
        while !self.recorder.lock().is_stopping {
            match start.saturating_sub(ozone_sim_os::now()) {
                Duration::ZERO => return Some(round),
                rest => sleep(rest.min(Duration::from_secs(1))).await,
            }
        }
        None
    }
}

async fn ends_within(process: Process, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while process.is_alive() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    !process.is_alive()
}

fn bucket() -> om::BucketAddress {
    om::BucketAddress { volume: VOLUME.to_owned(), bucket: "trees".to_owned() }
}

/// Returns the name of the tree's root directory after `epoch` audits.
fn root_name(epoch: u64) -> String {
    format!("tree{epoch}")
}

/// Resolves a path that is relative to the bucket.
fn resolve(path: &str) -> ResolvedPath {
    ResolvedPath::In(bucket(), path.to_owned().into())
}

/// Returns the context of the call `id`. Calls outside the history have the ID 0.
fn context(id: u64) -> CallContext {
    CallContext::new(format!("files-{id}"), None, CALL_TIMEOUT)
}
