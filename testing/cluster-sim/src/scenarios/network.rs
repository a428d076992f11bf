//! Scenarios with partitions, loss and resets.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::net::{self, Link};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::probe::{Load, Probe, call};
use super::steps::{
    FAILOVER, GROUPS, UNDISTURBED, elect_among, members, new_client_host, on_host, restart, term, wait, within,
};
use crate::cluster::{Group, Node};
use crate::faults::Context;
use crate::faults::network::Hosts;

/// The time in which an SCM leader notices that it is cut off from other roles, and hands over.
const HANDOVER: Duration = Duration::from_secs(20);

/// A follower of each group is cut off. Neither that nor its return delays anyone or causes an election.
pub async fn minority_partition(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    let ((om, om_followers), (scm, scm_followers)) =
        (members(context, Group::Om).await?, members(context, Group::Scm).await?);
    let terms = (term(cluster, &om).await?, term(cluster, &scm).await?);
    let partition = context.network.isolate(Hosts::of([&om_followers[0], &scm_followers[0]]));
    wait(20).await;
    drop(partition);
    context.await_recovery().await?;
    probe.expect("while a minority is cut off", UNDISTURBED).await?;
    ensure!(terms == (term(cluster, &om).await?, term(cluster, &scm).await?), "the minority caused an election");
    probe.finish().await
}

/// Both leaders are cut off together with a client. The majority continues, and the old leader serves nothing.
pub async fn leader_partition(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    let ((om, om_followers), (scm, scm_followers)) =
        (members(context, Group::Om).await?, members(context, Group::Scm).await?);
    let host = new_client_host(cluster);
    let (elected, is_elected) = oneshot::channel();
    let stranded = on_host(cluster, host, async move |client| {
        client.list_volumes(&call(), om::ListVolumes::default()).await?;
        is_elected.await?;
        let call = CallContext::new("stranded", None, Duration::from_secs(10));
        Ok(client.list_volumes(&call, om::ListVolumes::default()).await.is_ok())
    });
    wait(1).await;
    let partition = context.network.isolate(Hosts::Only(BTreeSet::from([om.host(), scm.host(), host])));
    elect_among(cluster, &om_followers).await?;
    ensure!(elected.send(()).is_ok(), "the client failed before the partition");
    elect_among(cluster, &scm_followers).await?;
    ensure!(!stranded.await?, "I3: {om} served a read after another leader was elected");
    drop(partition);
    context.await_recovery().await?;
    probe.expect("while the leaders are cut off", FAILOVER).await?;
    probe.finish().await
}

/// A leader can only send to its followers, or only receive from them. The followers elect a stable leader.
pub async fn one_way_partition(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    for (group, can_send) in GROUPS.into_iter().flat_map(|group| [(group, true), (group, false)]) {
        let (leader, followers) = members(context, group).await?;
        let (old, others) = (Hosts::of([&leader]), Hosts::of(&followers));
        let (from, to) = if can_send { (others, old) } else { (old, others) };
        let partition = context.network.cut_one_way(from, to);
        let successor = elect_among(cluster, &followers).await?;
        let first_term = term(cluster, &successor).await?;
        wait(8).await;
        drop(partition);
        context.await_recovery().await?;
        ensure!(term(cluster, &successor).await? == first_term, "{leader} disturbed the new leader");
        probe.expect(&format!("while {leader} is cut off in one direction"), FAILOVER).await?;
    }
    probe.finish().await
}

/// Single links fail: between a leader and a follower, a client and a datanode, and the OMs and the datanodes.
pub async fn partial_partition(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    for group in GROUPS {
        let (leader, followers) = members(context, group).await?;
        let first_term = term(cluster, &leader).await?;
        let partition = context.network.cut(Hosts::of([&leader]), Hosts::of(&followers[..1]));
        wait(10).await;
        drop(partition);
        context.await_recovery().await?;
        ensure!(term(cluster, &leader).await? == first_term, "{} caused an election", followers[0]);
        probe.expect(&format!("while {leader} cannot reach a follower"), UNDISTURBED).await?;
    }
    let partition = context.network.cut(Hosts::of(&cluster.oms()), Hosts::of(&cluster.datanodes()));
    wait(10).await;
    probe.expect("while the OMs cannot reach the datanodes", UNDISTURBED).await?;
    drop(partition);

    let holder = probe.holder().await?;
    let partition = context.network.cut(Hosts::Only(BTreeSet::from([probe.host()])), Hosts::of([&holder]));
    wait(40).await;
    probe.expect("while the client cannot reach a datanode", FAILOVER).await?;
    drop(partition);
    probe.finish().await
}

/// The SCM's leader reaches its followers, but no datanode, and then no OM. It hands the leadership over.
pub async fn scm_leader_cut_from_datanodes(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    for unreachable in [cluster.datanodes(), cluster.oms()] {
        let (leader, followers) = members(context, Group::Scm).await?;
        let partition = context.network.cut(Hosts::of([&leader]), Hosts::of(&unreachable));
        within(HANDOVER, "hand the leadership over", async || elect_among(cluster, &followers).await).await?;
        // A new bucket's first write needs an allocation, because no other bucket has its replication.
        Probe::start(cluster, Load::SINGLE_REPLICA).await?.finish().await?;
        drop(partition);
        context.await_recovery().await?;
        probe.expect(&format!("while {leader} cannot reach {unreachable:?}"), HANDOVER).await?;
    }
    probe.finish().await
}

/// All links lose 2 % of their packets and delay the others by up to 20 ms.
pub async fn lossy_network(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let link = Link { loss: 0.02, jitter: Duration::from_millis(20), ..Link::LAN };
    let disturbance = context.network.degrade(Hosts::all(), Hosts::all(), link);
    wait(30).await;
    probe.expect("on a lossy network", FAILOVER).await?;
    drop(disturbance);
    probe.finish().await
}

/// A random node's connections are reset several times a second.
pub async fn connection_resets(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    let hosts = [cluster.nodes().iter().map(Node::host).collect(), cluster.client_hosts()].concat();
    let mut count = 0;
    for _ in 0..60 {
        let host = hosts[context.random.index(hosts.len())];
        let others = hosts.iter().filter(|other| **other != host);
        count += others.map(|other| net::reset_connections(host, *other)).sum::<usize>();
        sleep(context.random.duration(Duration::from_millis(50)..=Duration::from_millis(800))).await;
    }
    ensure!(count > 60, "only {count} connections were reset");
    probe.expect("while connections are reset", FAILOVER).await?;
    probe.finish().await
}

/// A call takes effect, but its response is lost. The retry gets the first response, also from a new leader.
pub async fn lost_responses(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let host = new_client_host(cluster);
    for kills_leader in [false, true] {
        let (leader, _) = members(context, Group::Om).await?;
        let volume = format!("created-once-{kills_leader}");
        let request = om::CreateVolume { volume: volume.clone(), ..Default::default() };
        let (cut, is_cut) = oneshot::channel();
        let created = on_host(cluster, host, async move |client| {
            // This write fails, but leads the session to the leader.
            let refused = client.delete_volume(&call(), om::DeleteVolume { volume: request.volume.clone() }).await;
            ensure!(refused.is_err(), "a volume was deleted before its creation");
            is_cut.await?;
            // A second execution would fail, because the volume exists.
            Ok(client.create_volume(&call(), request).await?)
        });
        wait(1).await;
        let partition = context.network.cut_one_way(Hosts::of(&cluster.oms()), Hosts::Only(BTreeSet::from([host])));
        ensure!(cut.send(()).is_ok(), "the client failed before the partition");
        sleep(Duration::from_millis(500)).await;
        let stored = cluster.admin().info_volume(&call(), om::InfoVolume { volume: volume.clone() }).await?;
        if kills_leader {
            leader.kill();
        }
        net::reset_connections(host, leader.host());
        drop(partition);
        let response = created.await?;
        ensure!(response == stored, "the retry returned {response:?} instead of {stored:?}");
        if kills_leader {
            restart(cluster, &leader).await?;
        }
        cluster.admin().delete_volume(&call(), om::DeleteVolume { volume }).await?;
    }
    Ok(())
}
