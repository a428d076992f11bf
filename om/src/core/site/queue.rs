//! The keys that a versioned bucket has yet to send.
//!
//! A key has at most one row, so the namespace bounds the queue during an outage of any length. The row does not say
//! what has changed, only from which generation on: the worker compares those versions with the destination's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::SSE_C;
use ozone_kvstore::{Batch, Direction, Op, Read};
use ozone_proto::om::v1::{self as om, CopyStatus};

use super::digests::{self, Difference};
use super::roles::Writer;
use super::{Site, pair, rules_of};
use crate::core::queries::walk::Walk;
use crate::core::transaction::Tx;
use crate::core::work::queue::{cause_row, due_entries, with_failure};
use crate::core::{CoreError, Limits, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::site::{self, SiteRow};
use crate::tables::version::{self, VersionId, VersionRow};
use crate::tables::work::{self, Lane, WorkRow};
use crate::tables::{corrupt, decode, encode, past, split_u64};

/// LIMIT: failed keys at which a scan pauses, because further ones would probably fail too.
const SCAN_FAILED_MAX: u64 = 100_000;
/// LIMIT: keys among which [`sample`] chooses.
const SAMPLED_MAX: usize = 16;
/// LIMIT: the kept versions whose IDs a row stores.
const KEPT_IDS_MAX: usize = 16;
/// Stands for the generation if no version has changed, but some may be missing in the destination.
pub(super) const NO_CHANGE: u64 = u64::MAX;

/// Replaces or removes the row of a key.
fn write(batch: &mut Batch, state: &mut SiteRow, row_key: Vec<u8>, old: Option<&WorkRow>, new: Option<&WorkRow>) {
    if let Some(old) = old {
        *state.count(old.lane()) = state.count(old.lane()).saturating_sub(1);
        batch.delete(work::QUEUE, old.queue_key(&row_key));
    }
    let Some(new) = new else { return batch.delete(work::TABLE, row_key) };
    *state.count(new.lane()) += 1;
    batch.put(work::QUEUE, new.queue_key(&row_key), Bytes::new());
    batch.put(work::TABLE, row_key, encode(new));
}

/// A version that a command has deleted for good.
pub(crate) struct Erased {
    pub bucket: BucketId,
    pub name: Bytes,
    pub modified_ms: u64,
    /// Whether another site had sent it.
    pub is_replica: bool,
}

/// What the destination must follow of one key.
struct Change {
    /// The lowest generation that is new or changed.
    generation: u64,
    /// See [`WorkRow::erased_ms`].
    erased_ms: Vec<u64>,
    hides_surplus: bool,
}

fn enqueue(tx: &mut Tx<'_>, id: BucketId, state: &mut SiteRow, name: &[u8], change: Change) -> Result<(), CoreError> {
    let old = site::work_on(tx.view, id, name)?;
    let sequence = tx.stamp.sequence;
    let mut new = WorkRow { sequence, cause: None, ..old.clone().unwrap_or_default() };
    new.generation = old.as_ref().map_or(change.generation, |old| old.generation.min(change.generation));
    new.erased_ms.extend(change.erased_ms);
    let hides_surplus = change.hides_surplus || new.erased_ms.len() > tx.view.limits.site_erased_versions;
    new.erased_ms.truncate(tx.view.limits.site_erased_versions);
    new.hides_surplus |= hides_surplus;
    if old.as_ref().is_none_or(|old| old.lane() == Lane::Skipped) {
        new.queued_ms = tx.stamp.now_ms;
    }
    if change.generation < sequence || hides_surplus {
        new.old_version_changed = sequence;
    }
    write(&mut tx.batch, state, site::work_key(id, name), old.as_ref(), Some(&new));
    Ok(())
}

impl Tx<'_> {
    /// Derives the keys to send from the command's effects. This reads nothing for a bucket without a role.
    pub(in crate::core) fn update_sites(&mut self) -> Result<(), CoreError> {
        if self.writer != Writer::Client && !self.is_expiry {
            return Ok(());
        }
        let mut changes: BTreeMap<BucketId, BTreeMap<Bytes, u64>> = BTreeMap::new();
        let mut changed_copies = BTreeSet::new();
        let batch = std::mem::take(&mut self.batch);
        for op in &batch.ops {
            let (table, row_key, value) = match op {
                Op::Put { table, key, value } if [key::TABLE, version::TABLE].contains(table) => {
                    (*table, key, Some(value))
                }
                Op::Delete { table, key } if [key::TABLE, version::TABLE].contains(table) => (*table, key, None),
                _ => continue,
            };
            let id = BucketId(split_u64(table, row_key)?.0);
            let Some(role) = self.site_role(id)? else { continue };
            self.check_role(id, role)?;
            if !role.has_rules {
                // A destination that also takes ordinary writes.
                if role.is_paired && role.receives() && table == key::TABLE && !self.is_expiry {
                    let was_copy = key::get(self.view, id, &row_key[8..])?.is_some_and(|row| row.origin.is_replica);
                    changed_copies.extend(was_copy.then_some(id));
                }
                continue;
            }
            let (name, generation) = match value.cloned() {
                Some(value) if table == key::TABLE => {
                    let row: KeyRow = decode(table, value)?;
                    if self.has_directories(id)? {
                        self.check_mirrored(&row)?;
                        continue;
                    }
                    (row_key.slice(8..), row.identity.generation)
                }
                // A version that has just become noncurrent is otherwise unchanged.
                Some(value) => match decode::<VersionRow>(table, value)?.removed == self.stamp.sequence {
                    true => continue,
                    false => past::split(row_key)?,
                },
                None if self.has_directories(id)? => continue,
                None if table == key::TABLE => (row_key.slice(8..), NO_CHANGE),
                None => (past::split(row_key)?.0, NO_CHANGE),
            };
            let lowest = changes.entry(id).or_default().entry(name).or_insert(generation);
            *lowest = generation.min(*lowest);
        }
        self.batch = batch;
        let mut erased: BTreeMap<(BucketId, Bytes), Vec<u64>> = BTreeMap::new();
        for Erased { bucket, name, modified_ms, is_replica } in std::mem::take(&mut self.erased) {
            let role = self.site_role(bucket)?.unwrap_or_default();
            if !role.receives() && !role.is_read_only() {
                erased.entry((bucket, name)).or_default().push(modified_ms);
            } else if role.is_paired && is_replica && !self.is_expiry {
                changed_copies.insert(bucket);
            }
        }
        for id in changed_copies {
            pair::note_changed_copy(self, id)?;
        }
        for (id, names) in changes {
            let rules = rules_of(self.view, id)?;
            let mut state = site::get(self.view, id)?;
            for (name, generation) in names {
                let Some(rule) = rules.rule_for(&name) else { continue };
                // A destination without the markers keeps what the source has deleted.
                let erases = rule.sends_deletes || state.pair.is_some() && !rule.skips_markers;
                let erased_ms = erased.remove(&(id, name.clone())).filter(|_| erases).unwrap_or_default();
                // The other versions stay sent.
                let generation = if erased_ms.is_empty() { generation } else { generation.min(self.stamp.sequence) };
                // A deletion that is not sent may still end the failure of its key.
                if generation != NO_CHANGE || site::work_on(self.view, id, &name)?.is_some() {
                    enqueue(self, id, &mut state, &name, Change { generation, erased_ms, hides_surplus: false })?;
                    state.changed_ms = self.stamp.now_ms;
                }
            }
            self.batch.put(site::TABLE, site::key(id), encode(&state));
        }
        Ok(())
    }

    /// Refuses a new file that no round could ever copy.
    fn check_mirrored(&self, row: &KeyRow) -> Result<(), Error> {
        if row.identity.generation == self.stamp.sequence && row.encryption().is_some_and(|it| it.kind == SSE_C) {
            let text = "a mirrored bucket takes no objects with SSE-C, because only their users can read them";
            return Err(Error::new(ErrorCode::InvalidBucketState, text));
        }
        Ok(())
    }
}

/// Removes all rows of a bucket, and ends its scan.
pub(in crate::core) fn clear(tx: &mut Tx<'_>, Site { id, state, .. }: &mut Site) {
    for table in [work::TABLE, work::QUEUE] {
        tx.batch.delete_range(table, site::work_key(*id, b""), [&site::key(*id)[..], &[work::SEND + 1]].concat());
    }
    *state = SiteRow { mirror: std::mem::take(&mut state.mirror), pair: state.pair.take(), ..SiteRow::default() };
}

pub(super) const fn can_scan(Site { role, state, .. }: &Site, limits: &Limits) -> bool {
    role.sends()
        && state.scan_cursor.is_some()
        && state.ready < limits.site_scan_step as u64
        && state.failed < SCAN_FAILED_MAX
}

/// Returns the request for the destination's side of the next step of a scan.
pub(crate) fn next_digests(site: &Site, limits: &Limits, now_ms: u64) -> Option<om::ReadDigests> {
    let after = site.state.scan_cursor.clone().filter(|_| can_scan(site, limits) && site.is_paired_source())?;
    Some(om::ReadDigests { after, limit: limits.site_scan_step as u32, now_ms, ..Default::default() })
}

/// Queues those of the next keys that differ in `copies`, or all of them if the destination has no digests.
pub(super) fn scan(
    tx: &mut Tx<'_>,
    site: &mut Site,
    copies: Option<&(om::ReadDigests, om::DigestPage)>,
) -> Result<(), CoreError> {
    let Some(after) = site.state.scan_cursor.clone().filter(|_| can_scan(site, tx.view.limits)) else { return Ok(()) };
    let all = (
        om::ReadDigests { after: after.clone(), limit: tx.view.limits.site_scan_step as u32, ..Default::default() },
        Default::default(),
    );
    let (request, copies) = copies.unwrap_or(&all);
    if request.after != after {
        return Ok(());
    }
    let rules = site.rules(tx.view)?;
    let own = digests::read(tx.view, site, request, Some(&rules))?;
    let found = digests::compare(&own, copies, &after, &rules);
    let generation = if site.state.scan_compares { 0 } else { NO_CHANGE };
    site.state.scan_cursor = Some(found.next).filter(|next| !next.is_empty());
    site.state.scanned_ms = tx.stamp.now_ms;
    for (name, difference) in found.differences {
        let sends_markers = rules.rule_for(&name).is_some_and(|rule| !rule.skips_markers);
        let hides_surplus = site.state.scan_erases && copies.is_replica && sends_markers;
        let needs_work = match difference {
            Difference::Extra => hides_surplus,
            // Otherwise the destination may be newer.
            Difference::Metadata => site.state.scan_compares,
            Difference::Missing | Difference::Current | Difference::Versions => true,
        };
        if needs_work {
            enqueue(tx, site.id, &mut site.state, &name, Change { generation, erased_ms: Vec::new(), hides_surplus })?;
        }
        if tx.is_full() {
            site.state.scan_cursor = Some(name);
            break;
        }
    }
    Ok(())
}

/// Returns the key and the row of an entry in the queue.
pub(super) fn row_of(view: &dyn Read, id: BucketId, entry: &Bytes) -> Result<(Bytes, WorkRow), CoreError> {
    let name = entry.slice(work::QUEUED_SUBJECT.min(entry.len())..);
    let row = site::work_on(view, id, &name)?.ok_or_else(|| corrupt(work::QUEUE, "the entry has no row"))?;
    Ok((name, row))
}

/// Returns up to `limit` keys that are due and not `running`, oldest first.
pub(crate) fn offer(
    view: &dyn Read,
    id: BucketId,
    running: &[Bytes],
    limit: usize,
    now_ms: u64,
) -> Result<Vec<om::SiteKey>, CoreError> {
    let mut keys = Vec::new();
    // Retries get a quarter of the worker at most, so that keys that fail slowly cannot occupy it.
    for (lane, examined_max) in [(Lane::Failed, (running.len() + limit).div_ceil(4)), (Lane::Ready, usize::MAX)] {
        for entry in due_entries(view, &site::work_key(id, b""), lane, now_ms)?.take(examined_max) {
            let entry = entry?.0;
            if keys.len() >= limit {
                break;
            } else if !running.iter().any(|name| entry.get(work::QUEUED_SUBJECT..) == Some(name)) {
                let (key, row) = row_of(view, id, &entry)?;
                let oldest = oldest_from(view, id, &key, row.generation)?.map(|row| VersionId::of(&row).to_string());
                keys.push(om::SiteKey {
                    key,
                    oldest_version: oldest.unwrap_or_default(),
                    sequence: row.sequence,
                    leased_ms: now_ms,
                    erased_ms: row.erased_ms,
                    hides_surplus: row.hides_surplus,
                });
            }
        }
    }
    Ok(keys)
}

/// Returns a key's oldest version that has at least this generation.
fn oldest_from(view: &dyn Read, id: BucketId, name: &[u8], generation: u64) -> Result<Option<KeyRow>, CoreError> {
    let newest = past::prefix(id, name);
    let bound = past::key(id, name, generation);
    let rows = view.scan(version::TABLE, Bound::Included(&newest), Bound::Included(&bound), Direction::Reverse)?;
    match version::visible(rows).next() {
        Some(found) => Ok(found?.row),
        None => Ok(key::get(view, id, name)?.filter(|row| row.identity.generation >= generation)),
    }
}

pub(super) fn settle(tx: &mut Tx<'_>, site: &mut Site, results: &[om::SiteResult]) -> Result<(), CoreError> {
    let mut seen = BTreeSet::new();
    for om::SiteResult { key, error, kept_versions, .. } in results {
        // The view does not show this command's own changes.
        let Some(leased) = key.as_ref().filter(|leased| seen.insert(&leased.key)) else { continue };
        let Some(old) = site::work_on(tx.view, site.id, &leased.key)? else { continue };
        let kept_versions: Vec<_> = kept_versions.iter().take(KEPT_IDS_MAX).cloned().collect();
        let new = match (error.clone().map(Error::from), old.sequence == leased.sequence) {
            (Some(error), _) if kept_versions.is_empty() => Some(with_failure(old.clone(), &error, tx.stamp.now_ms)),
            (Some(error), true) => {
                Some(WorkRow { cause: Some(cause_row(&error)), attempts: 0, kept_versions, ..old.clone() })
            }
            (None, true) => None,
            // The row of a key that keeps changing never ends, so it must cover only what follows the lease.
            (error, false) => {
                let is_sent = error.is_none() && old.old_version_changed <= leased.sequence;
                let generation = if is_sent { leased.sequence.saturating_add(1) } else { old.generation };
                let queued_ms = old.queued_ms.max(leased.leased_ms);
                let erased_ms = old.erased_ms.strip_prefix(&leased.erased_ms[..]).unwrap_or(&old.erased_ms).to_vec();
                let hides_surplus = old.hides_surplus && !is_sent;
                let row = WorkRow { attempts: 0, cause: None, kept_versions, ..old.clone() };
                Some(WorkRow { generation, queued_ms, erased_ms, hides_surplus, ..row })
            }
        };
        write(&mut tx.batch, &mut site.state, site::work_key(site.id, &leased.key), Some(&old), new.as_ref());
    }
    Ok(())
}

/// Returns how far a version has been sent, whichever site it came from. The flag is set if it never can be.
fn progress(view: &dyn Read, bucket: &BucketRow, name: &[u8], row: &KeyRow) -> Result<(CopyStatus, bool), CoreError> {
    let id = BucketId(bucket.id);
    let has_rules = bucket.site.is_some_and(|role| role.has_rules) && bucket.layout() == Layout::ObjectStore;
    if !has_rules || row.is_hidden() || rules_of(view, id)?.rule_for(name).is_none() {
        return Ok((CopyStatus::None, false));
    }
    if site::get(view, id)?.scan_cursor.is_some_and(|cursor| name > &cursor[..]) {
        return Ok((CopyStatus::Pending, false));
    }
    let covers = |work: &WorkRow| work.generation <= row.identity.generation || work.generation == NO_CHANGE;
    let Some(work) = site::work_on(view, id, name)?.filter(covers) else { return Ok((CopyStatus::Completed, false)) };
    let kept = &work.kept_versions;
    Ok(match work.lane() {
        Lane::Ready => (CopyStatus::Pending, false),
        Lane::Failed => (CopyStatus::Failed, false),
        Lane::Skipped if kept.len() == KEPT_IDS_MAX || kept.contains(&VersionId::of(row).to_string()) => {
            (CopyStatus::Failed, true)
        }
        Lane::Skipped => (CopyStatus::Completed, false),
    })
}

/// Returns a version's `x-amz-replication-status`.
pub(crate) fn copy_status(
    view: &dyn Read,
    bucket: &BucketRow,
    name: &[u8],
    row: &KeyRow,
) -> Result<CopyStatus, CoreError> {
    Ok(if row.origin.is_replica { CopyStatus::Replica } else { progress(view, bucket, name, row)?.0 })
}

/// Returns whether the destination has had a version.
pub(crate) fn is_sent(view: &dyn Read, bucket: &BucketRow, name: &[u8], row: &KeyRow) -> Result<bool, CoreError> {
    Ok(progress(view, bucket, name, row)?.0 == CopyStatus::Completed)
}

/// Returns one of the first current versions that the destination has had.
pub(crate) fn sample(view: &NamespaceView<'_>, site: &Site) -> Result<Option<(Bytes, u64)>, CoreError> {
    let mut keys = Walk::from(view, &site.bucket, Bound::Unbounded, None)?;
    for _ in 0..SAMPLED_MAX {
        let Some((name, row)) = keys.next()? else { break };
        // The row of a key with an earlier version that is being erased does not cover the current one.
        if site::work_on(view, site.id, &name)?.is_none() && is_sent(view, &site.bucket, &name, &row)? {
            return Ok(Some((name, row.identity.generation)));
        }
    }
    Ok(None)
}

/// Returns whether a version has yet to be sent, so that it must not expire.
pub(crate) fn is_unsent(view: &dyn Read, bucket: &BucketRow, name: &[u8], row: &KeyRow) -> Result<bool, CoreError> {
    Ok(matches!(progress(view, bucket, name, row)?, (CopyStatus::Pending | CopyStatus::Failed, false)))
}
