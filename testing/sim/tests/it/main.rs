//! Tests the simulator's determinism, and runs a small number of seeds as a smoke test.
//!
//! For a long run, use `cargo run -p ozone-sim --release -- raft --count 100000 --threads 8`, or the same with `group`.

mod group;
mod raft;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ozone_sim::Failure;

/// Runs the first `seeds` seeds on two threads, and returns the sum of their reports.
fn run_seeds<R: Default + Send>(seeds: u64, check: fn(u64, bool) -> Result<R, Failure>, add: fn(&mut R, &R)) -> R {
    let (next, total) = (AtomicU64::new(0), Mutex::new(R::default()));
    let run = || {
        loop {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if seed >= seeds {
                return;
            }
            match check(seed, false) {
                Ok(report) => add(&mut total.lock().unwrap(), &report),
                Err(failure) => {
                    next.store(seeds, Ordering::SeqCst);
                    panic!("{failure}");
                }
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(run);
        scope.spawn(run);
    });
    total.into_inner().unwrap()
}
