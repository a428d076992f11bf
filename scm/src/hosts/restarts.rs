//! Recognizes the roles that `ozone server` restarts again and again. Such a role reports in between, so it may never
//! count as down. All times are on the boot clock.

use std::collections::VecDeque;
use std::time::Duration;

use ozone_proto::scm::v1::SupervisedProcess;

/// The number of restarts in a row that make a loop.
const RESTARTS_MIN: usize = 3;
/// The longest time from one start to the next in a loop.
pub(super) const PERIOD_MAX: Duration = Duration::from_secs(10 * 60);
/// `ozone server` restarts a role at once if it has run for this long.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The longest silence around such a restart.
const RESTART_MAX: Duration = Duration::from_secs(10);

/// The recent processes of one role.
#[derive(Clone, Debug)]
pub(super) struct Restarts {
    process: SupervisedProcess,
    /// The times of the first and the last report of `process`.
    first: Duration,
    pub last: Duration,
    /// The times from one start to the next, of the last few restarts.
    periods: VecDeque<Duration>,
}

impl Restarts {
    pub const fn new(process: SupervisedProcess, now: Duration) -> Self {
        Self { process, first: now, last: now, periods: VecDeque::new() }
    }

    /// Records a report.
    pub fn record(&mut self, process: SupervisedProcess, now: Duration) {
        if process != self.process {
            let period = now.saturating_sub(self.first);
            // A stable role that returns late has not crashed, but has waited for its disk.
            let has_waited =
                self.last.saturating_sub(self.first) >= STABLE_AFTER && now.saturating_sub(self.last) > RESTART_MAX;
            if process.supervisor != self.process.supervisor || period > PERIOD_MAX || has_waited {
                self.periods.clear();
            } else {
                self.periods.push_front(period);
                self.periods.truncate(RESTARTS_MIN);
            }
            self.process = process;
            self.first = now;
        }
        self.last = now;
    }

    /// Returns whether the role is in a loop. That ends once a process has clearly outlived the earlier ones.
    pub fn is_loop(&self) -> bool {
        let longest = self.periods.iter().max().copied().unwrap_or_default();
        self.periods.len() >= RESTARTS_MIN && self.last.saturating_sub(self.first) < 2 * longest + RESTART_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_restarts_by_one_supervisor_are_a_loop() {
        // Each process has its supervisor, the seconds for which it reports, and those until the next one starts.
        type Processes<'a> = &'a [(u32, u64, u64)];
        let cases: [(Processes<'_>, bool); 9] = [
            (&[(1, 1, 2); 3], false),
            (&[(1, 1, 2); 4], true),
            (&[(1, 1, 30); 4], true),
            (&[(1, 500, 2); 4], true),
            (&[(1, 700, 2); 4], false),
            (&[(1, 60, 60); 4], false),
            (&[(1, 1, 2), (2, 1, 2), (3, 1, 2), (4, 1, 2)], false),
            (&[(1, 8, 2), (1, 8, 2), (1, 8, 2), (1, 29, 0)], true),
            (&[(1, 8, 2), (1, 8, 2), (1, 8, 2), (1, 30, 0)], false),
        ];
        for (processes, is_loop) in cases {
            let (mut restarts, mut now) = (Restarts::new(SupervisedProcess::default(), Duration::ZERO), 0);
            for (id, (supervisor, run, pause)) in (1..).zip(processes.iter().copied()) {
                for second in [now, now + run] {
                    let process = SupervisedProcess { id, supervisor, ..SupervisedProcess::default() };
                    restarts.record(process, Duration::from_secs(second));
                }
                now += run + pause;
            }
            assert_eq!(restarts.is_loop(), is_loop, "{processes:?}");
        }
    }
}
