//! Tests of full reports that arrive in parts. They check the SCM's view of the datanode after each message.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_proto::scm::v1::{ContainerReplicaReport, NodeReport, ReplicaState, node_command};
use tokio::sync::mpsc;

use crate::execute::queue::Outgoing;
use crate::log::Wakeups;
use crate::log_test::LocalLog;
use crate::observe::node_health::NodeHealth;
use crate::scm::Scm;
use crate::test_support::{config, empty_report, secret};

const NODE: DatanodeId = DatanodeId::from_bytes([1; 16]);

/// An SCM with the heartbeat stream of one datanode.
struct Fixture {
    scm: Arc<Scm>,
    stream: u64,
}

impl Fixture {
    fn new() -> Self {
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
        let mut fixture = Self { scm, stream: 0 };
        fixture.connect();
        fixture
    }

    /// Opens a new stream for the datanode, which replaces any previous one.
    fn connect(&mut self) {
        self.stream = self.scm.observed.lock().nodes.register(NODE, [1; 16], self.scm.env.clock.boot());
    }

    /// Processes a report of the given replicas, which are CLOSED, or DELETED if the id is negative. Returns the
    /// datanode's containers afterwards, and whether the datanode has completed a full report.
    fn report(&self, part: Option<(u64, u64)>, replicas: &[i64]) -> (Vec<u64>, bool) {
        let replica = |id: &i64| {
            let state = if *id < 0 { ReplicaState::Deleted } else { ReplicaState::Closed };
            ContainerReplicaReport { container: id.unsigned_abs(), state: state as i32, epoch: 1, ..Default::default() }
        };
        let (after, up_to) = part.unwrap_or_default();
        let containers = replicas.iter().map(replica).collect();
        let report = NodeReport { full: part.is_some(), after, up_to, containers, ..empty_report() };
        assert!(self.scm.process_report(NODE, self.stream, report));
        let observed = self.scm.observed.lock();
        let is_stored = |id: &u64| observed.replicas.get(ContainerId::new(*id).unwrap()).next().is_some();
        let stored: Vec<u64> = (1..=9).filter(is_stored).collect();
        assert_eq!(observed.replicas.count(NODE), stored.len());
        (stored, observed.nodes.get(NODE).unwrap().has_full_report)
    }
}

#[test]
fn interrupted_report_is_not_complete() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.report(Some((0, 3)), &[1, 3]), (vec![1, 3], false));
    assert_eq!(fixture.report(Some((3, 6)), &[4]), (vec![1, 3, 4], false));
    fixture.connect();
    assert_eq!(
        fixture.report(Some((6, 0)), &[7]),
        (vec![1, 3, 4, 7], false),
        "this part belongs to the previous stream's report"
    );
    assert_eq!(fixture.report(Some((0, 3)), &[3]), (vec![3, 4, 7], false));
    assert_eq!(fixture.report(Some((3, 0)), &[4, 9]), (vec![3, 4, 9], true));
    fixture.connect();
    assert_eq!(
        fixture.report(Some((0, 3)), &[2]),
        (vec![2, 4, 9], true),
        "the earlier full report still counts, and this part updates it"
    );
}

#[test]
fn second_report_supersedes_report_in_progress() {
    let fixture = Fixture::new();
    fixture.report(Some((0, 6)), &[1, 3, 6]);
    assert_eq!(fixture.report(Some((0, 2)), &[1]), (vec![1, 3, 6], false));
    assert_eq!(
        fixture.report(Some((6, 0)), &[8]),
        (vec![1, 3, 6, 8], false),
        "the first report can no longer complete"
    );
    fixture.report(Some((0, 2)), &[1]);
    assert_eq!(fixture.report(Some((2, 0)), &[6]), (vec![1, 6], true));
}

#[test]
fn applies_incremental_reports_between_parts() {
    let fixture = Fixture::new();
    fixture.report(Some((0, 5)), &[1, 5]);
    assert_eq!(fixture.report(None, &[-1, 2, 7]), (vec![2, 5, 7], false));
    assert_eq!(fixture.report(None, &[-7]), (vec![2, 5], false));
    // A part can also carry changes outside its range.
    assert_eq!(fixture.report(Some((5, 0)), &[8, -2, 3]), (vec![3, 5, 8], true));
}

#[test]
fn requests_new_report_if_datanode_was_dead_between_parts() {
    let fixture = Fixture::new();
    let (queue, mut commands) = mpsc::channel::<Outgoing>(9);
    fixture.scm.queues.open(NODE, fixture.stream, queue);
    fixture.report(Some((0, 5)), &[1, 5]);
    {
        let mut observed = fixture.scm.observed.lock();
        let later = fixture.scm.env.clock.boot() + Duration::from_secs(3600);
        assert_eq!(observed.nodes.take_worsened(later, &fixture.scm.health_timeouts()), [(NODE, NodeHealth::Dead)]);
        observed.replicas.remove_datanode(NODE);
    }
    let mut is_report_requested = || {
        let command = commands.try_recv().ok().and_then(|command| command.unwrap().command);
        matches!(command, Some(node_command::Command::FullReport(_)))
    };
    assert_eq!(fixture.report(Some((5, 0)), &[8]), (vec![8], false), "the first part was discarded");
    assert!(is_report_requested());
    assert_eq!(fixture.report(Some((0, 5)), &[1]), (vec![1, 8], false));
    assert!(!is_report_requested(), "a full report is already in progress");
    assert_eq!(fixture.report(Some((5, 0)), &[8]), (vec![1, 8], true));
    fixture.report(None, &[]);
    assert!(!is_report_requested());
}
