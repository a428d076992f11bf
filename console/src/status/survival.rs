//! Works out which failures the data and the metadata survive now.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::scm::v1::{self as scm, Overview};

use super::hosts::Locator;
use super::managers::Assessed;
use super::model::{DataState, FailureDomain, SpaceStatus, Survival};
use super::problem::{Problem, ProblemCode as Code};
use super::storage::is_needed;
use super::text::count;

/// The number of racks, or else hosts, or else disks that may fail at once, whichever they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Margin {
    racks: u32,
    hosts: u32,
    disks: u32,
}

impl Margin {
    fn min(self, other: Self) -> Self {
        Self {
            racks: self.racks.min(other.racks),
            hosts: self.hosts.min(other.hosts),
            disks: self.disks.min(other.disks),
        }
    }

    /// Returns the widest kind of domain that may fail, and the number of them.
    fn widest(self) -> (FailureDomain, u32) {
        let all =
            [(FailureDomain::Rack, self.racks), (FailureDomain::Host, self.hosts), (FailureDomain::Disk, self.disks)];
        all.into_iter().find(|(_, number)| *number > 0).unwrap_or((FailureDomain::Nothing, 0))
    }

    /// Names the failures, as in `any 2 hosts`. Returns `None` if not even one disk may fail.
    fn describe(self) -> Option<String> {
        let (domain, number) = self.widest();
        let noun = match domain {
            FailureDomain::Nothing => return None,
            FailureDomain::Disk => "disk",
            FailureDomain::Host => "host",
            FailureDomain::Rack => "rack",
        };
        Some(if number == 1 { format!("any one {noun}") } else { format!("any {number} {noun}s") })
    }
}

/// Returns the margin of two parts that are both needed. Bad news counts even if the other part is unknown.
fn both(one: Option<Margin>, other: Option<Margin>) -> Option<Margin> {
    let none = Margin::default();
    one.zip(other).map(|(one, other)| one.min(other)).or_else(|| [one, other].contains(&Some(none)).then_some(none))
}

/// Returns how many domains may fail if `spare` of the voters may. `domains` has one entry for each voter.
fn failures_survived<Domain: Ord>(domains: impl Iterator<Item = Domain>, mut spare: usize) -> u32 {
    let mut voters = BTreeMap::new();
    domains.for_each(|domain| *voters.entry(domain).or_insert(0) += 1);
    let mut sizes: Vec<usize> = voters.into_values().collect();
    sizes.sort_unstable();
    let fits = |size: &usize| spare.checked_sub(*size).map(|rest| spare = rest).is_some();
    sizes.into_iter().rev().take_while(fits).count() as u32
}

/// Returns the failures after which a group still has a quorum.
fn of_group(group: &Assessed, locator: &Locator<'_>) -> Option<Margin> {
    let up: Vec<_> = group.voters.iter().filter(|voter| voter.is_up).collect();
    let spare = up.len().saturating_sub(group.voters.len() / 2 + 1);
    if group.voters.is_empty() || spare > 0 && group.obstacle.is_some() {
        return None;
    }
    let machines: Vec<&str> = up.iter().map(|voter| locator.machine(locator.host(&voter.address))).collect();
    // A voter in an unknown rack may share it with any other.
    let racks: Option<Vec<&str>> = up.iter().map(|voter| locator.rack(locator.host(&voter.address))).collect();
    // The same holds for an unknown device, within its host.
    let disks = || machines.iter().copied().zip(up.iter().map(|voter| voter.device));
    let is_known = |machine| !disks().any(|disk| disk == (machine, 0));
    let disks = disks().map(|(machine, device)| (machine, if is_known(machine) { device } else { 0 }));
    Some(Margin {
        racks: racks.map_or(0, |racks| failures_survived(racks.into_iter(), spare)),
        hosts: failures_survived(machines.iter(), spare),
        disks: failures_survived(disks, spare),
    })
}

/// Returns the margin of the stored data, or that of new data if none is stored.
fn of_data(overview: Option<&Overview>, state: DataState) -> Option<Margin> {
    if state == DataState::Unavailable {
        return Some(Margin::default());
    }
    let tolerance = overview.filter(|_| state != DataState::Unknown)?.tolerance.as_ref()?;
    let survives = match &tolerance.stored {
        Some(stored) => stored.survives.as_ref(),
        None => tolerance.writes.as_ref()?.survives.as_ref(),
    };
    survives.map(|&scm::Survival { racks, hosts, disks, .. }| Margin { racks, hosts, disks })
}

pub(super) fn assess(
    overview: Option<&Overview>,
    groups: [&Assessed; 2],
    state: DataState,
    space: Option<&SpaceStatus>,
    problems: &mut Vec<Problem>,
) -> Survival {
    let locator = Locator::new(overview);
    let [om, scm] = groups.map(|group| of_group(group, &locator));
    let data = of_data(overview, state);
    let metadata = both(om, scm);
    let overall = both(data, metadata);
    if let Some(overview) = overview.filter(|_| state == DataState::Safe && overall == Some(Margin::default())) {
        problems.push(Code::NoRedundancy.with(explain(overview, data, metadata, space)));
    }
    let subject = if overview.is_some_and(|overview| overview.hosts.len() == 1) { "server" } else { "cluster" };
    let outlook = match overall.map(Margin::describe) {
        None => format!("It is unknown how many failures the {subject} can tolerate."),
        Some(Some(failures)) => format!("The {subject} can tolerate the loss of {failures}."),
        Some(None) if state == DataState::Unavailable => "Another failure could make more data unavailable.".to_owned(),
        Some(None) => describe_next_failure(overview, groups, data, subject),
    };
    let limit = describe_limit(data, metadata).map(|sentence| format!(" {sentence}")).unwrap_or_default();
    let domain = |margin: Option<Margin>| margin.map(|margin| margin.widest().0);
    Survival {
        overall: domain(overall),
        data: domain(data),
        metadata: domain(metadata),
        count: overall.map(|margin| margin.widest().1),
        summary: outlook + &limit,
    }
}

/// Says what the next failure can do to a cluster that tolerates none.
fn describe_next_failure(
    overview: Option<&Overview>,
    groups: [&Assessed; 2],
    data: Option<Margin>,
    subject: &str,
) -> String {
    let down = |group: &Assessed| group.voters.iter().filter(|voter| !voter.is_up).count();
    if groups.iter().any(|group| down(group) > 0 && 2 * down(group) >= group.voters.len()) {
        return "Too few copies of the metadata are online.".to_owned();
    }
    let mut nodes = overview.iter().flat_map(|overview| &overview.nodes).filter(|node| is_needed(node));
    let has_failure = groups.iter().any(|group| down(group) > 0)
        || nodes.any(|node| node.health != "HEALTHY" || node.volumes.iter().any(|disk| disk.failed));
    let is_data_at_risk = data == Some(Margin::default());
    let effect = if is_data_at_risk { "make data unreadable".to_owned() } else { format!("stop the {subject}") };
    if has_failure {
        format!("One more failure could {effect}.")
    } else if overview.is_some_and(|overview| is_on_one_disk(overview, &groups)) {
        "No redundancy: everything is on one disk.".to_owned()
    } else {
        format!("No redundancy: one disk failure could {effect}.")
    }
}

/// Returns whether one known device holds `groups` and all data, including that of datanodes in maintenance.
fn is_on_one_disk(overview: &Overview, groups: &[&Assessed]) -> bool {
    let nodes = overview.nodes.iter().filter(|node| node.operation != "DECOMMISSIONED");
    let mut devices: BTreeSet<u64> = nodes.flat_map(|node| &node.volumes).map(|disk| disk.device).collect();
    devices.extend(groups.iter().flat_map(|group| &group.voters).map(|voter| voter.device));
    overview.hosts.len() == 1 && devices.len() == 1 && !devices.contains(&0)
}

/// Says whether the data or the metadata has less redundancy, if they differ.
fn describe_limit(data: Option<Margin>, metadata: Option<Margin>) -> Option<String> {
    let (data, metadata) = data.zip(metadata)?;
    let is_limit = |margin: Margin| margin.widest() == data.min(metadata).widest();
    let (weaker, stronger, margin) = match (is_limit(data), is_limit(metadata)) {
        (true, false) => ("data", "metadata", metadata),
        (false, true) => ("metadata", "data", data),
        _ => return None,
    };
    let failures = margin.describe()?;
    Some(format!("The {weaker} has less redundancy than the {stronger}, which can tolerate the loss of {failures}."))
}

/// Says why a cluster without a fault has no redundancy.
fn explain(overview: &Overview, data: Option<Margin>, metadata: Option<Margin>, space: Option<&SpaceStatus>) -> String {
    if is_on_one_disk(overview, &[]) {
        return "All data is on one disk, and would be lost with it. Add disks or hosts for redundancy.".to_owned();
    }
    let mut sentences = Vec::new();
    if let Some(tolerance) = overview.tolerance.as_ref().filter(|_| data == Some(Margin::default())) {
        sentences.extend(match &tolerance.stored {
            Some(stored) => Some(format!(
                "The loss of one disk can lose data: {} of {} have no redundancy, such as container {} with {}.",
                stored.containers,
                count(stored.total_containers, "container"),
                stored.example,
                stored.example_replication
            )),
            None => tolerance.writes.as_ref().map(|writes| {
                format!("With the default replication {}, the loss of one disk can lose data.", writes.replication)
            }),
        });
        // The SCM cannot tell live blocks from those that the OM has yet to free.
        if tolerance.stored.is_some() && space.is_some_and(|space| space.reclaimable > 0 || space.pins > 0) {
            let text = "Deleted objects, and the old copies of converted ones, count until their space is freed.";
            sentences.push(text.to_owned());
        }
    }
    if metadata == Some(Margin::default()) {
        sentences
            .push("To tolerate a disk failure, the metadata needs three OMs and SCMs on separate disks.".to_owned());
    }
    sentences.join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_count_is_that_of_the_worst_failures(domains in prop::collection::vec(0..5_u32, 1..8), spare in 0..4_usize) {
            prop_assume!(spare < domains.len());
            let is_fatal = |failed: &u32| domains.iter().filter(|domain| failed >> **domain & 1 == 1).count() > spare;
            let fewest_fatal = (0..1_u32 << 5).filter(is_fatal).map(u32::count_ones).min().unwrap();
            prop_assert_eq!(failures_survived(domains.iter(), spare), fewest_fatal - 1);
        }
    }
}
