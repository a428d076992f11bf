//! Starts a block on all members of a container, and decides whether and when to try another container.

use std::borrow::Cow;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ozone_common::backoff::Backoff;
use ozone_common::id::ContainerId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::data::{ConnectionClass, Lane};
use tokio::time::{Instant, timeout_at};

use super::pace::{Limits, Pace, Verdict};
use super::{FailureCause, failure_cause};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{BlockLease, SizeClass};

/// LIMIT: maximum number of containers that one block tries without backoff. A datanode's restart closes all its open
/// containers, and the client can hold ids in each of them.
const IMMEDIATE_RETRIES_MAX: usize = 32;
/// Number of attempts that must fail on full disks before the cluster counts as full. Each attempt uses other datanodes
/// if possible.
const FULL_ATTEMPTS: u32 = 3;

/// The members that failed an attempt, by their position in the container.
pub(super) type Failures = Vec<(usize, Error)>;

/// The attempts to start one block.
pub(super) struct Attempts<'a> {
    client: &'a Client,
    /// Its deadline is extended by the time that working datanodes take, because that depends on the load.
    ctx: Cow<'a, CallContext>,
    grant_class: (Replication, SizeClass),
    class: ConnectionClass,
    /// The lease for the next attempt, which avoids a slow member of the last one.
    alternative: Option<BlockLease>,
    containers: Vec<ContainerId>,
    disk_full_count: u32,
    /// The first time that only some of a container's datanodes refused the token.
    token_refused_at: Option<Instant>,
    backoff: Backoff,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(
        client: &'a Client,
        ctx: &'a CallContext,
        grant_class: (Replication, SizeClass),
        class: ConnectionClass,
    ) -> Self {
        Self {
            client,
            ctx: Cow::Borrowed(ctx),
            grant_class,
            class,
            alternative: None,
            containers: Vec::new(),
            disk_full_count: 0,
            token_refused_at: None,
            backoff: Backoff::default(),
        }
    }

    /// Returns the block id for the next attempt.
    pub(super) async fn lease(&mut self) -> Result<BlockLease, Error> {
        let (replication, size) = self.grant_class;
        match self.alternative.take() {
            Some(lease) => Ok(lease),
            None => self.client.inner.leases.take(self.client, &self.ctx, replication, size).await,
        }
    }

    /// Returns the lane for the requests of `lease`.
    pub(super) fn lane(&self, lease: &BlockLease) -> Lane {
        self.client.inner.data.lane(self.class, lease.block.get())
    }

    /// Waits for `calls`, one of `length` bytes to each member of `lease`, and returns their results in order.
    ///
    /// cancel-safe: dropping the future drops the calls.
    ///
    /// # Errors
    /// The failures, for [`Attempts::wait_to_retry`]. There are none if a slow member is left for another container.
    /// After one failure the others get only `slow_replica_timeout`, and are not blamed if they need longer.
    pub(super) async fn gather<T, F>(
        &mut self,
        lease: &BlockLease,
        length: usize,
        calls: Vec<F>,
    ) -> Result<Vec<T>, Failures>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        let lag = self.client.inner.tuning.late_replica.duration();
        let timeout = self.ctx.deadline.saturating_duration_since(started);
        let stall = match self.grant_class.1 {
            SizeClass::Small => lag,
            SizeClass::Large => Limits::stall_of_large_block(&self.client.inner.tuning),
        };
        let limits = Limits { lag, stall, needed: 1, timeout };
        let mut pace = Pace::new(self.client, &lease.replicas, self.lane(lease), limits);
        (0..calls.len()).for_each(|member| pace.start(member, started, length));
        let mut waiting: FuturesUnordered<_> =
            calls.into_iter().enumerate().map(|(member, call)| async move { (member, call.await) }).collect();
        let mut succeeded = Vec::with_capacity(waiting.len());
        let mut failed = Vec::new();
        let mut searched_for = Vec::new();
        let mut cutoff = Pace::transport_deadline(self.client);
        let mut search_at = started;
        while !waiting.is_empty() {
            if let Ok(Some((member, outcome))) = timeout_at(pace.next_check().min(cutoff), waiting.next()).await {
                match outcome {
                    Ok(value) => {
                        pace.succeed(member, None);
                        succeeded.push((member, value));
                    }
                    Err(error) => {
                        pace.remove(member);
                        failed.push((member, error));
                        cutoff = cutoff.min(Instant::now() + lag);
                    }
                }
                continue;
            }
            if Instant::now() >= cutoff {
                break;
            }
            // The calls themselves find out whether a silent member is down.
            let mut verdicts = pace.check();
            verdicts.retain(|(_, verdict)| *verdict != Verdict::Silent);
            let slow: Vec<usize> = verdicts.iter().map(|(member, _)| *member).collect();
            let is_due = verdicts != searched_for || Instant::now() >= search_at;
            if failed.is_empty() && (1..lease.replicas.len()).contains(&slow.len()) && is_due {
                slow.iter().for_each(|member| pace.avoid(*member));
                searched_for = verdicts;
                // Boxed, to keep the rarely used state out of every write's future.
                if Box::pin(self.find_alternative(lease, &slow)).await {
                    cutoff = Instant::now();
                }
                search_at = Instant::now() + self.client.inner.tuning.late_finish.duration();
                // Responses may have arrived meanwhile.
                continue;
            }
            let failed_before = failed.len();
            let stalled = verdicts.iter().filter(|(_, verdict)| *verdict == Verdict::Stalled);
            failed.extend(stalled.map(|(member, _)| (*member, pace.time_out(*member))));
            if failed.len() > failed_before {
                break;
            }
        }
        if succeeded.len() == lease.replicas.len() {
            succeeded.sort_unstable_by_key(|(member, _)| *member);
            return Ok(succeeded.into_iter().map(|(_, value)| value).collect());
        }
        let is_new =
            self.containers.len() < IMMEDIATE_RETRIES_MAX && !self.containers.contains(&lease.block.container());
        if is_new && (!succeeded.is_empty() || self.alternative.is_some()) {
            self.ctx.to_mut().deadline += started.elapsed();
        }
        Err(failed)
    }

    /// Takes a lease with as many members as `lease` has, but without its `slow` ones. Returns whether there is one.
    async fn find_alternative(&mut self, lease: &BlockLease, slow: &[usize]) -> bool {
        if self.containers.len() >= IMMEDIATE_RETRIES_MAX {
            return false;
        }
        let unwanted = Vec::from_iter(slow.iter().map(|member| lease.members[*member].clone()));
        self.alternative =
            self.client.alternative_lease(&self.ctx, self.grant_class, lease.members.len(), &unwanted).await;
        self.alternative.is_some()
    }

    /// Records the failures of a lease's replicas, and waits until the next attempt is due.
    ///
    /// # Errors
    /// The last failure, if the deadline would pass or no further attempt can succeed.
    pub(super) async fn wait_to_retry(&mut self, lease: &BlockLease, mut failed: Failures) -> Result<(), Error> {
        let client = self.client;
        if let Err(error) = client.handle_failures(lease, &failed) {
            self.disk_full_count += 1;
            if error.code != ErrorCode::DiskFull || self.disk_full_count == FULL_ATTEMPTS {
                return Err(error);
            }
        }
        self.exclude_token_refusers(client, lease, &failed);
        let is_busy = failed.iter().all(|(_, error)| failure_cause(error) == FailureCause::Overload);
        let ctx = &self.ctx;
        let container = lease.block.container();
        let Some((_, error)) = failed.pop() else {
            self.containers.push(container);
            return Ok(());
        };
        let error = error.context(format_args!("failed to write block {}", lease.block));
        tracing::debug!(request_id = ctx.id(), %error, "retrying the block in another container");
        if is_busy || self.containers.len() >= IMMEDIATE_RETRIES_MAX || self.containers.contains(&container) {
            return self.backoff.pause(error, ctx.deadline, &*client.inner.env.rng).await;
        }
        self.containers.push(container);
        if Instant::now() < ctx.deadline { Ok(()) } else { Err(error) }
    }

    /// Excludes datanodes that keep refusing tokens which other datanodes accept, because their clock or key is wrong.
    /// A refusal that ends within `slow_replica_timeout` is harmless: the token may just have expired.
    fn exclude_token_refusers(&mut self, client: &Client, lease: &BlockLease, failed: &[(usize, Error)]) {
        if failed.len() == lease.replicas.len() {
            return;
        }
        for (index, error) in failed.iter().filter(|(_, error)| error.code == ErrorCode::InvalidToken) {
            let since = self.token_refused_at.get_or_insert_with(Instant::now);
            if since.elapsed() >= client.inner.tuning.late_replica.duration()
                && let Some(target) = lease.replicas.get(*index)
            {
                client.exclude_datanode(target, error);
            }
        }
    }
}
