//! The in-memory state of a replica.
//!
//! ```text
//!           close requested           no job in flight, no open block
//!   Open ───────────────▶ Closing ───────────────────────────────────▶ Finishing ──▶ Closed
//!    └──── a restart ────────▲
//! ```
//! A replica's data has two locks, and neither is held during disk I/O. `state` determines which writes are accepted.
//! `totals` mirrors the index's counts and segment rows, and changes together with the index (`index::edit`). Code that
//! needs both locks takes `state` first.

mod local_set;
mod space;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId, DatanodeId};
use ozone_common::{Error, ErrorCode};
use ozone_proto::scm::v1::{LabelState, ReplicaLabel};
use parking_lot::Mutex;

use self::local_set::LocalSet;
pub(crate) use self::space::{FileSpace, UsedSpace};
use crate::format::digest::Digest;
use crate::format::label;
use crate::format::manifest::Corruption;
use crate::format::row::{CountsRow, SegmentRow};
use crate::types::{Durability, ReplicaReport, ReplicaState};

/// The life cycle phase of a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    /// Accepts new blocks.
    Open,
    /// Rejects new blocks. `requested` is true if the SCM or a quarantine asked for the close, and false if, for
    /// example, the datanode only restarted.
    Closing { requested: bool },
    /// Open blocks are being discarded and segments ended. This takes milliseconds.
    Finishing,
    /// Accepts deletes, and seals of final blocks.
    Closed,
}

/// The progress of a replica's removal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Removal {
    /// The replica is not being removed.
    NotRequested,
    /// The replica rejects new jobs and waits for the jobs in flight.
    Requested,
    /// The writer threads are ending the replica's segments.
    EndingSegments,
}

/// The state that determines which writes a replica accepts.
#[derive(Debug)]
pub(crate) struct State {
    pub phase: Phase,
    /// Whether the replica's directory and manifest exist. The first record creates them.
    pub on_disk: bool,
    pub epoch: u32,
    pub members: Vec<DatanodeId>,
    /// The corruption for which the replica is quarantined, if any.
    pub corruption: Option<Corruption>,
    /// Whether the replica is still being copied here. It is not reported to the SCM until the copy is complete.
    pub importing: bool,
    pub removal: Removal,
    /// Whether the replica is about to switch to another disk volume. Deletes and seals are rejected and must be
    /// retried.
    pub moving: bool,
    /// Number of queued puts, chunks, finishes and seals.
    pub in_flight: u32,
    /// Block ids that this process has reserved for writes. Cleared when the replica closes.
    seen: LocalSet,
    /// Block ids that were deleted. Cleared when the replica closes. Separate from `seen`, so that an id stays deleted
    /// even if an earlier put fails and releases it.
    deleted: LocalSet,
    /// Blocks being written in chunks, by local number.
    pub writing: BTreeMap<u32, Arc<OpenBlock>>,
    /// The time of recovery, which counts as the last write to the unfinished blocks from before the restart.
    pub recovered_ms: u64,
    /// Whether the SCM closed the container without listing this datanode as a member. In that case, no client will
    /// return to finish or seal an open block.
    pub is_dropped: bool,
    /// See [`ReplicaReport::merged`].
    pub merged: u32,
    /// See [`ReplicaReport::revision`].
    pub revision: u32,
    /// The state of the label in the replica's directory.
    pub label: LabelState,
    /// Whether the label identifies the replica as a shard of a packed container.
    pub is_packed: bool,
}

/// The in-memory copy of a segment's index row, and its type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Segment {
    /// Whether this is a bulk segment, whose payloads are page-aligned.
    pub paged: bool,
    /// Whether a writer thread is appending to the segment.
    pub active: bool,
    pub row: SegmentRow,
    pub file: FileSpace,
}

/// A replica's totals and segments. Invariant: the totals equal the sums over the replica's index rows.
#[derive(Default, Debug)]
pub(crate) struct Totals {
    pub segments: BTreeMap<u32, Segment>,
    pub counts: CountsRow,
    /// Changes to the digest that accumulate while the digest is being computed.
    pub digest_delta: Option<Digest>,
    /// The number of the next segment. No segment has ever had this number or a higher one.
    pub next_segment: u32,
    /// The value of `counts.used` in the last report.
    pub reported_used: u64,
    /// For each segment that compaction wrote, the bytes that do not count as live although every rewrite keeps them.
    pub overhead: BTreeMap<u32, u64>,
    /// The replica's share of its disk volume's counters.
    pub accounted: UsedSpace,
}

impl Totals {
    /// Registers a new segment and returns its number.
    pub(crate) fn add_segment(&mut self, paged: bool, active: bool) -> u32 {
        let number = self.next_segment;
        self.next_segment += 1;
        self.segments.insert(number, Segment { paged, active, row: SegmentRow::default(), file: FileSpace::default() });
        number
    }
}

/// This datanode's replica of a container.
#[derive(Debug)]
pub(crate) struct Replica {
    pub id: ContainerId,
    /// The number of the replica's disk volume.
    pub volume: usize,
    pub dir: PathBuf,
    pub state: Mutex<State>,
    pub totals: Mutex<Totals>,
    /// Held while the replica is created on disk or its manifest is rewritten.
    pub manifest_lock: Mutex<()>,
    /// Whether the replica replaces a packed shard on its volume, and so may use the space for repacking.
    pub replaces_shard: AtomicBool,
}

impl Replica {
    /// Creates an open replica that is not on disk yet.
    pub(crate) fn new(id: ContainerId, volume: usize, dir: PathBuf, epoch: u32, members: Vec<DatanodeId>) -> Self {
        let state = State {
            phase: Phase::Open,
            on_disk: false,
            epoch,
            members,
            corruption: None,
            importing: false,
            removal: Removal::NotRequested,
            moving: false,
            in_flight: 0,
            seen: LocalSet::default(),
            deleted: LocalSet::default(),
            writing: BTreeMap::new(),
            recovered_ms: 0,
            is_dropped: false,
            merged: 0,
            revision: 0,
            label: LabelState::Missing,
            is_packed: false,
        };
        let totals = Totals { next_segment: 1, ..Totals::default() };
        let (manifest_lock, replaces_shard) = Default::default();
        Self { id, volume, dir, state: Mutex::new(state), totals: Mutex::new(totals), manifest_lock, replaces_shard }
    }

    /// Creates an empty, importing replica as the target for a copy of this one on another disk volume.
    pub(crate) fn new_copy_target(&self, volume: usize, dir: PathBuf) -> Self {
        let copy = {
            let state = self.state.lock();
            Self::new(self.id, volume, dir, state.epoch, state.members.clone())
        };
        {
            let mut state = copy.state.lock();
            state.phase = Phase::Closed;
            state.importing = true;
        }
        copy
    }

    /// Returns whether this is a placeholder: an empty replica that a close or a delete created without knowing whether
    /// an earlier replica existed.
    pub(crate) fn is_placeholder(&self) -> bool {
        let is_empty = self.totals.lock().counts.blocks == 0;
        is_empty && self.state.lock().members.is_empty()
    }

    /// Returns a sort key for duplicate replicas of a container. The datanode uses the replica with the higher rank.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        let is_placeholder = self.is_placeholder();
        let state = self.state.lock();
        let is_closed = state.phase == Phase::Closed;
        let is_healthy = state.corruption.is_none();
        (!is_placeholder, is_closed, state.epoch, is_healthy, self.totals.lock().counts.delete_sequence)
    }

    /// Returns the 1-based position of `datanode` among the replica's members, or 0 if unknown. In an erasure-coded
    /// container, this is the shard number.
    pub(crate) fn member_position(&self, datanode: DatanodeId) -> u32 {
        self.state.lock().member_position(datanode)
    }

    /// Returns the report that `datanode` sends to the SCM, or `None` if the replica is not on disk yet, or is being
    /// imported or removed.
    pub(crate) fn report(&self, datanode: DatanodeId) -> Option<ReplicaReport> {
        let state = self.state.lock();
        if !state.on_disk || state.importing || state.removal != Removal::NotRequested {
            return None;
        }
        let mut totals = self.totals.lock();
        totals.reported_used = totals.counts.used;
        let reported = match state.phase {
            _ if state.is_unhealthy(&totals.counts) => ReplicaState::Unhealthy,
            Phase::Open => ReplicaState::Open,
            Phase::Closing { .. } | Phase::Finishing => ReplicaState::Closing,
            Phase::Closed => ReplicaState::Closed,
        };
        Some(ReplicaReport {
            container: self.id,
            state: reported,
            epoch: state.epoch,
            used_bytes: totals.counts.used,
            block_count: totals.counts.blocks,
            delete_sequence: totals.counts.delete_sequence,
            digest: totals.counts.digest.filter(|_| state.phase == Phase::Closed),
            member_position: state.member_position(datanode),
            deleted_count: totals.counts.deleted,
            block_ids: totals.counts.ids,
            merged: state.merged,
            revision: state.revision,
            label: state.label,
        })
    }

    /// Returns the path of segment `number`.
    pub(crate) fn segment_path(&self, number: u32, paged: bool) -> PathBuf {
        self.dir.join(segment_name(number, paged))
    }
}

/// Returns a segment's file name: its number in hexadecimal, and its type as the extension.
pub(crate) fn segment_name(number: u32, paged: bool) -> String {
    format!("{number:08x}.{}", if paged { "bulk" } else { "small" })
}

/// Parses a segment's file name into its number and whether it is a bulk segment.
pub(crate) fn parse_segment_name(name: &str) -> Option<(u32, bool)> {
    let (number, extension) = name.split_once('.')?;
    let paged = match extension {
        "bulk" => true,
        "small" => false,
        _ => return None,
    };
    let number = u32::from_str_radix(number, 16).ok()?;
    (segment_name(number, paged) == name).then_some((number, paged))
}

impl State {
    fn member_position(&self, datanode: DatanodeId) -> u32 {
        self.members.iter().position(|member| *member == datanode).map_or(0, |at| at as u32 + 1)
    }

    /// Returns whether blocks may be corrupt or missing. This is false for a quarantined, closed replica whose index
    /// listed all its blocks, once all of them have been deleted.
    fn is_unhealthy(&self, counts: &CountsRow) -> bool {
        let is_emptied =
            self.phase == Phase::Closed && counts.delete_sequence > 0 && counts.blocks == 0 && counts.used == 0;
        // A placeholder replica has no members, and does not know which blocks the container had.
        self.corruption
            .as_ref()
            .is_some_and(|corruption| !is_emptied || !corruption.index_complete || self.members.is_empty())
    }

    /// Checks that the replica accepts a write under `epoch`: a new block if `is_new_block`, or else more data for an
    /// open block.
    ///
    /// # Errors
    /// `ContainerNotOpen` or `StaleEpoch`.
    pub(crate) fn check_write(&self, container: ContainerId, epoch: u32, is_new_block: bool) -> Result<(), Error> {
        let not_open = |reason: String| Err(Error::new(ErrorCode::ContainerNotOpen, reason));
        if let Some(corruption) = &self.corruption {
            return not_open(format!("the replica of container {container} is quarantined: {}", corruption.reason));
        }
        if self.removal != Removal::NotRequested {
            return not_open(format!("the replica of container {container} is being removed"));
        }
        match self.phase {
            Phase::Open => {}
            Phase::Closing { .. } if !is_new_block => {}
            Phase::Closing { .. } => {
                return not_open(format!("container {container} is closing and accepts no new blocks"));
            }
            Phase::Finishing | Phase::Closed => return not_open(format!("container {container} is closed")),
        }
        if is_new_block && epoch < self.epoch {
            return Err(Error::new(
                ErrorCode::StaleEpoch,
                format!("stale epoch {epoch}: container {container} is at epoch {}", self.epoch),
            ));
        }
        Ok(())
    }

    /// Checks that a merge may add blocks: the replica is closed, not corrupt, and stays on its disk volume.
    ///
    /// # Errors
    /// `ContainerNotOpen`.
    pub(crate) fn check_restore(&self, container: ContainerId) -> Result<(), Error> {
        let reason = match self.phase {
            _ if self.corruption.is_some() => "is quarantined",
            _ if self.removal != Removal::NotRequested => "is being removed",
            _ if self.moving => "is moving to another disk volume",
            Phase::Closed => return Ok(()),
            _ => "is not closed yet",
        };
        let text = format!("cannot add blocks to the replica of container {container}: it {reason}");
        Err(Error::new(ErrorCode::ContainerNotOpen, text))
    }

    /// Records the label that is stored in the replica's directory.
    pub(crate) fn set_label(&mut self, stored: Option<&ReplicaLabel>) {
        self.label = label::state(stored);
        self.is_packed = stored.is_some_and(|stored| stored.origin != 0);
    }

    /// Reserves a block id for a write. Returns false if the id was already reserved or deleted.
    pub(crate) fn reserve_id(&mut self, block: BlockId) -> bool {
        !self.deleted.contains(block.local()) && self.seen.insert(block.local())
    }

    /// Releases a block id after a failed write, so that it can be used again.
    pub(crate) fn release_id(&mut self, block: BlockId) {
        self.seen.remove(block.local());
    }

    /// Marks `count` block ids starting at `first` as deleted, and fails any open writes of these blocks.
    pub(crate) fn delete_ids(&mut self, first: u32, count: u32) {
        if self.phase < Phase::Finishing {
            self.deleted.insert_range(first, count);
        }
        let writing: Vec<u32> =
            self.writing.range(first..first.saturating_add(count)).map(|(local, _)| *local).collect();
        for local in writing {
            let Some(open) = self.writing.remove(&local) else { continue };
            let deleted = Error::new(ErrorCode::BlockDeleted, format!("block {} was deleted", open.id));
            open.state.lock().failed.get_or_insert(deleted);
        }
    }

    /// Marks the replica as closed and frees the id sets, which only writes of new blocks need.
    pub(crate) fn close(&mut self) {
        self.phase = Phase::Closed;
        (self.seen, self.deleted) = Default::default();
    }
}

/// The state of the client that writes an open block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriterState {
    /// The client is connected.
    Connected,
    /// The connection was lost. A client may still seal the data written so far.
    Disconnected,
    /// The client abandoned the block.
    Abandoned,
}

/// A block being written in chunks.
#[derive(Debug)]
pub(crate) struct OpenBlock {
    pub id: BlockId,
    pub epoch: u32,
    pub durability: Durability,
    pub state: Mutex<OpenBlockState>,
}

/// The progress of an [`OpenBlock`]. The client's request handler updates `submitted`, `crc` and `ended`; the writer
/// thread updates `written`.
#[derive(Debug)]
pub(crate) struct OpenBlockState {
    /// Number of bytes submitted to the writer thread.
    pub submitted: u64,
    /// CRC32C of the submitted bytes.
    pub crc: u32,
    /// Whether the last chunk ended within a checksum window, in which case no chunk may follow.
    pub ended: bool,
    /// Number of bytes written to the segment and the index.
    pub written: u64,
    /// The error with which all queued and future jobs of the block fail.
    pub failed: Option<Error>,
    /// The error with which future jobs are rejected. Jobs that are already queued still run.
    pub fenced: Option<Error>,
    pub writer: WriterState,
    /// The time at which the last chunk was submitted, in UTC milliseconds.
    pub last_write_ms: u64,
}

impl OpenBlockState {
    /// Returns the state of an empty block whose client is connected.
    pub(crate) fn new(now_ms: u64) -> Self {
        let writer = WriterState::Connected;
        Self {
            submitted: 0,
            crc: 0,
            ended: false,
            written: 0,
            failed: None,
            fenced: None,
            writer,
            last_write_ms: now_ms,
        }
    }
}

/// Parses a container's member datanode IDs from their wire format.
///
/// # Errors
/// `InvalidArgument` if an ID is not 16 bytes long.
pub(crate) fn parse_members(wire: &[Bytes]) -> Result<Vec<DatanodeId>, Error> {
    wire.iter().map(|bytes| DatanodeId::from_slice(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_segment_names() {
        for (number, paged) in [(1, false), (u32::MAX, true), (0xab, true)] {
            assert_eq!(parse_segment_name(&segment_name(number, paged)), Some((number, paged)));
        }
        for name in ["", "1.small", "00000001.large", "0000000g.bulk", "+0000001.bulk", "00000001.bulk.tmp", "replica"]
        {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
