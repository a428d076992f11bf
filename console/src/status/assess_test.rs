//! Assesses a healthy cluster with one change at a time.

use ozone_client::proto::common::v1::NodeAddress;
use ozone_client::proto::consensus::v1::{Group, Member, Time};
use ozone_client::proto::om::v1::{
    BucketAddress, BucketSite, BucketWork, PinSpace, RestoreInfo, SiteStatus, Space, StatusReply, StrictAccess,
    WorkAmount, WorkProgress, WorkSummary,
};
use ozone_client::proto::scm::v1::{
    ActiveRole, Activity, BackupSchedule, CapacitySample, DifferenceKind, DiskBacking, DiskVolumeReport,
    ExpiringCertificate, HostInfo, HostRole, HostState, NodeInfo, Overview, RefusedDatanode, RepairProgress,
    ReplicationReport, RoleAlert, ServiceRates, SettingDifference, StoredTolerance, Survival, Tolerance, Wait,
    WriteTolerance,
};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::background::watchers::{KMS, LDAP_LOOKUPS, LDAP_SERVER, OIDC, RANGER};

use super::DataState::{Degraded, Safe, Unavailable, Unknown};
use super::gather::Views;
use super::{DataState, Evidence, Level, ProblemCode, RepairState, Severity, SpaceStatus, assess, duration};

const GIB: u64 = 1 << 30;
const DAY_MS: u64 = 86_400_000;

fn views() -> Views {
    let member = |id: u64| Member {
        id,
        voter: true,
        leader: id == 1,
        address: format!("m{id}:1"),
        health: "HEALTHY".into(),
        version: "1".into(),
        ..Member::default()
    };
    let (members, disk_capacity, disk_available) = ((1..=3).map(member).collect(), 100 * GIB, 50 * GIB);
    let group = Group { members, disk_capacity, disk_available, ..Group::default() };
    (1..=3).map(|responder| (format!("m{responder}:1"), Ok(Group { responder, ..group.clone() }))).collect()
}

const fn accepted(level: u32) -> Result<StrictAccess, Error> {
    Ok(StrictAccess { enabled: level != 0, level, highest_level: 2 })
}

pub(super) fn healthy() -> Evidence {
    let node = |n: u32| NodeInfo {
        address: Some(NodeAddress { host: format!("h{n}"), ..NodeAddress::default() }),
        health: "HEALTHY".into(),
        operation: "IN_SERVICE".into(),
        version: "1".into(),
        volumes: vec![DiskVolumeReport { capacity: 100, available: 50, ..DiskVolumeReport::default() }],
        ..NodeInfo::default()
    };
    let gateway = ActiveRole { service: "s3".into(), address: "g:1".into(), version: "1".into(), ..Default::default() };
    let rates = ServiceRates { service: "s3".into(), latencies: vec![100.0], ..ServiceRates::default() };
    let role =
        |service: &str, address| HostRole { service: service.into(), address, is_up: true, ..Default::default() };
    let host = |n: u32| HostInfo {
        name: format!("h{n}"),
        roles: vec![role("datanode", format!("h{n}:0")), role("s3", format!("h{n}:9"))],
        ..HostInfo::default()
    };
    let stored =
        StoredTolerance { survives: Some(Survival { hosts: 2, disks: 2, ..Default::default() }), ..Default::default() };
    let overview = Overview {
        hosts: (0..5).map(host).collect(),
        tolerance: Some(Tolerance { stored: Some(stored), ..Tolerance::default() }),
        containers: Some(ReplicationReport { healthy: 8, open: 2, ..ReplicationReport::default() }),
        is_checked: true,
        nodes: (0..5).map(node).collect(),
        capacity: vec![CapacitySample { time_ms: 9 * DAY_MS, capacity: 500, used: 200, available: 250 }],
        activity: Some(Activity { services: vec![rates], roles: vec![gateway] }),
        dead_after_ms: 300_000,
        ..Overview::default()
    };
    Evidence {
        time_ms: 1,
        om_views: views(),
        scm_views: views(),
        om: Ok(StatusReply::default()),
        space: Ok(Space::default()),
        sites: Ok(SiteStatus { buckets: vec![BucketSite { interval_ms: 60_000, ..BucketSite::default() }] }),
        work: Ok(WorkSummary { has_workers: true, ..WorkSummary::default() }),
        access: accepted(2),
        scm: Ok(overview),
    }
}

pub(super) fn scm(evidence: &mut Evidence) -> &mut Overview {
    evidence.scm.as_mut().unwrap()
}

pub(super) fn report(evidence: &mut Evidence) -> &mut ReplicationReport {
    scm(evidence).containers.as_mut().unwrap()
}

pub(super) fn node(evidence: &mut Evidence) -> &mut NodeInfo {
    &mut scm(evidence).nodes[0]
}

fn activity(evidence: &mut Evidence) -> &mut Activity {
    scm(evidence).activity.as_mut().unwrap()
}

fn get_stuck(evidence: &mut Evidence, task: &str) {
    let role = &mut activity(evidence).roles[0];
    (role.failing_tasks, role.stuck_tasks) = (vec![task.into()], vec![task.into()]);
}

fn timeout() -> Error {
    Error::new(ErrorCode::Unavailable, "timeout; last failure: connection refused")
}

/// Changes the view of every member that responds.
pub(super) fn each(views: &mut Views, change: fn(&mut Group)) {
    views.iter_mut().filter_map(|(_, group)| group.as_mut().ok()).for_each(change);
}

/// Makes the last `count` members stop responding, without the others having noticed.
fn stop(views: &mut Views, count: usize) {
    views.iter_mut().rev().take(count).for_each(|(_, group)| *group = Err(timeout()));
}

pub(super) fn stop_oms(evidence: &mut Evidence, count: usize) {
    stop(&mut evidence.om_views, count);
    evidence.om = Err(timeout());
}

fn stop_scms(evidence: &mut Evidence, count: usize) {
    stop(&mut evidence.scm_views, count);
    evidence.scm = Err(timeout());
}

fn refuse(evidence: &mut Evidence) {
    stop_scms(evidence, 3);
    evidence.scm_views[1].1 = Err(Error::new(ErrorCode::Unauthenticated, "wrong secret"));
}

pub(super) fn wait(reason: &str, needs_admin: bool) -> Vec<Wait> {
    vec![Wait { reason: reason.into(), needs_admin, ..Wait::default() }]
}

pub(super) fn degrade(evidence: &mut Evidence, waits: Vec<Wait>) {
    report(evidence).under_replicated = 2;
    scm(evidence).repair = Some(RepairProgress { left_ms: Some(1500), ..RepairProgress::default() });
    scm(evidence).repair_waits = waits;
}

fn block_drain(evidence: &mut Evidence) {
    node(evidence).operation = "DECOMMISSIONING".into();
    node(evidence).waits = wait("NO_ROOM", true);
}

fn switch_off(evidence: &mut Evidence, operation: &str) {
    node(evidence).operation = operation.into();
    node(evidence).health = "DEAD".into();
}

/// Adds a sample from `days` ago.
fn earlier(evidence: &mut Evidence, days: f64, used: u64) {
    let time_ms = ((9.0 - days) * DAY_MS as f64) as u64;
    scm(evidence).capacity.insert(0, CapacitySample { time_ms, used, ..CapacitySample::default() });
}

/// Sets the shares of the pins of the backups `b0`, `b1` and so on.
fn pin(evidence: &mut Evidence, shares: &[Option<u64>]) {
    let pins = shares.iter().enumerate().map(|(index, bytes)| PinSpace { backup: format!("b{index}"), bytes: *bytes });
    evidence.space.as_mut().unwrap().pins = pins.collect();
}

fn fill_with_pins(evidence: &mut Evidence, shares: &[Option<u64>]) {
    scm(evidence).capacity[0].available = 15;
    pin(evidence, shares);
}

fn alert(evidence: &mut Evidence, alert: RoleAlert) {
    activity(evidence).roles[0].alerts.push(alert.into());
}

fn host(evidence: &mut Evidence) -> &mut HostInfo {
    &mut scm(evidence).hosts[0]
}

fn tolerance(evidence: &mut Evidence) -> &mut Tolerance {
    scm(evidence).tolerance.as_mut().unwrap()
}

fn share_device(evidence: &mut Evidence) {
    node(evidence).volumes = vec![DiskVolumeReport { device: 1, ..node(evidence).volumes[0].clone() }; 2];
}

fn differ(evidence: &mut Evidence, kind: DifferenceKind) {
    scm(evidence).setting_differences.push(SettingDifference { kind: kind.into(), ..Default::default() });
}

fn unwritable() -> WriteTolerance {
    WriteTolerance { too_few_datanodes: true, warnings: vec!["x".into()], ..WriteTolerance::default() }
}

pub(super) fn no_backup(evidence: &mut Evidence) {
    scm(evidence).backups = Some(BackupSchedule { warn_if_missing: true, ..BackupSchedule::default() });
}

/// Returns the work of the only bucket that has any.
pub(super) fn work(evidence: &mut Evidence) -> &mut BucketWork {
    let bucket = Some(BucketAddress { volume: "s3v".into(), bucket: "data".into() });
    let buckets = &mut evidence.work.as_mut().unwrap().buckets;
    buckets.resize(1, BucketWork { bucket, ..BucketWork::default() });
    &mut buckets[0]
}

fn site(evidence: &mut Evidence) -> &mut BucketSite {
    &mut evidence.sites.as_mut().unwrap().buckets[0]
}

fn progress(evidence: &mut Evidence) -> &mut WorkProgress {
    work(evidence).progress.get_or_insert_default()
}

const SOME_KEYS: Option<WorkAmount> = Some(WorkAmount { keys: 6, bytes: 600 });

pub(super) fn below(evidence: &mut Evidence) {
    progress(evidence).below = SOME_KEYS;
}

fn lose_workers(evidence: &mut Evidence) {
    progress(evidence).left = SOME_KEYS;
    evidence.work.as_mut().unwrap().has_workers = false;
}

fn bad_clock(group: &mut Group) {
    group.time = Some(Time { problem: "the clock jumped".into(), ..Time::default() });
}

pub(super) type Change = fn(&mut Evidence);

/// Each change, with the verdict and the problems that it causes.
const CASES: &[(Change, DataState, &str)] = &[
    (|_| {}, Safe, ""),
    (|e| stop_oms(e, 3), Unknown, "OM_UNREACHABLE"),
    (|e| stop_scms(e, 3), Unknown, "SCM_UNREACHABLE"),
    (|e| stop_oms(e, 2), Unknown, "OM_NO_QUORUM"),
    (|e| stop_scms(e, 2), Unknown, "SCM_NO_QUORUM"),
    (|e| stop_oms(e, 1), Unknown, "OM_UNKNOWN OM_MEMBER_UNREACHABLE"),
    (refuse, Unknown, "SCM_UNKNOWN"),
    (|e| e.scm = Err(Error::internal("failed")), Unknown, "SCM_UNKNOWN"),
    (|e| stop(&mut e.scm_views, 3), Unknown, "SCM_UNKNOWN"),
    // Only this client is cut off from the member.
    (|e| stop(&mut e.om_views, 1), Safe, ""),
    (|e| each(&mut e.om_views, |g| g.members[2].health = "UNREACHABLE".into()), Degraded, "OM_MEMBER_UNREACHABLE"),
    (|e| each(&mut e.scm_views, |g| g.members[2].health = "UNREACHABLE".into()), Degraded, "SCM_MEMBER_UNREACHABLE"),
    (|e| each(&mut e.om_views, |g| g.members[2].health = "LAGGING".into()), Safe, "OM_MEMBER_LAGGING"),
    (|e| each(&mut e.scm_views, |g| g.members[2].health = "LAGGING".into()), Safe, "SCM_MEMBER_LAGGING"),
    (|e| each(&mut e.om_views, bad_clock), Safe, "OM_TIME"),
    (|e| each(&mut e.scm_views, bad_clock), Safe, "SCM_TIME"),
    (|e| each(&mut e.om_views, |g| g.disk_available = 10 * GIB), Safe, "MANAGER_DISK_NEARLY_FULL"),
    (|e| each(&mut e.scm_views, |g| g.disk_available = GIB / 5), Safe, "MANAGER_DISK_FULL"),
    (|e| each(&mut e.om_views, |g| g.disk_full = Some(true)), Safe, "MANAGER_DISK_FULL"),
    (|e| each(&mut e.om_views, |g| g.is_out_of_space = true), Safe, "WRITES_REFUSED"),
    (|e| activity(e).roles[0].full_disks.push(Default::default()), Safe, "ROLE_DISK_FULL"),
    (|e| activity(e).roles[0].stuck_tasks.push("key purge".into()), Safe, "TASK_FAILING"),
    (|e| activity(e).roles[0].failing_tasks.push("key purge".into()), Safe, ""),
    (|e| activity(e).roles[0].failing_tasks.push(LDAP_LOOKUPS.into()), Safe, "LDAP_UNAVAILABLE"),
    (|e| get_stuck(e, LDAP_SERVER), Safe, "LDAP_SERVER_FAILING"),
    (|e| get_stuck(e, RANGER), Safe, "RANGER_UNAVAILABLE"),
    (|e| get_stuck(e, KMS), Safe, "KMS_UNAVAILABLE"),
    (|e| get_stuck(e, OIDC), Safe, "OIDC_UNAVAILABLE"),
    (|e| each(&mut e.om_views, |g| g.layout_known = 2), Safe, "UPGRADE_NOT_FINALIZED"),
    (|e| e.access = accepted(1), Safe, "ACCESS_NOT_ACCEPTED"),
    (|e| e.om.as_mut().unwrap().behind = "x".into(), Unknown, "OM_OLDER_STATE"),
    (|e| e.om.as_mut().unwrap().restore = Some(RestoreInfo::default()), Safe, "RESTORE_HOLD"),
    (|e| e.om.as_mut().unwrap().needs_revocation_review = true, Safe, "REVOCATION_REVIEW"),
    (|e| scm(e).behind = "x".into(), Unknown, "SCM_OLDER_STATE"),
    (|e| scm(e).safe_mode = vec!["x".into()], Safe, "SAFE_MODE"),
    (|e| scm(e).allocation_error = "x".into(), Safe, "WRITES_REFUSED"),
    (|e| scm(e).repack_obstacles = vec!["x".into()], Safe, "REPACKING_BLOCKED"),
    (|e| scm(e).backup_warning = "x".into(), Safe, "BACKUP_OVERDUE"),
    (|e| scm(e).topology_warning = "x".into(), Safe, "TOPOLOGY_OUTDATED"),
    (|e| scm(e).expiring.push(ExpiringCertificate::default()), Safe, "CERTIFICATE_EXPIRING"),
    (|e| scm(e).is_checked = false, Unknown, "CHECK_INCOMPLETE"),
    (|e| scm(e).unconfirmed.push(NodeAddress::default()), Unknown, "DATANODE_UNCONFIRMED"),
    (|e| scm(e).rolled_back.push(NodeAddress::default()), Safe, "DATANODE_OLDER_STATE"),
    (|e| report(e).rolled_back = 1, Unknown, ""),
    (|e| report(e).missing = 1, Unavailable, "CONTAINERS_MISSING"),
    (|e| report(e).unhealthy = 1, Unavailable, "CONTAINERS_UNHEALTHY"),
    (|e| report(e).misplaced = 1, Safe, "CONTAINERS_MIS_REPLICATED"),
    (|e| report(e).over_replicated = 1, Safe, ""),
    (|e| report(e).stopped = true, Safe, "REPAIR_STOPPED"),
    (|e| degrade(e, wait("QUEUED", false)), Degraded, "CONTAINERS_UNDER_REPLICATED"),
    (|e| degrade(e, wait("NO_DATANODE", true)), Degraded, "CONTAINERS_UNDER_REPLICATED REPAIR_BLOCKED"),
    (|e| node(e).health = "STALE".into(), Safe, "DATANODE_STALE"),
    (|e| node(e).health = "DEAD".into(), Safe, "DATANODE_DEAD"),
    (
        |e| scm(e).refused.push(RefusedDatanode { address: Some(NodeAddress::default()), reason: "x".into() }),
        Safe,
        "DATANODE_REFUSED",
    ),
    (|e| switch_off(e, "DECOMMISSIONED"), Safe, ""),
    (|e| switch_off(e, "IN_MAINTENANCE"), Safe, "DATANODE_IN_MAINTENANCE"),
    (block_drain, Safe, "DRAIN_BLOCKED"),
    (|e| node(e).volumes[0].failed = true, Safe, "DISK_FAILED"),
    (|e| node(e).volumes[0].scan_behind = true, Safe, "SCAN_BEHIND"),
    (|e| node(e).volumes[0].available = 11, Safe, ""),
    (|e| node(e).volumes[0].available = 10, Safe, "DISK_NEARLY_FULL"),
    (|e| node(e).corrupt_blocks = 1, Safe, "CORRUPT_BLOCKS"),
    (|e| node(e).version = "2".into(), Safe, "VERSIONS_DIFFER"),
    (|e| activity(e).roles[0].version = "2".into(), Safe, "VERSIONS_DIFFER"),
    (|e| scm(e).capacity[0].available = 50, Safe, "CLUSTER_NEARLY_FULL"),
    (|e| scm(e).capacity[0].available = 15, Safe, "CLUSTER_FULL"),
    (|e| pin(e, &[Some(200)]), Safe, ""),
    (|e| fill_with_pins(e, &[Some(19)]), Safe, "CLUSTER_FULL"),
    (|e| fill_with_pins(e, &[Some(20)]), Safe, "CLUSTER_FULL PINS_HOLD_SPACE"),
    (|e| earlier(e, 2.0, 100), Safe, "CLUSTER_FILLING_UP"),
    (|e| activity(e).services[0].errors = 4.0, Safe, ""),
    (|e| activity(e).services[0].errors = 6.0, Safe, "REQUESTS_FAILING"),
    (|e| alert(e, RoleAlert::CertificateBroken), Safe, "GATEWAY_CERTIFICATE_BROKEN"),
    (|e| alert(e, RoleAlert::PlaintextHttp), Safe, "PLAINTEXT_CLIENTS"),
    (|e| alert(e, RoleAlert::NotificationsStuck), Safe, "NOTIFICATIONS_STUCK"),
    (|e| alert(e, RoleAlert::NotificationsDropped), Safe, "NOTIFICATIONS_DROPPED"),
    (|e| host(e).roles.iter_mut().for_each(|role| role.is_up = false), Safe, "HOST_DOWN"),
    (|e| host(e).set_state(HostState::Replacing), Safe, "HOST_REPLACING"),
    (|e| host(e).roles[1].is_up = false, Safe, "GATEWAY_DOWN"),
    (|e| host(e).roles.push(HostRole { has_never_run: true, ..Default::default() }), Safe, "ROLE_NOT_STARTED"),
    (|e| host(e).restarting.push("om2".into()), Safe, "ROLE_RESTARTING"),
    (|e| host(e).roles.push(HostRole { is_outside_group: true, ..Default::default() }), Safe, "MANAGER_OUTSIDE_GROUP"),
    (|e| host(e).unused_disks.push("`/a` is not mounted".into()), Safe, "UNUSED_DISK"),
    (|e| node(e).volumes[0].set_backing(DiskBacking::Memory), Safe, "DEVICES_IN_MEMORY"),
    (|e| node(e).volumes[0].set_backing(DiskBacking::Unknown), Safe, "DEVICES_UNKNOWN"),
    (|e| (node(e).volumes[0].is_draining, node(e).volumes[0].available) = (true, 0), Safe, ""),
    (|e| scm(e).backups.get_or_insert_default().failure = "x".into(), Safe, "BACKUP_FAILING"),
    (|e| e.work.as_mut().unwrap().total.get_or_insert_default().is_counting = true, Safe, "REPLICATION_UNCHECKED"),
    (share_device, Safe, "DEVICE_SHARED"),
    (|e| tolerance(e).stored.as_mut().unwrap().survives = Some(Survival::default()), Safe, "NO_REDUNDANCY"),
    (|e| tolerance(e).unwritable.push(unwritable()), Safe, "REPLICATION_UNWRITABLE"),
    (|e| tolerance(e).writes = Some(unwritable()), Safe, "REPLICATION_UNWRITABLE"),
    (|e| differ(e, DifferenceKind::Disagreement), Safe, "SETTINGS_DIFFER"),
    (|e| differ(e, DifferenceKind::NeedsRestart), Safe, "RESTART_NEEDED"),
    (no_backup, Safe, "BACKUP_MISSING"),
    (|e| activity(e).roles[0].https_not_after_ms = 14 * DAY_MS, Safe, ""),
    (|e| activity(e).roles[0].https_not_after_ms = 14 * DAY_MS - 1, Safe, "HTTPS_CERTIFICATE_EXPIRING"),
    (below, Safe, "DATA_BELOW_REPLICATION"),
    (|e| progress(e).failed = SOME_KEYS, Safe, "CONVERSION_FAILING"),
    (|e| progress(e).left = SOME_KEYS, Safe, ""),
    (|e| progress(e).unencrypted = SOME_KEYS, Safe, "DATA_UNENCRYPTED"),
    (|e| e.work.as_mut().unwrap().stopped_jobs.push("cannot run the rules".into()), Safe, "JOB_STOPPED"),
    (|e| e.work.as_mut().unwrap().missed_snapshots.push("bucket `/v/a` is full".into()), Safe, "SNAPSHOT_MISSED"),
    (lose_workers, Safe, "CONVERSION_STALLED"),
    (|e| site(e).error = "refused".into(), Safe, "SITE_FAILING"),
    (|e| site(e).lag_ms = 960_000, Safe, ""),
    (|e| site(e).lag_ms = 961_000, Safe, "SITE_LAGGING"),
    (|e| site(e).role.get_or_insert_default().peer_epoch = 1, Safe, "SITE_FENCED"),
    (|e| site(e).kept_keys = 1, Safe, "SITE_CHANGES_KEPT"),
];

pub(super) fn changed(change: Change) -> Evidence {
    let mut evidence = healthy();
    change(&mut evidence);
    evidence
}

#[test]
fn each_fault_has_its_verdict_and_problems() {
    for (index, (change, state, codes)) in CASES.iter().enumerate() {
        let status = assess(&changed(*change));
        let found: Vec<&str> = status.problems.iter().map(|problem| problem.code).collect();
        assert_eq!((status.data.state, found.join(" ").as_str()), (*state, *codes), "case {index}: {status:#?}");
        let has = |severity| status.problems.iter().any(|problem| problem.severity == severity);
        let level = match () {
            () if has(Severity::Critical) => Level::Critical,
            () if *state == Unknown => Level::Unknown,
            () if has(Severity::Warning) => Level::Warning,
            () => Level::Ok,
        };
        assert_eq!(status.level, level, "case {index}");
        assert!(level != Level::Ok || status.problems.iter().all(|problem| !problem.needs_action), "case {index}");
    }
}

#[test]
fn a_second_fault_never_improves_the_verdict() {
    // A change to the response of a manager needs that response.
    let keeps_responses = |change: Change| changed(change).om.is_ok() && changed(change).scm.is_ok();
    for (first, first_state, _) in CASES.iter().filter(|(change, ..)| keeps_responses(*change)) {
        for (second, second_state, _) in CASES {
            let mut evidence = changed(*first);
            second(&mut evidence);
            let state = assess(&evidence).data.state;
            let states = [*first_state, *second_state];
            assert!(!states.contains(&Unknown) || matches!(state, Unknown | Unavailable), "{evidence:#?}");
            assert!(!states.contains(&Unavailable) || matches!(state, Unknown | Unavailable), "{evidence:#?}");
        }
    }
}

#[test]
fn an_om_that_does_not_report_its_buckets_leaves_the_state_unknown() {
    for code in [ErrorCode::NotSupported, ErrorCode::DeadlineExceeded] {
        assert_eq!(assess(&Evidence { work: Err(Error::new(code, "x")), ..healthy() }).level, Level::Unknown);
    }
}

#[test]
fn an_om_that_does_not_report_the_acceptance_leaves_the_state_unknown() {
    let access = Err(Error::new(ErrorCode::DeadlineExceeded, "x"));
    assert_eq!(assess(&Evidence { access, ..healthy() }).level, Level::Unknown);
}

#[test]
fn an_om_below_the_floor_is_a_warning() {
    let work = Err(Error::new(ErrorCode::NotSupported, "x"));
    let mut evidence = Evidence { work, access: accepted(0), ..healthy() };
    each(&mut evidence.om_views, |g| (g.layout, g.layout_known) = (1, ozone_client::proto::om::v1::LAYOUT_FLOOR + 1));
    scm(&mut evidence).is_checked = false;
    let status = assess(&evidence);
    let [problem] = &status.problems[..] else { panic!("{status:#?}") };
    assert_eq!((status.level, problem.code), (Level::Warning, "UPGRADE_NOT_FINALIZED"));
    assert!(problem.message.contains("serves no data"), "{problem:?}");
}

#[test]
fn delayed_expiry_needs_no_action_and_hides_no_wrong_clock() {
    let mut evidence = healthy();
    let time = Time { state: "DELAYED".into(), problem: "data expires late".into(), ..Time::default() };
    evidence.om_views.iter_mut().for_each(|(_, group)| group.as_mut().unwrap().time = Some(time.clone()));
    let status = assess(&evidence);
    assert_eq!((status.level, status.problems[0].code, status.problems[0].needs_action), (Level::Ok, "OM_TIME", false));
    bad_clock(evidence.om_views[2].1.as_mut().unwrap());
    assert_eq!(assess(&evidence).level, Level::Warning);
}

#[test]
fn only_a_maintenance_without_an_end_needs_a_person() {
    for (until_ms, level) in [(0, Level::Warning), (1, Level::Ok)] {
        let mut evidence = changed(|e| switch_off(e, "IN_MAINTENANCE"));
        node(&mut evidence).until_ms = until_ms;
        assert_eq!(assess(&evidence).level, level);
    }
}

#[test]
fn a_refused_credential_needs_a_person() {
    let problem = assess(&changed(refuse)).problems.remove(0);
    assert!(problem.needs_action && problem.message.ends_with("with an admin's credentials."), "{problem:?}");
}

#[test]
fn every_code_is_tested_and_documented() {
    let manual = include_str!("../../../docs/operations/monitoring.md");
    for problem in ProblemCode::ALL.iter().map(|code| code.with("")) {
        let code = problem.code;
        assert!(CASES.iter().any(|(_, _, codes)| codes.split(' ').any(|tested| tested == code)), "{code}");
        let heading = format!("### {:?}\n", problem.severity);
        let section = manual.split(&heading).nth(1).and_then(|rest| rest.split("\n#").next()).unwrap();
        assert!(section.contains(&format!("`{code}`")), "{code} is not listed under {heading}");
    }
}

#[test]
fn repair_has_an_estimate_only_while_it_runs() {
    let cases: [(Change, &str, RepairState, &str); 7] = [
        (|_| {}, "QUEUED", RepairState::Running, "is running"),
        (|e| report(e).copying = 3, "NO_ROOM", RepairState::Running, "copying 3 replicas"),
        (|_| {}, "NO_ROOM", RepairState::Blocked, "is blocked"),
        (|e| report(e).stopped = true, "NO_ROOM", RepairState::Stopped, "is stopped"),
        (|e| node(e).health = "STALE".into(), "SETTLING", RepairState::Waiting, "starts in 5 min"),
        (|e| scm(e).safe_mode = vec!["x".into()], "QUEUED", RepairState::Waiting, "safe mode"),
        (|_| {}, "CLOSING", RepairState::Waiting, "is pending"),
    ];
    for (change, reason, state, text) in cases {
        let mut evidence = changed(change);
        degrade(&mut evidence, wait(reason, reason == "NO_ROOM"));
        let repair = assess(&evidence).repair.unwrap();
        assert_eq!((repair.state, repair.seconds_left), (state, (state == RepairState::Running).then_some(2)));
        assert!(repair.summary.contains(text), "{}", repair.summary);
    }
}

#[test]
fn repair_says_how_long_it_waits_for_an_offline_rack() {
    for (copying, summary) in [
        (0, "Repair starts in 25 min, unless the offline host or rack returns."),
        (2, "Repair is copying 2 replicas. The rest waits for an offline host or rack, for at most 25 min."),
    ] {
        let mut evidence = changed(|e| node(e).health = "STALE".into());
        degrade(&mut evidence, wait("RACK_OFFLINE", false));
        scm(&mut evidence).repair.as_mut().unwrap().rack_wait_ms = Some(1_500_000);
        report(&mut evidence).copying = copying;
        assert_eq!(assess(&evidence).repair.unwrap().summary, summary);
    }
}

#[test]
fn forecast_needs_a_day_of_growth() {
    for (days, used, expected) in
        [(2.0, 100, Some(5)), (8.0, 196, Some(500)), (0.9, 0, None), (2.0, 200, None), (2.0, 300, None)]
    {
        let mut evidence = healthy();
        earlier(&mut evidence, days, used);
        assert_eq!(assess(&evidence).capacity.unwrap().full_in_days, expected, "{used} bytes {days} days ago");
    }
}

#[test]
fn used_space_is_split_without_a_gap() {
    let mut evidence = healthy();
    let counted = Space { saved: 9, live: 60, versions: 30, snapshots: 20, uploads: 10, deleting: 5, pins: Vec::new() };
    evidence.space = Ok(counted);
    scm(&mut evidence).nodes.iter_mut().for_each(|node| node.volumes[0].dead_bytes = 2);
    switch_off(&mut evidence, "DECOMMISSIONED");
    let mut split = |shares: &[Option<u64>]| {
        pin(&mut evidence, shares);
        assess(&evidence).space.unwrap()
    };
    let plain = SpaceStatus {
        live: 60,
        versions: 30,
        snapshots: 20,
        pins: 0,
        uploads: 10,
        reclaimable: 13,
        other: 67,
        saved: 9,
    };
    assert_eq!(split(&[]), plain);
    assert_eq!(split(&[Some(7), Some(40)]), SpaceStatus { pins: 47, other: 20, ..plain });
    assert_eq!(split(&[None, Some(40)]), SpaceStatus { pins: 72, reclaimable: 8, other: 0, ..plain });
    assert_eq!(split(&[Some(500)]), SpaceStatus { pins: 500, other: 0, ..plain });

    evidence.space = Err(Error::new(ErrorCode::DeadlineExceeded, "slow"));
    assert_eq!((assess(&evidence).space, assess(&evidence).level), (None, Level::Ok));
}

#[test]
fn a_full_cluster_names_the_pins_to_remove() {
    let cases: [(&[Option<u64>], &str); 3] = [
        (&[Some(100), Some(50)], "hold 75 % of the used space. To free 50 %, run `ozone admin backup unpin b0`."),
        (
            &[Some(2), Some(100), Some(50)],
            "To free 51 %, remove the 2 oldest pins, up to that of b1, starting with `ozone admin backup unpin b0`.",
        ),
        (&[None, None, Some(50)], "hold up to 100 % of the used space. To free up to 75 %, remove the 2 oldest"),
    ];
    for (shares, text) in cases {
        let mut evidence = healthy();
        fill_with_pins(&mut evidence, shares);
        let message = assess(&evidence).problems.pop().unwrap().message;
        assert!(message.contains(text), "{message}");
    }
}

#[test]
fn sentences_stay_short_and_totals_add_up() {
    let mut evidence = healthy();
    scm(&mut evidence).nodes.iter_mut().for_each(|node| node.health = "DEAD".into());
    *report(&mut evidence) = ReplicationReport { healthy: 5, missing: 4, open: 2, unclosed: 1, ..Default::default() };
    let status = assess(&evidence);
    assert_eq!(status.data.summary, "Some data is unavailable: 4 of 10 containers cannot be read completely.");
    assert_eq!(status.problems[1].message, "5 datanodes stopped responding long ago: h0:0, h1:0, h2:0 and 2 more.");
    assert_eq!([119, 120, 7199, 7200, 200_000].map(duration), ["119 s", "2 min", "120 min", "2 h", "2 days"]);
}
