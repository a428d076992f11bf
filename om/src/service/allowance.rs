//! Decides whether a user who connects directly is granted blocks, and how many.
//!
//! A client gets its blocks before it names a key, so no quota covers them yet. The user must have a bucket in which she
//! may write, and her grants together have an *allowance* of bytes. A grant counts with all that its tokens admit, which
//! is usually far more than is written. Grants therefore shrink as the allowance runs out, so that many writers fit.
//!
//! Gateways check and limit their users themselves.

use std::collections::HashMap;
use std::time::Duration;

use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;

use super::{BlockService, Context};
use crate::blocks::grant_pool::BlockRequest;
use crate::core::command::Address;
use crate::log::Log;
use crate::tables::grant::stored_length_max;
use crate::tables::meta::{self, UserCounter};

/// Time for which a user counts as a writer without another check.
const WRITER_TTL: Duration = Duration::from_secs(60);
/// LIMIT: writers that are cached.
const WRITERS_MAX: usize = 10_000;
/// Time for which the cluster's free space is cached, and the time that a grant waits for a new value.
const FREE_SPACE_TTL: Duration = Duration::from_secs(10);
const FREE_SPACE_WAIT: Duration = Duration::from_millis(500);
/// LIMIT: the allowance in a cluster that is nearly full, or whose free space is unknown.
const ALLOWANCE_MIN: u64 = 4 << 30;
/// A grant takes at most this fraction of the remaining allowance, unless it has a single block of the least length.
const SHARES: u64 = 32;
/// LIMIT: the length below which blocks are not shortened.
const BLOCK_LENGTH_MIN: u64 = 16 << 20;
const _: () = assert!(BLOCK_LENGTH_MIN > SMALL_BLOCK_MAX as u64);

/// The cached inputs of the decision.
#[derive(Default)]
pub(super) struct Allowances {
    /// For a user with her session's groups and policy, the end of her check's TTL and the bucket that it has found.
    writers: Mutex<HashMap<(String, Vec<String>, String), (Duration, Address)>>,
    /// The end of the TTL, and the cluster's free bytes.
    free_space: Mutex<(Duration, u64)>,
}

/// Reduces a request to its share of the `remaining` allowance: first the number of blocks, and then their length.
fn shrink(demand: &mut BlockRequest, remaining: u64) {
    let (share, replication) = (remaining / SHARES, demand.replication);
    let length_min = BLOCK_LENGTH_MIN.max(replication.scheme().map_or(0, |scheme| scheme.stripe_size() as u64));
    let cost = |length| stored_length_max(replication, length) * replication.replicas() as u64;
    while cost(demand.max_block_length) > share && demand.max_block_length / 2 >= length_min {
        demand.max_block_length /= 2;
    }
    demand.count = (share / cost(demand.max_block_length)).clamp(1, demand.count.into()) as u32;
}

impl<L: Log> BlockService<L> {
    /// Refuses a user who connects directly and may write nowhere.
    pub(super) async fn require_writer(&self, context: &Context<'_>) -> Result<(), Error> {
        let Some(user) = context.direct_user().filter(|_| !context.identity.admin) else { return Ok(()) };
        let key = (user.to_owned(), context.identity.asserted_groups.clone(), context.identity.session_policy.clone());
        let now = self.shared.env.clock.boot();
        let likely = match self.allowances.writers.lock().get(&key) {
            Some((until, _)) if now < *until => return Ok(()),
            cached => cached.map(|(_, address)| address.clone()),
        };
        let mut rights = self.access.caller_rights(context).await?;
        // The context of a call for a process has no groups.
        rights.caller.groups.clone_from(&rights.subject.principal.groups);
        rights.caller.unconfirmed_groups.clone_from(&rights.subject.principal.unconfirmed_groups);
        rights.caller.superuser = self.shared.config.is_superuser_group(&rights.caller.groups) && key.2.is_empty();
        let Some(address) = self.shared.read_blocking(move |view| rights.find_writable(view, likely)).await? else {
            let text = format!("user `{user}` gets no blocks, because she may not write to any bucket");
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        };
        let mut writers = self.allowances.writers.lock();
        if writers.len() >= WRITERS_MAX {
            writers.clear();
        }
        writers.insert(key, (now + WRITER_TTL, address));
        Ok(())
    }

    /// Fits a request into the caller's allowance, and returns the allowance.
    pub(super) async fn fit(&self, context: &Context<'_>, demand: &mut BlockRequest) -> Result<u64, Error> {
        let Some(user) = context.direct_user() else { return Ok(u64::MAX) };
        let of_free_space = self.free_space().await / 4 * 3;
        let allowance = of_free_space.max(ALLOWANCE_MIN).min(self.shared.config.uncommitted_max.get());
        let granted = meta::get_for_user(&self.shared.log.view(), UserCounter::GrantedBytes, user);
        shrink(demand, allowance.saturating_sub(granted.map_err(|error| crate::error::store(&error))?));
        Ok(allowance)
    }

    /// Returns the cluster's free bytes as last known, because the pool grants blocks even while the SCM is down.
    async fn free_space(&self) -> u64 {
        let now = self.shared.env.clock.boot();
        {
            let mut cached = self.allowances.free_space.lock();
            if now < cached.0 {
                return cached.1;
            }
            cached.0 = now + FREE_SPACE_TTL;
        }
        match tokio::time::timeout(FREE_SPACE_WAIT, self.shared.fetch_capacity()).await {
            Ok(Ok(capacity)) => self.allowances.free_space.lock().1 = capacity.available,
            failure => tracing::debug!(?failure, "failed to get the cluster's free space; using the last value"),
        }
        self.allowances.free_space.lock().1
    }
}
