//! Tests of the replication manager and the balancer.

use super::*;

#[tokio::test]
async fn replicates_to_datanode_that_has_only_a_placeholder() {
    let scm = start(Config { replication_interval: TimeSpan::millis(20), ..config() }, None).await;
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    let _heartbeats = spawn_heartbeats(&nodes);
    nodes[0].report(container, ReplicaState::Open, 64 << 20).await;
    for node in &mut nodes[..2] {
        node.close(&[container]).await;
    }
    // The third datanode lost its replica, and then created a placeholder for a delete command and a close command.
    let placeholder = wire::ContainerReplicaReport {
        container,
        state: ReplicaState::Closed as i32,
        delete_sequence: 1,
        digest: vec![3; 32].into(),
        ..Default::default()
    };
    nodes[2].send(NodeReport { containers: vec![placeholder], ..empty_report() }).await;
    let task = loop {
        if let node_command::Command::Replicate(task) = nodes[2].next_command().await {
            break task;
        }
    };
    let sources: BTreeSet<u8> = task.sources.iter().map(|source| source.datanode[0]).collect();
    assert_eq!((task.container, sources), (container, BTreeSet::from([1, 2])), "the placeholder is not a source");
    scm.stop().await;
}

#[tokio::test]
async fn balancer_moves_replica_off_fullest_datanode() {
    let scm = start(Config { replication_interval: TimeSpan::millis(20), ..config() }, None).await;
    let mut nodes = Vec::from(three_nodes(&scm).await);
    // The first datanode is 75 % full, and the others are 50 % full.
    nodes[0].available = 1 << 38;
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    let mut empty = Datanode::connect(scm.address(), 4, 1).await;
    let _heartbeats = (spawn_heartbeats(&nodes), spawn_heartbeats(std::slice::from_ref(&empty)));
    nodes[0].report(container, ReplicaState::Open, 64 << 20).await;
    for node in &mut nodes {
        node.close(&[container]).await;
    }
    let node_command::Command::Replicate(task) = empty.next_command().await else {
        panic!("expected a Replicate command")
    };
    assert_eq!((task.container, task.sources.len()), (container, 3));
    empty.report(container, ReplicaState::Closed, 5).await;
    let members = || async {
        let members = om.container(container).await.members;
        members.iter().map(|member| member.datanode[0]).collect::<BTreeSet<u8>>()
    };
    wait_until("the new datanode replaces the full one", || async { members().await == BTreeSet::from([2, 3, 4]) })
        .await;
    let removed = nodes[0].next_command().await;
    assert!(matches!(removed, node_command::Command::DeleteReplica(removal) if removal.container == container));
    scm.stop().await;
}

#[tokio::test]
async fn stopped_replication_manager_reports_health_but_repairs_nothing() {
    let config = || Config { replication_interval: TimeSpan::millis(20), ..config() };
    let scm = start(config(), None).await;
    let eve = scm.client(Identity::User("eve".into()));
    assert_eq!(eve.set_repair(false).await.unwrap_err().code, ErrorCode::PermissionDenied);
    assert!(!eve.replication().await.stopped);
    scm.client(Identity::User("root".into())).set_repair(false).await.unwrap();
    let store = scm.store.clone();
    scm.stop().await;

    let scm = start(config(), Some(store)).await;
    let (om, admin) = (scm.om(), scm.client(Identity::User("root".into())));
    assert!(admin.replication().await.stopped, "the setting survives a restart");
    let mut nodes = three_nodes(&scm).await;
    wait_until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let _heartbeats = spawn_heartbeats(&nodes);
    let decommission =
        wire::SetNodeOperation { nodes: vec![vec![1; 16].into()], operation: "DECOMMISSIONING".into(), until_ms: 0 };
    admin.call(scm_request::Op::SetNodeOperation(decommission)).await.unwrap();
    for node in &mut nodes {
        node.close(&[1, 2]).await;
    }
    // A scan sends its commands before it publishes its report, so any replication task would be visible by now.
    wait_until("both containers are under-replicated", || async { admin.replication().await.under_replicated == 2 })
        .await;
    assert_eq!(admin.replication().await.copying, 0);
    let decommissioning_node = || async { om.nodes().await.remove(0) };
    let found = decommissioning_node().await;
    assert_eq!(
        (&found.operation[..], found.containers_left),
        ("DECOMMISSIONING", 2),
        "decommissioning does not progress"
    );
    assert_eq!((found.containers_at_first, found.bytes_at_first), (2, 10));
    let waits = |node: wire::NodeInfo| {
        let summarize = |wait: wire::Wait| (wait.reason, wait.needs_admin, wait.containers, wait.some);
        node.waits.into_iter().map(summarize).collect::<Vec<_>>()
    };
    assert_eq!(waits(found), [("REPLICATION_MANAGER_STOPPED".into(), true, 2, vec![1, 2])]);
    assert!(admin.balancer(wire::ContainerBalancerStatus::default()).await.replication_stopped);

    admin.set_repair(true).await.unwrap();
    assert_eq!(
        waits(decommissioning_node().await),
        [("NO_DATANODE".into(), true, 2, vec![1, 2])],
        "the SCM reports that decommissioning cannot finish"
    );
    let mut spare = Datanode::connect(scm.address(), 4, 1).await;
    let node_command::Command::Replicate(task) = spare.next_command().await else {
        panic!("expected a Replicate command")
    };
    assert_eq!(task.container, 1);
    assert!(!admin.replication().await.stopped);
    scm.stop().await;
}

#[tokio::test]
async fn admin_can_preview_start_and_stop_balancer() {
    let scm = start(Config { replication_interval: TimeSpan::millis(20), balancer: false, ..config() }, None).await;
    let mut nodes = Vec::from(three_nodes(&scm).await);
    // The first datanode is 75 % full and the others are 50 % full, so the mean of the four is 56.25 %.
    nodes[0].available = 1 << 38;
    let (om, admin) = (scm.om(), scm.client(Identity::User("root".into())));
    let container = om.allocate(1).await.unwrap()[0].container;
    let mut empty = Datanode::connect(scm.address(), 4, 1).await;
    let _heartbeats = (spawn_heartbeats(&nodes), spawn_heartbeats(std::slice::from_ref(&empty)));
    nodes[0].report(container, ReplicaState::Open, 64 << 20).await;
    for node in &mut nodes {
        node.close(&[container]).await;
    }
    let plan = |threshold| wire::ContainerBalancerStatus { plan: true, threshold, limits: None };
    wait_until("a move is planned", || async { !admin.balancer(plan(None)).await.planned.is_empty() }).await;
    wait_until("the container is checked", || async { admin.replication().await.healthy == 1 }).await;
    let report = admin.balancer(plan(None)).await;
    assert_eq!((report.running, report.threshold, report.moving.len(), report.datanodes), (false, 0.1, 0, 4));
    assert_eq!((report.fullest, report.emptiest, report.mean), (0.75, 0.5, 0.5625));
    let endpoints =
        |moved: &wire::ReplicaMove| [&moved.from, &moved.to].map(|address| address.as_ref().unwrap().datanode[0]);
    assert_eq!((report.planned[0].container, endpoints(&report.planned[0])), (container, [1, 4]));
    assert_eq!(admin.balancer(plan(Some(0.2))).await.planned, [], "no datanode exceeds the higher threshold");

    for threshold in [0.0, 0.009, 1.01, f64::NAN] {
        let error = admin.set_balancer(true, Some(threshold)).await.unwrap_err();
        assert_eq!(error.message, "the balancer's threshold must be between 1 and 100 %");
    }
    admin.set_balancer(true, Some(0.15)).await.unwrap();
    let node_command::Command::Replicate(task) = empty.next_command().await else {
        panic!("expected a Replicate command")
    };
    assert_eq!(task.container, container, "the first command is the planned move");
    let status = wire::ContainerBalancerStatus::default();
    wait_until("the move is in progress", || async { admin.balancer(status).await.moving == report.planned }).await;
    assert_eq!(admin.balancer(plan(None)).await.planned, [], "only one replica of a container moves at a time");

    // A move that is in progress finishes after the balancer is stopped.
    admin.set_balancer(false, None).await.unwrap();
    empty.report(container, ReplicaState::Closed, 5).await;
    wait_until("the replica has moved", || async {
        om.container(container).await.members.iter().any(|member| member.datanode[0] == 4)
    })
    .await;
    let report = admin.balancer(status).await;
    assert_eq!((report.running, report.threshold), (false, 0.1), "the configured threshold applies again");
    wait_until("the move is counted", || async { admin.balancer(status).await.moved == 1 }).await;
    scm.stop().await;
}
