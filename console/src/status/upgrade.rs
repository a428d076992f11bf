//! The problems of an unfinished upgrade.

use std::collections::BTreeSet;

use ozone_client::proto::consensus::v1::Group;
use ozone_client::proto::om::v1::LAYOUT_FLOOR;
use ozone_client::proto::scm::v1::Overview;

use super::gather::Evidence;
use super::managers::{self, Assessed};
use super::model::GatewayStatus;
use super::problem::{Problem, ProblemCode as Code};
use super::storage::{self, report};

/// Returns whether the OM runs this release, and serves no data until its layout is raised.
pub(super) fn awaits_finalization(evidence: &Evidence) -> bool {
    let mut groups = evidence.om_views.iter().filter_map(|(_, group)| group.as_ref().ok());
    groups.any(|group| group.layout < LAYOUT_FLOOR && group.layout_known > LAYOUT_FLOOR && is_leaders(group))
}

/// A follower that is catching up may still have an old layout.
fn is_leaders(group: &Group) -> bool {
    group.members.iter().any(|member| member.leader && member.id == group.responder)
}

pub(super) fn assess(
    evidence: &Evidence,
    groups: [&Assessed; 2],
    overview: Option<&Overview>,
    gateways: &[GatewayStatus],
    problems: &mut Vec<Problem>,
) {
    let managers = groups.iter().flat_map(|group| &group.status.members).filter_map(|member| member.version.as_deref());
    let nodes = overview.into_iter().flat_map(|overview| &overview.nodes);
    let nodes =
        nodes.filter(|node| storage::is_needed(node) && node.health != "DEAD").map(|node| node.version.as_str());
    let all = managers.chain(nodes).chain(gateways.iter().map(|gateway| gateway.version.as_str()));
    let versions: BTreeSet<&str> = all.filter(|version| !version.is_empty()).collect();
    let is_mixed = versions.len() > 1;
    if is_mixed {
        let versions: Vec<String> = versions.into_iter().map(str::to_owned).collect();
        report(problems, Code::VersionsDiffer, &versions, "version", "are running");
    }
    if awaits_finalization(evidence) {
        let text = "The OM serves no data, because its metadata is that of an earlier release. To convert it, run \
                    `ozone admin upgrade finalize`.";
        problems.push(Code::UpgradeNotFinalized.with(text));
    } else if !is_mixed && groups.iter().any(|group| group.can_finalize) {
        let text = "The upgrade is not finalized, so some features are off. Once you no longer want to go back to the \
                    earlier release, run `ozone admin upgrade finalize`.";
        problems.push(Code::UpgradeNotFinalized.with(text));
    }
    match &evidence.access {
        // Below the floor, only finalizing can accept the changes.
        Ok(access) if access.level < access.highest_level && !awaits_finalization(evidence) => {
            let text = "The access rules have changed since the cluster began, and no admin has accepted that. Review \
                        the changes, and run `ozone admin upgrade accept`.";
            problems.push(Code::AccessNotAccepted.with(text));
        }
        // An OM of release 0.3.0 refuses a console's query. Any other refusal also hits the query for the buckets.
        Err(error) if evidence.om.is_ok() && evidence.work.is_ok() && managers::is_silence(error) => {
            problems.push(Code::OmUnknown.with(format!("The OM did not report the state of its upgrade: {error}.")));
        }
        _ => {}
    }
}
