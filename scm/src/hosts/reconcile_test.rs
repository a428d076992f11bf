//! Tests of which roles are expected on a host, as its processes come and go.

use std::time::Duration;

use ozone_common::id::ClusterId;
use ozone_rpc::address::host_of;
use ozone_rpc::pki::{CertificateRole, Subject};

use super::Table;
use super::reconcile::{CERTIFICATES_MAX, FORGET_AFTER_MS, Facts, HOSTS_MAX, ROLES_MAX, joined, reconcile};
use super::reports::{Reports, Running};

const SILENCE: Duration = Duration::from_secs(10);

/// A leader with its records, and the processes that report to it.
#[derive(Default)]
struct Fixture {
    table: Table,
    reports: Reports,
    facts: Facts,
    now: Duration,
    leads_since: Duration,
    running: Vec<Running>,
    oms: Vec<String>,
}

impl Fixture {
    /// Starts a process. `services` are those of `ozone server`, if that runs it.
    fn start(&mut self, service: &str, address: &str, services: &str) -> &mut Running {
        self.running.push(Running {
            host: host_of(address).into(),
            service: service.into(),
            address: address.into(),
            certificate: format!("{service}-{address}"),
            services: services.split_whitespace().map(str::to_owned).collect(),
            ..Running::default()
        });
        self.running.last_mut().unwrap()
    }

    fn stop(&mut self, address: &str) {
        self.running.retain(|role| !role.address.starts_with(address));
    }

    fn change_leader(&mut self) {
        (self.reports, self.leads_since) = (Reports::default(), self.now);
    }

    /// Lets `seconds` pass, and returns the expected roles. A `!` marks those that are down.
    fn after(&mut self, seconds: u64) -> String {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for role in &self.running {
                let members = if role.service == "om" { self.oms.clone() } else { Vec::new() };
                self.reports.insert(Running { first: self.now, last: self.now, ..role.clone() }, members).unwrap();
            }
            self.facts.reports = self.reports.recent(self.now, SILENCE);
            self.facts.now_ms = self.now.as_millis() as u64;
            self.facts.is_settled = self.now - self.leads_since >= SILENCE;
            reconcile(&mut self.table, &self.facts);
        }
        let mut roles = Vec::new();
        for (name, host) in &self.table {
            for role in &host.roles {
                let place = if role.address.is_empty() { name } else { &role.address };
                roles.push(format!("{}{}@{place}", if role.down_since_ms == 0 { "" } else { "!" }, role.service));
            }
        }
        roles.join(" ")
    }
}

#[test]
fn a_dead_gateway_stays_down_across_leaders_until_it_returns_or_is_old() {
    let mut fixture = Fixture::default();
    fixture.start("s3", "a:1", "");
    fixture.start("s3", "a:2", "");
    assert_eq!(fixture.after(20), "s3@a:1 s3@a:2");
    fixture.stop("a:1");
    assert_eq!(fixture.after(9), "s3@a:1 s3@a:2");
    assert_eq!(fixture.after(1), "!s3@a:1 s3@a:2");
    fixture.change_leader();
    assert_eq!(fixture.after(20), "!s3@a:1 s3@a:2");
    fixture.start("s3", "a:1", "");
    assert_eq!(fixture.after(1), "s3@a:1 s3@a:2");
    fixture.stop("a");
    fixture.change_leader();
    assert_eq!(fixture.after(9), "s3@a:1 s3@a:2");
    assert_eq!(fixture.after(1), "!s3@a:1 !s3@a:2");
    fixture.now += Duration::from_millis(FORGET_AFTER_MS);
    assert_eq!((fixture.after(1).as_str(), fixture.table.len()), ("", 0));
}

#[test]
fn a_gateway_on_another_port_takes_the_place_of_the_earlier_one() {
    for pause in [0, 30] {
        let mut fixture = Fixture::default();
        fixture.start("s3", "a:1", "");
        fixture.after(20);
        fixture.stop("a");
        fixture.after(pause);
        fixture.start("s3", "a:2", "");
        assert_eq!([fixture.after(1), fixture.after(30)], ["s3@a:2"; 2], "after {pause} s");
    }
}

#[test]
fn the_latest_settings_of_a_host_decide_which_roles_are_expected() {
    let mut fixture = Fixture::default();
    let subject = |role, id| Subject::new(ClusterId::from_bytes([1; 16]), role, id).unwrap();
    let subjects = [subject(CertificateRole::S3Gateway, "s3g-a"), subject(CertificateRole::FsGateway, "httpfs-a")];
    joined(&mut fixture.table, "A", &subjects, 1);
    assert_eq!(fixture.after(20), "!s3@a !fs@a");
    fixture.start("fs", "a:2", "s3 fs console");
    fixture.now += Duration::from_millis(FORGET_AFTER_MS);
    assert_eq!(fixture.after(20), "!s3@a fs@a:2 !console@a");
    fixture.stop("a");
    fixture.start("s3", "a:1", "s3");
    assert_eq!([fixture.after(1), fixture.after(30)], ["s3@a:1"; 2]);
    assert!(fixture.table["a"].certificates.contains(&"httpfs-a".to_owned()), "the host still has it");
}

#[test]
fn a_pod_that_has_gone_is_expected_only_while_no_other_serves() {
    let mut fixture = Fixture::default();
    fixture.start("s3", "pod1:1", "s3").is_ephemeral = true;
    fixture.after(20);
    fixture.stop("pod1");
    assert_eq!(fixture.after(20), "!s3@pod1:1");
    fixture.facts.with_datanodes.insert("stateful".into());
    for address in ["pod2:1", "pod3:1", "stateful:1"] {
        fixture.start("s3", address, "s3").is_ephemeral = true;
    }
    fixture.after(1);
    fixture.stop("pod2");
    fixture.stop("stateful");
    assert_eq!(fixture.after(20), "s3@pod3:1 !s3@stateful:1");
}

#[test]
fn a_gateway_leaves_with_its_certificate() {
    let mut fixture = Fixture::default();
    fixture.start("s3", "a:1", "").certificate = "moves".into();
    fixture.start("fs", "a:2", "");
    fixture.after(20);
    fixture.stop("a:1");
    fixture.start("s3", "b:1", "").certificate = "moves".into();
    assert_eq!(fixture.after(20), "fs@a:2 s3@b:1");
    assert_eq!(fixture.table["a"].certificates, ["fs-a:2"]);
    fixture.facts.revoked.insert("fs-a:2".into());
    assert_eq!((fixture.after(1).as_str(), fixture.table.len()), ("s3@b:1", 1));
}

#[test]
fn a_manager_is_expected_while_it_is_a_member() {
    let mut fixture = Fixture { oms: vec!["a:1".into(), "b.internal:1".into(), "c:1".into()], ..Fixture::default() };
    fixture.start("om", "a:1", "");
    fixture.start("om", "b.internal:1", "").host = "b".into();
    assert_eq!(fixture.after(20), "om@a:1 om@b.internal:1 !om@c:1");
    assert_eq!(fixture.table.keys().collect::<Vec<_>>(), ["a", "b", "c"]);
    fixture.oms.truncate(1);
    assert_eq!(fixture.after(1), "om@a:1");
    fixture.stop("");
    fixture.change_leader();
    fixture.now += Duration::from_millis(FORGET_AFTER_MS);
    assert_eq!(fixture.after(20), "!om@a:1");
}

#[test]
fn a_renamed_host_leaves_no_record_under_its_old_name() {
    let mut fixture = Fixture::default();
    fixture.start("s3", "old:1", "s3 console").certificate = "s3g".into();
    assert_eq!(fixture.after(20), "s3@old:1 !console@old");
    fixture.stop("old");
    fixture.start("s3", "new:1", "s3 console").certificate = "s3g".into();
    assert_eq!((fixture.after(20).as_str(), fixture.table.len()), ("s3@new:1 !console@new", 1));
}

#[test]
fn an_alias_lasts_only_while_a_role_on_record_has_it() {
    let mut fixture = Fixture { oms: vec!["member:1".into()], ..Fixture::default() };
    fixture.facts.datanode_names.insert("disk".into());
    fixture.start("om", "member:1", "").host = "a".into();
    fixture.start("datanode", "disk:1", "").host = "a".into();
    for number in 0..=ROLES_MAX {
        fixture.stop("dhcp");
        fixture.start("s3", &format!("dhcp{number}:1"), "").host = "a".into();
        fixture.after(2);
    }
    fixture.stop("");
    fixture.after(20);
    assert_eq!(fixture.table["a"].aliases, ["disk", "member", &format!("dhcp{ROLES_MAX}")]);
}

#[test]
fn the_records_are_bounded() {
    let mut fixture = Fixture::default();
    for port in 0..=CERTIFICATES_MAX {
        fixture.start("s3", &format!("a:{port}"), "");
    }
    for number in 0..HOSTS_MAX {
        fixture.start("s3", &format!("h{number}:1"), "");
    }
    fixture.after(1);
    let host = &fixture.table["a"];
    assert_eq!(
        [fixture.table.len(), host.roles.len(), host.certificates.len()],
        [HOSTS_MAX, ROLES_MAX, CERTIFICATES_MAX]
    );
}
