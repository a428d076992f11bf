//! Decides whether and when a block that could not be started is tried in another container.

use ozone_common::backoff::Backoff;
use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};
use tokio::time::Instant;

use super::{FailureCause, failure_cause};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::BlockLease;

/// LIMIT: maximum number of containers that one block tries without backoff. A datanode's restart closes all its open
/// containers, and the client can hold ids in each of them.
const IMMEDIATE_RETRIES_MAX: usize = 32;
/// Number of attempts that must fail on full disks before the cluster counts as full. Each attempt uses other datanodes
/// if possible.
const FULL_ATTEMPTS: u32 = 3;

/// The failed attempts of one block.
#[derive(Default)]
pub(super) struct Attempts {
    containers: Vec<ContainerId>,
    disk_full_count: u32,
    /// The first time that only some of a container's datanodes refused the token.
    token_refused_at: Option<Instant>,
    backoff: Backoff,
}

impl Attempts {
    /// Records the failures of a lease's replicas, and waits until the next attempt is due.
    ///
    /// # Errors
    /// The last failure, if the deadline would pass or no further attempt can succeed.
    pub(super) async fn wait_to_retry(
        &mut self,
        client: &Client,
        ctx: &CallContext,
        lease: &BlockLease,
        mut failed: Vec<(usize, Error)>,
    ) -> Result<(), Error> {
        if let Err(error) = client.handle_failures(lease, &failed) {
            self.disk_full_count += 1;
            if error.code != ErrorCode::DiskFull || self.disk_full_count == FULL_ATTEMPTS {
                return Err(error);
            }
        }
        self.exclude_token_refusers(client, lease, &failed);
        let is_busy = failed.iter().all(|(_, error)| failure_cause(error) == FailureCause::Overload);
        let Some((_, error)) = failed.pop() else { return Ok(()) };
        let error = error.context(format_args!("failed to write block {}", lease.block));
        tracing::debug!(request_id = ctx.id(), %error, "retrying the block in another container");
        let container = lease.block.container();
        if is_busy || self.containers.len() == IMMEDIATE_RETRIES_MAX || self.containers.contains(&container) {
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
