//! Records which audit logs the roles have had, so that a search can name those that it does not find.
//!
//! A log is recorded from its role's first report of it. It ends when no role writes it, and its host has no role of
//! that kind which is down and may return with it.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::Result;
use ozone_proto::scm::v1::{AuditLogInUse, AuditRole, AuditRoleState, EndedAuditLog};

use super::audit;
use crate::core::Command;
use crate::scm::{Scm, storage_error};
use crate::tables::audit_log::{AuditLog, FIRST_LAYOUT, UNKNOWN};
use crate::tables::node;
use crate::tables::security::NamedRow;

/// LIMIT: maximum number of ended logs on record. The oldest ones become unknown.
const ENDED_MAX: usize = 2048;
/// LIMIT: maximum number of logs in one command. The rest follow in further commands.
const LOGS_PER_COMMAND: usize = 256;

/// The logs by the names of their rows.
type Table = BTreeMap<String, AuditLog>;

/// Stores the changes since the last call.
pub(crate) async fn record(scm: &Scm) -> Result<()> {
    scm.log.read_barrier().await?;
    let Some(mut before) = stored(scm)? else { return Ok(()) };
    let mut changes = Vec::new();
    for (name, log) in current(scm, before.clone(), &audit::roles(scm)?)? {
        if before.remove(&name).as_ref() != Some(&log) {
            changes.push((name, Some(log)));
        }
    }
    // ORDER: a log is deleted only after the row `UNKNOWN` covers it.
    changes.extend(before.into_keys().map(|name| (name, None)));
    for logs in changes.chunks(LOGS_PER_COMMAND) {
        scm.log.propose(None, Command::SetAuditLogs(logs.to_vec())).await?;
    }
    Ok(())
}

/// Returns the logs that have ended since a time, and the time up to which there may have been others.
pub(super) fn ended(scm: &Scm, roles: &[AuditRole], since_ms: u64) -> Result<(Vec<EndedAuditLog>, u64)> {
    let Some(stored) = stored(scm)? else { return Ok((Vec::new(), u64::MAX)) };
    let mut table = current(scm, stored, roles)?;
    let unknown_until_ms = table.remove(UNKNOWN).and_then(|row| row.ended_ms).unwrap_or(0);
    let describe = |log: AuditLog| {
        let ended_ms = log.ended_ms.filter(|ms| *ms >= since_ms)?;
        let AuditLog { serial, host, service, since_ms, has_no_file, .. } = log;
        Some(EndedAuditLog { serial, since_ms, has_no_file, host, service, ended_ms })
    };
    Ok((table.into_values().filter_map(describe).collect(), unknown_until_ms))
}

/// Returns the rows, or `None` until the upgrade that introduces them is finalized.
fn stored(scm: &Scm) -> Result<Option<Table>> {
    if scm.log.layout().map_err(storage_error)?.is_some_and(|layout| layout < FIRST_LAYOUT) {
        return Ok(None);
    }
    Ok(Some(AuditLog::all(&scm.log.view()).map_err(storage_error)?.into_iter().collect()))
}

/// Returns the rows as they follow from the latest reports.
fn current(scm: &Scm, mut table: Table, roles: &[AuditRole]) -> Result<Table> {
    let now_ms = scm.env.clock.now_ms();
    // A new cluster gets the row with its first datanode, so this one has run an earlier release.
    if !table.contains_key(UNKNOWN) && !node::all(&scm.log.view()).map_err(storage_error)?.is_empty() {
        // ORDER: read the row again, because that datanode may have just registered.
        let row = AuditLog::get(&scm.log.view(), UNKNOWN).map_err(storage_error)?;
        table.insert(UNKNOWN.to_owned(), row.unwrap_or_else(|| AuditLog::unknown_until(now_ms)));
    }
    let serving = BTreeSet::from_iter(roles.iter().map(|role| &role.id[..]));
    let mut reported = Vec::new();
    for (client, host, report) in scm.observations.activity.lock().by_session(scm.env.clock.boot()) {
        let Some(AuditLogInUse { serial, since_ms, has_no_file }) = report.audit_log else { continue };
        let (host, service) = (host.to_owned(), report.service.clone());
        let log = AuditLog { serial, host, service, since_ms, ended_ms: None, has_no_file };
        reported.push((log, serving.contains(&client.as_bytes()[..])));
    }
    reconcile(&mut table, reported, roles, now_ms);
    Ok(table)
}

/// Applies the reported logs, each with whether its role still serves.
fn reconcile(table: &mut Table, reported: Vec<(AuditLog, bool)>, roles: &[AuditRole], now_ms: u64) {
    let mut written = BTreeSet::new();
    for (log, is_serving) in reported {
        let row = table.entry(format!("{:016x}", log.serial)).or_insert_with(|| log.clone());
        // Of the roles that share a process, the first names the log.
        if is_serving && written.insert(log.serial) {
            *row = log;
        }
    }
    let absent = roles.iter().filter(|role| role.state() != AuditRoleState::Serving);
    let absent = BTreeSet::from_iter(absent.map(|role| (role.host.as_str(), role.service.as_str())));
    for log in table.values_mut() {
        if !written.contains(&log.serial) && !absent.contains(&(log.host.as_str(), log.service.as_str())) {
            log.ended_ms.get_or_insert(now_ms);
        }
    }
    let known = table.iter().filter(|(name, _)| *name != UNKNOWN);
    let mut ended = Vec::from_iter(known.filter_map(|(name, log)| Some((log.ended_ms?, name.clone()))));
    ended.sort_unstable();
    for (ended_ms, name) in &ended[..ended.len().saturating_sub(ENDED_MAX)] {
        table.remove(name);
        let unknown = table.entry(UNKNOWN.to_owned()).or_default();
        unknown.ended_ms = unknown.ended_ms.max(Some(*ended_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(serial: u64) -> AuditLog {
        AuditLog { serial, host: "h1".into(), service: "om".into(), ..AuditLog::default() }
    }

    #[test]
    fn a_log_ends_when_its_role_cannot_return_with_it() {
        let state = AuditRoleState::Down.into();
        let down = [AuditRole { host: "h1".into(), service: "om".into(), state, ..AuditRole::default() }];
        let mut table = Table::new();
        for (now_ms, reported, roles, ends) in [
            (1, vec![(log(1), true)], &[][..], &[None][..]),
            (2, vec![], &down[..], &[None][..]),
            (3, vec![(log(1), false), (log(2), true)], &[][..], &[Some(3), None][..]),
            (4, vec![], &[][..], &[Some(3), Some(4)][..]),
            (5, vec![(log(1), true), (log(3), false)], &[][..], &[None, Some(4), Some(5)][..]),
        ] {
            reconcile(&mut table, reported, roles, now_ms);
            assert_eq!(Vec::from_iter(table.values().map(|log| log.ended_ms)), ends, "at {now_ms}");
        }
    }

    #[test]
    fn the_oldest_logs_become_unknown() {
        let mut table = Table::new();
        reconcile(&mut table, vec![(log(u64::MAX), false)], &[], 7);
        reconcile(&mut table, (1..=ENDED_MAX as u64).map(|serial| (log(serial), false)).collect(), &[], 9);
        assert_eq!(table.remove(UNKNOWN), Some(AuditLog::unknown_until(7)));
        assert_eq!(Vec::from_iter(table.values().map(|log| log.ended_ms)), [Some(9); ENDED_MAX]);
    }
}
