//! Describes how far a bucket is replicated.

use std::ops::Bound;

use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::{Site, queue, rounds};
use crate::core::CoreError;
use crate::tables::work::{self, Lane, WorkRow};
use crate::tables::{decode, site};

/// LIMIT: the failed keys whose ages count for the lag. Their lane is ordered by the time of the next attempt.
const FAILED_EXAMINED_MAX: usize = 100;

pub(crate) fn describe(view: &dyn Read, site: &Site, now_ms: u64) -> Result<om::BucketSite, CoreError> {
    let (rules, state, mirror) = (site.rules(view)?, &site.state, &site.state.mirror);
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
        can_switch: site.role.is_read_only() || site.role.epoch != 0 || state.peer_created_ms != 0,
        is_receiving: mirror.incoming.is_some(),
        ..Default::default()
    };
    if !site.role.sends() {
        status.kept_keys += state.ready + state.failed;
        let was_primary = site.is_mirror() && site.role.has_rules && mirror.incoming.is_none() && !mirror.is_unwritten;
        if was_primary && rounds::has_changes(view, site)? {
            // As in HDFS, `.` is the current tree. The first round from the other site will save it.
            status.kept_snapshots.push(om::KeptSnapshot { name: ".".to_owned(), base: mirror.base.clone() });
        }
        return Ok(status);
    }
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
    let is_scanning = state.scan_cursor.is_some();
    Ok(om::BucketSite {
        is_behind: match site.is_mirror() {
            true => mirror.is_due || mirror.outgoing.is_some() || rounds::has_changes(view, site)?,
            false => is_scanning || state.ready + state.failed != 0,
        },
        is_scanning,
        lag_ms: now_ms.saturating_sub(oldest_ms),
        pending_keys: state.ready,
        failed_keys: state.failed + mirror.failed_files,
        error: error.unwrap_or_default(),
        ..status
    })
}

/// Returns one page of the keys whose changes the destination may lack.
pub(crate) fn unsent_keys(view: &dyn Read, site: &Site, after: &[u8]) -> Result<Vec<om::UnsentKey>, CoreError> {
    let (prefix, mut keys) = (site::work_key(site.id, b""), Vec::new());
    let rows = view.scan_prefix(work::TABLE, &prefix, Bound::Excluded(&site::work_key(site.id, after)))?;
    for entry in rows.take(LIST_LIMIT_MAX as usize) {
        let (row_key, value) = entry?;
        let row: WorkRow = decode(work::TABLE, value)?;
        let (lane, cause) = (row.lane(), row.cause.unwrap_or_default().message);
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
