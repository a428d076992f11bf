//! Follows the batches that the members of the OM and SCM groups apply.
//!
//! Members must have equal rows at an equal log index (I9). The rows of the member that has applied the most are the
//! reference for the other checks, even while that member is down.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;

use anyhow::Context;
use bytes::Bytes;
use ozone_consensus::group::GROUP_TABLES;
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Direction, Op, Read, Table};
use ozone_sim_os::Process;
use parking_lot::Mutex;
use prost::Message;

use crate::cluster::Group;
use crate::report;
use crate::store::OpenStore;

const POSITION_KEY: &[u8] = b"applied";

/// Some fields of the row in which a member records its last applied entry.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Position {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The number of the last command. It never repeats, even after an admin has accepted a rollback of the OM.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// The digest of all entries so far.
    #[prost(fixed64, tag = "6")]
    digest: u64,
}

/// What the first member to reach a log index had.
struct Applied {
    process: Process,
    position: Position,
    rows_hash: u64,
}

struct History {
    /// The sum of the hashes of all rows, by [`OpenStore::id`].
    rows_hashes: BTreeMap<u64, u64>,
    applied: BTreeMap<u64, Applied>,
    newest: Option<(Position, MemStore)>,
    allows_rollback: bool,
}

impl History {
    const fn new() -> Self {
        Self { rows_hashes: BTreeMap::new(), applied: BTreeMap::new(), newest: None, allows_rollback: false }
    }
}

fn history(group: Group) -> &'static Mutex<History> {
    static OM: Mutex<History> = Mutex::new(History::new());
    static SCM: Mutex<History> = Mutex::new(History::new());
    match group {
        Group::Om => &OM,
        Group::Scm => &SCM,
    }
}

/// Returns the group whose rows a store has, or `None` for the block index of a datanode.
pub(super) fn group_of(store: &OpenStore) -> Option<Group> {
    let kinds = [(ozone_om::tables::key::TABLE, Group::Om), (ozone_scm::tables::container::CONTAINERS, Group::Scm)];
    kinds.into_iter().find(|(table, _)| store.tables.contains(table)).map(|(_, group)| group)
}

/// Returns the most advanced rows that any member has had.
pub(super) fn newest(group: Group) -> Option<(Position, MemStore)> {
    history(group).lock().newest.clone()
}

/// Returns the rows of the most advanced member that runs. Unlike [`newest`], they follow an accepted rollback.
pub(super) fn current(group: Group) -> anyhow::Result<MemStore> {
    let mut members = Vec::new();
    for store in crate::store::open_stores().iter().filter(|store| group_of(store) == Some(group)) {
        let position = store.rows.get(GROUP_TABLES[0].0, POSITION_KEY)?.map(Position::decode).transpose()?;
        members.extend(position.map(|position| (position.index, store.rows.clone())));
    }
    let latest = members.into_iter().max_by_key(|(index, _)| *index);
    latest.map(|(_, rows)| rows).with_context(|| format!("no member of the {group:?} group has its store open"))
}

pub(super) fn allow_rollback(group: Group) {
    history(group).lock().allows_rollback = true;
}

/// Forgets the log of a group whose members are all stopped, because a restore begins another one.
pub(super) fn forget(group: Group) {
    let mut history = history(group).lock();
    (history.applied, history.newest) = (BTreeMap::new(), None);
}

pub(super) fn allows_rollback(group: Group) -> bool {
    history(group).lock().allows_rollback
}

/// Examines a batch that a member is about to apply.
pub(super) fn observe(group: Group, store: &OpenStore, batch: &Batch) -> anyhow::Result<()> {
    // With an empty batch, a member tests whether its store accepts writes.
    if batch.is_empty() {
        return Ok(());
    }
    let mut history = history(group).lock();
    let mut rows_hash = history.rows_hashes.get(&store.id).copied().map_or_else(|| hash_all_rows(store), Ok)?;
    let changes = final_values(&store.rows, batch)?;
    for ((table, key), new) in &changes {
        let hash = |value: Option<&Bytes>| value.map_or(0, |value| hash_row(*table, key, value));
        let old = store.rows.get(*table, key)?;
        rows_hash = rows_hash.wrapping_sub(hash(old.as_ref())).wrapping_add(hash(new.as_ref()));
    }
    history.rows_hashes.insert(store.id, rows_hash);

    let row = changes.get(&(GROUP_TABLES[0].0, Bytes::from_static(POSITION_KEY))).cloned().flatten();
    let position = Position::decode(row.context("a batch has no log position")?)?;
    let order = |position: &Position| (position.sequence, position.index);
    if history.newest.as_ref().is_none_or(|(newest, _)| order(&position) >= order(newest)) {
        history.newest = Some((position, store.rows.clone()));
    }

    let allows_rollback = history.allows_rollback;
    let applied = || Applied { process: store.process, position, rows_hash };
    let first = history.applied.entry(position.index).or_insert_with(applied);
    let difference = if first.position != position {
        if allows_rollback {
            *first = applied();
            return Ok(());
        }
        format!("applied different entries ({:?} and {position:?})", first.position)
    } else if first.rows_hash != rows_hash {
        "have different rows after the same entries".to_owned()
    } else {
        return Ok(());
    };
    let (first, second) = (first.process.name(), store.process.name());
    report::violation("I9", format_args!("at log index {}, {first} and {second} {difference}", position.index));
    Ok(())
}

fn hash_row(table: Table, key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (table, key, value).hash(&mut hasher);
    hasher.finish()
}

fn hash_all_rows(store: &OpenStore) -> anyhow::Result<u64> {
    let mut sum = 0_u64;
    for &table in &store.tables {
        for row in store.rows.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
            let (key, value) = row?;
            sum = sum.wrapping_add(hash_row(table, &key, &value));
        }
    }
    Ok(sum)
}

/// Returns the value that each changed row will have after `batch`.
fn final_values(rows: &dyn Read, batch: &Batch) -> anyhow::Result<BTreeMap<(Table, Bytes), Option<Bytes>>> {
    let mut values = BTreeMap::new();
    for op in &batch.ops {
        match op.clone() {
            Op::Put { table, key, value } => drop(values.insert((table, key), Some(value))),
            Op::Delete { table, key } => drop(values.insert((table, key), None)),
            Op::DeleteRange { table, start, end } if start < end => {
                for row in
                    rows.scan(table, Bound::Included(&start[..]), Bound::Excluded(&end[..]), Direction::Forward)?
                {
                    values.insert((table, row?.0), None);
                }
                values.range_mut((table, start)..(table, end)).for_each(|(_, value)| *value = None);
            }
            Op::DeleteRange { .. } => {}
        }
    }
    Ok(values)
}
