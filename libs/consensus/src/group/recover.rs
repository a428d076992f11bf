//! Disaster recovery: makes a stopped member the only voter of its group, keeping the entries in its log.

use std::path::Path;

use ozone_common::env::Env;

use super::marks::CommitMarks;
use super::snapshots::GroupDirs;
use super::{GroupConfig, StopReason};
use crate::core::{Entry, EntryId, HardState, Membership, Payload};
use crate::generation;
use crate::log_store::{Identity, LogError, LogStore, tail};

/// Returns the last entry in the log of the member in `dir`, without changing any file.
pub(crate) fn last_entry(env: &Env, dir: &Path) -> Result<EntryId, LogError> {
    tail::last_entry(&*env.disk, &GroupDirs::new(env.disk.clone(), dir.to_owned()).log())
}

/// Appends a membership entry that contains only this member to its log. Returns the ID of the preceding entry.
pub(crate) fn make_sole_voter(config: &GroupConfig, env: &Env) -> Result<EntryId, StopReason> {
    let dirs = GroupDirs::new(env.disk.clone(), config.dir.clone());
    let _lock = dirs.prepare()?;
    let identity = Identity { group: config.group, member: config.member };
    let mut log = LogStore::open(env.disk.clone(), env.rng.clone(), &dirs.log(), identity, config.limits.log)?;
    let failed = |source| StopReason::Disk { attempted: "recover the member in", path: config.dir.clone(), source };
    let marks = CommitMarks::read(&*env.disk, &config.dir).map_err(failed)?;
    // ORDER: the generation first, so that no other member takes the sole voter for one of its own group.
    generation::advance(env, &config.dir).map_err(|error| failed(std::io::Error::other(error.message)))?;
    let last = log.last();
    let term = log.hard_state().term.max(last.term).max(marks.highest().term).next();
    let entry = Entry {
        id: EntryId { term, index: last.index.next() },
        payload: Payload::Members(Membership::single(config.member)),
    };
    log.append(Some(HardState { term, vote: Some(config.member) }), &[entry])?;
    CommitMarks::default().write(&*env.disk, &config.dir).map_err(failed)?;
    Ok(last)
}
