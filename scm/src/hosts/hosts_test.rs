//! Tests of the calls about hosts, over TLS and with a real log.

use ozone_common::id::DatanodeId;
use ozone_common::{ErrorCode, Result};
use ozone_proto::scm::v1::{self as wire, HostAction, HostState, scm_request::Op, scm_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;

use crate::core::Command;
use crate::security::test_cluster::{Member, TestCluster};
use crate::tables::host::Host;
use crate::tables::operational_state::OperationalState;
use crate::tables::security::NamedRow;
use crate::test_support::wait_until;

async fn report(gateway: &Member, host: wire::HostReport) -> Result<()> {
    let report = wire::ReportActivity { service: "s3".into(), interval_ms: 1, host: Some(host), ..Default::default() };
    gateway.call(Op::ReportActivity(report)).await.map(drop)
}

fn on(name: &str) -> wire::HostReport {
    wire::HostReport { name: name.into(), address: ":9878".into(), ..Default::default() }
}

async fn start_gateway(cluster: &TestCluster, id: &str, host: &str) -> Member {
    let mut gateway = cluster.member(CertificateRole::S3Gateway, id);
    gateway.poll().await.unwrap();
    report(&gateway, on(host)).await.unwrap();
    gateway
}

async fn list(cluster: &TestCluster) -> Vec<(String, HostState)> {
    let Reply::Hosts(list) = cluster.admin.call(Op::ListHosts(wire::ListHosts {})).await.unwrap() else { panic!() };
    list.hosts.iter().map(|host| (host.name.clone(), host.state())).collect()
}

async fn change(cluster: &TestCluster, name: &str, action: HostAction) -> Result<wire::HostChange> {
    let request = wire::ChangeHost { name: name.into(), action: action.into(), ..Default::default() };
    let Reply::HostChange(change) = cluster.admin.call(Op::ChangeHost(request)).await? else { panic!() };
    Ok(change)
}

#[tokio::test]
async fn a_removal_revokes_exactly_the_certificates_of_the_host() {
    let cluster = TestCluster::start().await;
    let gateway = start_gateway(&cluster, "chosen", "H1").await;
    assert!(change(&cluster, "h1", HostAction::Remove).await.unwrap_err().message.contains("only host"));
    // The first has never reported, and the second only looks like one of h1.
    cluster.member(CertificateRole::FsGateway, "httpfs-h1-0a1b2c3d").poll().await.unwrap();
    let other = start_gateway(&cluster, "s3g-h1-0a1b2c3d", "h1-0a1b2c3d").await;
    assert_eq!(change(&cluster, "h2", HostAction::Remove).await.unwrap_err().code, ErrorCode::EntityNotFound);

    assert_eq!(change(&cluster, "h1", HostAction::Remove).await.unwrap().revoked, ["chosen", "httpfs-h1-0a1b2c3d"]);
    assert_eq!(report(&gateway, on("h1")).await.unwrap_err().code, ErrorCode::Unauthenticated);
    report(&other, on("h1-0a1b2c3d")).await.unwrap();
    assert_eq!(list(&cluster).await, [("h1-0a1b2c3d".into(), HostState::Up)]);
    let stored = Host::all(&cluster.scm.log.view()).unwrap();
    assert_eq!(stored.iter().map(|(name, _)| name).collect::<Vec<_>>(), ["h1-0a1b2c3d"]);
}

#[tokio::test]
async fn a_replaced_host_is_listed_until_its_successor_runs() {
    let cluster = TestCluster::start().await;
    for host in ["h1", "h2"] {
        start_gateway(&cluster, &format!("s3g-{host}"), host).await;
    }
    assert_eq!(change(&cluster, "h1", HostAction::Replace).await.unwrap().revoked, ["s3g-h1"]);
    assert!(change(&cluster, "h1", HostAction::Replace).await.unwrap().revoked.is_empty());
    assert_eq!(list(&cluster).await[0], ("h1".into(), HostState::Replacing));
    start_gateway(&cluster, "s3g-h1-0a1b2c3d", "h1").await;
    assert_eq!(list(&cluster).await[0], ("h1".into(), HostState::Up));
}

#[tokio::test]
async fn the_certificate_of_a_removed_datanode_is_not_offered_for_revocation_while_its_sibling_runs() {
    let cluster = TestCluster::start().await;
    cluster.register(&cluster.member(CertificateRole::Datanode, "datanode-h1").tls, 1).await.unwrap();
    let node = DatanodeId::from_bytes([1; 16]);
    let nodes = vec![(node, OperationalState::InService, OperationalState::Decommissioned)];
    cluster.scm.log.propose(None, Command::SetOperationalState { nodes }).await.unwrap();
    let is_stopped = || cluster.scm.observed.lock().nodes.get(node).is_none_or(|seen| seen.stream == 0);
    wait_until("the datanode has disconnected", || async { is_stopped() }).await;
    for (running, expected) in [("datanode-h10.disk-0a1b2c3d", "datanode-h1"), ("datanode-h1.disk-0a1b2c3d", "")] {
        cluster.member(CertificateRole::Datanode, running).poll().await.unwrap();
        let request = wire::RemoveNode { datanode: vec![1; 16].into(), force: true, dry_run: true };
        let Reply::RemovedNode(removed) = cluster.admin.call(Op::RemoveNode(request)).await.unwrap() else { panic!() };
        assert_eq!(removed.certificate_id, expected);
    }
}

#[tokio::test]
async fn a_malformed_report_is_refused() {
    let cluster = TestCluster::start().await;
    let gateway = cluster.member(CertificateRole::S3Gateway, "s3g");
    for host in [
        on("a b"),
        on(&"a".repeat(300)),
        wire::HostReport { address: "h1".into(), ..on("h1") },
        wire::HostReport { address: "<b>:1".into(), ..on("h1") },
        wire::HostReport { services: vec!["ftp".into()], ..on("h1") },
        wire::HostReport { members: vec!["h1:1".into(); 33], ..on("h1") },
    ] {
        assert_eq!(report(&gateway, host.clone()).await.unwrap_err().code, ErrorCode::InvalidArgument, "{host:?}");
    }
    assert!(list(&cluster).await.is_empty());
}
