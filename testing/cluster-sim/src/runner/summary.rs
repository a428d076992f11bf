//! Adds up the outcomes of many runs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::report::Outcome;

/// The totals of the runs so far.
#[derive(Default)]
pub struct Summary {
    runs: u64,
    pub failures: u64,
    simulated_time: Duration,
    cpu_time: Duration,
    /// For each counter, its sum and the number of runs in which it was not zero.
    counters: BTreeMap<String, (u64, u64)>,
}

impl Summary {
    pub fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        self.failures += u64::from(outcome.violation.is_some());
        self.simulated_time += outcome.simulated_time;
        self.cpu_time += outcome.cpu_time;
        for (name, value) in &outcome.counters {
            let (sum, runs) = self.counters.entry(name.clone()).or_default();
            *sum += value;
            *runs += u64::from(*value > 0);
        }
    }

    /// Returns a table of the counters.
    pub fn coverage(&self) -> String {
        let rows = self.counters.iter().map(|(name, (sum, runs))| format!("{sum:>14} {runs:>6}  {name}\n"));
        format!("{:>14} {:>6}  COUNTER\n{}", "TOTAL", "RUNS", rows.collect::<String>())
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (simulated, cpu) = (self.simulated_time.as_secs_f64(), self.cpu_time.as_secs_f64());
        write!(
            f,
            "{} runs, {} failed; {simulated:.0} simulated seconds in {cpu:.1} CPU seconds ({:.0} per CPU second)",
            self.runs,
            self.failures,
            simulated / cpu.max(0.001)
        )
    }
}
