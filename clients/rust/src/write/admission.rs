//! Admission control for new small objects: an adaptive limit on the writes that a client has in flight.
//!
//! A datanode executes a queued write even if its writer has given up. Without a limit, a load above the disks'
//! capacity would grow those queues until every write times out, and no object would be stored. The excess waits here
//! instead, where abandoning or refusing it wastes no disk time.
//!
//! The limit follows the latency of the *fastest* write of each period. One slow datanode therefore does not lower it,
//! but a queue that delays all writes does.

use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

/// LIMIT: the range of the number of writes in flight, and its initial value.
const IN_FLIGHT_MIN: usize = 8;
const IN_FLIGHT_MAX: usize = 8192;
const IN_FLIGHT_INITIAL: usize = 32;

/// A finished write.
#[derive(Clone, Copy)]
struct Sample {
    latency: Duration,
    /// The number of writes in flight when this one started, including itself.
    in_flight: usize,
}

/// Computes the limit from finished writes.
struct Controller {
    /// The latency above which the limit falls. Below half of it, the limit may rise.
    target: Duration,
    limit: usize,
    period_start: Instant,
    fastest: Option<Sample>,
}

impl Controller {
    /// Records a write. `is_saturated` is whether the limit is reached.
    fn record(&mut self, sample: Sample, is_saturated: bool, now: Instant) {
        if is_saturated && sample.latency < self.target / 2 {
            // One more for each write doubles the limit in each round trip.
            self.limit = (self.limit + 1).min(IN_FLIGHT_MAX);
        }
        let fastest = self.fastest.take().filter(|fastest| fastest.latency < sample.latency).unwrap_or(sample);
        if now - self.period_start < self.target / 4 {
            self.fastest = Some(fastest);
            return;
        }
        self.period_start = now;
        if fastest.latency > self.target {
            // By Little's law, the latency is proportional to the writes in flight.
            let sustainable = fastest.in_flight as f64 * self.target.div_duration_f64(fastest.latency);
            self.limit = self.limit.min(sustainable as usize).max(IN_FLIGHT_MIN);
        }
    }
}

struct State {
    controller: Controller,
    /// The number of permits that exist. It exceeds the limit until enough writes have finished.
    permits: usize,
    last_success: Option<Instant>,
}

/// The limit of one client for one replication.
pub(super) struct Admission {
    /// LIMIT: how long a write waits for its turn while other writes succeed.
    wait_max: Duration,
    semaphore: Semaphore,
    state: Mutex<State>,
}

impl Admission {
    /// Creates a limit for writes that time out after about `timeout`.
    pub(super) fn new(timeout: Duration) -> Self {
        let controller =
            Controller { target: timeout / 10, limit: IN_FLIGHT_INITIAL, period_start: Instant::now(), fastest: None };
        Self {
            wait_max: timeout / 3,
            semaphore: Semaphore::new(IN_FLIGHT_INITIAL),
            state: Mutex::new(State { controller, permits: IN_FLIGHT_INITIAL, last_success: None }),
        }
    }

    /// Runs `write` once it is its turn.
    ///
    /// cancel-safe: if `write` is.
    ///
    /// # Errors
    /// `Overloaded` if the turn does not come in time, or the error of `write`.
    pub(super) async fn run<T>(&self, deadline: Instant, write: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(permit) = self.wait(deadline).await else {
            metrics::counter!("ozone_client_writes_refused_total").increment(1);
            let text = "cannot write the object: the datanodes do not keep up with the writes; reduce the request rate";
            return Err(Error::new(ErrorCode::Overloaded, text));
        };
        let in_flight = self.state.lock().permits.saturating_sub(self.semaphore.available_permits());
        let mut turn =
            Turn { admission: self, permit: Some(permit), started: Instant::now(), in_flight, has_succeeded: false };
        let outcome = write.await;
        turn.has_succeeded = outcome.is_ok();
        outcome
    }

    async fn wait(&self, deadline: Instant) -> Option<SemaphorePermit<'_>> {
        let mut acquire = std::pin::pin!(self.semaphore.acquire());
        loop {
            let until = deadline.min(Instant::now() + self.wait_max);
            if let Ok(permit) = timeout_at(until, &mut acquire).await {
                return permit.ok();
            }
            // If no write succeeds, the cause is an outage and not the load, and it may end before the deadline.
            let is_moving = self.state.lock().last_success.is_some_and(|at| at.elapsed() < self.wait_max / 2);
            if is_moving || until == deadline {
                return None;
            }
        }
    }
}

/// A write in flight. Dropping it adjusts the limit.
struct Turn<'a> {
    admission: &'a Admission,
    permit: Option<SemaphorePermit<'a>>,
    started: Instant,
    in_flight: usize,
    has_succeeded: bool,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let semaphore = &self.admission.semaphore;
        let now = Instant::now();
        let sample = Sample { latency: now - self.started, in_flight: self.in_flight };
        let mut state = self.admission.state.lock();
        if self.has_succeeded {
            state.last_success = Some(now);
        }
        // A write that fails or is cancelled early shows nothing about the queues.
        if self.has_succeeded || sample.latency > state.controller.target {
            state.controller.record(sample, semaphore.available_permits() == 0, now);
        }
        let limit = state.controller.limit;
        if state.permits < limit {
            semaphore.add_permits(limit - state.permits);
            state.permits = limit;
        }
        state.permits -= semaphore.forget_permits(state.permits - limit);
        if let Some(permit) = self.permit.take().filter(|_| state.permits > limit) {
            permit.forget();
            state.permits -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::join_all;
    use tokio::time::{sleep, sleep_until};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A disk that executes every write that it has accepted, one after the other.
    struct Disk {
        busy_until: Mutex<Instant>,
        write_time: Duration,
    }

    impl Disk {
        async fn write(&self, deadline: Instant) -> Result<()> {
            let done = {
                let mut busy_until = self.busy_until.lock();
                *busy_until = Instant::now().max(*busy_until) + self.write_time;
                *busy_until
            };
            timeout_at(deadline, sleep_until(done)).await.map_err(|_| Error::new(ErrorCode::DeadlineExceeded, "late"))
        }
    }

    /// Starts `rate` writes a second for a minute, and returns the outcome and latency of each.
    async fn offer(admission: &Arc<Admission>, disk: &Arc<Disk>, rate: u32) -> Vec<(Result<()>, Duration)> {
        let mut writes = Vec::new();
        for _ in 0..60 * rate {
            let (admission, disk, started) = (admission.clone(), disk.clone(), Instant::now());
            let deadline = started + TIMEOUT;
            writes.push(tokio::spawn(async move {
                (admission.run(deadline, disk.write(deadline)).await, started.elapsed())
            }));
            sleep(Duration::from_secs(1) / rate).await;
        }
        join_all(writes).await.into_iter().map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn overload_keeps_the_goodput_and_ends_with_the_load() {
        let admission = Arc::new(Admission::new(TIMEOUT));
        let disk = Arc::new(Disk { busy_until: Mutex::new(Instant::now()), write_time: Duration::from_millis(20) });
        let overload = offer(&admission, &disk, 250).await;
        assert!(overload.iter().filter(|(outcome, _)| outcome.is_ok()).count() >= 60 * 50);
        for (outcome, latency) in overload {
            assert!(outcome.err().is_none_or(|error| error.code == ErrorCode::Overloaded));
            assert!(latency < TIMEOUT / 2, "{latency:?}");
        }
        for (outcome, latency) in offer(&admission, &disk, 25).await {
            assert!(outcome.is_ok() && latency < TIMEOUT / 100, "{outcome:?} after {latency:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn limit_rises_while_writes_are_fast_and_falls_when_all_are_slow() {
        let admission = Admission::new(TIMEOUT);
        let run = async |latencies: Vec<u64>| {
            let write = async |seconds: u64| {
                sleep(Duration::from_secs(seconds)).await;
                Ok(())
            };
            let deadline = Instant::now() + TIMEOUT;
            let outcomes = join_all(latencies.into_iter().map(|seconds| admission.run(deadline, write(seconds)))).await;
            assert!(outcomes.iter().all(Result::is_ok));
            let state = admission.state.lock();
            assert_eq!(
                (state.permits, admission.semaphore.available_permits()),
                (state.controller.limit, state.permits)
            );
            state.permits
        };
        assert_eq!(run(vec![1; 10]).await, IN_FLIGHT_INITIAL, "an unused limit does not rise");
        assert!(run(vec![1; 2000]).await > 500);
        assert!(run(vec![9; 10]).await > 500, "the period also had fast writes");
        assert_eq!(run(vec![9; 10]).await, IN_FLIGHT_MIN);
        assert!(run(vec![1; 500]).await > 100);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_outwait_an_outage() {
        let (admission, start) = (Admission::new(TIMEOUT), Instant::now());
        let write = async || {
            sleep_until(start + TIMEOUT * 3 / 4).await;
            Ok(())
        };
        let outcomes = join_all((0..500).map(|_| admission.run(start + TIMEOUT, write()))).await;
        assert!(outcomes.iter().all(Result::is_ok));
    }
}
