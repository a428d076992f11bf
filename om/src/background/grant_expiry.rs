//! Ends expired grants with a logged command. The loop only proposes candidates: the core checks each grant again
//! against the time in the log.

use std::ops::Bound;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::GrantId;
use ozone_kvstore::{Direction, Read};
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, task};
use crate::core::command::Command;
use crate::log::Log;
use crate::service::Shared;
use crate::tables::decode;
use crate::tables::grant::{self, GrantRow};

/// LIMIT: maximum number of grants that one command expires.
const GRANTS_MAX: usize = 64;
/// LIMIT: maximum number of expired grants that one scan collects.
const SCAN_MAX: usize = 1 << 16;
/// The pause between scans is at least this multiple of a scan's duration.
const SCAN_PAUSE_FACTOR: u64 = 50;
/// Time that the loop waits beyond the next expiry, so that it can expire several grants in one batch.
const BATCH_DELAY_MS: u64 = 1000;

/// Returns the grants that have expired at `now_ms`, and the time of the next expiry. Has no side effects.
pub(crate) fn plan(view: &dyn Read, now_ms: u64) -> ozone_kvstore::Result<(Vec<GrantId>, Option<u64>)> {
    let mut expired = Vec::new();
    let mut next = None::<u64>;
    for entry in view.scan(grant::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        let (key, value) = entry?;
        let row: GrantRow = decode(grant::TABLE, value)?;
        if row.expires_ms > now_ms {
            next = Some(next.map_or(row.expires_ms, |next| next.min(row.expires_ms)));
        } else if expired.len() < SCAN_MAX {
            expired.push(grant::split(&key)?);
        }
    }
    Ok((expired, next))
}

/// Runs the grant expiry loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    task(&shared, "grant expiry").run(&wakers.grants, shutdown, || step(&shared)).await;
}

pub(crate) async fn step<L: Log>(shared: &Shared<L>) -> Result<Step, Error> {
    if !shared.can_run_background_work().await {
        return Ok(Step::Idle);
    }
    let now_ms = shared.now_ms();
    let view = shared.log.view();
    let started = shared.env.clock.boot();
    let (grants, next) = tokio::task::spawn_blocking(move || plan(&view, now_ms))
        .await
        .map_err(|error| Error::internal(format!("the scan for expired grants was interrupted: {error}")))?
        .map_err(|error| crate::error::store(&error))?;
    let pause_ms = shared.env.clock.boot().saturating_sub(started).as_millis() as u64 * SCAN_PAUSE_FACTOR;
    if grants.is_empty() {
        return Ok(next.map_or(Step::Idle, |next| Step::After((next - now_ms + BATCH_DELAY_MS).max(pause_ms))));
    }
    for grants in grants.chunks(GRANTS_MAX) {
        shared.log.propose_internal(Command::ExpireGrants { grants: grants.to_vec() }).await?;
        shared.metrics.expired_grants.increment(grants.len() as u64);
    }
    if grants.len() < SCAN_MAX && pause_ms > 0 {
        return Ok(Step::After(pause_ms));
    }
    Ok(Step::Again)
}
