//! Describes how far a bucket is replicated.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::{Site, queue, rounds};
use crate::core::CoreError;
use crate::tables::site::PairRow;
use crate::tables::work::{self, Lane, WorkRow};
use crate::tables::{decode, site};

/// LIMIT: the failed keys whose ages count for the lag. Their lane is ordered by the time of the next attempt.
const FAILED_EXAMINED_MAX: usize = 100;

/// What a source has yet to send.
pub(crate) struct Backlog {
    pub is_empty: bool,
    /// The time of the oldest such change, or the present.
    oldest_ms: u64,
    /// The time before which all changes have been sent, or 0 if that is unknown.
    pub complete_ms: u64,
    /// One of the failures.
    error: Option<String>,
}

/// `now_ms` must precede the read of `view`.
pub(crate) fn backlog(view: &dyn Read, site: &Site, now_ms: u64) -> Result<Backlog, CoreError> {
    let state = &site.state;
    let mirror = &site.state.mirror;
    let mut oldest_ms = if mirror.behind_since_ms == 0 { now_ms } else { mirror.behind_since_ms };
    let mut error = mirror.failure.cause.clone().map(|cause| cause.message);
    for (lane, count, limit) in [(Lane::Ready, state.ready, 1), (Lane::Failed, state.failed, FAILED_EXAMINED_MAX)] {
        if count == 0 {
            continue;
        }
        let entries = view.scan_prefix(work::QUEUE, &site::work_key(site.id, &[lane as u8]), Bound::Unbounded)?;
        for entry in entries.take(limit) {
            let (name, row) = queue::row_of(view, site.id, &entry?.0)?;
            oldest_ms = oldest_ms.min(row.queued_ms);
            error = error.or(row.cause.map(|cause| format!("`{}`: {}", String::from_utf8_lossy(&name), cause.message)));
        }
    }
    let (is_empty, sent_ms) = match site.is_mirror() {
        true => (!(mirror.is_due || mirror.outgoing.is_some() || rounds::has_changes(view, site)?), mirror.base_ms),
        false => {
            let knows_oldest = state.scan_cursor.is_none() && state.failed <= FAILED_EXAMINED_MAX as u64;
            (knows_oldest && state.ready + state.failed == 0, if knows_oldest { oldest_ms } else { 0 })
        }
    };
    let complete_ms = match is_empty {
        true => now_ms.max(state.changed_ms).max(state.scanned_ms),
        false if sent_ms > state.scanned_ms => sent_ms,
        false => 0,
    };
    Ok(Backlog { is_empty, oldest_ms, complete_ms, error })
}

pub(crate) fn describe(view: &dyn Read, site: &Site, now_ms: u64) -> Result<om::BucketSite, CoreError> {
    let rules = site.rules(view)?;
    let state = &site.state;
    let mirror = &site.state.mirror;
    let mut status = om::BucketSite {
        bucket: Some(site.address.to_wire()),
        role: Some(site.role),
        is_mirror: site.is_mirror(),
        remote: rules.remote().to_owned(),
        destination: rules.destination,
        interval_ms: rules.interval_ms,
        kept_keys: state.kept,
        kept_snapshots: mirror.kept.clone(),
        mirrored_ms: mirror.base_ms,
        can_switch: site.role.is_read_only() || site.role.epoch != 0 || state.pair.is_some(),
        is_receiving: mirror.incoming.is_some(),
        partner: state.pair.as_ref().map(|pair| pair.partner.clone()),
        progress: state.pair.as_ref().map(|pair| pair.progress.clone()),
        ..Default::default()
    };
    if let Some(PairRow { is_source: false, progress, since_ms, .. }) = &state.pair {
        let complete_ms = if progress.complete_ms == 0 { *since_ms } else { progress.complete_ms };
        status.is_destination = true;
        status.interval_ms = progress.interval_ms;
        status.lag_ms = now_ms.saturating_sub(complete_ms);
    }
    if !site.role.sends() {
        status.kept_keys += state.ready + state.failed;
        let was_primary = site.is_mirror() && site.role.has_rules && mirror.incoming.is_none() && !mirror.is_unwritten;
        if was_primary && rounds::has_changes(view, site)? {
            // As in HDFS, `.` is the current tree. The first round from the other site will save it.
            status.kept_snapshots.push(om::KeptSnapshot { name: ".".to_owned(), base: mirror.base.clone() });
        }
        return Ok(status);
    }
    let backlog = backlog(view, site, now_ms)?;
    let own = om::SiteProgress { complete_ms: backlog.complete_ms, kept_keys: state.kept, ..Default::default() };
    Ok(om::BucketSite {
        is_behind: !backlog.is_empty || site.is_unconfirmed() || state.is_repair_due,
        is_scanning: state.scan_cursor.is_some(),
        lag_ms: status.lag_ms.max(now_ms.saturating_sub(backlog.oldest_ms)),
        pending_keys: state.ready,
        failed_keys: state.failed + mirror.failed_files,
        error: backlog.error.unwrap_or_default(),
        progress: status.progress.take().or(Some(own)),
        ..status
    })
}

/// Returns the keys after `after` that wait for their first attempt, up to `limit` rows. If more rows may follow, also
/// returns the last key that it has examined.
pub(crate) fn pending_keys(
    view: &dyn Read,
    site: &Site,
    after: &[u8],
    limit: usize,
) -> Result<(BTreeSet<Bytes>, Option<Bytes>), CoreError> {
    let prefix = site::work_key(site.id, b"");
    let mut pending = BTreeSet::new();
    let rows = view.scan_prefix(work::TABLE, &prefix, Bound::Excluded(&site::work_key(site.id, after)))?;
    for (count, entry) in (1..).zip(rows) {
        let (row_key, value) = entry?;
        let key = row_key.slice(prefix.len()..);
        pending.extend((decode::<WorkRow>(work::TABLE, value)?.lane() == Lane::Ready).then(|| key.clone()));
        if count == limit {
            return Ok((pending, Some(key)));
        }
    }
    Ok((pending, None))
}

/// Returns one page of the keys whose changes the destination may lack.
pub(crate) fn unsent_keys(view: &dyn Read, site: &Site, after: &[u8]) -> Result<Vec<om::UnsentKey>, CoreError> {
    let prefix = site::work_key(site.id, b"");
    let mut keys = Vec::new();
    let rows = view.scan_prefix(work::TABLE, &prefix, Bound::Excluded(&site::work_key(site.id, after)))?;
    for entry in rows.take(LIST_LIMIT_MAX as usize) {
        let (row_key, value) = entry?;
        let row: WorkRow = decode(work::TABLE, value)?;
        let lane = row.lane();
        let cause = row.cause.unwrap_or_default().message;
        let (state, reason) = match lane {
            Lane::Skipped => ("kept", cause),
            _ if !site.role.sends() => {
                let step = if [0, queue::NO_CHANGE].contains(&row.generation) { "compared" } else { "sent" };
                ("kept", format!("it had not been {step} when the other site was promoted"))
            }
            Lane::Ready => ("pending", cause),
            Lane::Failed => ("failed", cause),
        };
        let key = row_key.slice(prefix.len()..);
        keys.push(om::UnsentKey { key, state: state.to_owned(), reason, versions: row.kept_versions });
    }
    Ok(keys)
}
