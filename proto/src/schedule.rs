//! The rules of snapshot schedules that the OM and its clients share.

use ozone_common::Error;

use crate::om::v1::SnapshotSchedule;
use crate::om::v1::snapshot_schedule::Tier;

/// The interval of hourly snapshots.
pub const HOUR_MS: u64 = 60 * 60 * 1000;
/// The interval of daily snapshots.
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// The interval of weekly snapshots.
pub const WEEK_MS: u64 = 7 * DAY_MS;
/// LIMIT: the snapshots that one schedule keeps, over all its tiers.
pub const KEEP_MAX: u64 = 1000;
/// LIMIT: the tiers of one schedule.
const TIERS_MAX: usize = 8;
const INTERVAL_MAX_MS: u64 = 366 * DAY_MS;
/// Periods count from the Monday before the Unix epoch, which was a Thursday.
const ORIGIN_OFFSET_MS: u64 = 3 * DAY_MS;

impl Tier {
    /// Returns the number of the period that contains `time_ms`.
    pub fn period(&self, time_ms: u64) -> u64 {
        time_ms.saturating_add(ORIGIN_OFFSET_MS) / self.interval_ms.max(1)
    }

    /// Returns the time at which a period begins.
    pub const fn start_ms(&self, period: u64) -> u64 {
        period.saturating_mul(self.interval_ms).saturating_sub(ORIGIN_OFFSET_MS)
    }
}

impl SnapshotSchedule {
    /// Returns a schedule with these tiers, the shortest interval first.
    ///
    /// # Errors
    /// `InvalidArgument` if the tiers exceed a limit, or an interval appears twice.
    pub fn new(mut tiers: Vec<Tier>) -> Result<Self, Error> {
        tiers.sort_unstable_by_key(|tier| tier.interval_ms);
        let is_valid = |ms: u64| ms.is_multiple_of(1000) && (1..=INTERVAL_MAX_MS).contains(&ms);
        let kept: u64 = tiers.iter().map(|tier| u64::from(tier.keep)).sum();
        let reason = if tiers.is_empty() || tiers.iter().any(|tier| tier.keep == 0) {
            "it must keep at least one snapshot of each interval".to_owned()
        } else if tiers.len() > TIERS_MAX {
            format!("it has {} intervals, and the maximum is {TIERS_MAX}", tiers.len())
        } else if !tiers.iter().all(|tier| is_valid(tier.interval_ms)) {
            "an interval must be whole seconds, from 1 second to 366 days".to_owned()
        } else if tiers.windows(2).any(|pair| pair[0].interval_ms == pair[1].interval_ms) {
            "it has the same interval twice".to_owned()
        } else if kept > KEEP_MAX {
            format!("it keeps {kept} snapshots, and the maximum is {KEEP_MAX}")
        } else {
            return Ok(Self { tiers, is_protected: false });
        };
        Err(Error::invalid(format!("invalid snapshot schedule: {reason}")))
    }

    /// Returns the own schedule of a bucket that an admin has exempted from its volume's default.
    pub const fn exemption() -> Self {
        Self { tiers: Vec::new(), is_protected: true }
    }

    /// Returns whether this is an [exemption](Self::exemption), which keeps no snapshots.
    pub const fn is_exemption(&self) -> bool {
        self.tiers.is_empty()
    }

    /// Returns whether this schedule keeps every snapshot that `other` keeps.
    pub fn covers(&self, other: &Self) -> bool {
        other
            .tiers
            .iter()
            .all(|old| self.tiers.iter().any(|new| new.interval_ms == old.interval_ms && new.keep >= old.keep))
    }

    /// Returns the schedule that applies to a bucket. Its `own` replaces the volume's `default`, unless that would let
    /// an owner shorten an admin's. No schedule applies to an exempt bucket.
    pub fn effective(own: Option<&Self>, default: Option<&Self>) -> Option<Self> {
        let Some(own) = own else { return default.cloned() };
        let Some(default) = default.filter(|default| default.is_protected && !own.is_protected) else {
            return (!own.is_exemption()).then(|| own.clone());
        };
        let mut tiers = [&own.tiers[..], &default.tiers[..]].concat();
        tiers.sort_unstable_by_key(|tier| (tier.interval_ms, std::cmp::Reverse(tier.keep)));
        tiers.dedup_by_key(|tier| tier.interval_ms);
        Some(Self { tiers, is_protected: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(tiers: &[(u64, u32)]) -> Result<SnapshotSchedule, Error> {
        SnapshotSchedule::new(tiers.iter().map(|&(interval_ms, keep)| Tier { interval_ms, keep }).collect())
    }

    #[test]
    fn limits_are_checked() {
        assert!(schedule(&[(1000, 999), (INTERVAL_MAX_MS, 1)]).is_ok());
        let nine: Vec<_> = (1..=9).map(|hours| (hours * HOUR_MS, 1)).collect();
        assert!(schedule(&nine[..8]).is_ok());
        for invalid in [
            &[][..],
            &nine,
            &[(HOUR_MS, 0)],
            &[(0, 1)],
            &[(1500, 1)],
            &[(INTERVAL_MAX_MS + 1000, 1)],
            &[(HOUR_MS, 1), (HOUR_MS, 2)],
            &[(HOUR_MS, 1000), (DAY_MS, 1)],
        ] {
            assert!(schedule(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn weeks_begin_on_monday_and_days_at_midnight() {
        let monday_ms = 1_799_020_800_000; // 2027-01-04T00:00:00Z
        for interval_ms in [HOUR_MS, DAY_MS, WEEK_MS] {
            let tier = Tier { interval_ms, keep: 1 };
            assert_eq!(tier.start_ms(tier.period(monday_ms + interval_ms - 1)), monday_ms);
        }
    }

    #[test]
    fn owner_only_adds_to_the_default_of_an_admin() {
        let own = schedule(&[(HOUR_MS, 2), (WEEK_MS, 4)]).unwrap();
        let default = schedule(&[(HOUR_MS, 24), (DAY_MS, 7)]).unwrap();
        let protected = |schedule: &SnapshotSchedule| SnapshotSchedule { is_protected: true, ..schedule.clone() };
        let effective =
            |own: &SnapshotSchedule, default| SnapshotSchedule::effective(Some(own), Some(default)).unwrap();
        let admins = protected(&default);
        assert_eq!(effective(&own, &default), own);
        assert_eq!(effective(&protected(&own), &admins), protected(&own));
        let merged = effective(&own, &admins);
        assert_eq!(merged, protected(&schedule(&[(HOUR_MS, 24), (DAY_MS, 7), (WEEK_MS, 4)]).unwrap()));
        assert!(merged.covers(&own) && merged.covers(&default) && !own.covers(&default));
    }

    #[test]
    fn only_an_admins_exemption_ends_her_default() {
        let default = SnapshotSchedule { is_protected: true, ..schedule(&[(HOUR_MS, 24)]).unwrap() };
        let effective = |own, default| SnapshotSchedule::effective(Some(&own), default);
        assert_eq!(effective(SnapshotSchedule::exemption(), Some(&default)), None);
        assert_eq!(effective(SnapshotSchedule::exemption(), None), None);
        assert_eq!(effective(SnapshotSchedule::default(), Some(&default)).as_ref(), Some(&default));
    }
}
