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
use crate::observe::node_health::Health;
use crate::scm::Scm;
use crate::test_support::{config, empty_report, secret};

const NODE: DatanodeId = DatanodeId::from_bytes([1; 16]);

/// An SCM with the heartbeat stream of one datanode.
struct World {
    scm: Arc<Scm>,
    stream: u64,
}

impl World {
    fn new() -> Self {
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
        let mut world = Self { scm, stream: 0 };
        world.join();
        world
    }

    /// Opens a new stream for the datanode, which replaces any previous one.
    fn join(&mut self) {
        self.stream = self.scm.seen.lock().nodes.register(NODE, [1; 16], self.scm.env.clock.boot());
    }

    /// Processes a report of the given replicas, which are CLOSED, or DELETED if the id is negative. Returns the
    /// datanode's containers afterwards, and whether the datanode has completed a full report.
    fn tell(&self, part: Option<(u64, u64)>, replicas: &[i64]) -> (Vec<u64>, bool) {
        let replica = |id: &i64| {
            let state = if *id < 0 { ReplicaState::Deleted } else { ReplicaState::Closed };
            ContainerReplicaReport { container: id.unsigned_abs(), state: state as i32, epoch: 1, ..Default::default() }
        };
        let (after, up_to) = part.unwrap_or_default();
        let containers = replicas.iter().map(replica).collect();
        let report = NodeReport { full: part.is_some(), after, up_to, containers, ..empty_report() };
        assert!(self.scm.take_report(NODE, self.stream, report));
        let seen = self.scm.seen.lock();
        let is_here = |id: &u64| seen.replicas.get(ContainerId::new(*id).unwrap()).next().is_some();
        let here: Vec<u64> = (1..=9).filter(is_here).collect();
        assert_eq!(seen.replicas.count(NODE), here.len());
        (here, seen.nodes.get(NODE).unwrap().reported)
    }
}

#[test]
fn a_report_that_breaks_off_is_not_taken_for_all_there_is() {
    let mut world = World::new();
    assert_eq!(world.tell(Some((0, 3)), &[1, 3]), (vec![1, 3], false));
    assert_eq!(world.tell(Some((3, 6)), &[4]), (vec![1, 3, 4], false));
    world.join();
    assert_eq!(
        world.tell(Some((6, 0)), &[7]),
        (vec![1, 3, 4, 7], false),
        "this part belongs to the previous stream's report"
    );
    assert_eq!(world.tell(Some((0, 3)), &[3]), (vec![3, 4, 7], false));
    assert_eq!(world.tell(Some((3, 0)), &[4, 9]), (vec![3, 4, 9], true));
    world.join();
    assert_eq!(
        world.tell(Some((0, 3)), &[2]),
        (vec![2, 4, 9], true),
        "the earlier full report still counts, and this part updates it"
    );
}

#[test]
fn a_second_report_begins_while_one_is_under_way() {
    let world = World::new();
    world.tell(Some((0, 6)), &[1, 3, 6]);
    assert_eq!(world.tell(Some((0, 2)), &[1]), (vec![1, 3, 6], false));
    assert_eq!(world.tell(Some((6, 0)), &[8]), (vec![1, 3, 6, 8], false), "the first report can no longer complete");
    world.tell(Some((0, 2)), &[1]);
    assert_eq!(world.tell(Some((2, 0)), &[6]), (vec![1, 6], true));
}

#[test]
fn replicas_come_and_go_between_the_parts() {
    let world = World::new();
    world.tell(Some((0, 5)), &[1, 5]);
    assert_eq!(world.tell(None, &[-1, 2, 7]), (vec![2, 5, 7], false));
    assert_eq!(world.tell(None, &[-7]), (vec![2, 5], false));
    // A part can also carry changes outside its range.
    assert_eq!(world.tell(Some((5, 0)), &[8, -2, 3]), (vec![3, 5, 8], true));
}

#[test]
fn who_was_given_up_in_the_middle_has_to_tell_all_again() {
    let world = World::new();
    let (queue, mut commands) = mpsc::channel::<Outgoing>(9);
    world.scm.queues.open(NODE, world.stream, queue);
    world.tell(Some((0, 5)), &[1, 5]);
    {
        let mut seen = world.scm.seen.lock();
        let later = world.scm.env.clock.boot() + Duration::from_secs(3600);
        assert_eq!(seen.nodes.take_worsened(later, &world.scm.intervals()), [(NODE, Health::Dead)]);
        seen.replicas.forget(NODE);
    }
    let mut is_asked = || {
        let command = commands.try_recv().ok().and_then(|command| command.unwrap().command);
        matches!(command, Some(node_command::Command::FullReport(_)))
    };
    assert_eq!(world.tell(Some((5, 0)), &[8]), (vec![8], false), "the first part was discarded");
    assert!(is_asked());
    assert_eq!(world.tell(Some((0, 5)), &[1]), (vec![1, 8], false));
    assert!(!is_asked(), "a full report is already in progress");
    assert_eq!(world.tell(Some((5, 0)), &[8]), (vec![1, 8], true));
    world.tell(None, &[]);
    assert!(!is_asked());
}
