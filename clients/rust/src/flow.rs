//! Matches the buffers of a transfer to the speed of its client (docs/internals/decisions/0012-slow-clients.md).
//!
//! ```text
//!            the client is slow or has stalled
//!   wide ───────────────────────────────────────▶ narrow
//!   a window of up to 8 MiB  ◀──────────────────  one small buffer, no read-ahead
//!   from the memory budget    the client is fast
//! ```
//! A narrow transfer always proceeds: it never waits for memory that other transfers hold. Speed is measured over the
//! time spent waiting for the client only, so slow datanodes do not make a client look slow.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ozone_common::Error;
use ozone_rpc::pacing::{Pacing, STALL};
use ozone_rpc::rate_limit::Throttle;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::memory::{Memory, Reservation, SlowGuard, Window};
use crate::write::FileWriter;

/// The window of a narrow transfer. Reads of this size use the datanode's bulk connection, so small requests do not
/// queue behind them, and they need no shared-memory slot.
pub const NARROW: u64 = 96 << 10;
/// Number of bytes over which speed is measured. A transfer of at most this length is too short to measure.
const SAMPLE_BYTES: u64 = 1 << 20;
/// Maximum sample size. The sample doubles each time a transfer loses its window, so that bursty clients do not flap.
const SAMPLE_BYTES_MAX: u64 = 64 << 20;
/// Rate, in bytes per second, at or above which a transfer gets a window.
const RATE_FAST: u64 = 4 << 20;
/// Rate, in bytes per second, below which a transfer loses its window while memory is scarce.
const RATE_SLOW: u64 = 2 << 20;
/// Rate, in bytes per second over [`LONG_WAIT`], below which a transfer always loses its window. At this rate a wide
/// writer would append to its open block too rarely.
const RATE_VERY_SLOW: u64 = 512 << 10;
const LONG_WAIT: Duration = Duration::from_secs(10);
/// Number of bytes that a formerly narrow transfer must move with a window before its socket gets large buffers.
const PROBATION_BYTES: u64 = 16 << 20;
/// How long a new transfer waits for another fast transfer to release a window, before it starts narrow.
const WINDOW_WAIT_MAX: Duration = Duration::from_secs(1);
/// The read-ahead with which a download starts if its client may stop early.
const FIRST_READ_AHEAD: u64 = 256 << 10;
/// Such a download reads one byte ahead for this many that it has sent, which bounds the bytes that it wastes.
const SENT_PER_READ_AHEAD: u64 = 3;
/// How often [`Flow::receive`] returns while a narrow transfer waits.
const NARROW_TICK: Duration = Duration::from_secs(5);

/// The memory allowance of one transfer. The transfer's reader or writer must stay within [`Flow::window`].
pub struct Flow {
    memory: Memory,
    _transfer_permit: Reservation,
    desired_window: u64,
    window: Option<Window>,
    slow_guard: Option<SlowGuard>,
    pacing: Option<Arc<Pacing>>,
    /// Bytes transferred, and time spent waiting for the client, in the current sample.
    transferred: u64,
    waited: Duration,
    /// Number of bytes that the transfer must move at a fast rate to get a window.
    sample_bytes: u64,
    probation_bytes: u64,
    /// The bytes that a download has sent, while they limit its read-ahead. See [`Flow::expect_early_end`].
    sent_bytes: Option<u64>,
    /// For a download, the time since which sent bytes have been waiting for the client to receive them.
    sending_since: Option<Instant>,
    recheck: Option<Pin<Box<Sleep>>>,
    throttle: Throttle,
    /// The pause that a bandwidth limit requires before the next bytes. It counts as waiting for the client, so a
    /// throttled transfer gives up its window like any slow one.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Memory {
    /// Opens a transfer that needs `desired_window` bytes of buffers to run at full speed. Call this in the task that
    /// serves the client's connection.
    ///
    /// # Errors
    /// `Overloaded` if the number of open transfers stays at its limit for too long.
    pub async fn flow(&self, desired_window: u64) -> Result<Flow, Error> {
        let _transfer_permit = self.admit_transfer().await?;
        let has_many_slow = self.has_many_slow();
        let window = match desired_window {
            ..=NARROW => None,
            _ if desired_window <= SAMPLE_BYTES => self.try_window(desired_window),
            _ if has_many_slow => None,
            _ => self.wait_for_window(desired_window, WINDOW_WAIT_MAX).await,
        };
        let flow = Flow {
            memory: self.clone(),
            _transfer_permit,
            desired_window,
            probation_bytes: if has_many_slow || (window.is_none() && desired_window > NARROW) {
                PROBATION_BYTES
            } else {
                0
            },
            window,
            slow_guard: None,
            pacing: Pacing::current(),
            transferred: 0,
            waited: Duration::ZERO,
            sample_bytes: SAMPLE_BYTES,
            sent_bytes: None,
            sending_since: None,
            recheck: None,
            throttle: Throttle::default(),
            pause: None,
        };
        flow.size_socket_buffers();
        Ok(flow)
    }
}

impl Flow {
    /// Applies a gateway's bandwidth limits: [`Flow::receive`] and [`Flow::poll_send`] then wait for them, and
    /// for earlier transfers to be paid for.
    pub fn set_throttle(&mut self, throttle: Throttle) {
        self.pause = throttle.charge(0).map(|pause| Box::pin(sleep(pause)));
        self.throttle = throttle;
    }

    /// Makes the window of a download start small, and grow with the bytes that are sent. A client that seeks requests
    /// everything up to the end of the data, and closes the connection at its next seek.
    pub fn expect_early_end(&mut self) {
        self.sent_bytes = Some(0);
        self.size_socket_buffers();
    }

    /// Returns the number of bytes that the transfer may currently buffer.
    pub fn window(&self) -> u64 {
        let earned = self.sent_bytes.map_or(u64::MAX, |sent| FIRST_READ_AHEAD.max(sent / SENT_PER_READ_AHEAD));
        self.window.as_ref().map_or(NARROW, |window| window.bytes.min(earned))
    }

    /// Returns whether the transfer is limited to one small buffer.
    pub fn is_narrow(&self) -> bool {
        self.window.is_none() && self.desired_window > NARROW
    }

    /// Waits for the next bytes of an upload. The caller then reports their number with [`Flow::received`].
    ///
    /// Returns `None` periodically while the client is idle, so that the caller can shrink its buffers and call this
    /// again.
    pub async fn receive<T>(&mut self, next: impl Future<Output = T>) -> Option<T> {
        let since = Instant::now();
        let tick = if self.slow_guard.is_some() { NARROW_TICK } else { STALL };
        let paced = async {
            std::future::poll_fn(|cx| self.poll_pause(cx)).await;
            next.await
        };
        let outcome = timeout(tick, paced).await.ok();
        self.waited += since.elapsed();
        if outcome.is_none() {
            self.evaluate();
        }
        outcome
    }

    /// Waits for `next` like [`Flow::receive`], and keeps `writer` within the window meanwhile.
    ///
    /// # Errors
    /// Any error of [`FileWriter::set_narrow`].
    pub async fn receive_for<T>(&mut self, writer: &mut FileWriter, next: impl Future<Output = T>) -> Result<T, Error> {
        let mut next = std::pin::pin!(next);
        loop {
            writer.set_narrow(self.is_narrow()).await?;
            if let Some(outcome) = self.receive(&mut next).await {
                return Ok(outcome);
            }
        }
    }

    /// Records bytes that the client has sent.
    pub fn received(&mut self, bytes: usize) {
        self.record_bytes(bytes);
        self.evaluate();
    }

    /// Returns `Ready` when the connection can accept the next bytes of a download. The caller then reports their
    /// number with [`Flow::sent`]. The window may have shrunk, regardless of the result.
    pub fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.poll_pause(cx).is_ready() && self.pacing.as_ref().is_none_or(|pacing| pacing.is_writable()) {
            self.still_sending();
            self.sending_since = None;
            self.recheck = None;
            return Poll::Ready(());
        }
        self.still_sending();
        while self.slow_guard.is_none()
            && self.recheck.get_or_insert_with(|| Box::pin(sleep(STALL))).as_mut().poll(cx).is_ready()
        {
            self.recheck = None;
        }
        Poll::Pending
    }

    /// Records bytes that were handed to the connection.
    pub fn sent(&mut self, bytes: usize) {
        self.record_bytes(bytes);
        self.sending_since = Some(Instant::now());
        if let Some(sent) = self.sent_bytes.map(|sent| sent + bytes as u64) {
            self.sent_bytes = (sent / SENT_PER_READ_AHEAD < self.desired_window).then_some(sent);
            self.size_socket_buffers();
        }
    }

    /// Records that the client has still not received the bytes that were last sent.
    pub fn still_sending(&mut self) {
        if let Some(since) = &mut self.sending_since {
            let now = Instant::now();
            self.waited += now - std::mem::replace(since, now);
            self.evaluate();
        }
    }

    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            std::task::ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn record_bytes(&mut self, bytes: usize) {
        self.pause = self.throttle.charge(bytes).map(|pause| Box::pin(sleep(pause)));
        self.transferred += bytes as u64;
        if self.window.is_some() {
            self.probation_bytes = self.probation_bytes.saturating_sub(bytes as u64);
        }
    }

    fn is_slower_than(&self, rate: u64) -> bool {
        u128::from(self.transferred) * 1_000_000 < u128::from(rate) * self.waited.as_micros()
    }

    /// Ends the current sample if it is conclusive.
    fn evaluate(&mut self) {
        let is_wide = self.window.is_some();
        if self.transferred >= (if is_wide { SAMPLE_BYTES } else { self.sample_bytes })
            && !self.is_slower_than(RATE_FAST)
        {
            self.widen();
        } else if self.waited >= STALL && self.is_slower_than(RATE_SLOW) && (!is_wide || self.memory.is_scarce()) {
            self.narrow();
        } else if self.waited < LONG_WAIT {
            return;
        } else if self.is_slower_than(RATE_VERY_SLOW) {
            self.narrow();
        }
        self.transferred = 0;
        self.waited = Duration::ZERO;
        self.size_socket_buffers();
    }

    fn widen(&mut self) {
        self.slow_guard = None;
        if self.is_narrow() {
            self.window = self.memory.try_window(self.desired_window);
        }
    }

    fn narrow(&mut self) {
        // ORDER: count this transfer as slow before releasing its window, so that the woken waiter sees the new count.
        self.slow_guard.get_or_insert_with(|| self.memory.count_slow());
        if self.window.take().is_some() {
            self.sample_bytes = (2 * self.sample_bytes).min(SAMPLE_BYTES_MAX);
            self.probation_bytes = PROBATION_BYTES;
        }
    }

    fn size_socket_buffers(&self) {
        if let Some(pacing) = &self.pacing {
            pacing.set_small_buffers(self.probation_bytes > 0 || self.sent_bytes.is_some());
        }
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.probation_bytes = 0;
        self.sent_bytes = None;
        self.size_socket_buffers();
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::ErrorCode;
    use ozone_common::config::ByteSize;

    use super::*;

    const MIB: u64 = 1 << 20;
    const DESIRED: u64 = 8 * MIB;

    fn memory(mib: u64) -> Memory {
        Memory::new(ByteSize::mib(mib), Duration::from_millis(1), metrics::Counter::noop())
    }

    /// Simulates a client that transfers `bytes` in `ms` milliseconds, and returns the resulting window.
    fn transfer(flow: &mut Flow, bytes: u64, ms: u64) -> u64 {
        flow.waited += Duration::from_millis(ms);
        flow.received(bytes as usize);
        flow.window()
    }

    #[tokio::test]
    async fn loses_window_only_after_long_pause_or_if_memory_is_scarce() {
        let memory = memory(512);
        let mut flow = memory.flow(DESIRED).await.unwrap();
        assert_eq!([transfer(&mut flow, 0, 9_000), transfer(&mut flow, 0, 1_000)], [DESIRED, NARROW]);
        let mut flow = memory.flow(DESIRED).await.unwrap();
        let _others = memory.reserve(200 * MIB).await.unwrap();
        assert_eq!([transfer(&mut flow, 3 * MIB, 1_000), transfer(&mut flow, 0, 1_000)], [DESIRED, NARROW]);
    }

    #[tokio::test]
    async fn sample_size_doubles_after_each_lost_window() {
        let mut flow = memory(16).flow(DESIRED).await.unwrap();
        for needed in [2, 4, 8, 16, 32, 64, 64] {
            assert_eq!(transfer(&mut flow, 0, 300), NARROW);
            assert_eq!([transfer(&mut flow, (needed - 1) * MIB, 1), transfer(&mut flow, MIB, 1)], [NARROW, DESIRED]);
        }
    }

    #[tokio::test]
    async fn stalled_transfers_hold_no_memory_budget() {
        let memory = memory(512);
        let mut stalled = Vec::new();
        for _ in 0..4000 {
            let mut flow = memory.flow(DESIRED).await.unwrap();
            transfer(&mut flow, 0, 10_000);
            stalled.push(flow);
        }
        drop(memory.reserve(512 * MIB).await.unwrap());
        let mut fast = memory.flow(DESIRED).await.unwrap();
        assert_eq!([fast.window(), transfer(&mut fast, MIB, 1)], [NARROW, DESIRED]);
        assert_eq!(memory.flow(MIB).await.unwrap().window(), MIB, "a short transfer gets a window without a sample");
        drop(stalled);
        assert_eq!(memory.flow(DESIRED).await.unwrap().window(), DESIRED);
    }

    #[tokio::test]
    async fn windows_leave_memory_for_short_operations_and_open_transfers_are_limited() {
        let memory = memory(32);
        let mut open = Vec::new();
        let rejection = loop {
            match memory.flow(DESIRED).await {
                Ok(flow) => open.push(flow),
                Err(error) => break error,
            }
        };
        assert_eq!((open.len(), rejection.code), (342, ErrorCode::Overloaded));
        let windows: Vec<u64> = open.iter().take(6).map(Flow::window).collect();
        assert_eq!(windows, [DESIRED, DESIRED, 4 * MIB, 4 * MIB, 4 * MIB, NARROW]);
        memory.reserve(4 * MIB).await.unwrap();
    }

    #[tokio::test]
    async fn a_download_that_may_end_early_earns_its_window() {
        let memory = Memory::new(ByteSize::mib(256), Duration::from_secs(1), metrics::Counter::noop());
        let mut flow = memory.flow(DESIRED).await.unwrap();
        flow.expect_early_end();
        let windows = [0, 3, 9, 12, 64].map(|mib| {
            flow.sent(mib << 20);
            flow.window()
        });
        assert_eq!(windows, [FIRST_READ_AHEAD, MIB, 4 * MIB, DESIRED, DESIRED]);
    }
}
