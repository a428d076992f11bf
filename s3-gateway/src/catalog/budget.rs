//! The memory for the catalog's documents. A request needs more as it proceeds, so waiting for it could deadlock. It is
//! refused instead, with a status after which clients retry.

use std::sync::Arc;

use bytes::Bytes;
use ozone_iceberg::{ErrorKind, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// LIMIT: bytes for authenticated requests, and for the bodies whose signatures have yet to be verified.
const DOCUMENTS_MAX: usize = 256 << 20;
const UNVERIFIED_MAX: usize = 32 << 20;

pub(crate) type Reservation = OwnedSemaphorePermit;

pub(crate) struct Budget {
    documents: Arc<Semaphore>,
    unverified: Arc<Semaphore>,
}

struct Reserved {
    data: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Budget {
    pub fn new() -> Self {
        Self { documents: Semaphore::new(DOCUMENTS_MAX).into(), unverified: Semaphore::new(UNVERIFIED_MAX).into() }
    }

    pub fn reserve(&self, bytes: usize, is_verified: bool) -> Result<Reservation> {
        let pool = if is_verified { &self.documents } else { &self.unverified };
        let taken = pool.clone().try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        taken.map_err(|_| ErrorKind::TooManyRequests.with("the catalog's memory is in use; try again"))
    }

    /// Counts a response until it is sent. That of a change is sent in any case, because the change has happened.
    pub fn hold(&self, data: Vec<u8>, is_change: bool) -> Result<Bytes> {
        match self.reserve(data.len(), true) {
            Err(_) if is_change => Ok(data.into()),
            reserved => Ok(Bytes::from_owner(Reserved { data, _reservation: reserved? })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsent_response_counts_but_strangers_do_not() {
        let budget = Budget::new();
        let _taken = [budget.reserve(UNVERIFIED_MAX, false).unwrap(), budget.reserve(DOCUMENTS_MAX - 1, true).unwrap()];
        let unsent = budget.hold(vec![0], false).unwrap();
        assert_eq!([false, true].map(|is_change| budget.hold(vec![0], is_change).is_ok()), [false, true]);
        drop(unsent);
        assert_eq!([false, true].map(|is_verified| budget.reserve(1, is_verified).is_ok()), [false, true]);
    }
}
