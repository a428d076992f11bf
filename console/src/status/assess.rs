//! Turns evidence into a status. This module performs no I/O.

use std::cmp::Reverse;

use ozone_client::proto::om::v1::StatusReply;
use ozone_client::proto::scm::v1::{ActiveRole, Activity, Overview, RoleAlert};
use ozone_common::time::Utc;

use super::gather::Evidence;
use super::managers::{self, Assessed, UNREACHABLE};
use super::model::{ContainerTotals, DataState, DataVerdict, GatewayStatus, Level, Status};
use super::problem::{Problem, ProblemCode as Code, Severity};
use super::storage::{self, report};
use super::text::count;
use super::{disks, failing_tasks, hosts, setup, sites, space, survival, upgrade, work};
use crate::time::Time;

/// A gateway's requests count as failing from this share of server errors, if there is at least one per second.
const ERROR_SHARE_MIN: f64 = 0.05;
/// An HTTPS certificate is reported this long before it expires, as by the alert `OzoneHttpsCertificateExpiring`.
const HTTPS_NOTICE_MS: u64 = 14 * 86_400_000;

/// Assesses the cluster.
pub fn assess(evidence: &Evidence) -> Status {
    let mut found = Vec::new();
    let problems = &mut found;
    let om = managers::assess(&managers::OM, &evidence.om_views, evidence.om.as_ref().err(), problems);
    let scm = managers::assess(&managers::SCM, &evidence.scm_views, evidence.scm.as_ref().err(), problems);
    let overview = evidence.scm.as_ref().ok();
    // An SCM on older state does not know all containers.
    let current = overview.filter(|overview| overview.behind.is_empty());
    let containers = current.and_then(|overview| Some(storage::containers(overview.containers.as_ref()?, problems)));
    let repair = current.and_then(|overview| storage::repair(overview, problems));
    let datanodes = overview.map(|overview| storage::datanodes(overview, problems));
    let drains = overview.map(|overview| storage::drains(overview, problems)).unwrap_or_default();
    let capacity = overview.and_then(|overview| storage::capacity(overview, problems));
    let space = overview.and_then(|overview| space::split(evidence.space.as_ref().ok()?, overview, problems));
    if let Ok(reply) = &evidence.om {
        check_om(reply, problems);
    }
    let conversions = evidence.work.as_ref().map(|summary| work::assess(summary, problems)).unwrap_or_default();
    let sites = evidence.sites.as_ref().map(|status| sites::assess(status, problems)).unwrap_or_default();
    if let (Ok(_), Err(error)) = (&evidence.om, evidence.work.as_ref().and(evidence.sites.as_ref()))
        && !upgrade::awaits_finalization(evidence)
    {
        problems.push(Code::OmUnknown.with(format!("The OM did not report the state of its buckets: {error}.")));
    }
    if let Some(overview) = overview {
        check_scm(overview, problems);
        check_https(overview, problems);
        setup::check_settings(overview, problems);
        setup::check_replications(overview, problems);
        setup::check_backup(overview, evidence.space.as_ref().ok(), &om, problems);
    }
    let hosts = overview.and_then(|overview| hosts::assess(overview, [&om, &scm], repair.as_ref(), problems));
    let activity = overview.and_then(|overview| overview.activity.as_ref());
    let gateways = activity.map(|activity| check_activity(activity, problems)).unwrap_or_default();
    upgrade::assess(evidence, [&om, &scm], overview, &gateways, problems);
    let data = verdict(evidence, [&om, &scm], containers.as_ref());
    let survives = survival::assess(overview, [&om, &scm], data.state, space.as_ref(), problems);
    if let Some((overview, domain)) = overview.zip(survives.overall) {
        disks::check_backing(overview, domain, problems);
    }
    // Below the floor, the SCM does not check containers, so only finalizing can end that doubt.
    let awaits_finalization = upgrade::awaits_finalization(evidence);
    found.retain(|problem| !awaits_finalization || problem.code != Code::CheckIncomplete.with("").code);
    found.sort_by_key(|problem| Reverse(problem.severity));
    let level = match found.first().map(|problem| problem.severity) {
        Some(Severity::Critical) => Level::Critical,
        _ if data.state == DataState::Unknown && !awaits_finalization => Level::Unknown,
        Some(Severity::Unknown) => Level::Unknown,
        Some(Severity::Warning) => Level::Warning,
        Some(Severity::Info) | None => Level::Ok,
    };
    Status {
        time: Time(evidence.time_ms),
        level,
        survives,
        data,
        problems: found,
        containers,
        repair,
        drains,
        spreading: current.and_then(storage::spreading),
        conversions,
        sites,
        capacity,
        space,
        hosts,
        datanodes,
        om: om.status,
        scm: scm.status,
        gateways,
    }
}

/// Decides whether the data has its replicas. Bad news counts even from incomplete knowledge, but good news does not.
fn verdict(evidence: &Evidence, [om, scm]: [&Assessed; 2], containers: Option<&ContainerTotals>) -> DataVerdict {
    let verdict = |state, summary| DataVerdict { state, summary };
    let unknown = |reason: &str| verdict(DataState::Unknown, format!("The state of the data is unknown: {reason}."));
    let (Ok(overview), Some(containers)) = (&evidence.scm, containers) else {
        return unknown(scm.obstacle.as_deref().unwrap_or("the SCM started on older state"));
    };
    let of_all = |number: u64| format!("{number} of {}", count(containers.total, "container"));
    let unreadable = containers.missing + containers.unhealthy;
    if unreadable > 0 {
        let text = format!("Some data is unavailable: {} cannot be read completely.", of_all(unreadable));
        return verdict(DataState::Unavailable, text);
    }
    if let Some(obstacle) = om.obstacle.as_ref().or(scm.obstacle.as_ref()) {
        return unknown(obstacle);
    }
    let doubts = [
        (evidence.om.as_ref().is_ok_and(|om| !om.behind.is_empty()), "the OM started on older state"),
        (overview.containers.as_ref().is_some_and(|report| report.rolled_back > 0), "datanodes started on older state"),
        (!overview.unconfirmed.is_empty(), "the SCM is waiting to hear from a datanode"),
        (!overview.is_checked, "the SCM has not checked all containers yet"),
    ];
    if let Some((_, reason)) = doubts.into_iter().find(|(applies, _)| *applies) {
        return unknown(reason);
    }
    if containers.under_replicated > 0 {
        let text =
            format!("All data is readable, but {} should have more replicas.", of_all(containers.under_replicated));
        return verdict(DataState::Degraded, text);
    }
    if [om, scm].iter().flat_map(|group| &group.status.members).any(|member| member.health == UNREACHABLE) {
        return verdict(DataState::Degraded, "All data is readable, but a copy of the metadata is offline.".to_owned());
    }
    let in_maintenance = overview.nodes.iter().any(|node| node.operation == "IN_MAINTENANCE");
    let text = match containers.total {
        0 => "There are no containers yet.",
        _ if in_maintenance => "Every container has all its replicas, counting those in maintenance.",
        _ => "Every container has all its replicas.",
    };
    verdict(DataState::Safe, text.to_owned())
}

fn check_om(reply: &StatusReply, problems: &mut Vec<Problem>) {
    if !reply.behind.is_empty() {
        problems.push(Code::OmOlderState.with(format!("The OM accepts no changes: {}.", reply.behind)));
    }
    if let Some(restore) = &reply.restore {
        let text = format!("Since the restore of backup {}, no deleted blocks are freed.", restore.backup);
        problems.push(Code::RestoreHold.with(text));
    }
    if reply.needs_revocation_review {
        let text = "A restore or a rollback may have given back access that was taken away. Review it, and the \
                    cluster's keys in `ozone admin key list`.";
        problems.push(Code::RevocationReview.with(text));
    }
}

fn check_scm(overview: &Overview, problems: &mut Vec<Problem>) {
    let safe_mode = overview.safe_mode.join("; ");
    let repack_obstacles = overview.repack_obstacles.join("; ");
    // Safe mode explains a refusal by itself.
    let refusal = if safe_mode.is_empty() { overview.allocation_error.as_str() } else { "" };
    for (code, introduction, detail) in [
        (Code::ScmOlderState, "The SCM allocates and repairs nothing: ", overview.behind.as_str()),
        (Code::SafeMode, "The SCM is in safe mode and allocates no blocks: ", safe_mode.as_str()),
        (Code::WritesRefused, "New blocks cannot be placed: ", refusal),
        (Code::RepackingBlocked, "Deleted small objects keep their space: ", repack_obstacles.as_str()),
        (Code::TopologyOutdated, "The topology is not current: ", overview.topology_warning.as_str()),
    ] {
        if !detail.is_empty() {
            problems.push(code.with(format!("{introduction}{detail}.")));
        }
    }
    if !overview.is_checked && overview.behind.is_empty() && overview.unconfirmed.is_empty() {
        problems.push(Code::CheckIncomplete.with("The SCM has not finished checking all containers."));
    }
    let expiring = overview.expiring.iter().map(|c| format!("{} on {}", c.id, Utc::from_ms(c.not_after_ms)));
    report(problems, Code::CertificateExpiring, &expiring.collect::<Vec<_>>(), "certificate", "will expire soon");
}

fn check_https(overview: &Overview, problems: &mut Vec<Problem>) {
    let roles = overview.activity.iter().flat_map(|activity| &activity.roles);
    let expiring = roles.filter(|role| (1..overview.now_ms + HTTPS_NOTICE_MS).contains(&role.https_not_after_ms));
    let describe = |role: &ActiveRole| {
        let name = hosts::role_name(&role.service).0;
        let address = role.address.trim_end_matches(":0");
        let verb = if role.https_not_after_ms <= overview.now_ms { "expired" } else { "expires" };
        format!("that of the {name} at {address} {verb} on {}", Utc::from_ms(role.https_not_after_ms))
    };
    let listed: Vec<String> = expiring.map(describe).collect();
    report(problems, Code::HttpsCertificateExpiring, &listed, "HTTPS certificate", "must be renewed");
}

/// Reports the roles' own alerts and failing requests, and returns the gateways.
fn check_activity(activity: &Activity, problems: &mut Vec<Problem>) -> Vec<GatewayStatus> {
    for (alert, code, noun, predicate) in [
        (
            RoleAlert::CertificateBroken,
            Code::GatewayCertificateBroken,
            "gateway",
            "cannot load the HTTPS certificate or open the HTTPS port",
        ),
        (RoleAlert::NotificationsStuck, Code::NotificationsStuck, "OM", "cannot deliver bucket notifications in time"),
        (RoleAlert::NotificationsDropped, Code::NotificationsDropped, "OM", "recently dropped bucket notifications"),
    ] {
        let roles = activity.roles.iter().filter(|role| role.alerts.contains(&i32::from(alert)));
        report(problems, code, &roles.map(|role| role.address.clone()).collect::<Vec<_>>(), noun, predicate);
    }
    for (service, alert, noun) in [
        ("s3", RoleAlert::PlaintextHttp, "S3 gateway"),
        ("fs", RoleAlert::PlaintextHttp, "WebHDFS gateway"),
        ("fs", RoleAlert::PlaintextHdfs, "HDFS gateway"),
        ("console", RoleAlert::PlaintextHttp, "console"),
    ] {
        let roles = activity.roles.iter().filter(|role| role.service == service && role.alerts.contains(&alert.into()));
        let addresses: Vec<_> = roles.map(|role| role.address.trim_end_matches(":0").to_owned()).collect();
        // The addresses are those from which the roles report, not those that they serve, so they are named only to
        // tell the roles apart. The activity has every gateway, but not every console.
        let total = activity.roles.iter().filter(|role| role.service == service).count();
        if service != "console" && total > 0 && addresses.len() == total {
            problems.push(Code::PlaintextClients.with(format!("Every {noun} accepts unencrypted clients.")));
        } else {
            report(problems, Code::PlaintextClients, &addresses, noun, "will accept unencrypted clients");
        }
    }
    let full_disks = activity.roles.iter().flat_map(|role| {
        // A role that serves no clients reports the port 0.
        let service = &role.service;
        let host = role.address.strip_suffix(":0").unwrap_or(&role.address);
        role.full_disks.iter().map(move |disk| format!("`{}` on {host} ({service}: {})", disk.path, disk.contents))
    });
    report(
        problems,
        Code::RoleDiskFull,
        &full_disks.collect::<Vec<_>>(),
        "path",
        "cannot be written for lack of space",
    );
    failing_tasks::check(activity, problems);
    for rates in &activity.services {
        let share = rates.errors / rates.latencies.iter().sum::<f64>().max(rates.errors);
        let name = match rates.service.as_str() {
            "s3" => "S3",
            "fs" => "filesystem",
            _ => continue,
        };
        if rates.errors >= 1.0 && share >= ERROR_SHARE_MIN {
            let text = format!("{:.0} % of {name} requests fail with a server error.", share * 100.0);
            problems.push(Code::RequestsFailing.with(text));
        }
    }
    let describe = |ActiveRole { service, address, version, .. }: &ActiveRole| GatewayStatus {
        role: service.clone(),
        address: address.clone(),
        version: version.clone(),
    };
    activity.roles.iter().filter(|role| matches!(role.service.as_str(), "s3" | "fs")).map(describe).collect()
}
