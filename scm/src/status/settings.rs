//! Compares the cluster settings that the roles report with each other and with the stored ones.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{DifferenceKind, HostValue, ReportActivity, RoleSetting, RoleSettings, SettingDifference};
use prost::Message;

use crate::scm::Scm;
use crate::tables::settings::Settings;

/// LIMIT: maximum size of the settings in a role's report, in bytes.
const REPORT_MAX: usize = 32 << 10;
/// LIMIT: maximum number of hosts in one difference.
const HOSTS_MAX: usize = 100;

/// Checks the settings in a report, whose service the caller has verified.
pub(super) fn check(report: &ReportActivity) -> Result<()> {
    match &report.settings {
        Some(settings) if settings.encoded_len() > REPORT_MAX => {
            Err(Error::invalid(format!("the settings in an activity report cannot exceed {REPORT_MAX} bytes")))
        }
        Some(settings) if !settings.defaults.is_empty() && report.service != "scm" => {
            Err(Error::new(ErrorCode::PermissionDenied, "only an SCM may propose default settings"))
        }
        _ => Ok(()),
    }
}

/// Returns how the running roles differ from each other and from `stored`.
pub(crate) fn differences(scm: &Scm, stored: &Settings) -> Vec<SettingDifference> {
    let reports = scm.observations.activity.lock();
    let roles = reports.by_host(scm.env.clock.boot());
    compare(stored, roles.filter_map(|(host, report)| Some((host, report.settings.as_ref()?))))
}

/// Returns the hosts with a running role that does not have the `stored` settings.
pub(crate) fn pending_hosts(scm: &Scm, stored: &Settings) -> Vec<String> {
    let reports = scm.observations.activity.lock();
    let version = |report: &ReportActivity| report.settings.as_ref().map_or(0, |settings| settings.version);
    let pending = reports.by_host(scm.env.clock.boot()).filter(|(_, report)| version(report) != stored.version);
    pending.map(|(host, _)| host.to_owned()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn compare<'a>(stored: &Settings, roles: impl Iterator<Item = (&'a str, &'a RoleSettings)>) -> Vec<SettingDifference> {
    use DifferenceKind::{Disagreement, NeedsRestart, Overridden, Rejected};
    let mut found = BTreeMap::<(&str, DifferenceKind), BTreeSet<(&str, &str)>>::new();
    // A role with another version is about to receive the stored one.
    for (host, role) in roles.filter(|(_, role)| role.version == stored.version) {
        for RoleSetting { name, value, until_restart, overridden, rejected } in &role.settings {
            let is_binding = stored.find(name).is_some_and(|setting| !setting.is_default);
            let value = value.as_ref().filter(|_| !is_binding);
            let others = [(Overridden, overridden), (NeedsRestart, until_restart), (Rejected, rejected)];
            for (kind, value) in
                others.map(|(kind, value)| (kind, value.as_ref())).into_iter().chain([(Disagreement, value)])
            {
                if let Some(value) = value {
                    found.entry((name, kind)).or_default().insert((host, value));
                }
            }
        }
    }
    let mut differences = Vec::new();
    for ((name, kind), hosts) in found {
        let mut counts = BTreeMap::<&str, usize>::new();
        hosts.iter().for_each(|(_, value)| *counts.entry(value).or_default() += 1);
        if kind == Disagreement && counts.len() == 1 {
            continue;
        }
        // If the list is cut, it keeps the hosts with the rarest values.
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|(_, value)| counts[value]);
        hosts.truncate(HOSTS_MAX);
        hosts.sort_unstable();
        differences.push(SettingDifference {
            name: name.to_owned(),
            kind: kind.into(),
            stored: stored.find(name).map(|setting| setting.value.clone()).unwrap_or_default(),
            hosts: hosts
                .into_iter()
                .map(|(host, value)| HostValue { host: host.into(), value: value.into() })
                .collect(),
        });
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(version: u64, value: &str, change: fn(&mut RoleSetting)) -> RoleSettings {
        let mut setting = RoleSetting { name: "a".into(), value: Some(value.into()), ..RoleSetting::default() };
        change(&mut setting);
        RoleSettings { version, settings: vec![setting], defaults: Vec::new() }
    }

    fn describe(stored: &Settings, roles: &[(&str, RoleSettings)]) -> Vec<String> {
        let describe = |difference: SettingDifference| {
            let hosts: Vec<_> = difference.hosts.iter().map(|one| format!("{}={}", one.host, one.value)).collect();
            format!("{:?} {}", difference.kind(), hosts.join(" "))
        };
        compare(stored, roles.iter().map(|(host, role)| (*host, role))).into_iter().map(describe).collect()
    }

    #[test]
    fn hosts_disagree_only_while_no_stored_value_is_binding() {
        let mut stored = Settings::default();
        let mut roles = vec![("h1", role(0, "1", |_| {})), ("h1", role(0, "1", |_| {})), ("h3", role(7, "3", |_| {}))];
        assert!(describe(&stored, &roles).is_empty());
        roles.push(("h2", role(0, "2", |_| {})));
        assert_eq!(describe(&stored, &roles), ["Disagreement h1=1 h2=2"]);
        stored.set("a", Some("2".into()), true);
        assert_eq!(describe(&stored, &roles), ["Disagreement h1=1 h2=2"]);
        stored.set("a", Some("2".into()), false);
        let roles = [
            ("h1", role(0, "2", |setting| setting.overridden = Some("1".into()))),
            ("h2", role(0, "2", |setting| setting.until_restart = Some("0".into()))),
            ("h3", role(0, "3", |setting| setting.rejected = Some("why".into()))),
        ];
        assert_eq!(describe(&stored, &roles), ["Overridden h1=1", "NeedsRestart h2=0", "Rejected h3=why"]);
    }

    #[test]
    fn a_long_list_keeps_the_host_that_differs() {
        let names: Vec<String> = (0..=HOSTS_MAX).map(|n| format!("h{n}")).collect();
        let mut roles: Vec<_> = names.iter().map(|name| (name.as_str(), role(0, "1", |_| {}))).collect();
        roles.push(("z", role(0, "2", |_| {})));
        let line = describe(&Settings::default(), &roles).concat();
        assert!(line.ends_with(" z=2") && line.matches('=').count() == HOSTS_MAX, "{line}");
    }
}
