//! The rules that decide when the SCM has received enough reports after startup to allocate blocks.
//!
//! Only allocation waits for safe mode; reads and deletes never do. Safe mode does not wait for containers that have no
//! data to lose: containers that no datanode ever reported, that were empty when they closed, or that are being
//! deleted.

use crate::tables::container::{Container, ContainerState};

/// The counts that the rules evaluate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReportCounts {
    /// Number of healthy datanodes that have registered since startup.
    pub datanodes: usize,
    /// Number of containers for which [`expects_report`] is true.
    pub containers: u64,
    /// Number of expected containers that have at least one reported replica.
    pub reported: u64,
}

/// The thresholds for leaving safe mode.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Thresholds {
    /// Minimum number of datanodes.
    pub datanodes_min: usize,
    /// Minimum fraction of the containers (0 to 1) that must have a reported replica.
    pub reported_min: f64,
}

/// The result of evaluating one safe mode rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// The rule's name, which is the same as in Apache Ozone.
    pub name: &'static str,
    /// Whether the rule is satisfied.
    pub satisfied: bool,
    /// A description of the rule's progress for admins.
    pub status: String,
}

/// Returns whether safe mode waits for a replica of this container to be reported.
pub fn expects_report(container: &Container) -> bool {
    container.reported && container.state <= ContainerState::Closed
}

/// Evaluates all rules. Safe mode ends when all of them are satisfied.
pub fn rules(counts: &ReportCounts, thresholds: &Thresholds) -> Vec<Rule> {
    let ReportCounts { datanodes, containers, reported } = *counts;
    let needed = containers_needed(containers, thresholds.reported_min);
    vec![
        Rule {
            name: "DataNodeSafeModeRule",
            satisfied: datanodes >= thresholds.datanodes_min,
            status: format!("{datanodes} datanodes registered, {} needed", thresholds.datanodes_min),
        },
        Rule {
            name: "ContainerSafeModeRule",
            satisfied: reported >= needed,
            status: format!("{reported} of {containers} containers have a replica reported, {needed} needed"),
        },
    ]
}

/// Returns `fraction` of `containers`. Rounds up, so that 1.0 requires all containers, but never exceeds their number.
fn containers_needed(containers: u64, fraction: f64) -> u64 {
    ((containers as f64 * fraction.clamp(0.0, 1.0)).ceil() as u64).min(containers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const THRESHOLDS: Thresholds = Thresholds { datanodes_min: 2, reported_min: 0.99 };

    fn satisfied(counts: ReportCounts) -> Vec<bool> {
        rules(&counts, &THRESHOLDS).iter().map(|rule| rule.satisfied).collect()
    }

    #[test]
    fn rules_report_their_progress() {
        for (datanodes, containers, reported, expected) in [
            (0, 0, 0, [false, true]),
            (2, 0, 0, [true, true]),
            (1, 1, 0, [false, false]),
            (3, 1, 1, [true, true]),
            (2, 100, 98, [true, false]),
            (2, 100, 99, [true, true]),
            (2, 200, 197, [true, false]),
        ] {
            assert_eq!(
                satisfied(ReportCounts { datanodes, containers, reported }),
                expected,
                "{datanodes} {containers} {reported}"
            );
        }
        let rules = rules(&ReportCounts { datanodes: 1, containers: 200, reported: 10 }, &THRESHOLDS);
        assert_eq!(rules[0].status, "1 datanodes registered, 2 needed");
        assert_eq!(rules[1].status, "10 of 200 containers have a replica reported, 198 needed");
    }

    proptest! {
        #[test]
        fn container_rule_is_monotonic_and_satisfiable(containers in 0..1_000_000u64, reported in 0..1_000_000u64, part in 0.0..1.5f64) {
            let limits = Thresholds { datanodes_min: 0, reported_min: part };
            let ok = |reported| rules(&ReportCounts { datanodes: 0, containers, reported }, &limits)[1].satisfied;
            prop_assert!(ok(containers), "the rule is satisfied once all containers are reported");
            let reported = reported.min(containers);
            prop_assert!(!ok(reported) || reported == containers || ok(reported + 1));
            prop_assert!(!ok(reported) || reported as f64 >= containers as f64 * part.min(1.0) - 0.001);
        }
    }
}
