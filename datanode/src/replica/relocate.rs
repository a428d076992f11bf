//! Moving a closed replica to another disk volume of this datanode.
//!
//! ```text
//!  its segments are copied, and the copy is read back            (reads, deletes and seals go on)
//!    ─▶ no more deletes and seals, nothing in flight ─▶ both lanes end their segments, and what came meanwhile is copied, with the rows of the index
//!    ─▶ the copy is whole ─▶ the original is worth nothing ─▶ the copy is the replica
//!    ─▶ reads that were planned before have ended ─▶ the original is removed
//! ```
//! ORDER: where a replica is, its manifests tell. Before the copy is whole, it says that a crash makes it worth nothing; after that, the original does. Between these
//! two writes both are whole, and the same: neither takes a change, and the next start keeps one and removes the other.
//!
//! While segments are copied none of them is removed, rewritten or punched: who does that holds [`DiskVolume::compacting`], and passes over what is on its way.
//!
//! LIMIT: one at a time.

use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};

use super::close::end_segments;
use super::delete::delete;
use super::registry::Shared;
use super::remove::set_aside;
use crate::disk_error::will_pass;
use crate::index::edit::item;
use crate::replica_state::{Leaving, Phase, Replica};
use crate::segment::copy::{Failed, copy_rows, copy_segments, read_back};
use crate::segment::read::Source;
use crate::volume::DiskVolume;
use crate::volume::pressure::LINGER_MS;

/// What is to be done next.
#[derive(Debug)]
enum Next {
    /// Somebody is at it: who began copies segments, or the lanes end theirs.
    Wait,
    /// What was there at first is copied: the original takes no more deletes and seals, and once nothing is in flight the lanes end their segments of it.
    End,
    /// They did: the copy becomes the replica.
    Switch,
    /// The original stays, and the copy goes.
    GiveUp(Failed),
}

/// A replica on its way.
pub(crate) struct Relocation {
    original: Arc<Replica>,
    copy: Arc<Replica>,
    next: Next,
}

impl Relocation {
    pub(crate) fn container(&self) -> ContainerId {
        self.original.id
    }
}

/// Whether a replica may be moved.
pub(crate) fn is_movable(replica: &Replica) -> bool {
    let state = replica.state.lock();
    state.phase == Phase::Closed && state.leaving == Leaving::No && state.unhealthy.is_none() && !state.importing
}

/// Copies a closed replica to `target`; [`go_on`] does the rest. `pace` is told of the bytes and says whether to stop. False where it came to nothing.
pub(crate) fn begin(
    shared: &Arc<Shared>,
    original: &Arc<Replica>,
    target: &Arc<DiskVolume>,
    pace: &mut dyn FnMut(u64) -> bool,
) -> bool {
    let Ok(volume) = shared.volume_of(original) else { return false };
    let copy = Arc::new(original.copy_on(target.number, target.container_dir(original.id)));
    {
        let _idle = volume.compacting.lock();
        let mut relocation = shared.relocation.lock();
        if relocation.is_some() {
            return false;
        }
        *relocation = Some(Relocation { original: original.clone(), copy: copy.clone(), next: Next::Wait });
    }
    // Nobody else is kept waiting where the target hangs.
    if !shared.take_place(target, original, &copy) {
        let_go(shared, original);
        return false;
    }
    let mut pace = |bytes| pace(bytes) || !is_movable(original);
    let (from, to) = (Source { volume, replica: original }, Source { volume: target, replica: &copy });
    let made = shared.make(target, &copy).map_err(Failed::Copy);
    let copied =
        made.and_then(|()| copy_segments(&from, &to, &mut pace)).and_then(|()| read_back(&from, &to, &mut pace));
    let is_copied = copied.is_ok();
    set_next(shared, original, copied.map_or_else(Next::GiveUp, |()| Next::End));
    is_copied
}

/// An answer may come so late that another is on its way.
fn set_next(shared: &Shared, original: &Arc<Replica>, next: Next) {
    if let Some(relocation) = &mut *shared.relocation.lock()
        && Arc::ptr_eq(&relocation.original, original)
    {
        relocation.next = next;
    }
}

/// The next step, where one is due. False where nothing is on its way.
pub(crate) fn go_on(shared: &Arc<Shared>) -> bool {
    let (original, copy, next) = match &mut *shared.relocation.lock() {
        Some(Relocation { original, copy, next }) => {
            (original.clone(), copy.clone(), std::mem::replace(next, Next::Wait))
        }
        None => return false,
    };
    let failed = match next {
        Next::Wait => match shared.volume_of(&original) {
            Ok(_) => return true,
            // On a disk that hangs nobody may ever answer.
            Err(error) => Failed::Original(error),
        },
        Next::End => {
            end(shared, &original);
            return true;
        }
        Next::Switch => match switch(shared, &original, &copy) {
            Ok(()) => {
                *shared.relocation.lock() = None;
                shared.may_close(&copy);
                // It may have been asked for meanwhile that the original is removed.
                if shared.removals.lock().contains_key(&copy.id) {
                    shared.with_todo(&copy, |todo| todo.leaving.insert(copy.id));
                }
                shared.note_sparse(copy.id);
                // Reads that were planned before go on with it.
                shared.discard(&original, shared.clock.now_ms() + LINGER_MS);
                return true;
            }
            Err(failed) => failed,
        },
        Next::GiveUp(failed) => failed,
    };
    // ORDER: the next start must not find the copy, which may be whole, once the original may change again.
    match shared.volume_of(&copy).map(|target| set_aside(target, &copy).inspect_err(|error| shared.fail(target, error)))
    {
        Ok(Err(error)) if will_pass(&error) => set_next(shared, &original, Next::GiveUp(failed)),
        _ => give_up(shared, &original, &copy, &failed),
    }
    true
}

fn end(shared: &Arc<Shared>, original: &Arc<Replica>) {
    let is_idle = {
        let mut state = original.state.lock();
        state.moving = true;
        state.in_flight == 0
    };
    let volume = match shared.volume_of(original) {
        Ok(volume) if is_idle => volume,
        Ok(_) => return set_next(shared, original, Next::End),
        Err(error) => return set_next(shared, original, Next::GiveUp(Failed::Original(error))),
    };
    let (next, of) = (shared.clone(), original.clone());
    let ended = move |ended: Result<(), Error>| {
        set_next(&next, &of, ended.map_or_else(|error| Next::GiveUp(Failed::Original(error)), |()| Next::Switch));
    };
    end_segments(volume, original, Box::new(ended));
}

/// Makes the copy whole, and the replica.
fn switch(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>) -> Result<(), Failed> {
    let volume = shared.volume_of(original).map_err(Failed::Original)?;
    let target = shared.volume_of(copy).map_err(Failed::Copy)?;
    if !is_movable(original) {
        return Err(Failed::Stopped);
    }
    let (from, to) = (Source { volume, replica: original }, Source { volume: target, replica: copy });
    copy_segments(&from, &to, &mut |_| false)?;
    copy_rows(&from, &to)?;
    // ORDER: the rows are durable before the copy is whole. Where a crash took some of them, the others would count twice when its segments are read again.
    target.flush_index(shared.clock.boot()).map_err(Failed::Copy)?;
    {
        let epoch = original.state.lock().epoch;
        let mut state = copy.state.lock();
        (state.epoch, state.importing) = (epoch, false);
    }
    shared.save_closed(target, copy).map_err(Failed::Copy)?;
    match shared.save_worthless(volume, original) {
        // Both are whole: the copy has to go before the original takes a change again.
        Err(error) if will_pass(&error) => return Err(Failed::Original(error)),
        // Its disk just failed: all the better that there is a copy.
        _ => shared.put(copy),
    }
    tracing::info!(container = %copy.id, from = %volume.path.display(), to = %target.path.display(), "a replica moved to another disk volume");
    metrics::counter!("ozone_datanode_replicas_moved_total").increment(1);
    metrics::counter!("ozone_datanode_moved_bytes_total").increment(copy.totals.lock().counts.used);
    Ok(())
}

fn give_up(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>, failed: &Failed) {
    tracing::warn!(container = %original.id, ?failed, "a replica stays on its disk volume");
    let fail = |volume: &DiskVolume, error: &Error| {
        if error.code == ErrorCode::VolumeFailed {
            shared.fail(volume, error);
        }
    };
    match failed {
        Failed::Stopped => {}
        // Whose fault it is, a look at the original tells.
        Failed::Damaged(block) => shared.suspect(*block, 0),
        Failed::Original(error) => drop(shared.volume_of(original).map(|volume| fail(volume, error))),
        Failed::Copy(error) => drop(shared.volume_of(copy).map(|volume| fail(volume, error))),
    }
    shared.discard(copy, 0);
    let_go(shared, original);
}

/// The original is not on its way any more.
fn let_go(shared: &Shared, original: &Arc<Replica>) {
    *shared.relocation.lock() = None;
    original.state.lock().moving = false;
    // Who wants it removed waited for this.
    shared.may_close(original);
    shared.note_sparse(original.id);
}

/// Of two replicas of a container that a start found, the one that does not count. One may have been made while the disk of the other was away: what was deleted in either is deleted
/// in the one that stays, and the other goes, unless it has blocks that are nowhere else on this node.
pub(crate) fn settle_second(shared: &Arc<Shared>, second: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(second) else { return };
    let is_needless = shared.get(second.id).map_or(Ok(false), |first| is_contained(shared, &first, volume, second));
    let found = is_needless.and_then(|is_needless| Ok((is_needless, volume.index.deleted(second.id)?)));
    let (is_needless, deleted) = match found {
        Ok(found) => found,
        Err(error) => {
            return tracing::error!(container = %second.id, %error, "a second replica of a container; it is left alone");
        }
    };
    let (to, second, id) = (shared.clone(), second.clone(), second.id);
    let done = move |outcome: Result<(), Error>| match outcome {
        Ok(()) if is_needless => to.discard(&second, 0),
        Ok(()) => {
            tracing::error!(container = %second.id, path = %second.dir.display(), "a second replica of a container, with other blocks; it is left alone");
        }
        Err(error) => {
            tracing::warn!(container = %second.id, %error, "the next start tries it again: deletes of while a disk was away");
        }
    };
    if deleted.is_empty() { done(Ok(())) } else { delete(shared, id, &deleted, 0, done) }
}

/// Whether `first` has all blocks of `second`, or was told to delete them.
fn is_contained(shared: &Shared, first: &Replica, volume: &DiskVolume, second: &Replica) -> Result<bool, Error> {
    if second.is_hollow() {
        return Ok(true);
    }
    let index = &shared.volume_of(first)?.index;
    let mut is_contained = is_movable(first);
    volume.index.visit_blocks(volume.index.store(), second.id, |block, row| {
        if is_contained && row.is_final {
            let same = index.block(block)?.is_some_and(|other| item(block, &other) == item(block, &row));
            is_contained = same || index.is_deleted(block)?;
        }
        Ok(())
    })?;
    Ok(is_contained)
}
