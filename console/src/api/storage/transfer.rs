//! Limits the memory of all uploads and downloads together.
//!
//! A transfer has large buffers only while its client is fast (see [`ozone_client::flow`]). One user can hold only a
//! part of the transfers, so that stalled clients do not keep other users out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use ozone_client::flow::Flow;
use ozone_client::memory::Memory;
use ozone_client::upload::{UNCOMMITTED_MAX, Uploads};
use ozone_common::config::ByteSize;
use parking_lot::Mutex;

use crate::error::ApiError;

/// LIMIT: the memory for the buffers of fast transfers. It also admits 128 transfers, each with a small buffer.
const MEMORY_MAX: ByteSize = ByteSize::mib(12);
/// LIMIT: how long a transfer waits to be admitted.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of open transfers of one user.
const USER_TRANSFERS_MAX: usize = 32;
/// The bytes that a fast transfer buffers: eight chunks of a writer, or two requests of a reader.
const WINDOW: u64 = 2 << 20;

/// The open transfers of all users. Clones share them.
#[derive(Clone)]
pub(super) struct Transfers {
    pub uploads: Uploads,
    memory: Memory,
    counts: Arc<Mutex<HashMap<String, usize>>>,
}

/// An admitted transfer.
pub(super) struct Transfer {
    flow: Flow,
    _slot: UserSlot,
}

/// Counts a transfer of a user until it is dropped.
struct UserSlot {
    counts: Arc<Mutex<HashMap<String, usize>>>,
    user: String,
}

impl Transfers {
    pub fn new() -> Self {
        let waits = metrics::counter!("ozone_console_memory_waits_total");
        let memory = Memory::new(MEMORY_MAX, ADMISSION_WAIT_MAX, waits);
        Self { uploads: Uploads::new(UNCOMMITTED_MAX), memory, counts: Arc::default() }
    }

    /// Admits a transfer of `length` bytes. Call this in the task that serves the client's connection.
    pub async fn open(&self, user: &str, length: Option<u64>) -> Result<Transfer, ApiError> {
        let slot = self.take_slot(user)?;
        let flow = self.memory.flow(length.unwrap_or(WINDOW).min(WINDOW)).await.map_err(|error| {
            let message = "the console has too many open uploads and downloads; try again later".to_owned();
            ozone_common::Error { message, ..error }
        })?;
        Ok(Transfer { flow, _slot: slot })
    }

    fn take_slot(&self, user: &str) -> Result<UserSlot, ApiError> {
        let mut counts = self.counts.lock();
        let count = counts.entry(user.to_owned()).or_default();
        if *count == USER_TRANSFERS_MAX {
            let message = format!("user `{user}` already has {USER_TRANSFERS_MAX} open uploads and downloads");
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_TRANSFERS", message));
        }
        *count += 1;
        Ok(UserSlot { counts: self.counts.clone(), user: user.to_owned() })
    }
}

impl Transfer {
    /// Returns the transfer's memory allowance.
    pub fn flow(&mut self) -> &mut Flow {
        &mut self.flow
    }
}

impl Drop for UserSlot {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_user_cannot_take_all_transfers() {
        let (transfers, mut open) = (Transfers::new(), Vec::new());
        for _ in 0..USER_TRANSFERS_MAX {
            open.push(transfers.open("alice", Some(1)).await.unwrap());
        }
        let refusal = transfers.open("alice", Some(1)).await.err().unwrap();
        assert_eq!(refusal.status, StatusCode::TOO_MANY_REQUESTS);
        assert!(transfers.open("bob", None).await.is_ok());
        open.pop();
        assert!(transfers.open("alice", None).await.is_ok());
        open.clear();
        assert!(transfers.counts.lock().is_empty());
    }
}
