//! Faults that stop processes: kills, restarts, pauses and power losses.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::Context;
use super::claims::Aspect;
use crate::cluster::Node;

/// Kills a node.
pub(super) async fn kill(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Process).await else { return Ok(()) };
    context.record("kill", &node);
    node.kill();
    context.hold().await;
    context.start(&node);
    Ok(())
}

/// Stops a node gracefully, and starts it again at once.
pub(super) async fn restart(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Process).await else { return Ok(()) };
    context.record("restart", &node);
    node.stop().await;
    context.start(&node);
    Ok(())
}

/// Pauses a node, as `SIGSTOP` or a frozen virtual machine does.
pub(super) async fn pause(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Process).await else { return Ok(()) };
    let Some(process) = node.process() else { return Ok(()) };
    context.record("pause", &node);
    process.pause();
    context.hold().await;
    tracing::info!("resuming {node}");
    process.resume();
    // The power may have failed meanwhile.
    context.start(&node);
    Ok(())
}

/// Kills a node, or cuts its power, in the middle of a write, a sync or a rename. A fault at a random time would
/// rarely hit one.
pub(super) async fn crash_during_write(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Process).await else { return Ok(()) };
    // Some crashes are repeated, so that they also hit the recovery from the first.
    loop {
        let devices = node.disk().devices();
        let (reached, is_reached) = oneshot::channel();
        let reached = std::sync::Arc::new(parking_lot::Mutex::new(Some(reached)));
        for device in &devices {
            let reached = reached.clone();
            device.on_change(context.random.log_range(1..=40), move || {
                let sender = reached.lock().take();
                if sender.is_some_and(|sender| sender.send(()).is_ok()) {
                    // The node is killed before any simulated time passes.
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        }
        context.start(&node);
        tokio::select! {
            biased;
            _ = context.sleep(Duration::from_secs(20)) => break,
            _ = is_reached => {}
        }
        if context.random.chance(0.7) {
            context.record("power loss during a write", &node);
            node.power_off();
        } else {
            context.record("kill during a write", &node);
            node.kill();
        }
        if context.random.chance(0.6) {
            context.hold().await;
            break;
        }
    }
    context.start(&node);
    Ok(())
}

/// Cuts the power of one host.
pub(super) async fn host_power_loss(context: &Context) -> Result<()> {
    let Some(node) = context.candidates().await.into_iter().next() else { return Ok(()) };
    context.record("power loss of a host", &node);
    power_cycle(context, vec![node]).await;
    Ok(())
}

/// Cuts the power of all hosts in a rack.
pub(super) async fn rack_power_loss(context: &Context) -> Result<()> {
    let mut nodes = context.candidates().await;
    let Some(rack) = nodes.first().map(Node::rack) else { return Ok(()) };
    nodes.retain(|node| node.rack() == rack);
    context.record("power loss of a rack", rack);
    power_cycle(context, nodes).await;
    Ok(())
}

/// Cuts the power of all nodes.
pub(super) async fn cluster_power_loss(context: &Context) -> Result<()> {
    context.record("power loss of the cluster", "all nodes");
    power_cycle(context, context.cluster.nodes()).await;
    Ok(())
}

/// Cuts the power of `nodes` at the same instant, and starts them later in random order.
async fn power_cycle(context: &Context, nodes: Vec<Node>) {
    nodes.iter().for_each(Node::power_off);
    let (outage, spread) = (context.duration(), context.duration());
    let restart = |node: Node| async move {
        // If another fault controls the node, that fault decides when it starts.
        let _claim = context.claims.claim_process(node.host()).await;
        context.sleep(outage + context.random.duration(Duration::ZERO..=spread)).await;
        context.start(&node);
    };
    join_all(nodes.into_iter().map(restart)).await;
}
