//! Read leases, which keep the blocks of a running download even if its key is overwritten or deleted.
//!
//! The OM keeps a deleted block for the TTL of a read token, so a lease that is dropped early in that time causes no
//! request. One task per client renews the older leases in batches, whether or not their readers are being polled.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ozone_common::Error;
use ozone_common::telemetry::RateLimit;
use ozone_proto::common::v1::{Block, LocatedBlock};
use ozone_proto::om::v1::{KeyFound, RenewRead};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, Inner};
use crate::context::CallContext;

/// Maximum time until the first renewal. The token's expiry gives only an estimate, because clocks differ.
const FIRST_RENEWAL_MAX: Duration = Duration::from_secs(10);
/// Minimum time between two renewal rounds of a client.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of blocks in one request.
const BATCH_MAX: usize = 1024;

/// The read leases of a client.
#[derive(Default)]
pub(crate) struct ReadLeases {
    state: Mutex<State>,
    wake_earlier: Notify,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// The next renewal time and the blocks of each lease, by lease id.
    leases: HashMap<u64, (Instant, Arc<[LocatedBlock]>)>,
    /// The next wakeup of the renewal task, or `None` if the task is not running.
    wakes_at: Option<Instant>,
}

/// Keeps blocks readable until it is dropped, for at most `om.read_lease_max`.
pub struct ReadLease {
    leases: Arc<ReadLeases>,
    id: u64,
    blocks: Arc<[LocatedBlock]>,
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        self.leases.state.lock().leases.remove(&self.id);
    }
}

/// Returns whether a block contains a byte of the key's `range`.
pub(super) fn overlaps(located: &LocatedBlock, range: &Range<u64>) -> bool {
    let end = located.offset.saturating_add(located.block.map_or(0, |block| block.length));
    located.offset < range.end && end > range.start
}

/// Returns a block with the id from the key's row. A packed block is read under another id.
pub(crate) fn stored_block(located: &LocatedBlock) -> Option<Block> {
    let Some(token) = &located.lease_token else { return located.block };
    let id = token.container << ozone_common::id::LOCAL_BITS | u64::from(token.first_local);
    located.block.map(|block| Block { id, ..block })
}

/// Returns the form in which a block is leased. It has the id from the key's row, because the OM deletes the block
/// under that id.
fn to_leased_block(located: &LocatedBlock) -> LocatedBlock {
    let token = located.lease_token.as_ref().or(located.token.as_ref()).cloned();
    LocatedBlock { block: stored_block(located), token, offset: located.offset, ..LocatedBlock::default() }
}

impl Client {
    /// Leases the blocks that contain `range` of a key, to share the lease among several [`Client::leased_reader`]s.
    ///
    /// An ordinary reader leases its own range. The tokens in `found` must not have expired, and renewal needs a Tokio
    /// runtime.
    pub fn lease(&self, found: &KeyFound, range: Range<u64>) -> Arc<ReadLease> {
        self.lease_stored(found, super::decrypt::stored_range(found, &range))
    }

    /// Like [`Client::lease`], for a range of the stored bytes.
    pub(super) fn lease_stored(&self, found: &KeyFound, range: Range<u64>) -> Arc<ReadLease> {
        let blocks: Arc<[LocatedBlock]> =
            found.blocks.iter().filter(|block| overlaps(block, &range)).map(to_leased_block).collect();
        let expires_ms =
            blocks.first().and_then(|block| block.token.as_ref()).map_or(u64::MAX, |token| token.expires_ms);
        let remaining = Duration::from_millis(expires_ms.saturating_sub(self.inner.env.clock.now_ms()));
        let due = Instant::now() + (remaining / 3).min(FIRST_RENEWAL_MAX);
        let leases = self.inner.read_leases.clone();
        let mut state = leases.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.leases.insert(id, (due, blocks.clone()));
        match state.wakes_at {
            Some(wakes_at) if wakes_at <= due + PAUSE_MIN => {}
            Some(_) => {
                state.wakes_at = Some(due);
                leases.wake_earlier.notify_one();
            }
            None => {
                if let Ok(runtime) = Handle::try_current() {
                    state.wakes_at = Some(due);
                    runtime.spawn(run_lease_renewal(Arc::downgrade(&self.inner), leases.clone()));
                }
            }
        }
        drop(state);
        Arc::new(ReadLease { leases, id, blocks })
    }

    /// Returns locations and fresh tokens for `blocks`, which must have the form that [`RenewRead`] requires.
    pub(crate) async fn locate_blocks(
        &self,
        ctx: &CallContext,
        blocks: &[LocatedBlock],
    ) -> Result<Vec<LocatedBlock>, Error> {
        let mut located = Vec::with_capacity(blocks.len());
        for batch in blocks.chunks(BATCH_MAX) {
            located.extend(self.renew_read(ctx, RenewRead { blocks: batch.to_vec(), locate: true }).await?.blocks);
        }
        match located.len() == blocks.len() {
            true => Ok(located),
            false => Err(Error::internal(format!(
                "the OM returned locations for {} of {} blocks",
                located.len(),
                blocks.len()
            ))),
        }
    }

    /// Renews the leases of `blocks` and returns their TTL.
    async fn renew_blocks(&self, blocks: &[&LocatedBlock]) -> Result<Duration, Error> {
        let mut ttl = FIRST_RENEWAL_MAX;
        for batch in blocks.chunks(BATCH_MAX) {
            let request = RenewRead { blocks: batch.iter().copied().cloned().collect(), locate: false };
            let renewed = self.renew_read(&CallContext::new("read lease", None, CALL_TIMEOUT), request).await?;
            ttl = Duration::from_millis(renewed.life_ms);
        }
        Ok(ttl)
    }
}

impl ReadLease {
    /// Returns the leased blocks that contain `range` of the key.
    pub(super) fn blocks(&self, range: &Range<u64>) -> Vec<LocatedBlock> {
        self.blocks.iter().filter(|block| overlaps(block, range)).cloned().collect()
    }
}

/// Renews leases until none is left.
async fn run_lease_renewal(inner: Weak<Inner>, leases: Arc<ReadLeases>) {
    loop {
        let Some(wakes_at) = leases.state.lock().wakes_at else { return };
        if timeout_at(wakes_at, leases.wake_earlier.notified()).await.is_ok() {
            continue;
        }
        let Some(client) = inner.upgrade().map(|inner| Client { inner, user: None }) else { return };
        renew_due(&client, &leases).await;
        let mut state = leases.state.lock();
        let Some(due) = state.leases.values().map(|(due, _)| *due).min() else {
            state.wakes_at = None;
            return;
        };
        state.wakes_at = Some(due.max(Instant::now() + PAUSE_MIN));
    }
}

async fn renew_due(client: &Client, leases: &ReadLeases) {
    static WARNINGS: RateLimit = RateLimit::every_ms(60_000);
    let now = Instant::now();
    let due: Vec<(u64, Arc<[LocatedBlock]>)> = {
        let state = leases.state.lock();
        let due = state.leases.iter().filter(|(_, (due, _))| *due <= now);
        due.map(|(id, (_, blocks))| (*id, blocks.clone())).collect()
    };
    // Readers of the same block share one entry. The token that expires last stays renewable for longest.
    let expiry = |located: &LocatedBlock| located.token.as_ref().map(|token| token.expires_ms);
    let mut blocks = BTreeMap::new();
    for located in due.iter().flat_map(|(_, blocks)| &blocks[..]) {
        let latest = blocks.entry(located.block.map(|block| block.id)).or_insert(located);
        if expiry(located) > expiry(latest) {
            *latest = located;
        }
    }
    let next = match client.renew_blocks(&blocks.into_values().collect::<Vec<_>>()).await {
        Ok(ttl) => now + ttl / 3,
        Err(error) => {
            if let Some(suppressed) = WARNINGS.pass() {
                tracing::warn!(
                    %error, suppressed,
                    "failed to renew read leases; retrying, but downloads of deleted keys may fail"
                );
            }
            Instant::now() + RETRY_AFTER
        }
    };
    let mut state = leases.state.lock();
    for (id, _) in &due {
        if let Some((due, _)) = state.leases.get_mut(id) {
            *due = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::common::v1::Token;

    use super::*;

    #[test]
    fn packed_block_is_leased_under_its_original_id() {
        let token = |container| Some(Token { container, first_local: 5, count: 1, ..Token::default() });
        let block = |container: u64| Some(Block { id: container << 24 | 5, length: 9, ..Block::default() });
        let packed =
            LocatedBlock { block: block(8), token: token(8), lease_token: token(3), ..LocatedBlock::default() };
        assert_eq!(
            to_leased_block(&packed),
            LocatedBlock { block: block(3), token: token(3), ..LocatedBlock::default() }
        );
    }
}
