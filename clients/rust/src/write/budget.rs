//! Memory budgets that all writers of a client share, so that memory use does not grow with their number.
//!
//! Each replication has separate budgets, so writers that wait for one kind of container do not delay the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::admission::Admission;

/// LIMIT: maximum number of chunks that narrow writers have in flight to datanodes.
const CHUNKS_MAX: usize = 128;
/// How long a chunk waits for a permit. The chunk is already in memory, so after this time it is sent without one.
const CHUNK_WAIT_MAX: Duration = Duration::from_secs(1);
/// LIMIT: maximum number of bytes of staged stripes that narrow writers read back and write concurrently.
const STRIPE_BYTES_MAX: usize = 64 << 20;
/// LIMIT: how long a stripe waits for that memory. Thousands of uploads may complete a stripe at the same time.
const STRIPE_WAIT_MAX: Duration = Duration::from_secs(300);
/// LIMIT: maximum number of files that buffer a long tail in order to merge their last blocks (`tail.rs`).
const LONG_TAILS_MAX: usize = 128;
/// LIMIT: maximum number of files whose last blocks are read back and merged into a large block at once (`merge.rs`).
const LARGE_MERGES_MAX: usize = 4;
/// LIMIT: maximum number of blocks of narrow writers that move to another container at once.
const NARROW_MOVES_MAX: usize = 8;

type Budgets = Mutex<BTreeMap<Replication, Arc<Semaphore>>>;

/// The budgets of one client.
pub(crate) struct WriteBudgets {
    chunks: Budgets,
    stripes: Budgets,
    admissions: Mutex<BTreeMap<Replication, Arc<Admission>>>,
    pub(super) long_tails: Arc<Semaphore>,
    pub(super) large_merges: Semaphore,
    pub(super) narrow_moves: Semaphore,
}

impl Default for WriteBudgets {
    fn default() -> Self {
        let long_tails = Arc::new(Semaphore::new(LONG_TAILS_MAX));
        let large_merges = Semaphore::new(LARGE_MERGES_MAX);
        Self {
            chunks: Budgets::default(),
            stripes: Budgets::default(),
            admissions: Mutex::default(),
            long_tails,
            large_merges,
            narrow_moves: Semaphore::new(NARROW_MOVES_MAX),
        }
    }
}

fn budget(budgets: &Budgets, replication: Replication, size: usize) -> Arc<Semaphore> {
    budgets.lock().entry(replication).or_insert_with(|| Arc::new(Semaphore::new(size))).clone()
}

impl WriteBudgets {
    /// Returns the limit for new small objects, whose writes time out after `timeout`.
    pub(super) fn admission(&self, replication: Replication, timeout: Duration) -> Arc<Admission> {
        self.admissions.lock().entry(replication).or_insert_with(|| Arc::new(Admission::new(timeout))).clone()
    }

    /// Waits briefly for a permit to send a narrow writer's chunk. Returns `None` on timeout, and the caller then sends
    /// the chunk anyway.
    pub(super) async fn chunk_permit(&self, replication: Replication) -> Option<OwnedSemaphorePermit> {
        let chunks = budget(&self.chunks, replication, CHUNKS_MAX);
        timeout(CHUNK_WAIT_MAX, chunks.acquire_owned()).await.ok()?.ok()
    }

    /// Waits for the memory to write `bytes` staged bytes, and for the same amount again for their parity.
    ///
    /// # Errors
    /// `Overloaded` if the wait times out.
    pub(super) async fn stripe_permit(
        &self,
        replication: Replication,
        bytes: u64,
    ) -> Result<OwnedSemaphorePermit, Error> {
        let stripes = budget(&self.stripes, replication, STRIPE_BYTES_MAX);
        let permits = (2 * bytes).min(STRIPE_BYTES_MAX as u64) as u32;
        timeout(STRIPE_WAIT_MAX, stripes.acquire_many_owned(permits)).await.ok().and_then(Result::ok).ok_or_else(|| {
            let text = format!("cannot write a stripe of {replication}: timed out waiting for memory; try again later");
            Error::new(ErrorCode::Overloaded, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stuck_writers_block_neither_chunks_nor_other_replications() {
        let [stuck, other] = ["rs-6-3-1024k", "rs-3-2-1024k"].map(|text| text.parse::<Replication>().unwrap());
        let budgets = WriteBudgets::default();
        let mut permits = vec![budgets.stripe_permit(stuck, 1 << 30).await.unwrap()];
        while let Some(permit) = budgets.chunk_permit(stuck).await {
            permits.push(permit);
        }
        assert_eq!(permits.len(), 1 + CHUNKS_MAX);
        assert!(budgets.chunk_permit(other).await.is_some());
        assert!(budgets.stripe_permit(other, 1 << 30).await.is_ok());
    }
}
