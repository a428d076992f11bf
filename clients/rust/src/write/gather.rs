//! Collects the responses of a block's replicas, and times out replicas that lag far behind the others.

use std::future::Future;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ozone_common::{Error, ErrorCode};
use tokio::time::{Instant, timeout_at};

/// The successful and failed responses, each with the index of its replica.
pub(crate) struct Gathered<T> {
    pub succeeded: Vec<(usize, T)>,
    pub failed: Vec<(usize, Error)>,
}

/// Waits for all `calls`. Once `needed` of them have succeeded, the others get `lag_max` more, or as long again as
/// those took: if all replicas are busy, none is faulty. A call that is still pending then, or at `deadline`, counts as
/// failed.
///
/// `needed` is the block's minimum number of replicas, so that the writer waits when several disks stall at once. A
/// caller that can retry in another container uses [`gather_all`].
///
/// cancel-safe: dropping the future drops the calls.
pub(crate) async fn gather<T, F>(
    calls: Vec<(usize, F)>,
    needed: usize,
    lag_max: Duration,
    deadline: Instant,
) -> Gathered<T>
where
    F: Future<Output = Result<T, Error>>,
{
    collect(calls, needed, false, lag_max, deadline).await
}

/// Like [`gather`], for a caller that retries in another container unless all `calls` succeed.
///
/// One success shows that the others are slow. One failure makes it pointless to wait longer than `lag_max` for them.
/// If nothing has succeeded by then, the pending calls are in neither list, because they may just be busy.
pub(crate) async fn gather_all<T, F>(calls: Vec<(usize, F)>, lag_max: Duration, deadline: Instant) -> Gathered<T>
where
    F: Future<Output = Result<T, Error>>,
{
    collect(calls, 1, true, lag_max, deadline).await
}

async fn collect<T, F>(
    calls: Vec<(usize, F)>,
    needed: usize,
    needs_all: bool,
    lag_max: Duration,
    deadline: Instant,
) -> Gathered<T>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut pending: Vec<usize> = calls.iter().map(|(index, _)| *index).collect();
    let mut waiting: FuturesUnordered<_> =
        calls.into_iter().map(|(index, call)| async move { (index, call.await) }).collect();
    let mut gathered = Gathered { succeeded: Vec::with_capacity(pending.len()), failed: Vec::new() };
    let (started, mut cutoff) = (Instant::now(), deadline);
    while !pending.is_empty() {
        let Ok(next) = timeout_at(cutoff, waiting.next()).await else { break };
        let Some((index, outcome)) = next else { break };
        pending.retain(|waiting| *waiting != index);
        match outcome {
            Ok(value) => {
                gathered.succeeded.push((index, value));
                if gathered.succeeded.len() == needed {
                    cutoff = deadline.min(Instant::now() + lag_max.max(started.elapsed()));
                }
            }
            Err(error) => {
                gathered.failed.push((index, error));
                if needs_all && gathered.succeeded.is_empty() {
                    cutoff = cutoff.min(Instant::now() + lag_max);
                }
            }
        }
    }
    if needs_all && gathered.succeeded.is_empty() && !gathered.failed.is_empty() {
        return gathered;
    }
    let reason = if gathered.succeeded.len() < needed {
        "timed out waiting for the replica"
    } else {
        "timed out: the replica lags far behind the others"
    };
    gathered.failed.extend(pending.into_iter().map(|index| (index, Error::new(ErrorCode::DeadlineExceeded, reason))));
    gathered
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lag_limit_grows_with_the_latency_of_the_fastest_replica() {
        let calls = [3, 5, 7].map(|seconds| tokio::time::sleep(Duration::from_secs(seconds)).map(Ok));
        let (calls, deadline) = (calls.into_iter().enumerate().collect(), Instant::now() + Duration::from_secs(30));
        let result = gather(calls, 1, Duration::from_secs(1), deadline).await;
        assert_eq!((result.succeeded.len(), result.failed.len()), (2, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_ends_the_wait_for_a_silent_replica_without_blaming_it() {
        let refused = async { Err::<(), _>(Error::new(ErrorCode::ContainerNotOpen, "closed")) }.boxed();
        let (calls, started) = (vec![(0, refused), (1, std::future::pending().boxed())], Instant::now());
        let result = gather_all(calls, Duration::from_secs(1), started + Duration::from_secs(30)).await;
        assert_eq!(started.elapsed(), Duration::from_secs(1));
        assert_eq!(result.failed.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_calls_time_out_only_after_enough_succeed() {
        let call = |ms: u64, succeeds: bool| {
            async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                if succeeds { Ok(ms) } else { Err(Error::internal("bad")) }
            }
            .boxed()
        };
        let lag_max = Duration::from_millis(100);
        let start = Instant::now();
        let deadline = start + Duration::from_secs(60);
        let result =
            gather(vec![(0, call(50, true)), (1, call(60, true)), (2, call(9000, true))], 1, lag_max, deadline).await;
        assert_eq!(start.elapsed(), Duration::from_millis(50) + lag_max);
        assert_eq!(result.succeeded.iter().map(|(i, _)| *i).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(
            result.failed.iter().map(|(i, e)| (*i, e.code)).collect::<Vec<_>>(),
            [(2, ErrorCode::DeadlineExceeded)]
        );
        let result =
            gather(vec![(0, call(1, true)), (1, call(300, true)), (2, call(9000, true))], 2, lag_max, deadline).await;
        assert_eq!(
            (result.succeeded.len(), result.failed.len()),
            (2, 1),
            "the lag limit does not apply to a needed call"
        );
        let result = gather(vec![(0, call(1, false)), (1, call(200, true))], 1, lag_max, deadline).await;
        assert_eq!((result.succeeded.len(), result.failed.len()), (1, 1), "a failure starts no timer");
        let result = gather(vec![(0, call(5000, true))], 1, lag_max, Instant::now() + lag_max).await;
        assert_eq!((result.succeeded.len(), result.failed.len()), (0, 1));
        assert!(
            gather(Vec::<(usize, futures::future::Ready<Result<(), Error>>)>::new(), 1, lag_max, deadline)
                .await
                .succeeded
                .is_empty()
        );
    }
}
