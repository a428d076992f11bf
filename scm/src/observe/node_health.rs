//! Derives a datanode's health (HEALTHY, STALE or DEAD) from the time since its last heartbeat.

use std::fmt;
use std::time::Duration;

/// The health of a datanode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    /// Heartbeats arrive on time.
    Healthy,
    /// The datanode has missed several heartbeats, and receives no new containers or blocks.
    Stale,
    /// The datanode has missed so many heartbeats that its replicas count as lost.
    Dead,
}

impl Health {
    /// Returns the name that Apache Ozone uses for this state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "HEALTHY",
            Self::Stale => "STALE",
            Self::Dead => "DEAD",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The times without a heartbeat after which a datanode's health changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Intervals {
    /// Time after which a datanode is STALE.
    pub stale: Duration,
    /// Time after which a datanode is DEAD.
    pub dead: Duration,
}

/// Returns the health of a datanode whose last heartbeat arrived `since_heartbeat` ago.
pub fn health(silence: Duration, intervals: &Intervals) -> Health {
    if silence >= intervals.dead {
        Health::Dead
    } else if silence >= intervals.stale {
        Health::Stale
    } else {
        Health::Healthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_makes_stale_then_dead() {
        let intervals = Intervals { stale: Duration::from_secs(15), dead: Duration::from_secs(300) };
        for (ms, expected) in [
            (0, Health::Healthy),
            (14_999, Health::Healthy),
            (15_000, Health::Stale),
            (299_999, Health::Stale),
            (300_000, Health::Dead),
        ] {
            assert_eq!(health(Duration::from_millis(ms), &intervals), expected, "{ms}");
        }
    }
}
