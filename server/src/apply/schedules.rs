//! The snapshot schedules of buckets, and the defaults of volumes.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1::snapshot_schedule::Tier;
use ozone_client::proto::om::v1::{self as om, SnapshotSchedule};
use ozone_client::proto::schedule::{DAY_MS, HOUR_MS, WEEK_MS};
use ozone_common::Result;
use ozone_common::config::TimeSpan;
use serde::Deserialize;
use serde_json::{Value, json};

use super::plan::{Planner, Request, Subject};

const NAMED_INTERVALS: [(&str, u64); 3] = [("hourly", HOUR_MS), ("daily", DAY_MS), ("weekly", WEEK_MS)];
const EXEMPT: &str = "exempt";

/// The property `snapshots`: how many to keep, by the name or the length of their interval. An empty table removes the
/// schedule, and `"exempt"` exempts a bucket from its volume's default.
#[derive(Clone, PartialEq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(super) struct Schedule(Option<SnapshotSchedule>);

impl TryFrom<toml::Value> for Schedule {
    type Error = String;

    fn try_from(value: toml::Value) -> std::result::Result<Self, String> {
        let table = match value.as_str() {
            Some(EXEMPT) => return Ok(Self(Some(SnapshotSchedule::exemption()))),
            Some(text) => {
                return Err(format!("invalid schedule `{text}`: expected a table of intervals, or `{EXEMPT}`"));
            }
            None => BTreeMap::<String, u32>::deserialize(value).map_err(|error| error.message().to_owned())?,
        };
        let mut tiers = Vec::new();
        for (name, keep) in table {
            let named = NAMED_INTERVALS.iter().find(|(known, _)| *known == name).map(|(_, interval_ms)| *interval_ms);
            let interval_ms = named.or_else(|| name.parse().ok().map(TimeSpan::as_millis)).ok_or_else(|| {
                format!("invalid interval `{name}`: expected hourly, daily, weekly or a duration such as 15min")
            })?;
            tiers.extend((keep != 0).then_some(Tier { interval_ms, keep }));
        }
        let schedule = (!tiers.is_empty()).then(|| SnapshotSchedule::new(tiers)).transpose();
        schedule.map(Self).map_err(|error| error.message)
    }
}

fn interval_name(tier: &Tier) -> Option<&'static str> {
    NAMED_INTERVALS.iter().find(|(_, interval_ms)| *interval_ms == tier.interval_ms).map(|(name, _)| *name)
}

/// Returns the value of the property that declares `schedule`.
pub(super) fn to_value(schedule: &SnapshotSchedule) -> Value {
    if schedule.is_exemption() {
        return EXEMPT.into();
    }
    let name = |tier| interval_name(tier).map_or_else(|| TimeSpan::millis(tier.interval_ms).to_string(), str::to_owned);
    json!(schedule.tiers.iter().map(|tier| (name(tier), tier.keep)).collect::<BTreeMap<_, _>>())
}

/// Describes a schedule, as `8 every 15min, 24 hourly, 7 daily`.
pub fn describe_schedule(schedule: &SnapshotSchedule) -> String {
    if schedule.is_exemption() {
        return EXEMPT.to_owned();
    }
    let describe = |tier: &Tier| match interval_name(tier) {
        Some(name) => format!("{} {name}", tier.keep),
        None => format!("{} every {}", tier.keep, TimeSpan::millis(tier.interval_ms)),
    };
    schedule.tiers.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Describes the change from `current` to the declared schedule, which is an admin's, if they differ.
fn describe_change(current: &om::SnapshotScheduleInfo, declared: Option<&SnapshotSchedule>) -> Option<String> {
    let own = current.own.as_ref();
    if own.map(|own| &own.tiers) == declared.map(|declared| &declared.tiers) {
        return own
            .filter(|own| !own.is_protected)
            .map(|_| "take over the snapshot schedule from the owner".to_owned());
    }
    let after = declared.or(current.volume_default.as_ref());
    let is_shorter = current.effective.as_ref().or(own).zip(after).is_some_and(|(before, after)| !after.covers(before));
    let loss = match declared {
        Some(declared) if declared.is_exemption() => " (deletes its scheduled snapshots)",
        _ if is_shorter => " (deletes older snapshots)",
        _ => "",
    };
    let [old, new] = [own, declared].map(|schedule| schedule.map_or_else(|| "none".to_owned(), describe_schedule));
    Some(format!("snapshots {old} -> {new}{loss}"))
}

impl Planner<'_> {
    /// Plans the schedule of a bucket, or of a volume if `address` has no bucket.
    pub(super) async fn schedule(
        &mut self,
        subject: Subject<'_>,
        address: om::BucketAddress,
        declared: Option<&Schedule>,
        exists: bool,
    ) -> Result<()> {
        let Some(Schedule(schedule)) = declared else { return Ok(()) };
        if address.bucket.is_empty() && schedule.as_ref().is_some_and(SnapshotSchedule::is_exemption) {
            self.refuse(subject, "only a bucket can be exempt; to remove a default, declare `snapshots = {}`");
            return Ok(());
        }
        let bucket = Some(address);
        let request = om::GetSnapshotSchedule { bucket: bucket.clone() };
        let current = match exists {
            true => self.target.client.get_snapshot_schedule(&self.context(), request).await?,
            false => om::SnapshotScheduleInfo::default(),
        };
        if let Some(detail) = describe_change(&current, schedule.as_ref()) {
            let request = om::SetSnapshotSchedule { bucket, schedule: schedule.clone() };
            self.update(subject, detail, Request::SetSchedule(request));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<SnapshotSchedule> {
        match text {
            EXEMPT => Schedule::try_from(toml::Value::from(text)).unwrap().0,
            table => toml::from_str::<Schedule>(table).unwrap().0,
        }
    }

    #[test]
    fn exported_table_declares_the_same_schedule() {
        let schedule = parse("weekly = 4\n60min = 24\n90s = 8\ndaily = 0").unwrap();
        assert_eq!(describe_schedule(&schedule), "8 every 90s, 24 hourly, 4 weekly");
        assert_eq!(parse(&toml::to_string(&to_value(&schedule)).unwrap()), Some(schedule));
        assert_eq!(parse(""), None);
    }

    #[test]
    fn plan_says_when_snapshots_expire_earlier() {
        let admins = |text| parse(text).map(|it| SnapshotSchedule { is_protected: true, ..it });
        for (own, volume_default, declared, expected) in [
            (None, None, "", None),
            (None, admins("daily = 7"), EXEMPT, Some("snapshots none -> exempt (deletes its scheduled snapshots)")),
            (admins(EXEMPT), admins("daily = 7"), EXEMPT, None),
            (admins(EXEMPT), admins("daily = 7"), "", Some("snapshots exempt -> none")),
            (admins("daily = 7"), None, "daily = 7", None),
            (parse("daily = 7"), None, "daily = 7", Some("take over the snapshot schedule from the owner")),
            (admins("daily = 7"), None, "daily = 8", Some("snapshots 7 daily -> 8 daily")),
            (admins("daily = 7"), None, "", Some("snapshots 7 daily -> none")),
            (admins("daily = 7"), None, "daily = 6", Some("snapshots 7 daily -> 6 daily (deletes older snapshots)")),
            (admins("daily = 7"), admins("daily = 2"), "", Some("snapshots 7 daily -> none (deletes older snapshots)")),
            (None, admins("daily = 7"), "daily = 2", Some("snapshots none -> 2 daily (deletes older snapshots)")),
        ] {
            let effective = SnapshotSchedule::effective(own.as_ref(), volume_default.as_ref());
            let current = om::SnapshotScheduleInfo { own, volume_default, effective, ..Default::default() };
            assert_eq!(describe_change(&current, parse(declared).as_ref()).as_deref(), expected);
        }
    }
}
