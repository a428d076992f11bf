//! Decides when the next backup is due and which ones have expired. This module is pure.

use ozone_client::proto::om::v1::DeleteHoldList;
use ozone_common::id::ClusterId;

use crate::id::FUTURE_MAX_MS;
use crate::{BackupId, Entry, Manifest, State};

/// An incomplete backup of this age is taken to be abandoned, in milliseconds.
const ABANDONED_AFTER_MS: u64 = 24 * 3_600_000;

fn own_manifest(entry: &Entry, cluster: ClusterId) -> Option<&Manifest> {
    entry.manifest().filter(|manifest| manifest.cluster().is_ok_and(|other| other == cluster))
}

/// Returns the time of the cluster's newest complete backup. One that is dated in the future does not count, because it
/// would suspend the schedule until then.
pub fn last_success_ms(entries: &[Entry], cluster: ClusterId, now_ms: u64) -> Option<u64> {
    let ids = entries.iter().filter_map(|entry| own_manifest(entry, cluster)).map(|manifest| manifest.id);
    ids.filter(|id| !id.is_future(now_ms)).map(|id| id.created_ms).max()
}

/// Returns the backups that the schedule deletes if `latest` is the newest complete one. `expiry_ms` is the OM's
/// expiry time, which a wrong clock cannot advance.
pub fn expired(entries: &[Entry], cluster: ClusterId, latest: BackupId, expiry_ms: u64) -> Vec<BackupId> {
    let is_expired = |entry: &&Entry| match (&entry.state, own_manifest(entry, cluster)) {
        (State::Incomplete, _) => entry.id.created_ms.saturating_add(ABANDONED_AFTER_MS) <= expiry_ms,
        (_, Some(manifest)) => manifest.expires_ms != 0 && manifest.expires_ms <= expiry_ms,
        (_, None) => false,
    };
    entries.iter().filter(is_expired).map(|entry| entry.id).filter(|id| *id != latest).collect()
}

/// Returns the scheduled backups that are dated in the future and have outlived their retention. Their pins show that,
/// because the OM moves a pin back when its time is corrected. Returns none while the OM's own time is in doubt,
/// and never `latest`.
pub fn expired_by_pin(
    entries: &[Entry],
    cluster: ClusterId,
    latest: BackupId,
    holds: &DeleteHoldList,
) -> Vec<BackupId> {
    let is_time_right = holds.now_ms <= holds.expiry_ms.saturating_add(FUTURE_MAX_MS);
    let has_pin = |id: BackupId| holds.holds.iter().any(|hold| hold.name == format!("backup/{id}"));
    let manifests = entries.iter().filter_map(|entry| own_manifest(entry, cluster));
    let pinned = manifests.filter(|manifest| manifest.expires_ms != 0 && manifest.pinned_until_ms != 0);
    pinned
        .map(|manifest| manifest.id)
        .filter(|id| is_time_right && *id != latest && id.is_future(holds.now_ms) && !has_pin(*id))
        .collect()
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::DeleteHold;

    use super::*;
    use crate::backup_test::{CLUSTER, manifest};

    const NOW: u64 = 10 * ABANDONED_AFTER_MS;

    fn complete(created_ms: u64, expires_ms: u64, cluster: ClusterId) -> Entry {
        let manifest = Manifest { expires_ms, cluster: cluster.to_string(), ..manifest(created_ms) };
        Entry { id: manifest.id, state: State::Complete(manifest) }
    }

    fn other(created_ms: u64, state: State) -> Entry {
        Entry { id: manifest(created_ms).id, state }
    }

    #[test]
    fn expires_only_old_scheduled_and_abandoned_backups() {
        let latest = complete(7, 8, CLUSTER);
        for (entry, is_expired) in [
            (complete(1, NOW, CLUSTER), true),
            (complete(1, NOW + 1, CLUSTER), false),
            (complete(1, 0, CLUSTER), false),
            (complete(1, 2, ClusterId::from_bytes([9; 16])), false),
            (latest.clone(), false),
            (other(NOW - ABANDONED_AFTER_MS, State::Incomplete), true),
            (other(NOW - ABANDONED_AFTER_MS + 1, State::Incomplete), false),
            (other(1, State::Unreadable(crate::corrupt("another key"))), false),
        ] {
            let ids = expired(std::slice::from_ref(&entry), CLUSTER, latest.id, NOW);
            assert_eq!(!ids.is_empty(), is_expired, "{entry:?}");
        }
    }

    #[test]
    fn scheduled_backup_from_the_future_expires_with_its_pin() {
        const LATER: u64 = NOW + FUTURE_MAX_MS + 1;
        for (created_ms, expires_ms, pinned_until_ms, has_pin, expiry_ms, is_expired) in [
            (LATER, 2 * LATER, 2 * LATER, false, NOW, true),
            (LATER, 2 * LATER, 2 * LATER, true, NOW, false),
            (LATER, 2 * LATER, 2 * LATER, false, NOW - FUTURE_MAX_MS - 1, false),
            (LATER - 1, 2 * LATER, 2 * LATER, false, NOW, false),
            (LATER, 0, 2 * LATER, false, NOW, false),
            (LATER, 2 * LATER, 0, false, NOW, false),
        ] {
            let (id, latest) = (manifest(created_ms).id, manifest(NOW).id);
            let manifest = Manifest { expires_ms, pinned_until_ms, ..manifest(created_ms) };
            let mut holds = DeleteHoldList { now_ms: NOW, expiry_ms, ..Default::default() };
            holds.holds.extend(has_pin.then(|| DeleteHold { name: format!("backup/{id}"), ..Default::default() }));
            let entries = [other(created_ms, State::Complete(manifest))];
            let expired = |latest| expired_by_pin(&entries, CLUSTER, latest, &holds);
            assert_eq!(!expired(latest).is_empty(), is_expired, "{entries:?} {holds:?}");
            assert_eq!(expired(id), []);
        }
    }

    #[test]
    fn last_success_ignores_foreign_incomplete_and_future_backups() {
        let entries = [
            complete(5, 0, CLUSTER),
            complete(6, 0, ClusterId::from_bytes([9; 16])),
            other(7, State::Incomplete),
            complete(NOW + FUTURE_MAX_MS + 1, 0, CLUSTER),
        ];
        assert_eq!(last_success_ms(&entries, CLUSTER, NOW), Some(5));
        assert_eq!(last_success_ms(&entries[1..], CLUSTER, NOW), None);
    }
}
