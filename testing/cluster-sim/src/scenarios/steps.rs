//! The steps and limits that several scenarios share.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::select_ok;
use ozone_client::Client;
use ozone_sim_os::Host;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::probe::Probe;
use crate::cluster::{Cluster, Group, Node};
use crate::faults::damage::Victim;
use crate::faults::{Context, Tier, admin};

/// The latency of an operation that a fault has not affected.
pub const UNDISTURBED: Duration = Duration::from_millis(250);
/// The time in which a group replaces its leader, or a client a datanode.
pub const FAILOVER: Duration = Duration::from_secs(5);
/// The time in which a node serves again after its start.
pub const RESTART: Duration = Duration::from_secs(10);

/// Both Raft groups.
pub const GROUPS: [Group; 2] = [Group::Om, Group::Scm];

/// Sleeps for a number of seconds.
pub async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Repeats `attempt` until it succeeds, and fails with its last error after `limit`.
pub async fn within<T>(limit: Duration, goal: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let (started, mut last_error) = (ozone_sim_os::now(), None);
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = Some(format!("{error:#}")),
            }
            sleep((limit / 100).min(Duration::from_secs(1))).await;
        }
    };
    let Ok(value) = timeout(limit, attempts).await else { bail!("failed to {goal} within {limit:?}: {last_error:?}") };
    tracing::info!(goal, elapsed = ?ozone_sim_os::now() - started, "reached");
    Ok(value)
}

/// Returns the leader of a group, and its followers.
pub async fn members(context: &Context, group: Group) -> Result<(Node, Vec<Node>)> {
    let mut nodes = Tier::from(group).nodes(&context.cluster);
    let leader = elect_among(&context.cluster, &nodes).await?;
    nodes.retain(|node| *node != leader);
    Ok((leader, nodes))
}

/// Requires that one of `nodes` is the leader within [`FAILOVER`], and returns it.
pub async fn elect_among(cluster: &Cluster, nodes: &[Node]) -> Result<Node> {
    let becomes_leader = |node: &Node| {
        let node = node.clone();
        Box::pin(async move {
            within(FAILOVER, "elect a leader", async || {
                let view = admin::describe(cluster, &node).await?;
                let is_leader = view.members.iter().any(|member| member.leader && member.id == view.responder);
                ensure!(is_leader, "{node} is not the leader: {:?}", view.problems);
                Ok(node.clone())
            })
            .await
        })
    };
    Ok(select_ok(nodes.iter().map(becomes_leader)).await?.0)
}

/// Returns a manager's term.
pub async fn term(cluster: &Cluster, node: &Node) -> Result<u64> {
    Ok(admin::describe(cluster, node).await?.term)
}

/// Starts a node, and requires that it serves within [`RESTART`].
pub async fn restart(cluster: &Cluster, node: &Node) -> Result<()> {
    let started = ozone_sim_os::now();
    node.start();
    within(RESTART, "restart a node", async || {
        if Tier::of(node) == Tier::Datanodes {
            let info = admin::datanode(cluster, node).await?;
            let silence = Duration::from_millis(info.last_heartbeat_ms);
            ensure!(silence < ozone_sim_os::now() - started, "{node} has sent no heartbeat");
        } else {
            let view = admin::describe(cluster, node).await?;
            ensure!(view.problems.is_empty(), "{node}: {:?}", view.problems);
        }
        Ok(())
    })
    .await
}

/// Waits until the cluster has recovered from earlier damage, and reserves `node` for more.
pub async fn victim<'a>(context: &'a Context, node: &Node) -> Result<Victim<'a>> {
    context.await_recovery().await?;
    Victim::new(context, node).with_context(|| format!("the budget allows no damage to {node}"))
}

/// Requires that all of the probe's objects can be read while any two of `nodes` are down.
pub async fn verify_without_any_two(context: &Context, probe: &Probe, nodes: &[Node]) -> Result<()> {
    for (index, first) in nodes.iter().enumerate() {
        for second in &nodes[index + 1..] {
            [first, second].into_iter().for_each(Node::kill);
            probe.verify().await.with_context(|| format!("without {first} and {second}"))?;
            restart(&context.cluster, first).await?;
            restart(&context.cluster, second).await?;
        }
    }
    Ok(())
}

/// Adds a host for clients.
pub fn new_client_host(cluster: &Cluster) -> Host {
    cluster.spawn_client("idle", async |_| ()).host()
}

/// Runs `main` with a new client in a process on `host`, and returns its result.
pub fn on_host<T: Send + 'static, M: AsyncFnOnce(Client) -> Result<T> + Send + 'static>(
    cluster: &Cluster,
    host: Host,
    main: M,
) -> impl Future<Output = Result<T>> + use<T, M> {
    let (sender, receiver) = oneshot::channel();
    cluster.spawn_client_on(host, "scenario", async move |client| {
        if sender.send(main(client).await).is_err() {
            tracing::info!("the scenario no longer waits for its client");
        }
    });
    async { receiver.await.context("the scenario's client has died")? }
}
