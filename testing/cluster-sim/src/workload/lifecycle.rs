//! The workload's lifecycle rules, and the times at which they allow a key to expire.

use ozone_client::proto::om::v1::{self as om, lifecycle::Rule};
use prost::Message;

use crate::cluster::Cluster;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The OM uses its own clock while that is within this margin of its group's time.
const CLOCK_TOLERANCE_MS: u64 = 5_000;
/// An OM without peers accepts a clock that is ahead by up to this much (`docs/operations/recovery.md`).
const UNCONFIRMED_GAP_MAX_MS: u64 = 15 * 60_000;

/// Keys that are due as soon as they are written.
pub const OVERDUE: &str = "overdue/";
/// Keys that are due at the first midnight.
pub const MIDNIGHT: &str = "midnight/";
/// Keys that are due a day after they are written.
pub const DAILY: &str = "daily/";

/// The rules of a bucket. Each applies to one of the prefixes above.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The first midnight UTC after the bucket was created.
    pub midnight_ms: u64,
}

impl Rules {
    /// Returns the rules for a bucket that is created now.
    pub fn starting_now() -> Self {
        Self { midnight_ms: true_time_ms().next_multiple_of(DAY_MS) }
    }

    /// Returns the bucket setting. Revisions differ only in the IDs of the rules.
    pub fn setting(self, revision: u64) -> om::Setting {
        let rule = |prefix: &str| Rule { id: format!("{prefix}{revision}"), prefix: prefix.into(), ..Rule::default() };
        let rules = vec![
            Rule { expire_ms: Some(self.midnight_ms - DAY_MS), ..rule(OVERDUE) },
            Rule { expire_ms: Some(self.midnight_ms), ..rule(MIDNIGHT) },
            Rule { expire_days: 1, abort_days: 1, ..rule(DAILY) },
            Rule { expire_ms: Some(self.midnight_ms - DAY_MS), disabled: true, ..rule("") },
        ];
        let document = Some(om::Lifecycle { rules }.encode_to_vec().into());
        om::Setting { kind: om::SettingKind::Lifecycle as i32, document }
    }

    /// Returns the time before which no rule may expire a key, or `None` if no rule applies to the key.
    pub fn earliest_expiry_ms(self, key: &str) -> Option<u64> {
        let times = [(OVERDUE, 0), (MIDNIGHT, self.midnight_ms), (DAILY, self.midnight_ms + DAY_MS)];
        times.into_iter().find(|(prefix, _)| key.starts_with(prefix)).map(|(_, time_ms)| time_ms)
    }
}

/// Returns the time that a correct wall clock shows.
pub fn true_time_ms() -> u64 {
    (ozone_sim_os::EPOCH + ozone_sim_os::now()).as_millis() as u64
}

/// Returns by how much the OMs' present clocks excuse an early expiry. A wrong clock in a minority excuses nothing.
pub fn clock_lead_ms(cluster: &Cluster) -> u64 {
    let clocks = cluster.oms().into_iter().map(|om| om.host().wall_clock().as_millis() as u64);
    let mut leads = Vec::from_iter(clocks.map(|clock_ms| clock_ms.saturating_sub(true_time_ms())));
    leads.sort_unstable();
    let median = leads.get(leads.len() / 2).copied().unwrap_or(0);
    CLOCK_TOLERANCE_MS + if leads.len() == 1 { median.min(UNCONFIRMED_GAP_MAX_MS) } else { median }
}
