//! Bulk-loads rows into a stopped single-member group, bypassing the log. This fills a test cluster for which a hundred
//! million calls would take hours.
//!
//! The group treats the load as one entry that is already compacted: the result is installed like a fetched snapshot,
//! and the log restarts after it. A crash therefore leaves either the old or the new state, and a member that joins
//! later receives the rows in a snapshot. The digest of the loaded rows is chained into the group's digest, so equal
//! digests still imply equal states.

use std::path::Path;

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::{Error, Result};
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Store};

use super::batch_entry::digest_after;
use super::position::{GROUP_TABLES, Position};
use super::snapshots::GroupDirs;
use super::{GroupConfig, StopReason};
use crate::core::{EntryId, Index, Term};
use crate::executor::Stamp;
use crate::log_store::{Identity, LogStore};

/// The result of a bulk load.
#[derive(Debug)]
pub struct Loaded {
    /// How many sequence numbers the load used, starting with the stamp's.
    pub commands: u64,
    /// A digest of all loaded rows.
    pub digest: u64,
    /// Additional row changes, which are written atomically with the group's position.
    pub rows: Batch,
}

/// Runs `load` on a copy of the group's store, then replaces the store with that copy. `load` receives the first
/// command's stamp and a directory on the same file system for its temporary files.
///
/// # Errors
/// Fails without changing anything if the group is running, has other members or was not shut down cleanly, if `load`
/// fails, or if the disk fails.
pub fn load(
    config: &GroupConfig,
    env: &Env,
    options: &RocksOptions,
    load: impl FnOnce(&RocksStore, Stamp, &Path) -> Result<Loaded>,
) -> Result<()> {
    let tables: Vec<_> = config.tables.iter().copied().chain(GROUP_TABLES).collect();
    let dirs = GroupDirs::new(env.disk.clone(), config.dir.clone());
    let _lock = dirs.prepare()?;
    let identity = Identity { group: config.group, member: config.member };
    let log = LogStore::open(env.disk.clone(), env.rng.clone(), &dirs.log(), identity, config.limits.log);
    let mut log = log.map_err(StopReason::from)?;
    let open = |dir: &Path| RocksStore::open(dir, &tables, options).map_err(StopReason::from);
    let store = open(&dirs.store()?)?;
    let position = Position::read(&store).map_err(StopReason::from)?;
    let position = position.filter(|position| position.last == log.last()).ok_or_else(|| {
        Error::invalid(format!(
            "cannot bulk-load: the {} in `{}` was not shut down cleanly",
            config.name,
            config.dir.display()
        ))
    })?;
    if !position.members.is_sole_voter(config.member) || !position.members.learners().is_empty() {
        return Err(Error::invalid(format!(
            "cannot bulk-load: the {} group has other members, which would not receive the rows",
            config.name
        )));
    }
    let mut load_error = None;
    let derived = dirs.stage_modified_copy(&store, |dir| {
        let copy = open(dir)?;
        let first_stamp = Stamp {
            now_ms: position.now_ms,
            previous_ms: position.now_ms,
            term: position.last.term.0,
            sequence: position.sequence + 1,
            layout: position.layout,
        };
        let loaded = load(&copy, first_stamp, dir).map_err(|error| {
            let text = error.to_string();
            load_error = Some(error);
            StopReason::Invariant(text)
        })?;
        let new_position = position_after_load(&position, log.hard_state().term, &loaded);
        let mut rows = loaded.rows;
        new_position.write(&mut rows);
        copy.write(&rows)?;
        copy.flush()?;
        Ok(new_position)
    });
    let new_position = derived.map_err(|reason| load_error.take().unwrap_or_else(|| reason.into()))?;
    drop(store);
    // ORDER: the same as for a fetched snapshot. Once the log is reset, a restart uses the new state.
    log.reset(new_position.last).map_err(StopReason::from)?;
    dirs.finish_install(new_position.last)?;
    dirs.restore(&new_position)?;
    Ok(dirs.remove_older_stores()?)
}

/// Returns the store's position after a load, which counts as one entry.
fn position_after_load(position: &Position, term: Term, loaded: &Loaded) -> Position {
    let numbers = [position.sequence + 1, loaded.commands, loaded.digest];
    let entry: Bytes = numbers.map(u64::to_be_bytes).concat().into();
    Position {
        last: EntryId { term, index: Index(position.last.index.0 + 1) },
        sequence: position.sequence + loaded.commands,
        digest: digest_after(position.digest, &entry),
        ..position.clone()
    }
}
