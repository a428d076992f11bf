//! Scenarios in which clocks are wrong.

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::scm::v1::{ListCertificates, ListJoinTokens, SecurityStatus};
use ozone_rpc::tls::Tls;

use super::probe::{Bucket, Load, Probe, call};
use super::steps::{FAILOVER, GROUPS, RESTART, members, wait, within};
use crate::cluster::{Group, Node};
use crate::faults::{Context, admin};
use crate::workload::content::Content;

const HOUR_MS: i64 = 3_600_000;
/// How far a group's time may be from the true time.
const TOLERANCE_MS: u64 = 10_000;

/// A leader's clock jumps 40 days ahead, and then 3 hours back. The group's time does not move, and service continues.
pub async fn jump_on_leader(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for group in GROUPS {
        for (error_ms, seconds) in [(40 * 24 * HOUR_MS, if group == Group::Om { 70 } else { 10 }), (-3 * HOUR_MS, 10)] {
            let (leader, followers) = members(context, group).await?;
            leader.host().set_clock_error_ms(error_ms);
            wait(seconds).await;
            for node in &followers {
                require_true_time(context, node).await?;
            }
            leader.host().set_clock_error_ms(0);
            context.await_recovery().await?;
            require_true_time(context, &leader).await?;
            probe.expect(&format!("while the clock of {leader} is off by {error_ms} ms"), FAILOVER).await?;
        }
    }
    probe.finish().await
}

async fn require_true_time(context: &Context, node: &Node) -> Result<()> {
    let time = admin::describe(&context.cluster, node).await?.time.context("the group has no time")?;
    let is_right = |time_ms: u64| time_ms.abs_diff(admin::now_ms()) <= TOLERANCE_MS;
    ensure!(is_right(time.now_ms) && is_right(time.expiry_ms), "{node} has the wrong time {time:?}");
    Ok(())
}

/// A datanode joins while the clock of the SCM's leader is hours ahead. Its certificate is valid at once.
pub async fn join_during_jump(context: &Context) -> Result<()> {
    let (leader, _) = members(context, Group::Scm).await?;
    leader.host().set_clock_error_ms(3 * HOUR_MS);
    wait(2).await;
    context.cluster.add_datanode(0);
    wait(5).await;
    leader.host().set_clock_error_ms(0);
    within(RESTART, "register the new datanode", async || context.await_recovery().await).await
}

/// The only SCM starts with a clock that is ahead. A datanode gets its certificate once the clock is right.
pub async fn join_while_scm_is_ahead(context: &Context) -> Result<()> {
    let scm = &context.cluster.scms()[0];
    scm.kill();
    scm.host().set_clock_error_ms(HOUR_MS / 3);
    scm.start();
    wait(2).await;
    context.cluster.add_datanode(0);
    wait(5).await;
    scm.host().set_clock_error_ms(0);
    context.await_recovery().await
}

/// The only OM starts with a clock that the SCM refuses. Its clients get an error that blames the server.
pub async fn om_starts_ahead(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let (bucket, om) = (Bucket::create(cluster, "ONE").await?, &cluster.oms()[0]);
    om.kill();
    om.host().set_clock_error_ms(HOUR_MS / 3);
    om.start();
    wait(5).await;
    let request = om::AcquireGrant { replication: "ONE".into(), blocks: 1, max_block_length: 1, ..Default::default() };
    let error = cluster.admin().acquire_grant(&call(), request).await.err().context("the SCM has accepted the OM")?;
    ensure!(error.code.is_server_fault(), "the error blames the client: {error}");
    om.host().set_clock_error_ms(0);
    context.await_recovery().await?;
    bucket.delete(cluster).await
}

/// All hosts start with the same wrong clock, as with a faulty time server, and get the right one while they run. The
/// cluster then serves without a join token, and its keys and certificates have no date in the future.
pub async fn all_start_wrong(context: &Context) -> Result<()> {
    let (cluster, nodes) = (&context.cluster, context.cluster.nodes());
    let (bucket, scm) = (Bucket::create(cluster, "THREE").await?, cluster.admin().scm()?);
    // At 15 days every role renews its certificate. At the other times, only the SCMs can replace theirs.
    for (seed, days) in (0..).zip([15, 40, -400]) {
        let content = Content { seed, length: 1000 };
        bucket.put(cluster.admin(), content).await?;
        nodes.iter().for_each(Node::kill);
        for node in &nodes {
            node.host().set_clock_error_ms(days * 24 * HOUR_MS);
            node.start();
        }
        for node in if days == 15 { nodes.clone() } else { cluster.scms() } {
            within(RESTART, "date a certificate by the wrong clock", async || require_stored(&node, false)).await?;
        }
        wait(5).await;
        nodes.iter().for_each(|node| node.host().set_clock_error_ms(0));
        context.await_recovery().await?;
        bucket.get(cluster.admin(), content).await?;
        within(6 * RESTART, "correct the certificates and the SCM's records", async || {
            nodes.iter().try_for_each(|node| require_stored(node, true))?;
            let (keys, now_ms) = (scm.security_status(&call(), SecurityStatus {}).await?.keys, admin::now_ms());
            ensure!(keys.iter().all(|key| key.since_ms <= now_ms + TOLERANCE_MS), "a key is from the future: {keys:?}");
            let list = scm.list_certificates(&call(), ListCertificates::default()).await?.certificates;
            ensure!(list.len() > nodes.len(), "the record of a certificate is lost");
            list.iter().try_for_each(|it| {
                ensure!(it.state == "VALID", "the certificate of {} is {}", it.id, it.state);
                Ok(())
            })
        })
        .await?;
    }
    let tokens = scm.list_join_tokens(&call(), ListJoinTokens {}).await?.tokens;
    ensure!(tokens.iter().all(|token| token.used == 0), "a node had to join again");
    bucket.delete(cluster).await
}

/// Checks whether the certificate that a node has stored is valid at the true time.
fn require_stored(node: &Node, is_valid: bool) -> Result<()> {
    let directory = node.settings().certificate_directory(node.role()).context("the cluster has no certificates")?;
    let stored = Tls::from_directory(&directory)?.chain().swap_remove(0);
    let period = stored.not_before_ms..stored.not_after_ms;
    ensure!(period.contains(&admin::now_ms()) == is_valid, "the certificate of {node} is valid in {period:?}");
    Ok(())
}

/// A datanode's clock is hours off, so that it refuses tokens. Clients use the other datanodes.
pub async fn jump_on_datanode(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for error_ms in [3 * HOUR_MS, -3 * HOUR_MS] {
        let node = probe.holder().await?;
        node.host().set_clock_error_ms(error_ms);
        wait(15).await;
        probe.verify().await?;
        node.host().set_clock_error_ms(0);
        context.await_recovery().await?;
        probe.expect(&format!("while the clock of {node} is off by {error_ms} ms"), FAILOVER).await?;
    }
    probe.finish().await
}
