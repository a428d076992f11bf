//! The gateways' workers, which run the client library's real code, and the supervisor that kills and restarts them.

use std::time::Duration;

use ozone_common::config::ByteSize;
use ozone_sim_os::Host;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::random::Random;
use crate::{metrics, report};

const SUPERVISE_INTERVAL: Duration = Duration::from_millis(250);

/// The workers of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerPlan {
    pub count: u32,
    /// The value of `limits.rewrite_bandwidth`.
    pub bandwidth: ByteSize,
    /// The maximum number of times that a worker is killed while objects are being rewritten.
    pub kills: u32,
}

impl WorkerPlan {
    pub fn new(random: &Random, has_faults: bool) -> Self {
        Self {
            count: random.range(1..=2) as u32,
            bandwidth: ByteSize::mib(random.weighted(&[(2, 1), (1, 32), (1, 0)])),
            kills: if has_faults && random.chance(0.6) { random.range(1..=5) as u32 } else { 0 },
        }
    }
}

/// The running workers.
pub struct Workers {
    shutdown: CancellationToken,
    supervisor: Option<JoinHandle<()>>,
}

impl Workers {
    /// Starts the workers. None is killed once `stopping` is cancelled.
    pub fn start(cluster: &Cluster, plan: WorkerPlan, stopping: CancellationToken) -> Self {
        let shutdown = CancellationToken::new();
        let supervisor =
            (plan.count > 0).then(|| tokio::spawn(supervise(cluster.clone(), plan, stopping, shutdown.clone())));
        Self { shutdown, supervisor }
    }

    /// Shuts the workers down as a gateway does, and waits until they have exited.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.shutdown.cancel();
        if let Some(supervisor) = self.supervisor.take() {
            supervisor.await?;
        }
        Ok(())
    }
}

async fn supervise(cluster: Cluster, plan: WorkerPlan, stopping: CancellationToken, shutdown: CancellationToken) {
    let spawn = |host: Host, name: &str| {
        let shutdown = shutdown.clone();
        cluster.spawn_gateway_on(host, name, async move |client| {
            ozone_client::worker::run(client.clone(), move || plan.bandwidth, shutdown).await;
            client.shutdown().await;
        })
    };
    let mut workers = Vec::from_iter((1..=plan.count).map(|n| spawn(cluster.add_client_host(), &format!("worker{n}"))));
    let (random, mut kills_left, mut rewritten) = (cluster.random(), plan.kills, 0);
    while shutdown.run_until_cancelled(sleep(SUPERVISE_INTERVAL)).await.is_some() {
        for dead in workers.iter_mut().filter(|worker| !worker.is_alive()) {
            *dead = spawn(dead.host(), &dead.name());
        }
        let before = std::mem::replace(&mut rewritten, metrics::total("ozone_om_work_copied_bytes_total"));
        if rewritten > before && kills_left > 0 && !stopping.is_cancelled() {
            sleep(random.duration(Duration::ZERO..=SUPERVISE_INTERVAL)).await;
            workers[random.index(workers.len())].kill();
            kills_left -= 1;
            report::count("objects: workers killed");
        }
    }
    while workers.iter().any(|worker| worker.is_alive()) {
        sleep(SUPERVISE_INTERVAL).await;
    }
}
