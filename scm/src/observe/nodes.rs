//! The datanodes that have registered since this process started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId, DatanodeId};
use ozone_proto::scm::v1::DiskVolumeReport;

use super::full_report::Progress;
use super::node_health::{Health, Intervals, health};
use super::topology::{Numbers, Topology};
use super::usage::Usage;
use crate::plan::placement::Candidate;
use crate::plan::spread::Place;
use crate::tables::node::Node;

/// LIMIT: maximum number of corrupt block ids stored per datanode to avoid logging a block twice.
const CORRUPT_REMEMBERED_MAX: usize = 10_000;

/// The observed state of one datanode.
#[derive(Debug)]
pub struct SeenNode {
    /// Identifies one run of the datanode's process.
    pub incarnation: [u8; 16],
    /// The datanode's rack and machine.
    pub place: Place,
    /// Number of the datanode's current heartbeat stream, or 0 if it has none. Reports on a replaced stream are
    /// ignored.
    pub stream: u64,
    /// The boot time at which the last report arrived.
    pub last_beat: Duration,
    /// The boot time until which the datanode is suspect because a writer reported a failure on it.
    pub suspect_until: Duration,
    /// Whether the datanode has completed a full report since this SCM started, or since it was last DEAD.
    pub reported: bool,
    /// Whether it has completed a full report on its current stream. Reports from earlier streams may be out of date.
    pub speaks: bool,
    /// The progress of the full report that the datanode is sending.
    pub telling: Progress,
    /// Whether the SCM discarded the datanode's replicas because it was DEAD. If the datanode resumes on the same
    /// stream, the SCM must request a new full report.
    pub forgotten: bool,
    /// Containers that are being replicated to the datanode, as of its last report. Cleared when the datanode
    /// disconnects or becomes DEAD.
    pub copying: Vec<ContainerId>,
    /// Containers into which the datanode has recently packed the small blocks of other containers.
    pub packed: Vec<ContainerId>,
    /// The datanode's disk volumes, as of its last report.
    pub volumes: Vec<DiskVolumeReport>,
    /// Number of corrupt blocks that the datanode has reported since this SCM started.
    pub corrupt_blocks: u64,
    corrupt_logged: BTreeSet<BlockId>,
    /// The last health state that the SCM has handled.
    pub acted_on: Health,
}

impl SeenNode {
    /// Returns the datanode's health at boot time `now`.
    pub fn health(&self, now: Duration, intervals: &Intervals) -> Health {
        health(now.saturating_sub(self.last_beat), intervals)
    }

    /// Records a corrupt block. Returns true if this is the first report of the block.
    pub fn note_corrupt(&mut self, block: BlockId) -> bool {
        let fresh = !self.corrupt_logged.contains(&block);
        if fresh {
            self.corrupt_blocks += 1;
            if self.corrupt_logged.len() >= CORRUPT_REMEMBERED_MAX {
                self.corrupt_logged.pop_first();
            }
            self.corrupt_logged.insert(block);
        }
        fresh
    }
}

/// The reason why a datanode's registration is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RefusedNode {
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
    seen: BTreeMap<DatanodeId, SeenNode>,
    streams: u64,
    places: Numbers,
}

impl Nodes {
    /// Checks that a process may register with this datanode id.
    ///
    /// # Errors
    /// Fails if another process with this id has an open stream and sent a heartbeat within `duplicate_window`.
    pub fn check(
        &self,
        id: DatanodeId,
        incarnation: [u8; 16],
        now: Duration,
        duplicate_window: Duration,
    ) -> Result<(), RefusedNode> {
        if let Some(other) = self.seen.get(&id) {
            let silence = now.saturating_sub(other.last_beat);
            if other.stream != 0 && other.incarnation != incarnation && silence < duplicate_window {
                return Err(RefusedNode::Duplicate { id, silence_ms: silence.as_millis() as u64 });
            }
        }
        Ok(())
    }

    /// Registers a new stream of a datanode whose record is already in the log, and returns the stream's number.
    ///
    /// The new stream replaces any older one, even that of another process, because the record determines which process
    /// owns the id.
    pub fn register(&mut self, id: DatanodeId, incarnation: [u8; 16], now: Duration) -> u64 {
        self.streams += 1;
        let node = self.seen.entry(id).or_insert_with(|| SeenNode {
            incarnation,
            place: Place::default(),
            stream: 0,
            last_beat: now,
            suspect_until: Duration::ZERO,
            reported: false,
            speaks: false,
            telling: Progress::default(),
            forgotten: false,
            copying: Vec::new(),
            packed: Vec::new(),
            volumes: Vec::new(),
            corrupt_blocks: 0,
            corrupt_logged: BTreeSet::new(),
            acted_on: Health::Healthy,
        });
        node.incarnation = incarnation;
        (node.stream, node.speaks) = (self.streams, false);
        node.telling = Progress::default();
        node.last_beat = now;
        node.suspect_until = Duration::ZERO;
        node.acted_on = Health::Healthy;
        self.streams
    }

    /// Updates a datanode's failure domain from the given topology.
    pub fn locate(&mut self, node: &Node, topology: &Topology) {
        if let Some(seen) = self.seen.get_mut(&node.id) {
            seen.place = topology.place(node, &mut self.places);
        }
    }

    /// Records that a stream ended. Returns true if it was the datanode's current stream, which makes the datanode
    /// suspect.
    pub fn stream_ended(&mut self, id: DatanodeId, stream: u64) -> bool {
        match self.seen.get_mut(&id) {
            Some(node) if node.stream == stream => {
                (node.stream, node.speaks) = (0, false);
                node.copying.clear();
                true
            }
            _ => false,
        }
    }

    /// Records a heartbeat on `stream` and returns the datanode, or `None` if the stream was replaced.
    pub fn beat(&mut self, id: DatanodeId, stream: u64, now: Duration) -> Option<&mut SeenNode> {
        let node = self.seen.get_mut(&id).filter(|node| node.stream == stream)?;
        node.last_beat = now;
        node.acted_on = Health::Healthy;
        Some(node)
    }

    /// Marks datanodes on which a writer reported a failure. Placement prefers other datanodes until boot time `until`.
    pub fn suspect(&mut self, ids: &[DatanodeId], until: Duration) {
        for id in ids {
            if let Some(node) = self.seen.get_mut(id) {
                node.suspect_until = node.suspect_until.max(until);
            }
        }
    }

    /// Returns the state of a datanode, if it has registered.
    pub fn get(&self, id: DatanodeId) -> Option<&SeenNode> {
        self.seen.get(&id)
    }

    /// Returns all datanodes in id order.
    pub fn iter(&self) -> impl Iterator<Item = (DatanodeId, &SeenNode)> {
        self.seen.iter().map(|(id, node)| (*id, node))
    }

    /// Returns the number of datanodes with the given health.
    pub fn count(&self, of: Health, now: Duration, intervals: &Intervals) -> usize {
        self.seen.values().filter(|node| node.health(now, intervals) == of).count()
    }

    /// Returns the datanodes whose health has worsened since it was last handled, and marks the change as handled.
    pub fn take_worsened(&mut self, now: Duration, intervals: &Intervals) -> Vec<(DatanodeId, Health)> {
        let mut found = Vec::new();
        for (id, node) in &mut self.seen {
            let health = node.health(now, intervals);
            if health > node.acted_on {
                node.acted_on = health;
                if health == Health::Dead {
                    // The datanode may be hanging with its stream still open.
                    node.copying.clear();
                    (node.reported, node.speaks) = (false, false);
                    (node.telling, node.forgotten) = (Progress::default(), true);
                }
                found.push((*id, health));
            }
        }
        found
    }

    /// Returns every datanode as a placement candidate. `count_open` returns the number of a datanode's open replicas.
    pub fn candidates(
        &self,
        now: Duration,
        intervals: &Intervals,
        exclude: &[DatanodeId],
        open: impl Fn(DatanodeId) -> usize,
    ) -> Vec<Candidate> {
        let one = |(id, node): (&DatanodeId, &SeenNode)| {
            let Usage { available, available_on, capacity, .. } = Usage::of(&node.volumes);
            Candidate {
                id: *id,
                healthy: node.health(now, intervals) == Health::Healthy,
                suspect: node.stream == 0 || now < node.suspect_until,
                excluded: exclude.contains(id),
                available,
                available_on,
                capacity,
                place: node.place,
                open_replicas: open(*id),
            }
        };
        self.seen.iter().map(one).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVALS: Intervals = Intervals { stale: Duration::from_secs(15), dead: Duration::from_secs(300) };
    const WINDOW: Duration = Duration::from_secs(3);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }
    fn id(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    #[test]
    fn a_second_live_process_with_the_same_id_is_refused_and_a_restart_is_not() {
        let mut nodes = Nodes::default();
        let first = nodes.register(id(1), [1; 16], at(0));
        assert!(nodes.check(id(1), [2; 16], at(2_999), WINDOW).is_err());
        nodes.check(id(1), [1; 16], at(10), WINDOW).unwrap();
        let again = nodes.register(id(1), [1; 16], at(10));
        assert!(again != first, "the same process gets a new stream number");
        assert!(nodes.beat(id(1), first, at(20)).is_none(), "heartbeats on the old stream are ignored");
        assert!(!nodes.stream_ended(id(1), first), "the end of the old stream is ignored");
        assert!(nodes.beat(id(1), again, at(20)).is_some());
        assert!(nodes.stream_ended(id(1), again));
        nodes.check(id(1), [2; 16], at(30), WINDOW).unwrap();
        nodes.register(id(1), [2; 16], at(30));
        nodes
            .check(id(1), [3; 16], at(30 + 3_000), WINDOW)
            .expect("the other process stopped sending heartbeats without closing its stream");
    }

    #[test]
    fn worsening_is_told_once_until_the_node_returns() {
        let mut nodes = Nodes::default();
        let stream = nodes.register(id(1), [1; 16], at(0));
        assert_eq!(nodes.take_worsened(at(14_999), &INTERVALS), []);
        assert_eq!(nodes.take_worsened(at(15_000), &INTERVALS), [(id(1), Health::Stale)]);
        assert_eq!(nodes.take_worsened(at(16_000), &INTERVALS), []);
        assert_eq!(nodes.take_worsened(at(300_000), &INTERVALS), [(id(1), Health::Dead)]);
        assert!(nodes.beat(id(1), stream, at(300_001)).is_some());
        assert_eq!(nodes.take_worsened(at(400_000), &INTERVALS), [(id(1), Health::Stale)]);
    }

    #[test]
    fn a_broken_stream_and_a_writers_report_make_suspects() {
        let mut nodes = Nodes::default();
        let streams: Vec<u64> = (1..=3).map(|n| nodes.register(id(n), [n; 16], at(0))).collect();
        nodes.stream_ended(id(1), streams[0]);
        nodes.suspect(&[id(2), id(9)], at(100));
        let suspects = |nodes: &Nodes, now| -> Vec<bool> {
            nodes.candidates(now, &INTERVALS, &[], |_| 0).iter().map(|c| c.suspect).collect()
        };
        assert_eq!(suspects(&nodes, at(99)), [true, true, false]);
        assert_eq!(suspects(&nodes, at(100)), [true, false, false]);
        nodes.register(id(1), [7; 16], at(100));
        assert_eq!(suspects(&nodes, at(100)), [false, false, false]);
        let excluded = nodes.candidates(at(100), &INTERVALS, &[id(3)], |_| 0);
        assert_eq!(excluded.iter().map(|c| c.excluded).collect::<Vec<_>>(), [false, false, true]);
    }

    #[test]
    fn a_corrupt_block_counts_once() {
        let mut nodes = Nodes::default();
        let stream = nodes.register(id(1), [1; 16], at(0));
        let node = nodes.beat(id(1), stream, at(1)).unwrap();
        let block = BlockId::new(1 << 24 | 5).unwrap();
        assert_eq!([node.note_corrupt(block), node.note_corrupt(block)], [true, false]);
        assert_eq!(node.corrupt_blocks, 1);
    }
}
