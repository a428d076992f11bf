//! The rounds of a mirror, on both sides. A round ends when both sites have a snapshot of the same name and contents.
//! Only then do they delete the previous one, so they always have one in common.

use ozone_common::Error;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::time::Utc;
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::{Site, placement, uploads};
use crate::core::multipart::upload;
use crate::core::snapshots::history::has_changes_since;
use crate::core::snapshots::snapshot;
use crate::core::transaction::Tx;
use crate::core::work::queue::with_failure;
use crate::core::{CoreError, cluster_pair};
use crate::tables::site::IncomingRow;
use crate::tables::snapshot::{Scope, SnapshotRow};
use crate::tables::upload::UploadId;
use crate::tables::{usage, work};

/// Starts the names of the snapshots of rounds. The OM deletes those that it no longer needs.
pub(crate) const PREFIX: &str = ".mirror-";
/// The failed attempts after which a round is replaced, because its snapshot would keep a bad file for good.
const ATTEMPTS_MAX: u32 = 2;

pub(super) fn find_snapshot(view: &dyn Read, id: BucketId, name: &str) -> Result<Option<SnapshotRow>, CoreError> {
    Ok(Scope::root(id).get(view, name)?)
}

pub(super) fn own_snapshots(view: &dyn Read, id: BucketId) -> Result<Vec<String>, CoreError> {
    Ok(snapshot::page(view, Scope::root(id), PREFIX, "", 0)?.0.into_iter().map(|(name, _)| name).collect())
}

/// Returns whether the bucket has no snapshots but those of its rounds.
pub(in crate::core) fn has_only_own_snapshots(view: &dyn Read, id: BucketId) -> Result<bool, CoreError> {
    Ok(snapshot::page(view, Scope::root(id), "", "", 0)?.0.iter().all(|(name, _)| name.starts_with(PREFIX)))
}

fn is_empty(view: &dyn Read, site: &Site) -> Result<bool, CoreError> {
    Ok(usage::get(view, site.id, DirectoryId::ROOT)?.is_empty())
}

/// Returns whether the tree may differ from that of the last round.
pub(super) fn has_changes(view: &dyn Read, site: &Site) -> Result<bool, CoreError> {
    let Some(base) = find_snapshot(view, site.id, &site.state.mirror.base)? else { return Ok(!is_empty(view, site)?) };
    has_changes_since(view, &site.bucket, &base)
}

/// Returns whether a mirror may have encrypted files since its last round, and has no more to encrypt now. Only another
/// round frees their plaintext, and an idle source would start none.
pub(super) fn retains_plaintext(view: &dyn Read, site: &Site) -> Result<bool, CoreError> {
    if !site.is_mirror() || !site.bucket.has_default_encryption || site.state.mirror.incoming.is_some() {
        return Ok(false);
    }
    let work = work::state(view, &site.bucket)?;
    Ok(work.ready.keys == 0 && !work.has_passes() && has_changes(view, site)?)
}

/// Creates a snapshot, and returns its name. A command can create or delete only one.
fn create_snapshot(tx: &mut Tx<'_>, site: &Site, prefix: &str) -> Result<String, CoreError> {
    let time = Utc::from_ms(tx.stamp.now_ms).to_string().replace(['-', ':'], "");
    let name = format!("{prefix}{time}-{}", tx.stamp.sequence);
    snapshot::create(tx, &site.address, &tx.caller.clone(), &name)?;
    Ok(name)
}

/// Preserves the current tree for the admin, and returns the name of its snapshot.
fn keep_tree(tx: &mut Tx<'_>, site: &mut Site, prefix: &str) -> Result<String, CoreError> {
    let name = create_snapshot(tx, site, prefix)?;
    site.state.mirror.kept.push(om::KeptSnapshot { name: name.clone(), base: site.state.mirror.base.clone() });
    Ok(name)
}

/// Preserves the tree while the source has lost data. It needs no diff, so the base is not kept with it.
fn keep_intact(tx: &mut Tx<'_>, site: &mut Site) -> Result<(), CoreError> {
    let name = create_snapshot(tx, site, "intact-")?;
    site.state.mirror.kept.push(om::KeptSnapshot { name, base: String::new() });
    Ok(())
}

/// What the leader does for a mirror without a request.
pub(super) enum Task {
    Start,
    NoteChanges,
    Finish(u64),
    /// An admin has deleted or renamed the kept snapshot with this index.
    Forget(usize),
    Delete(String),
    /// The round has ended without the file of this upload.
    Abort(KeyName, UploadId),
    /// The bucket has no role and no snapshots any more, so saving it removes its rows.
    Leave,
}

pub(super) fn next_task(view: &dyn Read, site: &Site, now_ms: u64) -> Result<Option<Task>, CoreError> {
    if !site.is_mirror() {
        return Ok(None);
    }
    let mirror = &site.state.mirror;
    for (index, kept) in mirror.kept.iter().enumerate() {
        if find_snapshot(view, site.id, &kept.name)?.is_none() {
            return Ok(Some(Task::Forget(index)));
        }
    }
    let snapshots = own_snapshots(view, site.id)?;
    let is_obsolete = |name: &&String| !mirror.needs(name) && mirror.kept.iter().all(|kept| kept.base != **name);
    if let Some(name) = snapshots.iter().find(is_obsolete) {
        return Ok(Some(Task::Delete(name.clone())));
    }
    if let Some(incoming) = &mirror.incoming {
        return Ok(incoming.is_complete.then_some(Task::Finish(incoming.attempt)));
    }
    if let Some((key, id)) = uploads::any(view, site.id)? {
        return Ok(Some(Task::Abort(key, id)));
    }
    if !site.role.sends() || mirror.outgoing.is_some() || !(mirror.is_due || has_changes(view, site)?) {
        return Ok((site.role == om::SiteRole::default() && snapshots.is_empty()).then_some(Task::Leave));
    }
    // The last round may have the time of the other site's clock.
    let is_time = now_ms.abs_diff(mirror.base_ms) >= site.rules(view)?.interval_ms;
    let is_due = (is_time || mirror.is_due || site.role.is_replica) && mirror.failure.is_due(now_ms);
    Ok(if mirror.behind_since_ms == 0 { Some(Task::NoteChanges) } else { is_due.then_some(Task::Start) })
}

pub(super) fn advance(tx: &mut Tx<'_>, site: &mut Site) -> Result<(), CoreError> {
    match next_task(tx.view, site, tx.stamp.now_ms)? {
        None | Some(Task::Leave) => {}
        Some(Task::NoteChanges) => site.state.mirror.behind_since_ms = tx.stamp.now_ms,
        Some(Task::Finish(attempt)) => finish(tx, site, attempt)?,
        Some(Task::Forget(index)) => drop(site.state.mirror.kept.remove(index)),
        Some(Task::Delete(name)) => drop(snapshot::delete(tx, &site.address, &tx.caller.clone(), &name)?),
        Some(Task::Abort(key, id)) => drop(upload::abort(tx, &site.address, &key, id)?),
        Some(Task::Start) => {
            // The other site may have used this time and sequence number, but in an earlier epoch.
            let prefix = format!("{PREFIX}{}-", site.role.epoch);
            let snapshot = create_snapshot(tx, site, &prefix)?;
            let is_empty = is_empty(tx.view, site)?;
            let mirror = &mut site.state.mirror;
            let created_ms = tx.stamp.now_ms;
            let base = mirror.base.clone();
            let is_full = mirror.is_full_due;
            mirror.outgoing =
                Some(om::MirrorRound { snapshot, created_ms, base, is_empty, is_full, ..Default::default() });
            mirror.is_due = false;
            mirror.is_full_due = false;
        }
    }
    Ok(())
}

/// Returns the round that a worker should send now.
pub(crate) fn offer(site: &Site, now_ms: u64) -> Option<om::MirrorRound> {
    let round = site.state.mirror.outgoing.clone().filter(|_| site.state.mirror.failure.is_due(now_ms))?;
    Some(om::MirrorRound { epoch: site.role.epoch, ..round })
}

pub(super) fn settle(tx: &Tx<'_>, site: &mut Site, result: &om::SiteResult) -> Result<(), CoreError> {
    let mirror = &mut site.state.mirror;
    let is_reported = |round: &mut om::MirrorRound| result.key.as_ref().is_some_and(|it| it.key == round.snapshot);
    let Some(round) = mirror.outgoing.take_if(is_reported) else { return Ok(()) };
    mirror.failed_files = result.failed_files;
    if let Some(error) = result.error.clone().map(Error::from) {
        mirror.failure = with_failure(mirror.failure.clone(), &error, tx.stamp.now_ms);
        // A refused empty round stays. Otherwise the source's next new entry would erase the mirror after all.
        match result.is_unfinished && mirror.failure.attempts >= ATTEMPTS_MAX && !round.is_empty {
            true => (mirror.is_due, mirror.is_full_due) = (true, mirror.is_full_due || round.is_full),
            false => mirror.outgoing = Some(round),
        }
        return Ok(());
    }
    mirror.base = round.snapshot;
    mirror.base_ms = round.created_ms;
    mirror.failure = Default::default();
    site.state.changed_ms = round.created_ms.min(tx.stamp.now_ms);
    site.state.mirror.behind_since_ms = if has_changes(tx.view, site)? { round.created_ms } else { 0 };
    Ok(())
}

/// Begins to receive a round, unless the mirror has already begun or finished it.
pub(super) fn begin(tx: &mut Tx<'_>, site: &mut Site, round: &om::MirrorRound) -> Result<(), CoreError> {
    let old = site.state.mirror.clone();
    // ORDER: even a promoted mirror confirms its last round, because a refusal lets the source delete that snapshot.
    if old.base == round.snapshot {
        return Ok(());
    } else if let Some(incoming) = old.incoming.as_ref().filter(|incoming| incoming.is_complete) {
        return finish(tx, site, incoming.attempt);
    }
    if !site.role.is_replica || site.role.epoch > round.epoch || old.incoming.iter().any(|it| it.is_promoting) {
        return site.refuse("is not a replica of this source");
    } else if crate::migrate::lacks_inode_index(&site.bucket) {
        return site.refuse("is still being indexed after the upgrade");
    } else if old.incoming.as_ref().is_some_and(|incoming| incoming.round.snapshot == round.snapshot) {
        return Ok(());
    }
    // The source may have received the last round of this site, whose result was then lost.
    let sent = old.outgoing.as_ref().filter(|sent| sent.snapshot == round.base);
    let has_base = !round.base.is_empty() && (old.base == round.base || sent.is_some());
    let continues = old.base.is_empty() && old.incoming.is_some();
    // A pair of clusters mirrors every user's buckets, some of which are often empty, without an admin to confirm that.
    let is_emptied = round.is_empty && !cluster_pair::is_shared(tx.view, &site.address, site.id)?;
    let erases = !is_empty(tx.view, site)? && (is_emptied || !has_base && !continues);
    if erases && !old.accepts_any {
        let reason = if is_emptied { "is empty" } else { "has no snapshot in common with it" };
        return site.refuse(format_args!(
            "keeps its files, because the source {reason}; `ozone site demote --force` there overrides that"
        ));
    }
    let mirror = &mut site.state.mirror;
    (mirror.base, mirror.base_ms) = match has_base {
        true => (round.base.clone(), sent.map_or(old.base_ms, |sent| sent.created_ms)),
        false => Default::default(),
    };
    (mirror.outgoing, mirror.failure, mirror.failed_files, mirror.behind_since_ms) = Default::default();
    mirror.accepts_any = false;
    site.role.peer_epoch = site.role.peer_epoch.max(round.epoch);
    let is_changed = has_changes(tx.view, site)?;
    // The source's admin may delete the files that it has lost, whose only copies are here.
    let is_damaged = round.damage > old.source_damage && !is_empty(tx.view, site)?;
    site.state.mirror.source_damage = if round.damage == 0 { 0 } else { round.damage.max(old.source_damage) };
    let previous = match erases || is_changed && old.incoming.is_none() && !old.is_unwritten {
        true => keep_tree(tx, site, "kept-")?,
        false => {
            if is_damaged {
                keep_intact(tx, site)?;
            }
            site.state.mirror.base.clone()
        }
    };
    let attempt = tx.stamp.sequence;
    let is_full = round.is_full || is_changed || !has_base;
    let round = om::MirrorRound { base: site.state.mirror.base.clone(), is_full, damage: 0, ..round.clone() };
    let first = IncomingRow { first_attempt: attempt, previous, ..IncomingRow::default() };
    site.state.mirror.incoming = Some(IncomingRow { round, attempt, ..old.incoming.unwrap_or(first) });
    Ok(())
}

/// Returns the round that the mirror is receiving.
pub(crate) fn incoming(site: &Site, attempt: u64) -> Result<&IncomingRow, CoreError> {
    let found = site.state.mirror.incoming.as_ref().filter(|incoming| incoming.attempt == attempt);
    found.map_or_else(|| site.refuse("has left this round, for a later one or for its promotion"), Ok)
}

/// Deletes the displaced entries, after which the round cannot be undone. The next call creates its snapshot.
pub(super) fn finish(tx: &mut Tx<'_>, site: &mut Site, attempt: u64) -> Result<(), CoreError> {
    let incoming = incoming(site, attempt)?.clone();
    if incoming.is_complete {
        snapshot::create(tx, &site.address, &tx.caller.clone(), &incoming.round.snapshot)?;
        site.state.mirror.base = incoming.round.snapshot;
        site.state.mirror.base_ms = incoming.round.created_ms;
    } else {
        placement::delete_displaced(tx, site)?;
        if !incoming.is_promoting {
            site.state.mirror.incoming = Some(IncomingRow { is_complete: true, ..incoming });
            return Ok(());
        }
    }
    site.state.mirror.incoming = None;
    site.role.is_replica = !incoming.is_promoting;
    site.state.mirror.is_unwritten = !incoming.is_promoting;
    Ok(())
}

/// Ends the current round for a promotion. Returns whether the leader has yet to undo or to finish it.
pub(super) fn interrupt(tx: &mut Tx<'_>, site: &mut Site, force: bool) -> Result<bool, CoreError> {
    site.state.mirror.accepts_any = false;
    site.state.mirror.is_unwritten = false;
    let Some(mut incoming) = site.state.mirror.incoming.clone() else { return Ok(false) };
    if !incoming.is_complete && !incoming.is_promoting {
        if incoming.previous.is_empty() && !force {
            return site.refuse("has not finished its first round, so files are missing; --force accepts that");
        }
        // The files that have arrived may be their only copies now.
        keep_tree(tx, site, "unfinished-")?;
        let snapshot = incoming.previous.clone();
        let base = incoming.previous.clone();
        incoming.round = om::MirrorRound { snapshot, base, ..om::MirrorRound::default() };
        incoming.attempt = tx.stamp.sequence;
    }
    site.state.mirror.incoming = Some(IncomingRow { is_promoting: true, ..incoming });
    Ok(true)
}
