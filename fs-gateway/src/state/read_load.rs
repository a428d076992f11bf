//! Estimates the load of each gateway from the reads that this one has recently sent there.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// The time after which half of the assigned bytes are assumed to have been read.
const HALF_LIFE: Duration = Duration::from_secs(10);

/// The recently assigned bytes, by the host and port of each gateway.
#[derive(Default)]
pub(super) struct ReadLoad {
    bytes: HashMap<(String, u16), f64>,
    updated: Option<Instant>,
}

impl ReadLoad {
    /// Lets the time until `now` pass, and forgets the gateways that are idle by then.
    pub fn advance(&mut self, now: Instant) {
        let elapsed = self.updated.replace(now).map_or(Duration::ZERO, |updated| now.duration_since(updated));
        let factor = 0.5_f64.powf(elapsed.div_duration_f64(HALF_LIFE));
        self.bytes.retain(|_, bytes| {
            *bytes *= factor;
            *bytes >= 1.0
        });
    }

    pub fn of(&self, gateway: &(String, u16)) -> u64 {
        self.bytes.get(gateway).map_or(0, |bytes| *bytes as u64)
    }

    pub fn assign(&mut self, gateway: &(String, u16), bytes: u64) {
        *self.bytes.entry(gateway.clone()).or_default() += bytes as f64;
    }
}
