//! Assesses what clusters of several shapes survive, and how their failures are reported.

use ozone_client::proto::om::v1::{ConversionState, PinSpace};
use ozone_client::proto::scm::v1::{ContainerHealth, DiskBacking, DiskHardware, HostInfo, HostState, Survival};

use super::FailureDomain::{Disk, Host, Nothing, Rack};
use super::assess_test::{
    Change, below, changed, degrade, each, healthy, no_backup, node, report, scm, stop_oms, wait, work,
};
use super::{Evidence, Level, RepairState, Severity, Status, assess};

/// Moves the three managers to the hosts and devices of `places`, in both groups.
fn place_managers(evidence: &mut Evidence, places: [(&str, u64); 3]) {
    let address = |id: u64| format!("{}:{id}", places[id as usize - 1].0);
    for (_, view) in evidence.om_views.iter_mut().chain(&mut evidence.scm_views) {
        let group = view.as_mut().unwrap();
        group.device = places[group.responder as usize - 1].1;
        group.members.iter_mut().for_each(|member| member.address = address(member.id));
    }
}

fn data_survives(evidence: &mut Evidence, racks: u32, hosts: u32, disks: u32) {
    let stored = scm(evidence).tolerance.as_mut().unwrap().stored.as_mut().unwrap();
    stored.survives = Some(Survival { racks, hosts, disks, ..Survival::default() });
}

fn lose_third_managers(evidence: &mut Evidence) {
    for views in [&mut evidence.om_views, &mut evidence.scm_views] {
        each(views, |group| group.members[2].health = "UNREACHABLE".into());
    }
}

/// Turns the cluster into the host `h0` with five disks, three of which hold managers.
fn one_machine(evidence: &mut Evidence) {
    place_managers(evidence, [("h0", 1), ("h0", 2), ("h0", 3)]);
    data_survives(evidence, 0, 0, 2);
    let overview = scm(evidence);
    for (port, node) in (0..).zip(&mut overview.nodes) {
        let address = node.address.as_mut().unwrap();
        (address.host, address.data_port) = ("h0".into(), port);
        (node.volumes[0].device, node.volumes[0].path) = (u64::from(port) + 1, format!("/disk {port}"));
    }
    overview.hosts.truncate(1);
}

fn three_racks(evidence: &mut Evidence) {
    place_managers(evidence, [("h0", 1), ("h1", 1), ("h2", 1)]);
    data_survives(evidence, 2, 2, 2);
    (0..).zip(&mut scm(evidence).nodes).for_each(|(index, node)| node.rack = format!("/r{index}"));
}

fn stop_host(host: &mut HostInfo) {
    host.roles.iter_mut().for_each(|role| role.is_up = false);
    host.set_state(HostState::Down);
}

/// Returns the messages of the problems that are more than information.
fn warnings(status: &Status) -> Vec<&str> {
    status.problems.iter().filter(|it| it.severity != Severity::Info).map(|it| it.message.as_str()).collect()
}

#[test]
fn survival_is_the_lower_of_data_and_metadata() {
    let cases: [(Change, Change, _, &str); 11] = [
        (
            |_| {},
            |_| {},
            [Some(Host); 3],
            "The cluster can tolerate the loss of any one host. The metadata has less redundancy than the data, which \
             can tolerate the loss of any 2 hosts.",
        ),
        (|e| data_survives(e, 0, 1, 3), |_| {}, [Some(Host); 3], "can tolerate the loss of any one host."),
        (
            |e| data_survives(e, 0, 0, 0),
            |_| {},
            [Some(Nothing), Some(Nothing), Some(Host)],
            "No redundancy: one disk failure could make data unreadable. The data has less redundancy",
        ),
        (three_racks, |_| {}, [Some(Rack); 3], "the loss of any one rack"),
        (
            three_racks,
            |e| node(e).rack = "/r1".into(),
            [Some(Host), Some(Rack), Some(Host)],
            "The metadata has less redundancy",
        ),
        (
            three_racks,
            |e| scm(e).nodes.iter_mut().for_each(|it| (it.machine, it.rack) = ("m".into(), "/r".into())),
            [Some(Nothing), Some(Rack), Some(Nothing)],
            "No redundancy: one disk failure could stop the cluster.",
        ),
        (one_machine, |_| {}, [Some(Disk); 3], "The server can tolerate the loss of any one disk. The metadata has"),
        (
            one_machine,
            |e| place_managers(e, [("h0", 1), ("h0", 2), ("h0", 0)]),
            [Some(Nothing), Some(Disk), Some(Nothing)],
            "No redundancy: one disk failure could stop the server.",
        ),
        (
            one_machine,
            lose_third_managers,
            [Some(Nothing), Some(Disk), Some(Nothing)],
            "One more failure could stop the server.",
        ),
        (
            |e| stop_oms(e, 2),
            |_| {},
            [Some(Nothing), None, Some(Nothing)],
            "Too few copies of the metadata are online.",
        ),
        (|e| scm(e).tolerance = None, |_| {}, [None, None, Some(Host)], "It is unknown"),
    ];
    for (index, (shape, fault, domains, text)) in cases.into_iter().enumerate() {
        let mut evidence = changed(shape);
        fault(&mut evidence);
        let survives = assess(&evidence).survives;
        assert_eq!([survives.overall, survives.data, survives.metadata], domains, "case {index}");
        assert!(survives.summary.contains(text), "case {index}: {}", survives.summary);
    }
    let equal = assess(&changed(|e| data_survives(e, 0, 1, 3))).survives;
    assert_eq!(equal.summary, "The cluster can tolerate the loss of any one host.");
}

#[test]
fn the_headline_names_the_worst_problem_before_the_state_of_the_data() {
    let one_disk: Change = |evidence| {
        place_managers(evidence, [("h0", 1); 3]);
        data_survives(evidence, 0, 0, 0);
        scm(evidence).nodes.iter_mut().for_each(|node| node.volumes[0].device = 1);
    };
    let lose_metadata_disk: Change = |evidence| {
        lose_third_managers(evidence);
        scm(evidence).nodes[2].volumes[0].failed = true;
    };
    let cases: [(Change, &str); 5] = [
        (|_| {}, "All data is readable. The server can tolerate the loss of any one disk."),
        (one_disk, "All data is readable. No redundancy: everything is on one disk."),
        (
            lose_metadata_disk,
            "Disk /disk 2 on h0 has failed or is missing. All data is readable. One more failure could stop the server.",
        ),
        (
            |e| report(e).stopped = true,
            "The replication manager is stopped, so nothing is repaired. All data is readable. The server can tolerate \
             the loss of any one disk.",
        ),
        (|e| report(e).missing = 1, "Some data is unavailable: 1 of "),
    ];
    for (change, expected) in cases {
        let mut evidence = changed(one_machine);
        change(&mut evidence);
        let headline = assess(&evidence).headline();
        assert!(headline.starts_with(expected), "{headline}");
    }
    let mut evidence = changed(one_machine);
    one_disk(&mut evidence);
    place_managers(&mut evidence, [("h0", 2); 3]);
    assert!(assess(&evidence).headline().ends_with("No redundancy: one disk failure could make data unreadable."));
    scm(&mut evidence).nodes[..2].iter_mut().for_each(|node| node.volumes[0].failed = true);
    report(&mut evidence).stopped = true;
    let headline = assess(&evidence).headline();
    assert!(headline.starts_with("2 of 5 disks have failed or are missing. "), "{headline}");
    assert!(headline.ends_with("The status lists 1 more problem."), "{headline}");
    let without_quorum = assess(&changed(|e| stop_oms(e, 2))).headline();
    assert!(without_quorum.contains("unknown") && !without_quorum.contains("readable"), "{without_quorum}");
}

#[test]
fn a_dead_host_is_one_warning_that_promises_no_repair_without_a_spare_datanode() {
    for (datanodes, state, next) in [
        (3, RepairState::Blocked, "No datanode is spare, so nothing is repaired until one returns or is added."),
        (4, RepairState::Waiting, "Repair starts in 5 min, unless the stale datanode returns."),
    ] {
        let mut evidence = changed(three_racks);
        lose_third_managers(&mut evidence);
        degrade(&mut evidence, wait("SILENT_DATANODE", false));
        report(&mut evidence).worst =
            vec![ContainerHealth { health: "UNDER_REPLICATED".into(), copies: 2, ..Default::default() }];
        let overview = scm(&mut evidence);
        overview.nodes.truncate(datanodes);
        overview.nodes[2].health = "STALE".into();
        stop_host(&mut overview.hosts[2]);
        let status = assess(&evidence);
        let expected = format!(
            "Host h2 is down. It ran a datanode and an S3 gateway. {next} Start it, or if it is lost, run \
             `ozone admin host replace h2`."
        );
        assert_eq!(warnings(&status), [expected]);
        let caused = status.problems.iter().filter(|it| it.caused_by == Some("HOST_DOWN")).map(|it| it.code);
        let codes = "OM_MEMBER_UNREACHABLE SCM_MEMBER_UNREACHABLE CONTAINERS_UNDER_REPLICATED DATANODE_STALE";
        assert_eq!(Vec::from_iter(caused).join(" "), codes);
        assert_eq!((status.level, status.repair.unwrap().state), (Level::Warning, state));
        assert_eq!(status.hosts.map(|hosts| [hosts.total, hosts.up, hosts.down]), Some([5, 4, 1]));

        node(&mut evidence).health = "STALE".into();
        assert_eq!(warnings(&assess(&evidence)).len(), 2, "another host's datanode remains a problem");
    }
}

#[test]
fn a_failed_disk_is_one_warning_with_its_managers() {
    let mut evidence = changed(one_machine);
    lose_third_managers(&mut evidence);
    assert_eq!(warnings(&assess(&evidence)).len(), 2);
    degrade(&mut evidence, wait("QUEUED", false));
    scm(&mut evidence).nodes[2].volumes[0].failed = true;
    scm(&mut evidence).nodes[2].volumes[0].failure = "disk volume `/disk 2`: unmounted".into();
    scm(&mut evidence).nodes[2].volumes[0].hardware = vec![DiskHardware { name: "sdc".into(), serial: "Z1".into() }];
    let expected = "Disk /disk 2 on h0 has failed or is missing. It was last seen as sdc (serial number Z1). Reason: \
                    unmounted. The host has also lost an OM and an SCM. Repair is running. If it does not work any \
                    more, mount an empty disk, create that directory for the server's user, and run \
                    `ozone admin datanode disk replace h0 '/disk 2'`.";
    assert_eq!(warnings(&assess(&evidence)), [expected]);

    // The managers are named once, whichever disk held them.
    scm(&mut evidence).nodes[0].volumes[0].failed = true;
    let status = assess(&evidence);
    assert_eq!(Vec::from_iter(warnings(&status).iter().map(|text| text.contains("has also lost"))), [true, false]);
    assert_eq!(status.datanodes.map(|all| [all.healthy, all.without_disk, all.failed_disks]), Some([5, 2, 2]));

    report(&mut evidence).missing = 1;
    let status = assess(&evidence);
    assert!(warnings(&status).iter().all(|text| !text.contains("replace")), "{status:#?}");
    assert!(warnings(&status)[1].ends_with("do not erase it, and bring it back if you can."), "{status:#?}");
}

#[test]
fn devices_that_share_a_disk_count_as_one() {
    let mut evidence = changed(one_machine);
    for (node, names) in scm(&mut evidence).nodes.iter_mut().zip(["a b", "c", "b d", "d"]) {
        let disk = |name: &str| DiskHardware { name: name.into(), ..DiskHardware::default() };
        node.volumes[0].hardware = names.split(' ').map(disk).collect();
        node.volumes[0].set_backing(DiskBacking::Disks);
    }
    evidence.link_devices();
    assert!(warnings(&assess(&evidence))[0].ends_with("count as one: /disk 0, /disk 2, /disk 3 on h0."));
}

#[test]
fn disks_in_memory_are_a_note_on_a_promise_of_redundancy() {
    let mut evidence = changed(one_machine);
    node(&mut evidence).volumes[0].set_backing(DiskBacking::Memory);
    let status = assess(&evidence);
    assert!(status.level == Level::Ok && status.problems[0].message.ends_with(": /disk 0 on h0."), "{status:#?}");
    data_survives(&mut evidence, 0, 0, 0);
    assert_eq!(Vec::from_iter(assess(&evidence).problems.iter().map(|problem| problem.code)), ["NO_REDUNDANCY"]);
}

#[test]
fn converted_data_is_named_as_a_cause_of_no_redundancy_until_it_is_freed() {
    for deleting in [0, 1] {
        let mut evidence = changed(|e| data_survives(e, 0, 0, 0));
        evidence.space.as_mut().unwrap().deleting = deleting;
        assert_eq!(assess(&evidence).problems[0].message.contains("until their space is freed"), deleting > 0);
    }
}

#[test]
fn a_host_that_may_be_off_is_no_problem() {
    let mut evidence = healthy();
    node(&mut evidence).operation = "DECOMMISSIONED".into();
    let host = &mut scm(&mut evidence).hosts[0];
    stop_host(host);
    host.set_state(HostState::Drained);
    assert_eq!(assess(&evidence).problems, []);
}

#[test]
fn a_missing_backup_is_a_warning_only_if_one_host_has_all_keys() {
    let cases: [(Change, Option<Severity>); 5] = [
        (|_| {}, Some(Severity::Warning)),
        (|e| e.space.as_mut().unwrap().live = 0, Some(Severity::Info)),
        (|e| place_managers(e, [("h0", 1), ("h0", 2), ("h1", 1)]), Some(Severity::Info)),
        (|e| scm(e).backups.as_mut().unwrap().warn_if_missing = false, Some(Severity::Info)),
        (|e| e.space.as_mut().unwrap().pins.push(PinSpace::default()), None),
    ];
    for (index, (change, severity)) in cases.into_iter().enumerate() {
        let mut evidence = changed(one_machine);
        no_backup(&mut evidence);
        evidence.space.as_mut().unwrap().live = 1;
        change(&mut evidence);
        let problem = assess(&evidence).problems.into_iter().find(|problem| problem.code == "BACKUP_MISSING");
        assert_eq!(problem.map(|problem| problem.severity), severity, "case {index}");
    }
}

#[test]
fn data_below_its_replication_needs_a_person_until_a_conversion_runs() {
    let mut evidence = changed(below);
    let status = assess(&evidence);
    assert!(status.problems[0].needs_action && status.conversions.is_empty());
    assert!(warnings(&status)[0].ends_with("To add the replicas, run `ozone sh bucket convert /s3v/data`."));
    work(&mut evidence).set_conversion(ConversionState::Running);
    let status = assess(&evidence);
    assert_eq!((status.level, status.problems[0].needs_action), (Level::Warning, false));
    assert_eq!(status.conversions[0].bucket, "/s3v/data");
}
