//! The worker that rewrites stored objects in the background, for conversions, lifecycle transitions and the
//! re-encoding of blocks that were written as replicas. Every gateway runs one.
//!
//! The OM decides what to rewrite, and validates each commit against the object's current state. The worker therefore
//! has no durable state and may stop at any point: its leases expire, and its uncommitted blocks are freed with their
//! grants. See `docs/internals/work.md`.

mod batch;
mod pace;

use std::time::Duration;

use futures::FutureExt;
use ozone_common::backoff::{Backoff, BackoffPolicy};
use ozone_common::config::ByteSize;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, RetryClass};
use ozone_proto::om::v1 as om;
use ozone_rpc::background::TaskList;
use tokio_util::sync::CancellationToken;

use self::batch::Batch;
pub(crate) use self::pace::Pacer;
use crate::client::Client;
use crate::context::CallContext;

/// LIMIT: a batch ends at this many objects, or once it has this many bytes. It thus has at most one larger object.
const BATCH_ITEMS: u32 = 32;
const BATCH_BYTES: u64 = 8 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The bounds of the pause after a request that returned no work.
const IDLE_MIN: Duration = Duration::from_millis(20);
const IDLE_MAX: Duration = Duration::from_secs(30);
const BACKOFF: BackoffPolicy =
    BackoffPolicy { initial: Duration::from_secs(1), max: IDLE_MAX, growth_divisor: 1, jitter_divisor: 2 };

/// Rewrites the objects that the OM leases to `client`, until `shutdown` is cancelled. The client must have a gateway's
/// identity.
///
/// `bandwidth` returns the current limit of the bytes that are copied per second, or 0 for no limit.
///
/// # Examples
/// ```no_run
/// # use ozone_common::config::ByteSize;
/// # fn example(client: ozone_client::Client, shutdown: tokio_util::sync::CancellationToken) {
/// tokio::spawn(ozone_client::worker::run(client, || ByteSize::mib(32), shutdown));
/// # }
/// ```
pub async fn run(
    client: Client,
    bandwidth: impl Fn() -> ByteSize + Send + Sync + 'static,
    shutdown: CancellationToken,
) {
    run_listed(client, bandwidth, TaskList::default(), shutdown).await;
}

/// Like [`run`], as a task in `tasks`.
pub async fn run_listed(
    client: Client,
    bandwidth: impl Fn() -> ByteSize + Send + Sync + 'static,
    tasks: TaskList,
    shutdown: CancellationToken,
) {
    let task = tasks.add("conversion of objects", &client.inner.env.clock);
    let pacer = Pacer::new(Box::new(bandwidth));
    let mut backoff = Backoff::new(BACKOFF);
    let request = om::LeaseWork { limit: BATCH_ITEMS, bytes_max: BATCH_BYTES, can_encrypt: true };
    while let Some(leased) = shutdown.run_until_cancelled(client.lease_work(&context(), request)).await {
        let retry_after_ms = leased.as_ref().err().and_then(|error| error.retry_after_ms);
        let pause = match task.record(leased) {
            Some(leased) if leased.items.is_empty() => {
                backoff = Backoff::new(BACKOFF);
                Duration::from_millis(leased.retry_after_ms).clamp(IDLE_MIN, IDLE_MAX)
            }
            Some(leased) => {
                task.set_progress(&format!("objects being copied: {}", leased.items.len()));
                // Boxed, so that an idle worker does not hold the state of a batch.
                let batch = Box::pin(Batch::new(&client, &pacer, leased).run(&shutdown));
                task.step(batch.map(Ok)).await;
                task.set_progress("");
                continue;
            }
            None => backoff.next_pause(retry_after_ms, &*client.inner.env.rng),
        };
        shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
}

fn context() -> CallContext {
    CallContext::new("worker", None, CALL_TIMEOUT)
}

/// Warns only of errors that need an admin. The health probe reports an unreachable OM.
fn log_report_failure(error: &Error) {
    static WARNINGS: RateLimit = RateLimit::every_ms(600_000);
    if error.retry != RetryClass::Never {
        tracing::debug!(%error, "failed to report background work");
    } else if let Some(suppressed) = WARNINGS.pass() {
        tracing::warn!(
            %error, suppressed,
            "failed to report background work; conversions and transitions may not progress"
        );
    }
}
