//! Tracks whether the SCM is in safe mode, and collects the inputs for the rules in [`crate::plan::safemode`].

use std::collections::HashSet;

use ozone_common::id::ContainerId;

use crate::plan::safemode::{ReportCounts, Rule, Thresholds, rules};

/// The safe mode state of this process. Once safe mode has ended, it stays off until the next start.
#[derive(Debug)]
pub struct SafeMode {
    thresholds: Thresholds,
    /// Containers that have no reported replica yet. The set is never iterated, so its order does not matter.
    awaited: HashSet<ContainerId>,
    expected: u64,
    ended: bool,
}

impl SafeMode {
    /// Enters safe mode. `expected` contains the containers for which a replica must be reported.
    pub fn new(thresholds: Thresholds, expected: HashSet<ContainerId>) -> Self {
        Self { thresholds, expected: expected.len() as u64, awaited: expected, ended: false }
    }

    /// Records that a replica of each of these containers was reported.
    pub fn record_reported(&mut self, containers: impl IntoIterator<Item = ContainerId>) {
        if !self.awaited.is_empty() {
            for container in containers {
                self.awaited.remove(&container);
            }
        }
    }

    /// Stops waiting for the unreported containers, because no datanode is left that could report them.
    pub fn stop_waiting(&mut self) {
        self.expected -= self.awaited.len() as u64;
        self.awaited.clear();
    }

    /// Evaluates the rules for the given number of datanodes.
    pub fn rules(&self, datanodes: usize) -> Vec<Rule> {
        let reported = self.expected - self.awaited.len() as u64;
        rules(&ReportCounts { datanodes, containers: self.expected, reported }, &self.thresholds)
    }

    /// Ends safe mode if all rules are satisfied. Returns true only if this call ended it.
    pub fn try_exit(&mut self, datanodes: usize) -> bool {
        let ends = !self.ended && self.rules(datanodes).iter().all(|rule| rule.satisfied);
        self.ended |= ends;
        if ends {
            // The set had capacity for millions of containers, and only a few are left.
            self.awaited.shrink_to_fit();
        }
        ends
    }

    /// Ends safe mode on an admin's request, even if rules are not satisfied.
    pub fn force_exit(&mut self) {
        self.ended = true;
    }

    /// Returns whether the SCM is in safe mode.
    pub const fn is_on(&self) -> bool {
        !self.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_once_after_enough_reports_and_stays_off() {
        let id = |n| ContainerId::new(n).unwrap();
        let thresholds = Thresholds { datanodes_min: 1, reported_min: 1.0 };
        let mut mode = SafeMode::new(thresholds, HashSet::from([id(1), id(2)]));
        mode.record_reported([id(1), id(9)]);
        assert!(!mode.try_exit(1) && mode.is_on());
        assert!(mode.rules(1)[1].status.starts_with("1 of 2"));
        mode.record_reported([id(2), id(2)]);
        assert!(!mode.try_exit(0), "no datanode is registered");
        assert!(mode.try_exit(1) && !mode.is_on());
        assert!(!mode.try_exit(1), "the exit is reported only once");
        assert!(!mode.is_on(), "safe mode stays off");
        let mut mode = SafeMode::new(thresholds, HashSet::from([id(1), id(2)]));
        mode.record_reported([id(1)]);
        assert!(!mode.try_exit(1));
        mode.stop_waiting();
        assert!(mode.try_exit(1), "the second container is no longer awaited");
        let mut mode = SafeMode::new(thresholds, HashSet::from([id(1)]));
        mode.force_exit();
        assert!(!mode.is_on() && !mode.try_exit(0), "a forced exit ignores the rules");
    }
}
