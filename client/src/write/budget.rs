//! Memory that the writers of a client share, so that it does not grow with their number.

use std::sync::Arc;

use ozone_common::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// LIMIT: bytes that narrow writers have on their way to datanodes. Further ones wait for datanodes only, never for a
/// client.
const NARROW_IN_FLIGHT_MAX: usize = 32 << 20;
/// LIMIT: files that keep more than a few bytes to merge their last blocks (`tail.rs`).
const LONG_TAILS_MAX: usize = 128;

/// The budgets of one client.
pub(crate) struct WriteBudgets {
    narrow: Arc<Semaphore>,
    pub(super) long_tails: Arc<Semaphore>,
}

impl Default for WriteBudgets {
    fn default() -> Self {
        Self {
            narrow: Arc::new(Semaphore::new(NARROW_IN_FLIGHT_MAX)),
            long_tails: Arc::new(Semaphore::new(LONG_TAILS_MAX)),
        }
    }
}

impl WriteBudgets {
    /// Waits until a narrow writer may send `bytes`.
    pub(super) async fn narrow(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let permit = self.narrow.clone().acquire_many_owned(bytes.min(NARROW_IN_FLIGHT_MAX) as u32).await;
        permit.map_err(|error| Error::internal(format!("waiting for write memory: {error}")))
    }
}
