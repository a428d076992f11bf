//! Reports how a cluster is set up wrongly: differing settings, replications that it cannot write, and no backup.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::om::v1::Space;
use ozone_client::proto::scm::v1::{DifferenceKind, Overview, SettingDifference};

use super::hosts::Locator;
use super::managers::Assessed;
use super::problem::{Problem, ProblemCode as Code};
use super::text::{names, quoted};

pub(super) fn check_settings(overview: &Overview, problems: &mut Vec<Problem>) {
    problems.extend(overview.setting_differences.iter().map(describe_difference));
}

fn describe_difference(difference: &SettingDifference) -> Problem {
    let SettingDifference { name, stored, hosts, .. } = difference;
    let values = names(&hosts.iter().map(|it| format!("{} on {}", it.value, it.host)).collect::<Vec<_>>());
    let text = match difference.kind() {
        DifferenceKind::NeedsRestart => {
            let hosts = names(&hosts.iter().map(|it| it.host.clone()).collect::<Vec<_>>());
            return Code::RestartNeeded.with(format!("The new value of `{name}` needs a restart of {hosts}."));
        }
        DifferenceKind::Overridden => {
            format!("The cluster's `{name}` is {stored}, and overrides {values}. Remove it from the hosts' settings.")
        }
        DifferenceKind::Rejected => format!("Hosts ignore the cluster's `{name}`, which is {stored}: {values}."),
        DifferenceKind::Disagreement | DifferenceKind::Unspecified => format!(
            "The hosts disagree on `{name}`: {values}. Choose one value with `ozone admin config set {} VALUE`.",
            quoted(name)
        ),
    };
    Code::SettingsDiffer.with(text)
}

/// Reports the default replication, and those that writers have requested, if there are too few datanodes for them.
pub(super) fn check_replications(overview: &Overview, problems: &mut Vec<Problem>) {
    let Some(tolerance) = &overview.tolerance else { return };
    // `WRITES_REFUSED` describes the default replication once a write has failed.
    let is_reported = !overview.allocation_error.is_empty() || !overview.safe_mode.is_empty();
    let default = tolerance.writes.iter().filter(|writes| writes.too_few_datanodes && !is_reported);
    let default = default.map(|writes| (writes, "The default replication is too wide"));
    let requested = tolerance.unwritable.iter().map(|writes| (writes, "A recent write was refused"));
    let causes: BTreeMap<&String, &str> =
        requested.chain(default).filter_map(|(writes, origin)| Some((writes.warnings.first()?, origin))).collect();
    problems
        .extend(causes.iter().map(|(cause, origin)| Code::ReplicationUnwritable.with(format!("{origin}: {cause}."))));
}

pub(super) fn check_backup(overview: &Overview, space: Option<&Space>, om: &Assessed, problems: &mut Vec<Problem>) {
    if !overview.backup_warning.is_empty() {
        return problems.push(Code::BackupOverdue.with(format!("Metadata {}.", overview.backup_warning)));
    }
    let Some(schedule) = &overview.backups else { return };
    if !schedule.failure.is_empty() {
        let text = format!("The backup schedule has failed, and will try again. Reason: {}.", schedule.failure);
        return problems.push(Code::BackupFailing.with(text));
    }
    // A pin shows that an admin or a script has made a backup within `backup.retention`.
    let Some(space) = space.filter(|space| schedule.target.is_empty() && space.pins.is_empty()) else { return };
    let locator = Locator::new(Some(overview));
    let machines: BTreeSet<&str> =
        om.voters.iter().map(|voter| locator.machine(locator.host(&voter.address))).collect();
    let has_keys = [space.live, space.versions, space.snapshots] != [0; 3];
    let is_exposed = schedule.warn_if_missing && has_keys && machines.len() == 1;
    let text = match is_exposed {
        true => {
            "One host has all the metadata, and no backup is scheduled. Run `ozone admin backup keygen`, and set \
             `backup.target` in the settings file to a place on another machine."
        }
        false => {
            "No backup of the metadata is scheduled. To get one, set `backup.target` in each manager's settings file."
        }
    };
    let interval = if schedule.interval_ms == 0 { " The schedule also needs a `backup.interval` above 0." } else { "" };
    problems.push(Code::BackupMissing.with(format!("{text}{interval}")).informational_if(!is_exposed));
}
