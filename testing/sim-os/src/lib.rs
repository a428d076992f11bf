//! A deterministic simulation of threads, clocks, randomness and TCP, in which unmodified code runs on one real thread.
//!
//! This crate defines some functions of the C library (`interpose/`), and the linker prefers them to the library's own.
//! Inside [`run`], they call a small simulated kernel. Elsewhere they call the C library. So `std::thread`, locks,
//! `Instant`, `HashMap` and tokio work as usual, but every choice comes from one seed and waiting takes no real time.
//!
//! - A [`Host`] has an IP address and clocks, and runs [`Process`]es. Each process has threads and sockets.
//! - Threads are coroutines. A thread runs until it blocks, and computation takes no simulated time.
//! - Sockets are IPv4 and never block, as tokio uses them. Host names do not resolve.
//! - All processes share one address space, so a test can pass them an `Arc` or a channel.
//! - Files are not simulated. A simulated disk can use `std::thread::sleep` for its latency.
//!
//! A killed thread never runs again and drops nothing. **Never block or write to a socket while holding a lock that
//! another process uses**, because the holder may be killed.
//!
//! Only Linux with glibc, on x86-64 or AArch64, is supported.

mod host;
mod interpose;
mod kernel;
pub mod net;

use std::time::Duration;

pub use host::{Host, Process};

/// The wall-clock time at which each simulation starts: 2029-12-31T23:58:30Z, so that even a short run sees a new day.
pub const EPOCH: Duration = Duration::from_secs(1_893_455_910);

/// Why a simulation ended before its main function returned.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No thread can run, and no timer is set.
    #[error("deadlock: all threads wait without a timeout")]
    Deadlock,
    /// The main function panicked.
    #[error("the main function panicked")]
    Panicked,
    /// The first thread could not be created.
    #[error("failed to start the simulation: {0}")]
    Start(#[from] std::io::Error),
}

/// What has happened in a simulation so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// A hash of which thread ran at which time, and of the size of each message. Equal runs have equal hashes.
    pub trace: u64,
    /// The number of times that a thread was resumed.
    pub switches: u64,
    /// The number of threads created.
    pub threads: u64,
    /// The number of TCP connections attempted.
    pub connections: u64,
    /// The bytes written to sockets.
    pub bytes_sent: u64,
}

/// Runs `main` as the first process, on a host with the address 10.0.0.1, and returns its result.
///
/// Other threads do not run again afterwards, and their memory is leaked. A simulation repeats exactly only if static
/// variables start with the same values. Tokio has such variables, so use a new OS process for each simulation. No
/// real thread may use a lock, or `parking_lot` at all, at the same time as a simulated one.
///
/// # Errors
/// Fails if `main` cannot finish.
pub fn run<T: Send + 'static>(seed: u64, main: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    kernel::run(seed, main)
}

/// Returns the time since the simulation started, which no fault of a host's clock affects.
///
/// # Panics
/// Panics outside a simulation, like all functions of this crate except [`run`] and [`is_running`].
pub fn now() -> Duration {
    kernel::with(|kernel| kernel.now)
}

/// Returns whether the calling thread is simulated.
pub fn is_running() -> bool {
    kernel::is_simulated()
}

/// Starts to measure [`Process::cpu_time`], which costs two real system calls for each switch between threads.
pub fn measure_cpu_time() {
    kernel::with(|kernel| kernel.is_measuring_cpu = true);
}

/// Returns the statistics of the running simulation.
pub fn statistics() -> Statistics {
    kernel::with(|kernel| kernel.statistics)
}
