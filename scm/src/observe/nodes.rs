//! The datanodes that have registered since this process started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId, DatanodeId};
use ozone_proto::scm::v1::DiskVolumeReport;

use super::full_report::ReportProgress;
use super::node_health::{HealthTimeouts, NodeHealth, health};
use super::topology::{DomainIds, Topology};
use super::usage::Usage;
use crate::plan::placement::Candidate;
use crate::plan::spread::FailureDomain;
use crate::tables::node::Node;

/// LIMIT: maximum number of corrupt block ids stored per datanode to avoid logging a block twice.
const CORRUPT_REMEMBERED_MAX: usize = 10_000;

/// The observed state of one datanode.
#[derive(Debug)]
pub struct ObservedNode {
    /// Identifies one run of the datanode's process.
    pub incarnation: [u8; 16],
    /// The boot time at which this SCM first heard from that run.
    pub running_since: Duration,
    /// The datanode's rack, machine and disk.
    pub failure_domain: FailureDomain,
    /// The host on which its device ids are comparable, and the id of its disk while it shares no device.
    own_disk: (String, u32),
    /// Number of the datanode's current heartbeat stream, or 0 if it has none. Reports on a replaced stream are
    /// ignored.
    pub stream: u64,
    /// The boot time at which the last report arrived.
    pub last_heartbeat: Duration,
    /// The boot time until which the datanode is suspect because a writer reported a failure on it.
    pub suspect_until: Duration,
    /// Whether the datanode has completed a full report since this SCM started, or since it was last DEAD.
    pub has_full_report: bool,
    /// Whether it has completed a full report on its current stream. Reports from earlier streams may be out of date.
    pub is_report_current: bool,
    /// The progress of the full report that the datanode is sending.
    pub report_progress: ReportProgress,
    /// Whether the SCM discarded the datanode's replicas because it was DEAD. If the datanode resumes on the same
    /// stream, the SCM must request a new full report.
    pub needs_full_report: bool,
    /// Containers that are being replicated to the datanode, as of its last report. Cleared when the datanode
    /// disconnects or becomes DEAD.
    pub replicating: Vec<ContainerId>,
    /// Containers into which the datanode has recently packed the small blocks of other containers.
    pub packed: Vec<ContainerId>,
    /// The datanode's disk volumes, as of its last report.
    pub volumes: Vec<DiskVolumeReport>,
    /// Number of corrupt blocks that the datanode has reported since this SCM started.
    pub corrupt_blocks: u64,
    /// The boot time at which `corrupt_blocks` last rose.
    pub corrupt_at: Duration,
    corrupt_logged: BTreeSet<BlockId>,
    /// The last health state that the SCM has handled.
    pub handled_health: NodeHealth,
}

impl ObservedNode {
    /// Returns the datanode's health at boot time `now`.
    pub fn health(&self, now: Duration, timeouts: &HealthTimeouts) -> NodeHealth {
        health(now.saturating_sub(self.last_heartbeat), timeouts)
    }

    /// Returns the number of disk volumes that have not failed.
    pub fn working_disks(&self) -> usize {
        self.volumes.iter().filter(|volume| !volume.failed).count()
    }

    /// Records a corrupt block. Returns true if this is the first report of the block.
    pub fn record_corrupt_block(&mut self, block: BlockId, now: Duration) -> bool {
        let is_new = !self.corrupt_logged.contains(&block);
        if is_new {
            self.corrupt_blocks += 1;
            self.corrupt_at = now;
            if self.corrupt_logged.len() >= CORRUPT_REMEMBERED_MAX {
                self.corrupt_logged.pop_first();
            }
            self.corrupt_logged.insert(block);
        }
        is_new
    }
}

/// Returns the known devices of the volumes that have not failed, and the whole disks below them. Two arrays or logical
/// volumes are different devices, but fail together if they share a disk.
fn devices(volumes: &[DiskVolumeReport]) -> impl Iterator<Item = u64> {
    volumes.iter().filter(|volume| !volume.failed && volume.device != 0).flat_map(|volume| {
        // Until the datanode has looked at a volume, it reports the names of an earlier boot.
        let disks = volume.hardware.iter().filter(|_| volume.backing != 0);
        let disks = disks.map(|disk| u64::from(ozone_common::checksum::crc32c(disk.name.as_bytes())));
        std::iter::once(volume.device).chain(disks)
    })
}

/// The reason why a datanode's registration is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RegistrationError {
    /// Two processes use the same datanode id.
    #[error(
        "datanode {id} is already registered by another live process (last heartbeat {silence_ms} ms ago); \
         its id file was copied, or the previous process is still running"
    )]
    Duplicate {
        /// The duplicate id.
        id: DatanodeId,
        /// Milliseconds since the other process's last heartbeat.
        silence_ms: u64,
    },
}

/// The datanodes that have registered since this process started.
#[derive(Debug, Default)]
pub struct Nodes {
    by_id: BTreeMap<DatanodeId, ObservedNode>,
    last_stream: u64,
    domain_ids: DomainIds,
}

impl Nodes {
    /// Checks that a process may register with this datanode id.
    ///
    /// # Errors
    /// Fails if another process with this id has an open stream and sent a heartbeat within `duplicate_window`.
    pub fn check_duplicate(
        &self,
        id: DatanodeId,
        incarnation: [u8; 16],
        now: Duration,
        duplicate_window: Duration,
    ) -> Result<(), RegistrationError> {
        if let Some(other) = self.by_id.get(&id) {
            let since_heartbeat = now.saturating_sub(other.last_heartbeat);
            if other.stream != 0 && other.incarnation != incarnation && since_heartbeat < duplicate_window {
                return Err(RegistrationError::Duplicate { id, silence_ms: since_heartbeat.as_millis() as u64 });
            }
        }
        Ok(())
    }

    /// Registers a new stream of a datanode whose record is already in the log, and returns the stream's number.
    ///
    /// The new stream replaces any older one, even that of another process, because the record determines which process
    /// owns the id.
    pub fn register(&mut self, id: DatanodeId, incarnation: [u8; 16], now: Duration) -> u64 {
        self.last_stream += 1;
        let node = self.by_id.entry(id).or_insert_with(|| ObservedNode {
            incarnation,
            running_since: now,
            failure_domain: FailureDomain::default(),
            own_disk: Default::default(),
            stream: 0,
            last_heartbeat: now,
            suspect_until: Duration::ZERO,
            has_full_report: false,
            is_report_current: false,
            report_progress: ReportProgress::default(),
            needs_full_report: false,
            replicating: Vec::new(),
            packed: Vec::new(),
            volumes: Vec::new(),
            corrupt_blocks: 0,
            corrupt_at: Duration::ZERO,
            corrupt_logged: BTreeSet::new(),
            handled_health: NodeHealth::Healthy,
        });
        if node.incarnation != incarnation {
            node.incarnation = incarnation;
            node.running_since = now;
        }
        node.stream = self.last_stream;
        node.is_report_current = false;
        node.report_progress = ReportProgress::default();
        node.last_heartbeat = now;
        node.suspect_until = Duration::ZERO;
        node.handled_health = NodeHealth::Healthy;
        self.last_stream
    }

    /// Updates a datanode's failure domain from the given topology.
    pub fn update_failure_domain(&mut self, node: &Node, topology: &Topology) {
        if let Some(observed) = self.by_id.get_mut(&node.id) {
            observed.failure_domain = topology.failure_domain(node, &mut self.domain_ids);
            observed.own_disk = (node.host.clone(), observed.failure_domain.disk);
            self.merge_shared_disks(&node.host);
        }
    }

    /// Returns a datanode's failure domain, even if it has not registered with this process.
    pub fn failure_domain(&mut self, node: &Node, topology: &Topology) -> FailureDomain {
        match self.by_id.get(&node.id) {
            Some(observed) => observed.failure_domain,
            None => topology.failure_domain(node, &mut self.domain_ids),
        }
    }

    /// Stores the disk volumes that a datanode has reported on its current stream.
    pub fn set_volumes(&mut self, id: DatanodeId, stream: u64, volumes: Vec<DiskVolumeReport>) {
        let Some(node) = self.by_id.get_mut(&id).filter(|node| node.stream == stream) else { return };
        let before = std::mem::replace(&mut node.volumes, volumes);
        if !devices(&before).eq(devices(&node.volumes)) {
            let host = node.own_disk.0.clone();
            self.merge_shared_disks(&host);
        }
    }

    /// Gives the same disk id to the datanodes of a host that are linked by shared devices. The SCM does not know which
    /// volume holds a replica, so one shared device is enough.
    fn merge_shared_disks(&mut self, host: &str) {
        let mut nodes = Vec::from_iter(self.by_id.values_mut().filter(|node| node.own_disk.0 == host));
        nodes.iter_mut().for_each(|node| node.failure_domain.disk = node.own_disk.1);
        let mut first_users = BTreeMap::new();
        for index in 0..nodes.len() {
            for device in Vec::from_iter(devices(&nodes[index].volumes)) {
                // The topology may put a host's datanodes on different machines, and then has the last word.
                let first = *first_users.entry((nodes[index].failure_domain.machine, device)).or_insert(index);
                let (from, to) = (nodes[index].failure_domain.disk, nodes[first].failure_domain.disk);
                let linked = nodes.iter_mut().filter(|node| node.failure_domain.disk == from);
                linked.for_each(|node| node.failure_domain.disk = to);
            }
        }
    }

    /// Records that a stream ended. Returns true if it was the datanode's current stream, which makes the datanode
    /// suspect.
    pub fn stream_ended(&mut self, id: DatanodeId, stream: u64) -> bool {
        match self.by_id.get_mut(&id) {
            Some(node) if node.stream == stream => {
                node.stream = 0;
                node.is_report_current = false;
                node.replicating.clear();
                true
            }
            _ => false,
        }
    }

    /// Records a heartbeat on `stream` and returns the datanode, or `None` if the stream was replaced.
    pub fn record_heartbeat(&mut self, id: DatanodeId, stream: u64, now: Duration) -> Option<&mut ObservedNode> {
        let node = self.by_id.get_mut(&id).filter(|node| node.stream == stream)?;
        node.last_heartbeat = now;
        node.handled_health = NodeHealth::Healthy;
        Some(node)
    }

    /// Marks datanodes on which a writer reported a failure. Placement prefers other datanodes until boot time `until`.
    pub fn mark_suspect(&mut self, ids: &[DatanodeId], until: Duration) {
        for id in ids {
            if let Some(node) = self.by_id.get_mut(id) {
                node.suspect_until = node.suspect_until.max(until);
            }
        }
    }

    /// Returns the state of a datanode, if it has registered.
    pub fn get(&self, id: DatanodeId) -> Option<&ObservedNode> {
        self.by_id.get(&id)
    }

    /// Returns all datanodes in id order.
    pub fn iter(&self) -> impl Iterator<Item = (DatanodeId, &ObservedNode)> {
        self.by_id.iter().map(|(id, node)| (*id, node))
    }

    /// Returns the number of datanodes with the given health.
    pub fn count(&self, health: NodeHealth, now: Duration, timeouts: &HealthTimeouts) -> usize {
        self.by_id.values().filter(|node| node.health(now, timeouts) == health).count()
    }

    /// Returns the datanodes whose health has worsened since it was last handled, and marks the change as handled.
    pub fn take_worsened(&mut self, now: Duration, timeouts: &HealthTimeouts) -> Vec<(DatanodeId, NodeHealth)> {
        let mut worsened = Vec::new();
        for (id, node) in &mut self.by_id {
            let health = node.health(now, timeouts);
            if health > node.handled_health {
                node.handled_health = health;
                if health == NodeHealth::Dead {
                    // The datanode may be hanging with its stream still open.
                    node.replicating.clear();
                    node.has_full_report = false;
                    node.is_report_current = false;
                    node.report_progress = ReportProgress::default();
                    node.needs_full_report = true;
                }
                worsened.push((*id, health));
            }
        }
        worsened
    }

    /// Returns every datanode as a placement candidate. `count_open` returns the number of a datanode's open replicas.
    pub fn candidates(
        &self,
        now: Duration,
        timeouts: &HealthTimeouts,
        exclude: &[DatanodeId],
        count_open: impl Fn(DatanodeId) -> usize,
    ) -> Vec<Candidate> {
        let to_candidate = |(id, node): (&DatanodeId, &ObservedNode)| {
            let Usage { available, available_on, capacity, capacity_on, overfill, .. } =
                Usage::from_volumes(&node.volumes);
            Candidate {
                id: *id,
                healthy: node.health(now, timeouts) == NodeHealth::Healthy,
                suspect: node.stream == 0 || now < node.suspect_until,
                excluded: exclude.contains(id),
                available,
                available_on,
                capacity,
                capacity_on,
                overfill,
                failure_domain: node.failure_domain,
                open_replicas: count_open(*id),
            }
        };
        self.by_id.iter().map(to_candidate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: HealthTimeouts = HealthTimeouts { stale: Duration::from_secs(15), dead: Duration::from_secs(300) };
    const WINDOW: Duration = Duration::from_secs(3);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }
    fn id(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    #[test]
    fn rejects_duplicate_id_but_accepts_restart() {
        let mut nodes = Nodes::default();
        let first = nodes.register(id(1), [1; 16], at(0));
        assert!(nodes.check_duplicate(id(1), [2; 16], at(2_999), WINDOW).is_err());
        nodes.check_duplicate(id(1), [1; 16], at(10), WINDOW).unwrap();
        let again = nodes.register(id(1), [1; 16], at(10));
        assert!(again != first, "the same process gets a new stream number");
        assert!(nodes.record_heartbeat(id(1), first, at(20)).is_none(), "heartbeats on the old stream are ignored");
        assert!(!nodes.stream_ended(id(1), first), "the end of the old stream is ignored");
        assert!(nodes.record_heartbeat(id(1), again, at(20)).is_some());
        assert!(nodes.stream_ended(id(1), again));
        nodes.check_duplicate(id(1), [2; 16], at(30), WINDOW).unwrap();
        nodes.register(id(1), [2; 16], at(30));
        nodes
            .check_duplicate(id(1), [3; 16], at(30 + 3_000), WINDOW)
            .expect("the other process stopped sending heartbeats without closing its stream");
    }

    #[test]
    fn reports_each_health_change_once() {
        let mut nodes = Nodes::default();
        let stream = nodes.register(id(1), [1; 16], at(0));
        assert_eq!(nodes.take_worsened(at(14_999), &TIMEOUTS), []);
        assert_eq!(nodes.take_worsened(at(15_000), &TIMEOUTS), [(id(1), NodeHealth::Stale)]);
        assert_eq!(nodes.take_worsened(at(16_000), &TIMEOUTS), []);
        assert_eq!(nodes.take_worsened(at(300_000), &TIMEOUTS), [(id(1), NodeHealth::Dead)]);
        assert!(nodes.record_heartbeat(id(1), stream, at(300_001)).is_some());
        assert_eq!(nodes.take_worsened(at(400_000), &TIMEOUTS), [(id(1), NodeHealth::Stale)]);
    }

    #[test]
    fn broken_stream_or_writer_report_makes_datanode_suspect() {
        let mut nodes = Nodes::default();
        let streams: Vec<u64> = (1..=3).map(|n| nodes.register(id(n), [n; 16], at(0))).collect();
        nodes.stream_ended(id(1), streams[0]);
        nodes.mark_suspect(&[id(2), id(9)], at(100));
        let suspects = |nodes: &Nodes, now| -> Vec<bool> {
            nodes.candidates(now, &TIMEOUTS, &[], |_| 0).iter().map(|c| c.suspect).collect()
        };
        assert_eq!(suspects(&nodes, at(99)), [true, true, false]);
        assert_eq!(suspects(&nodes, at(100)), [true, false, false]);
        nodes.register(id(1), [7; 16], at(100));
        assert_eq!(suspects(&nodes, at(100)), [false, false, false]);
        let excluded = nodes.candidates(at(100), &TIMEOUTS, &[id(3)], |_| 0);
        assert_eq!(excluded.iter().map(|c| c.excluded).collect::<Vec<_>>(), [false, false, true]);
    }

    #[test]
    fn datanodes_of_a_host_that_share_a_device_are_one_disk() {
        let mut nodes = Nodes::default();
        let mut report = |n: u8, host: &str, devices: &[u64]| {
            let stream = nodes.register(id(n), [n; 16], at(0));
            let (host, incarnation, version) = (host.to_owned(), [n; 16], String::new());
            let node = Node { id: id(n), host, data_port: 1, http_port: 1, incarnation, version, registered_ms: 0 };
            nodes.update_failure_domain(&node, &Topology::default());
            let volume = |device: &u64| DiskVolumeReport { device: *device, ..Default::default() };
            nodes.set_volumes(id(n), stream, devices.iter().map(volume).collect());
            Vec::from_iter(nodes.iter().map(|(_, node)| node.failure_domain.disk))
        };
        for (n, host, devices) in [(1, "a", &[7]), (2, "a", &[8]), (3, "b", &[7]), (4, "a", &[0]), (5, "a", &[0])] {
            assert_eq!(report(n, host, devices), Vec::from_iter(0..n.into()));
        }
        assert_eq!(report(6, "a", &[7, 8]), [1, 1, 2, 3, 4, 1]);
        assert_eq!(report(6, "a", &[9]), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn counts_corrupt_block_once() {
        let mut nodes = Nodes::default();
        let stream = nodes.register(id(1), [1; 16], at(0));
        let node = nodes.record_heartbeat(id(1), stream, at(1)).unwrap();
        let block = BlockId::new(1 << 24 | 5).unwrap();
        assert_eq!([1, 2].map(|at| node.record_corrupt_block(block, Duration::from_secs(at))), [true, false]);
        assert_eq!((node.corrupt_blocks, node.corrupt_at), (1, Duration::from_secs(1)));
    }
}
