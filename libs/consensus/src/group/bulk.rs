//! Many rows put into a group of one while it does not run, beside the log: for filling a test cluster, where a hundred million calls would take hours.
//!
//! To the group it is one entry that nobody has seen: the log begins after it, as after a snapshot that was fetched, and by the same steps. So a crash leaves
//! the state before or the state after; a member that joins later gets a snapshot with the rows; and the digest, into which theirs goes, stays the
//! measure of equal states.

use std::path::Path;

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::{Error, Result};
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Store};

use super::batch_entry::digest_after;
use super::position::{GROUP_TABLES, Position};
use super::snapshots::Folders;
use super::{GroupConfig, StopReason};
use crate::core::{EntryId, Index, Term};
use crate::executor::Stamp;
use crate::log_store::{Identity, LogStore};

/// What was put into the store.
#[derive(Debug)]
pub struct Loaded {
    /// Numbers of commands used up, from the stamp's on.
    pub commands: u64,
    /// A digest of all rows.
    pub digest: u64,
    /// Rows that were changed besides; they are written with the group's position.
    pub rows: Batch,
}

/// Lets `load` at a copy of the group's store and puts that in the store's place. `load` is told the first command's stamp and a folder on the same file
/// system for files of its own.
///
/// # Errors
/// A group that runs, has other members, or was not closed in order; what `load` refuses; the disk's. Nothing was changed then.
pub fn load(
    config: &GroupConfig,
    env: &Env,
    options: &RocksOptions,
    load: impl FnOnce(&RocksStore, Stamp, &Path) -> Result<Loaded>,
) -> Result<()> {
    let tables: Vec<_> = config.tables.iter().copied().chain(GROUP_TABLES).collect();
    let folders = Folders::new(env.disk.clone(), config.folder.clone());
    let _lock = folders.prepare()?;
    let identity = Identity { group: config.group, member: config.member };
    let log = LogStore::open(env.disk.clone(), env.rng.clone(), &folders.log(), identity, config.limits.log);
    let mut log = log.map_err(StopReason::from)?;
    let open = |folder: &Path| RocksStore::open(folder, &tables, options).map_err(StopReason::from);
    let store = open(&folders.store()?)?;
    let position = Position::read(&store).map_err(StopReason::from)?;
    let position = position.filter(|position| position.last == log.last()).ok_or_else(|| {
        Error::invalid(format!("the {} in `{}` was not stopped in order", config.name, config.folder.display()))
    })?;
    if !position.members.is_sole_voter(config.member) || !position.members.learners().is_empty() {
        return Err(Error::invalid(format!("the {} group has other members, who would not get the rows", config.name)));
    }
    let mut refused = None;
    let derived = folders.derive(&store, |folder| {
        let copy = open(folder)?;
        let first = Stamp {
            now_ms: position.now_ms,
            term: position.last.term.0,
            sequence: position.sequence + 1,
            layout: position.layout,
        };
        let loaded = load(&copy, first, folder).map_err(|error| {
            let text = error.to_string();
            refused = Some(error);
            StopReason::Invariant(text)
        })?;
        let after = after(&position, log.hard_state().term, &loaded);
        let mut rows = loaded.rows;
        after.write(&mut rows);
        copy.write(&rows)?;
        copy.flush()?;
        Ok(after)
    });
    let after = derived.map_err(|reason| refused.take().unwrap_or_else(|| reason.into()))?;
    drop(store);
    // ORDER: as for a snapshot that was fetched: from here on a start begins with the new state.
    log.reset(after.last).map_err(StopReason::from)?;
    folders.finish_install(after.last)?;
    folders.restore(&after)?;
    Ok(folders.remove_older_stores()?)
}

/// How far a store is after a load: one entry further.
fn after(position: &Position, term: Term, loaded: &Loaded) -> Position {
    let numbers = [position.sequence + 1, loaded.commands, loaded.digest];
    let entry: Bytes = numbers.map(u64::to_be_bytes).concat().into();
    Position {
        last: EntryId { term, index: Index(position.last.index.0 + 1) },
        sequence: position.sequence + loaded.commands,
        digest: digest_after(position.digest, &entry),
        ..position.clone()
    }
}
