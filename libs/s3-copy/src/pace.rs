//! Limits the number and the total rate of transfers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_common::pace::Pacer;
use ozone_http_client::Chunks;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use crate::error::{Error, Result};

/// LIMIT: the lowest rate in bytes per second. A transfer that gets less looks stalled to the stores.
pub const BANDWIDTH_MIN: u64 = 64 << 10;
/// The unused time that later chunks may make up for.
const BURST: Duration = Duration::from_millis(100);

/// The limits that the transfers of an import, or those to one remote, share.
pub(crate) struct Limits {
    transfers: Semaphore,
    pace: Option<Arc<Pace>>,
}

impl Limits {
    pub fn new(transfers: usize, bytes_per_second: Option<u64>) -> Arc<Self> {
        Arc::new(Self { transfers: Semaphore::new(transfers), pace: bytes_per_second.map(Pace::new) })
    }

    pub async fn transfer_slot(&self) -> Result<SemaphorePermit<'_>> {
        self.transfers.acquire().await.map_err(Error::invalid)
    }

    pub fn pace(&self, chunks: Chunks) -> Chunks {
        match &self.pace {
            Some(pace) => pace.clone().apply(chunks),
            None => chunks,
        }
    }
}

struct Pace {
    bytes_per_second: u64,
    slots: Mutex<Pacer<Instant>>,
}

impl Pace {
    pub fn new(bytes_per_second: u64) -> Arc<Self> {
        Arc::new(Self {
            bytes_per_second: bytes_per_second.max(BANDWIDTH_MIN),
            slots: Mutex::new(Pacer::new(Instant::now())),
        })
    }

    /// Delays `chunks`. Splits them too, so that each transfer gets frequent turns.
    pub fn apply(self: Arc<Self>, chunks: Chunks) -> Chunks {
        let paced = stream::try_unfold((self, chunks, Bytes::new()), |(pace, mut chunks, mut rest)| async move {
            while rest.is_empty() {
                let Some(next) = chunks.try_next().await? else { return Ok(None) };
                rest = next;
            }
            let chunk = rest.split_to(rest.len().min(pace.bytes_per_second as usize / 32));
            let pause = pace.slots.lock().charge(Instant::now(), chunk.len() as u64, pace.bytes_per_second, BURST);
            // Even a sleep of zero waits for the timer's next tick.
            if !pause.is_zero() {
                sleep(pause).await;
            }
            Ok(Some((chunk, (pace, chunks, rest))))
        });
        paced.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_and_idle_time_is_not_saved_up() {
        let pace = Pace::new(1 << 20);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let (start, data) = (Instant::now(), Bytes::from(vec![1; 5 << 20]));
        let read = || pace.clone().apply(stream::iter([Ok(data.clone())]).boxed()).try_collect::<Vec<_>>();
        let (first, second) = tokio::try_join!(read(), read()).unwrap();
        assert!(first.concat() == data && second.concat() == data);
        assert_eq!((start.elapsed() + BURST).as_secs(), 10);
    }
}
