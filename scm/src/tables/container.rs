//! Container records, and an index of the active containers: the ones that still await a state change or packing.
//!
//! ```text
//!            spent (reserved bytes or local IDs)          all members
//!  OPEN ───────────────▶ OPEN, spent ─────▶ CLOSING ─────────────────▶ CLOSED ──▶ DELETING ──▶ DELETED
//!    └── a member failed, restarted or died ───▲          report CLOSED
//! ```
//! A spent container allocates no more blocks, but stays OPEN until its allocated blocks are written or can no longer
//! be written.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId, LOCAL_MAX};
use ozone_common::replication::{Redundancy, Replication};
use ozone_kvstore::{Batch, Direction, Read, Result, Row, Rows, Table, prefix_end};
use prost::Message;

use super::container_mark::Mark;
use super::{corrupt, decode_u64};

/// Container ID (8 bytes) → [`Container`].
pub const CONTAINERS: Table = Table("container");
/// Phase (1 byte) ‖ replication (1 byte) ‖ container ID (8 bytes) → empty value. Contains only active containers.
pub const ACTIVE: Table = Table("container_active");

/// A container's state. It only moves forward, in the order of the variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ContainerState {
    /// The container accepts writes.
    Open = 1,
    /// The container allocates no more blocks, and its replicas are being closed.
    Closing = 2,
    /// All members of the last epoch have closed their replica, except for lost members.
    Closed = 3,
    /// The container's replicas are being removed.
    Deleting = 4,
    /// All replicas are removed. The record is kept, so that the ID is still recognized as deleted.
    Deleted = 5,
}

impl ContainerState {
    /// Every state, in order.
    pub const ALL: [Self; 5] = [Self::Open, Self::Closing, Self::Closed, Self::Deleting, Self::Deleted];

    /// Returns Ozone's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "OPEN",
            Self::Closing => "CLOSING",
            Self::Closed => "CLOSED",
            Self::Deleting => "DELETING",
            Self::Deleted => "DELETED",
        }
    }
}

impl fmt::Display for ContainerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The partitions of the index of active containers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// OPEN, with space for more blocks.
    Filling = 1,
    /// OPEN, but all its bytes are reserved or all its local IDs are allocated.
    Spent = 2,
    /// In state CLOSING.
    Closing = 3,
    /// In state DELETING.
    Deleting = 4,
    /// CLOSED, with replicated small blocks that are packed once the container has been idle long enough.
    AwaitingPacking = 5,
}

/// A container's record. It holds only state that the SCM has decided; the observed state of replicas is kept in
/// memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// The container's ID.
    pub id: ContainerId,
    /// The container's life cycle state.
    pub state: ContainerState,
    /// The replication or erasure coding scheme, which determines the number of replicas.
    pub replication: Replication,
    /// Version of the membership. Starts at 1 and increases whenever the members change.
    pub epoch: u32,
    /// The member datanodes of this epoch, in pipeline order.
    pub members: Vec<DatanodeId>,
    /// Bytes that the allocated blocks are expected to take on one replica.
    pub reserved_bytes: u64,
    /// Local ID of the next block. Starts at 1; all lower IDs have been allocated.
    pub next_local: u32,
    /// When the container was opened, in UTC milliseconds; 0 if its history was lost in a rollback of the SCM.
    pub opened_ms: u64,
    /// When the container became spent, in UTC milliseconds; 0 if it still has space. From DELETING on, the time at
    /// which deletion began.
    pub spent_ms: u64,
    /// Whether a member reported a block, or the container is closed. Otherwise it may not exist on any datanode.
    pub reported: bool,
    /// Whether this `EC-SMALL` container holds large blocks, written while too few datanodes were available for shards.
    /// Such blocks do not fit a packing group, so the container keeps its full replicas.
    pub large_blocks: bool,
    /// The high-water mark of the members' contents; `None` if it is unknown.
    pub mark: Option<Mark>,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    state: u32,
    #[prost(uint32, tag = "2")]
    replication: u32,
    #[prost(uint32, tag = "3")]
    epoch: u32,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    members: Vec<Bytes>,
    #[prost(uint64, tag = "5")]
    reserved_bytes: u64,
    #[prost(uint32, tag = "6")]
    next_local: u32,
    #[prost(uint64, tag = "7")]
    opened_ms: u64,
    #[prost(uint64, tag = "8")]
    spent_ms: u64,
    #[prost(bool, tag = "9")]
    reported: bool,
    #[prost(bool, tag = "80")]
    large_blocks: bool,
    #[prost(message, optional, tag = "50")]
    mark: Option<Mark>,
}

impl Container {
    /// Returns whether the container may have live blocks, based on its record alone.
    pub fn may_have_blocks(&self) -> bool {
        let is_packed = matches!(self.replication.redundancy, Redundancy::EcPacked(_));
        self.mark.as_ref().map_or(self.reported, |mark| mark.blocks > 0 || is_packed)
    }

    /// Returns the number of blocks in a packed container, once its mark records them.
    pub(crate) fn packed_blocks(&self) -> Option<u64> {
        let columns = self.mark.as_ref()?.shards.get(..self.replication.readable_from())?;
        Some(columns.iter().copied().map(u64::from).sum())
    }

    /// Returns whether `node` is a member.
    pub fn has_member(&self, node: DatanodeId) -> bool {
        self.members.contains(&node)
    }

    /// Returns the 1-based position of `node` among the members, or 0 if it is not a member. With erasure coding, this
    /// is the number of its shard.
    pub fn replica_index(&self, node: DatanodeId) -> u32 {
        self.members.iter().position(|member| *member == node).map_or(0, |index| index as u32 + 1)
    }

    /// Returns the number of local IDs that are not yet allocated.
    pub const fn local_ids_left(&self) -> u32 {
        (LOCAL_MAX + 1).saturating_sub(self.next_local)
    }

    /// Returns whether the container is spent, but could allocate blocks again if it has free space.
    pub(crate) fn can_refill(&self) -> bool {
        let is_packed = matches!(self.replication.redundancy, Redundancy::EcPacked(_));
        self.phase() == Some(Phase::Spent) && self.local_ids_left() > 0 && !is_packed
    }

    /// Returns a copy of the record in state DELETING.
    pub(crate) fn to_deleting(&self, now_ms: u64) -> Self {
        Self { state: ContainerState::Deleting, spent_ms: now_ms.max(1), ..self.clone() }
    }

    fn phase(&self) -> Option<Phase> {
        match self.state {
            ContainerState::Open if self.spent_ms == 0 => Some(Phase::Filling),
            ContainerState::Open => Some(Phase::Spent),
            ContainerState::Closing => Some(Phase::Closing),
            ContainerState::Deleting => Some(Phase::Deleting),
            ContainerState::Closed if self.large_blocks => None,
            ContainerState::Closed if self.replication.small_of().is_some() => Some(Phase::AwaitingPacking),
            ContainerState::Closed | ContainerState::Deleted => None,
        }
    }

    fn active_key(&self) -> Option<Bytes> {
        let phase = self.phase()?;
        let mut key = vec![phase as u8, self.replication.number() as u8];
        key.extend_from_slice(&self.id.get().to_be_bytes());
        Some(key.into())
    }

    /// Returns a closed container with eight blocks.
    #[cfg(test)]
    pub(crate) fn closed(id: u64, replication: Replication, members: impl IntoIterator<Item = DatanodeId>) -> Self {
        Self {
            id: ContainerId::new(id).unwrap(),
            state: ContainerState::Closed,
            replication,
            epoch: 1,
            members: members.into_iter().collect(),
            reserved_bytes: 0,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 1,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        Stored {
            state: self.state as u32,
            replication: self.replication.number(),
            epoch: self.epoch,
            members: self.members.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect(),
            reserved_bytes: self.reserved_bytes,
            next_local: self.next_local,
            opened_ms: self.opened_ms,
            spent_ms: self.spent_ms,
            reported: self.reported,
            large_blocks: self.large_blocks,
            mark: self.mark.clone(),
        }
        .encode_to_vec()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let invalid = |detail: &dyn fmt::Display| corrupt(CONTAINERS, detail);
        let id = ContainerId::new(decode_u64(CONTAINERS, key)?).ok_or_else(|| invalid(&"invalid container ID"))?;
        let stored = Stored::decode(value).map_err(|e| invalid(&e))?;
        let state = ContainerState::ALL.into_iter().find(|state| *state as u32 == stored.state);
        let members = stored.members.iter().map(|id| DatanodeId::from_slice(id));
        Ok(Self {
            id,
            state: state.ok_or_else(|| invalid(&format!("unknown state {}", stored.state)))?,
            replication: Replication::from_number(stored.replication).map_err(|e| invalid(&e))?,
            epoch: stored.epoch,
            members: members.collect::<ozone_common::Result<_>>().map_err(|e| invalid(&e))?,
            reserved_bytes: stored.reserved_bytes,
            next_local: stored.next_local,
            opened_ms: stored.opened_ms,
            spent_ms: stored.spent_ms,
            reported: stored.reported,
            large_blocks: stored.large_blocks,
            mark: stored.mark,
        })
    }

    /// Writes the record and updates the index. `before` must be the currently stored record.
    pub(crate) fn put(&self, batch: &mut Batch, before: Option<&Container>) {
        debug_assert!(before.is_none_or(|before| before.id == self.id), "`before` must be the same container");
        let old = before.and_then(Container::active_key);
        let new = self.active_key();
        if old != new {
            if let Some(key) = old {
                batch.delete(ACTIVE, key);
            }
            if let Some(key) = new {
                batch.put(ACTIVE, key, Bytes::new());
            }
        }
        batch.put(CONTAINERS, self.id.get().to_be_bytes().to_vec(), self.encode());
    }

    /// Removes the record and its row in the index.
    pub(crate) fn remove(&self, batch: &mut Batch) {
        if let Some(key) = self.active_key() {
            batch.delete(ACTIVE, key);
        }
        batch.delete(CONTAINERS, self.id.get().to_be_bytes().to_vec());
    }
}

/// Returns a container's record.
pub fn get(view: &dyn Read, id: ContainerId) -> Result<Option<Container>> {
    let key = id.get().to_be_bytes();
    view.get(CONTAINERS, &key)?.map(|value| Container::decode(&key, &value)).transpose()
}

/// LIMIT: maximum number of records to read in one batch.
const READ_MAX: usize = 1000;

/// Returns each of `ids` with its record, if it has one.
///
/// The records are read in batches, which costs half as much as single reads. A record may therefore be as old as the
/// start of its batch.
pub fn get_many<'a>(
    view: &'a dyn Read,
    ids: &'a [ContainerId],
) -> impl Iterator<Item = Result<(ContainerId, Option<Container>)>> + 'a {
    let read = |ids: &'a [ContainerId]| {
        let keys: Vec<[u8; 8]> = ids.iter().map(|id| id.get().to_be_bytes()).collect();
        let found = view.multi_get(CONTAINERS, &keys.iter().map(|key| &key[..]).collect::<Vec<_>>());
        let (values, failed) = match found {
            Ok(values) => (values, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        let decode = |((id, key), value): ((&ContainerId, [u8; 8]), Option<Bytes>)| {
            Ok((*id, value.map(|value| Container::decode(&key, &value)).transpose()?))
        };
        ids.iter().zip(keys).zip(values).map(decode).chain(failed)
    };
    ids.chunks(READ_MAX).flat_map(read)
}

/// Returns all containers whose ID is greater than `after`, in ID order.
pub fn scan(view: &dyn Read, after: u64) -> Result<impl Iterator<Item = Result<Container>> + '_> {
    let key = after.to_be_bytes();
    let rows = view.scan(CONTAINERS, Bound::Excluded(&key), Bound::Unbounded, Direction::Forward)?;
    Ok(rows.map(|row| row.and_then(|(key, value)| Container::decode(&key, &value))))
}

/// Like [`scan`], but reads only the containers in `phases`. The index is ordered by phase and replication first, so
/// this merges one scan for each pair of them.
pub fn scan_phases<'a>(
    view: &'a dyn Read,
    phases: &[Phase],
    after: u64,
) -> Result<impl Iterator<Item = Result<Container>> + use<'a>> {
    // Each scan is stored under the ID of its next container.
    let mut scans = BTreeMap::new();
    let advance = |scans: &mut BTreeMap<Bytes, (Row, Rows<'a>)>, mut rows: Rows<'a>| -> Result<()> {
        if let Some(row) = rows.next().transpose()? {
            scans.insert(row.0.slice(row.0.len().min(2)..), (row, rows));
        }
        Ok(())
    };
    for phase in phases {
        let mut from = Some(vec![*phase as u8]);
        while let Some(start) = from.take()
            && let Some(row) = view.scan_prefix(ACTIVE, &[*phase as u8], Bound::Included(&start))?.next()
        {
            let (key, _) = row?;
            let prefix = key.get(..2).ok_or_else(|| corrupt(ACTIVE, "the key has no replication"))?;
            let last = [prefix, &after.to_be_bytes()].concat();
            advance(&mut scans, view.scan_prefix(ACTIVE, prefix, Bound::Excluded(&last))?)?;
            from = prefix_end(prefix);
        }
    }
    Ok(std::iter::from_fn(move || {
        let (_, (row, rows)) = scans.pop_first()?;
        let records = advance(&mut scans, rows).and_then(|()| indexed_records(view, std::iter::once(Ok(row))));
        records.map(|mut records| records.pop()).transpose()
    }))
}

/// Returns the containers in a phase, optionally only of one replication.
pub fn in_phase(view: &dyn Read, phase: Phase, replication: Option<Replication>) -> Result<Vec<Container>> {
    let mut prefix = vec![phase as u8];
    prefix.extend(replication.map(|replication| replication.number() as u8));
    indexed_records(view, view.scan_prefix(ACTIVE, &prefix, Bound::Unbounded)?)
}

/// Returns at most `limit` containers in a phase, in the order of the index. `after` is the last one of the previous
/// page.
pub fn page_in_phase(view: &dyn Read, phase: Phase, after: Option<&Container>, limit: usize) -> Result<Vec<Container>> {
    let start = after.and_then(Container::active_key).unwrap_or_else(|| vec![phase as u8].into());
    let end = [phase as u8 + 1];
    let rows = view.scan(ACTIVE, Bound::Excluded(&start[..]), Bound::Excluded(&end[..]), Direction::Forward)?;
    indexed_records(view, rows.take(limit))
}

/// Returns the records that rows of the index refer to.
fn indexed_records(view: &dyn Read, rows: impl Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<Vec<Container>> {
    let mut ids = Vec::new();
    for row in rows {
        let (key, _) = row?;
        let id = key.get(2..).map(|id| decode_u64(ACTIVE, id)).transpose()?.and_then(ContainerId::new);
        ids.push(id.ok_or_else(|| corrupt(ACTIVE, "the key has no container ID"))?);
    }
    let record = |found: Result<(ContainerId, Option<Container>)>| {
        let (id, container) = found?;
        container.ok_or_else(|| corrupt(ACTIVE, format!("container {id} is indexed, but its record was not found")))
    };
    get_many(view, &ids).map(record).collect()
}

/// Returns the number of containers of one replication in a phase. Reads only the index.
pub fn count(view: &dyn Read, phase: Phase, replication: Replication) -> Result<usize> {
    let prefix = [phase as u8, replication.number() as u8];
    view.scan_prefix(ACTIVE, &prefix, Bound::Unbounded)?.try_fold(0, |count, row| row.map(|_| count + 1))
}

/// Returns the number of containers in each phase except [`Phase::AwaitingPacking`]. Reads only the index.
pub fn count_phases(view: &dyn Read) -> Result<BTreeMap<Phase, u64>> {
    let count = |phase: Phase| {
        let mut rows = view.scan_prefix(ACTIVE, &[phase as u8], Bound::Unbounded)?;
        Ok((phase, rows.try_fold(0, |count, row| row.map(|_| count + 1))?))
    };
    [Phase::Filling, Phase::Spent, Phase::Closing, Phase::Deleting].into_iter().map(count).collect()
}

/// Returns every key of the index, for the invariant checks.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn active_keys(view: &dyn Read) -> Result<Vec<Bytes>> {
    view.scan_prefix(ACTIVE, b"", Bound::Unbounded)?.map(|row| row.map(|(key, _)| key)).collect()
}

#[cfg(any(test, feature = "test-util"))]
pub(crate) fn index_key(container: &Container) -> Option<Bytes> {
    container.active_key()
}
