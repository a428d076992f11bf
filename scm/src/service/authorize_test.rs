//! Calls every method of the SCM as every kind of caller, over TLS. The methods are read from the `.proto` files, so a
//! new method fails this test until it has a row here.

use std::collections::BTreeSet;

use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::peer::PeerRole;
use ozone_common::{ErrorCode, Result};
use ozone_proto::consensus::v1::members_client::MembersClient;
use ozone_proto::consensus::v1::{self as raft, Greeting, GroupCommand};
use ozone_proto::scm::v1::{self as wire, ScmRequest, scm_request::Op};
use ozone_rpc::pki::{CertificateRole, PrivateKey};
use ozone_rpc::session::hello::client_hello;
use ozone_rpc::session::{CallOptions, Identity, SessionClient, SessionOptions, UserCredential, UserMethod};
use ozone_rpc::status::from_status;
use ozone_rpc::tls::Tls;
use prost::Message;
use prost::encoding::{WireType, encode_key};

use crate::security::test_cluster::TestCluster;
use crate::test_support::{DEADLINE, secret};

const SCM_PROTO: &str = include_str!("../../../proto/scm/v1/scm.proto");
const OTHER_PROTOS: [&str; 3] = [
    include_str!("../../../proto/scm/v1/security.proto"),
    include_str!("../../../proto/consensus/v1/consensus.proto"),
    include_str!("../../../proto/rpc/v1/session.proto"),
];

const HOLDERS: &str = "om scm datanode s3g httpfs console admin";
/// The callers that may run the operations of a session. All others must be refused.
const OPERATIONS: [(&str, &str); 10] = [
    ("httpfs", "announce_gateway"),
    ("om", "allocate_blocks report_failed_replicas queue_deletes compare_marks get_holdings"),
    (
        HOLDERS,
        "get_containers locate_containers get_replicas safe_mode_status list_nodes list_containers status \
         get_overview check_replication get_activity \
         list_hosts report_activity list_events get_capacity_history \
         replication_status container_balancer_status rollback_status describe_group sync_trust renew_certificate",
    ),
    (
        "admin console",
        "list_disks check_stop check_drain set_node_operation close_containers reconcile_containers set_replication_manager \
         set_container_balancer plan_container_balancer list_backups list_tasks",
    ),
    (
        "admin",
        "change_host \
         manage_disk remove_disk remove_node accept_container_loss prune_containers exit_safe_mode accept_rollback group",
    ),
    (
        "admin",
        "list_certificates revoke_certificate create_join_token list_join_tokens revoke_join_token rotate_keys \
         drop_retired_keys rotate_root retire_roots security_status",
    ),
    ("admin", "change_setting list_audit_roles query_audit"),
    ("s3g httpfs console", "issue_https_certificate"),
    (HOLDERS, "get_stored_settings list_settings poll_audit answer_audit"),
    ("admin scm", "issue_certificate checkpoint"),
];
/// The callers that may call the other gRPC methods.
const METHODS: [(&str, &str); 8] = [
    ("Heartbeats.Stream", "datanode"),
    ("Enrollment.Join", "anonymous user om scm datanode s3g httpfs console admin"),
    ("Enrollment.JoinHost", "anonymous user om scm datanode s3g httpfs console admin"),
    ("Enrollment.ProveRoot", "anonymous user om scm datanode s3g httpfs console admin"),
    ("Members.Talk", "scm"),
    ("Members.FetchSnapshot", "scm"),
    ("Members.Describe", "scm"),
    ("Members.Join", "scm"),
];

/// Returns the name of each operation, with an encoded request that has default fields.
fn operations() -> Vec<(String, Vec<u8>)> {
    let fields = SCM_PROTO.split("message ScmRequest {").nth(1).unwrap().split('}').next().unwrap();
    let mut operations = Vec::new();
    for line in fields.lines().filter(|line| line.ends_with(';')) {
        let [_, name, "=", number] = line.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{line}") };
        let mut request = Vec::new();
        encode_key(number.trim_end_matches(';').parse().unwrap(), WireType::LengthDelimited, &mut request);
        request.push(0);
        operations.push((name.to_owned(), request));
    }
    // The required caller of these depends on a field.
    let describe = Op::Group(GroupCommand::DESCRIBE);
    let plan = Op::ContainerBalancerStatus(wire::ContainerBalancerStatus { plan: true, threshold: None, limits: None });
    let disk =
        |action: wire::DiskAction| Op::ManageDisk(wire::ManageDisk { action: action.into(), ..Default::default() });
    let (list, remove) = (disk(wire::DiskAction::List), disk(wire::DiskAction::Remove));
    for (name, op) in
        [("describe_group", describe), ("plan_container_balancer", plan), ("list_disks", list), ("remove_disk", remove)]
    {
        operations.push((name.to_owned(), ScmRequest { op: Some(op), client: None }.encode_to_vec()));
    }
    operations
}

#[test]
fn matrix_has_a_row_for_every_method() {
    let rows: BTreeSet<&str> = OPERATIONS.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
    let operations = operations();
    assert_eq!(rows, operations.iter().map(|(name, _)| name.as_str()).collect::<BTreeSet<_>>());

    let (mut service, mut methods) = ("", BTreeSet::new());
    for line in OTHER_PROTOS.into_iter().chain([SCM_PROTO]).flat_map(str::lines) {
        match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => methods.extend([format!("{service}.{name}")]),
            _ => {}
        }
    }
    let rows = METHODS.iter().map(|(method, _)| *method).chain(["Sessions.Open"]);
    assert_eq!(methods, rows.map(str::to_owned).collect::<BTreeSet<_>>());
}

/// Checks that the caller was refused unless it is in `allowed`. An allowed request may still be invalid.
#[track_caller]
fn check(method: &str, caller: &str, allowed: &str, outcome: Result<()>) {
    let code = outcome.as_ref().err().map(|error| error.code);
    assert_ne!(code, Some(ErrorCode::DeadlineExceeded), "{method} as {caller}: {outcome:?}");
    let is_refused = matches!(code, Some(ErrorCode::PermissionDenied | ErrorCode::Unauthenticated));
    assert_eq!(!is_refused, allowed.split(' ').any(|name| name == caller), "{method} as {caller}: {outcome:?}");
}

/// Calls a gRPC method with the handshake of the role that the method is for, whatever the connection's certificate.
async fn call_method(cluster: &TestCluster, method: &str, tls: &Tls, n: u8) -> Result<()> {
    let member = ClientId::from_bytes([n; 16]);
    let greeting = Greeting {
        hello: Some(client_hello(&Identity::Role(PeerRole::Scm, secret()), member, "scm.Members", &Env::system())),
        member: vec![n; 16].into(),
        // A member that is authenticated fails on this address, and so does not join the group.
        address: String::new(),
        layout: 1,
        generation: None,
    };
    let mut members = MembersClient::new(cluster.channel(tls).await?);
    let outcome = match method {
        "Heartbeats.Stream" => return cluster.register(tls, n).await,
        "Enrollment.Join" => {
            let (token, key) = (cluster.token("om", 1, "").await, PrivateKey::generate()?);
            return cluster.join_over(tls, &token, "om", "", &key).await.map(drop);
        }
        "Enrollment.JoinHost" => {
            let token = cluster.token("host", 1, "").await;
            return cluster.join_host_over(tls, &token, Vec::new()).await.map(drop);
        }
        "Enrollment.ProveRoot" => return cluster.prove_root_over(tls, "host").await.map(drop),
        "Members.Talk" => {
            let first = raft::MessageBatch { greeting: Some(greeting), messages: Vec::new() };
            members.talk(tokio_stream::once(first)).await.map(drop)
        }
        "Members.FetchSnapshot" => {
            let request = raft::FetchSnapshotRequest { greeting: Some(greeting), ..Default::default() };
            members.fetch_snapshot(request).await.map(drop)
        }
        "Members.Describe" => members.describe(greeting).await.map(drop),
        "Members.Join" => members.join(greeting).await.map(drop),
        _ => panic!("unknown method {method}"),
    };
    outcome.map_err(|status| from_status(&status))
}

#[tokio::test]
async fn every_method_admits_exactly_its_callers() {
    let cluster = TestCluster::start().await;
    // The SCM polls once and never again, so no rotation that the admin starts below can complete.
    cluster.member(CertificateRole::Scm, "scm1").poll().await.unwrap();
    let credential = UserCredential { method: UserMethod::AccessKey, id: "root".into(), secret: "secret".into() };
    let mut callers = vec![
        ("anonymous".to_owned(), Identity::User("root".into()), cluster.anonymous()),
        ("user".to_owned(), Identity::Credential(cluster.anonymous(), credential), cluster.anonymous()),
    ];
    let mut revoked = BTreeSet::new();
    for role in CertificateRole::ALL {
        let id = format!("revoked-{role}");
        for name in [role.name(), id.as_str()] {
            let member = cluster.member(role, name);
            callers.push((name.to_owned(), member.identity, member.tls));
        }
        cluster.revoke(&id, role.name()).await.unwrap();
        revoked.insert(id);
    }

    // The tables alone must suffice to refuse the calls of a revoked caller.
    for (caller, identity, _) in &callers {
        let (addresses, options) = (vec![cluster.address.clone()], SessionOptions::default());
        let session =
            SessionClient::connect("scm.Sessions", addresses, identity.clone(), Env::system(), options).unwrap();
        // Every caller claims to act for `root`, who is in `scm.admins`.
        let deadline = tokio::time::Instant::now() + DEADLINE;
        let options = CallOptions { deadline, request_id: "test".into(), user: Some("root".into()) };
        let calls = operations().into_iter().map(|(_, request)| session.call(request.into(), &options));
        for ((name, _), outcome) in operations().into_iter().zip(futures::future::join_all(calls).await) {
            let row = OPERATIONS.iter().find(|(_, names)| names.split_whitespace().any(|other| other == name));
            check(&name, caller, row.unwrap().0, outcome.map(drop));
        }
    }

    cluster.tls.set_revoked(revoked);
    for (n, (caller, _, tls)) in (1..).zip(&callers) {
        for (method, allowed) in METHODS {
            check(method, caller, allowed, call_method(&cluster, method, tls, n).await);
        }
    }
    cluster.stop().await;
}
