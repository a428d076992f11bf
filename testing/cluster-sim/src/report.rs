//! The result of a run: its violation, if any, and counters that show what it covered.
//!
//! A run has an OS process to itself, which ends by printing its [`Outcome`] for the runner.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

static COUNTERS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// What a run tells the runner.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub violation: Option<String>,
    /// See [`ozone_sim_os::Statistics::trace`].
    pub trace: u64,
    pub simulated_time: Duration,
    pub cpu_time: Duration,
    pub counters: BTreeMap<String, u64>,
}

/// Ends the run, because it broke a promise. `invariant` names the promise, for example `I2`.
pub fn violation(invariant: &str, text: impl Display) {
    finish(Some(format!("{invariant}: {text}")));
}

/// Counts an event for the coverage summary.
pub fn count(name: &str) {
    add(name, 1);
}

/// Counts several events of one kind.
pub fn add(name: &str, amount: u64) {
    let mut counters = COUNTERS.lock();
    match counters.get_mut(name) {
        Some(total) => *total += amount,
        None => drop(counters.insert(name.to_owned(), amount)),
    }
}

/// Returns the number of events with this name so far. The roles' counter metrics are available under their names.
pub fn counted(name: &str) -> u64 {
    COUNTERS.lock().get(name).copied().unwrap_or_else(|| crate::metrics::total(name))
}

/// Returns the real CPU time of the run so far. It differs between repetitions, so no choice may depend on it.
pub fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Prints the outcome and ends the OS process.
#[expect(unsafe_code, reason = "`std::process::exit` runs destructors, which could wait for simulated threads")]
pub fn finish(violation: Option<String>) -> ! {
    let cpu_time = cpu_time();
    let mut outcome = Outcome { violation, cpu_time, counters: COUNTERS.lock().clone(), ..Outcome::default() };
    outcome.counters.extend(crate::metrics::totals());
    if ozone_sim_os::is_running() {
        let statistics = ozone_sim_os::statistics();
        (outcome.trace, outcome.simulated_time) = (statistics.trace, ozone_sim_os::now());
        outcome.counters.insert("os.switches".to_owned(), statistics.switches);
        outcome.counters.insert("os.threads".to_owned(), statistics.threads);
        outcome.counters.insert("os.connections".to_owned(), statistics.connections);
        outcome.counters.insert("os.bytes_sent".to_owned(), statistics.bytes_sent);
    }
    println!("{}", serde_json::to_string(&outcome).expect("the outcome has only text keys"));
    // SAFETY: `_exit` has no preconditions, and the line above was flushed at its end.
    unsafe { libc::_exit(0) }
}
