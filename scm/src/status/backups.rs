//! Decides whether the backups are overdue or have stopped.
//!
//! The schedule is in each manager's own settings, which a new or reinstalled one may lack. The history therefore
//! records that the cluster has a schedule, until a leader has `backup.interval` set to 0.

use ozone_common::Result;
use ozone_common::config::TimeSpan;
use ozone_common::time::Utc;
use ozone_proto::scm::v1::BackupSchedule;

use crate::scm::{Scm, storage_error};
use crate::tables::history::Condition;

/// The subject whose state is the schedule's interval in milliseconds, or 0 if the cluster has no schedule.
pub(super) const SCHEDULE: &str = "backup-schedule";
/// The subject whose state is the time of the last backup in milliseconds, or [`OVERDUE`].
pub(super) const LAST: &str = "backup";
pub(super) const OVERDUE: &str = "overdue";

/// Returns the interval that a leader with `schedule` records, or `None` if it leaves the record as it is.
pub(super) fn interval_to_record(schedule: &BackupSchedule) -> Option<u64> {
    (!schedule.target.is_empty() || schedule.interval_ms == 0).then_some(schedule.interval_ms)
}

/// Returns the warning of this SCM, which must be the leader.
pub(super) fn warning(scm: &Scm) -> Result<Option<String>> {
    let Some(schedule) = scm.observations.backups.lock().schedule.clone() else { return Ok(None) };
    let recorded = |subject| Condition::get(&scm.log.view(), subject).map_err(storage_error);
    Ok(check(&schedule, recorded(SCHEDULE)?.as_ref(), recorded(LAST)?.as_ref(), scm.now_ms()))
}

/// Returns the warning, given the leader's `schedule` and the conditions [`SCHEDULE`] and [`LAST`].
fn check(
    schedule: &BackupSchedule,
    recorded: Option<&Condition>,
    last: Option<&Condition>,
    now_ms: u64,
) -> Option<String> {
    let number = |condition: &Condition| condition.state.parse::<u64>().ok().filter(|number| *number != 0);
    let recorded = recorded.and_then(|condition| Some((number(condition)?, condition.since_ms)));
    if schedule.target.is_empty() {
        let interval = TimeSpan::millis(recorded.filter(|_| schedule.interval_ms != 0)?.0);
        return Some(format!(
            "backups have stopped, because the SCM that leads has no `backup.target`. The cluster's schedule is one \
             backup every {interval}. Add the target to each manager's settings file, or end the schedule with \
             `ozone admin config set backup.interval 0s`, and then restart the managers"
        ));
    }
    let is_old = |time_ms: u64| now_ms.saturating_sub(time_ms) > schedule.interval_ms.saturating_mul(2);
    let cause = match schedule.failure.as_str() {
        "" => String::new(),
        cause => format!("; the last attempt failed: {cause}"),
    };
    // The target may hang, so a leader that has not listed it relies on the record.
    let last_ms = Some(schedule.last_success_ms).filter(|time_ms| *time_ms != 0).or_else(|| number(last?));
    match last_ms {
        Some(time_ms) => {
            is_old(time_ms).then(|| format!("backup overdue: the last is from {}{cause}", Utc::from_ms(time_ms)))
        }
        None => {
            let was_overdue = last.is_some_and(|condition| condition.state == OVERDUE);
            let is_overdue = !cause.is_empty() || was_overdue || recorded.is_some_and(|(_, since_ms)| is_old(since_ms));
            is_overdue.then(|| format!("backup overdue: no recent one was found{cause}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_overdue_after_two_intervals_whichever_scm_leads() {
        // Columns: the leader's target, interval, last success and failure; the recorded interval with its start, and
        // the recorded last backup; the warning at the time 100.
        for (target, interval_ms, last_success_ms, failure, (interval, since_ms), last, expected) in [
            ("/b", 10, 0, "", ("", 0), "", ""),
            ("/b", 10, 0, "no key", ("", 0), "", "no recent one was found; the last attempt failed: no key"),
            ("/b", 10, 80, "no key", ("10", 0), "", ""),
            ("/b", 10, 79, "no key", ("10", 0), "", "failed: no key"),
            ("/b", 10, 79, "", ("10", 0), "", "the last is from"),
            ("/b", 10, 200, "", ("10", 0), OVERDUE, ""),
            // The target hangs.
            ("/b", 10, 0, "", ("10", 80), "", ""),
            ("/b", 10, 0, "", ("10", 79), "", "no recent one"),
            ("/b", 10, 0, "", ("10", 0), "80", ""),
            ("/b", 10, 0, "", ("10", 0), "79", "the last is from"),
            ("/b", 10, 0, "", ("10", 99), OVERDUE, "no recent one"),
            // The leader has no target.
            ("", 10, 0, "", ("", 0), "", ""),
            ("", 10, 0, "", ("7200000", 99), "99", "one backup every 2h"),
            ("", 0, 0, "", ("10", 0), OVERDUE, ""),
            ("", 10, 0, "", ("0", 0), OVERDUE, ""),
        ] {
            let (target, failure) = (target.to_owned(), failure.to_owned());
            let schedule = BackupSchedule { target, interval_ms, last_success_ms, failure, ..Default::default() };
            let condition = |state: &str| (!state.is_empty()).then(|| Condition { state: state.into(), since_ms });
            let found = check(&schedule, condition(interval).as_ref(), condition(last).as_ref(), 100);
            let found = found.unwrap_or_default();
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{schedule:?}: {found}");
        }
    }
}
