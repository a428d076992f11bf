//! Derives a datanode's health (HEALTHY, STALE or DEAD) from the time since its last heartbeat.

use std::fmt;
use std::time::Duration;

/// The health of a datanode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeHealth {
    /// Heartbeats arrive on time.
    Healthy,
    /// The datanode has missed several heartbeats, and receives no new containers or blocks.
    Stale,
    /// The datanode has missed so many heartbeats that its replicas count as lost.
    Dead,
}

impl NodeHealth {
    /// Returns the name that Apache Ozone uses for this state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "HEALTHY",
            Self::Stale => "STALE",
            Self::Dead => "DEAD",
        }
    }
}

impl fmt::Display for NodeHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The times without a heartbeat after which a datanode's health changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HealthTimeouts {
    /// Time after which a datanode is STALE.
    pub stale: Duration,
    /// Time after which a datanode is DEAD.
    pub dead: Duration,
}

/// Returns the health of a datanode whose last heartbeat arrived `since_heartbeat` ago.
pub fn health(since_heartbeat: Duration, timeouts: &HealthTimeouts) -> NodeHealth {
    if since_heartbeat >= timeouts.dead {
        NodeHealth::Dead
    } else if since_heartbeat >= timeouts.stale {
        NodeHealth::Stale
    } else {
        NodeHealth::Healthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_heartbeats_make_datanode_stale_then_dead() {
        let timeouts = HealthTimeouts { stale: Duration::from_secs(15), dead: Duration::from_secs(300) };
        for (ms, expected) in [
            (0, NodeHealth::Healthy),
            (14_999, NodeHealth::Healthy),
            (15_000, NodeHealth::Stale),
            (299_999, NodeHealth::Stale),
            (300_000, NodeHealth::Dead),
        ] {
            assert_eq!(health(Duration::from_millis(ms), &timeouts), expected, "{ms}");
        }
    }
}
