//! What each running role has last reported about its host. This is soft state of the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::HostReport;
use ozone_rpc::address::{check_host, host_of, port_of, with_port};
use ozone_rpc::session::Peer;

use super::{SERVICES, is_manager};
use crate::scm::Scm;

/// LIMIT: maximum number of roles whose reports are kept.
const ROLES_MAX: usize = 20_000;
/// LIMIT: maximum number of members in a report.
const MEMBERS_MAX: usize = 32;

/// A role that has reported recently.
#[derive(Clone, Default, Debug)]
pub(super) struct Running {
    pub host: String,
    pub service: String,
    pub address: String,
    /// Empty in a cluster without certificates.
    pub certificate: String,
    /// The address from which it reports.
    pub peer: Option<IpAddr>,
    /// See [`HostReport::services`].
    pub services: Vec<String>,
    pub is_ephemeral: bool,
    /// The boot times of its first and its last report.
    pub first: Duration,
    pub last: Duration,
}

/// The reports that are recent enough to count.
#[derive(Default)]
pub(super) struct Recent {
    pub roles: Vec<Running>,
    /// The addresses of the members of each group, by service, if a member has reported them.
    pub members: BTreeMap<String, Vec<String>>,
    /// The services of which a role runs a release that does not name its host.
    pub unnamed: BTreeSet<String>,
}

/// The latest reports, each with its boot time.
#[derive(Default)]
pub(super) struct Reports {
    /// By host, service, address and certificate ID.
    roles: BTreeMap<[String; 4], Running>,
    members: BTreeMap<String, (Vec<String>, Duration)>,
    unnamed: BTreeMap<String, Duration>,
}

impl Reports {
    pub fn insert(&mut self, role: Running, members: Vec<String>) -> Result<()> {
        let key = [&role.host, &role.service, &role.address, &role.certificate].map(String::clone);
        let first = match self.roles.get(&key) {
            Some(earlier) => earlier.first,
            None if self.roles.len() < ROLES_MAX => role.first,
            None => return Err(Error::new(ErrorCode::LimitExceeded, format!("more than {ROLES_MAX} roles report"))),
        };
        if is_manager(&role.service) && !members.is_empty() {
            self.members.insert(role.service.clone(), (members, role.last));
        }
        self.roles.insert(key, Running { first, ..role });
        Ok(())
    }

    /// Drops the reports that are at least `silence` old, and returns the others.
    pub fn recent(&mut self, now: Duration, silence: Duration) -> Recent {
        let is_recent = |at: Duration| now.saturating_sub(at) < silence;
        self.roles.retain(|_, role| is_recent(role.last));
        self.members.retain(|_, (_, at)| is_recent(*at));
        self.unnamed.retain(|_, at| is_recent(*at));
        Recent {
            roles: self.roles.values().cloned().collect(),
            members: self.members.iter().map(|(service, (members, _))| (service.clone(), members.clone())).collect(),
            unnamed: self.unnamed.keys().cloned().collect(),
        }
    }

    /// Drops the reports of a host's roles, and the member lists, which may predate the removal of its members.
    pub fn forget(&mut self, host: &str) {
        self.roles.retain(|_, role| role.host != host);
        self.members.clear();
    }
}

/// Checks and stores the report of a role of `service`, which the caller has been authorized for. Returns the names
/// of the host and the role, if it reports them.
pub(crate) fn record(scm: &Scm, peer: &Peer, service: &str, report: Option<HostReport>) -> Result<Option<HostReport>> {
    let now = scm.env.clock.boot();
    let Some(HostReport { name, address, services, is_ephemeral, members }) = report else {
        scm.hosts.reports.lock().unnamed.insert(service.to_owned(), now);
        return Ok(None);
    };
    let is_service = |name: &String| SERVICES.iter().any(|(service, _)| service == name);
    let is_address = |address: &String| port_of(address).is_some() && check_host("member", host_of(address)).is_ok();
    let are_services = services.len() <= SERVICES.len() && services.iter().all(is_service);
    let are_members = members.len() <= MEMBERS_MAX && members.iter().all(is_address);
    let port = port_of(&address).filter(|_| are_services && are_members);
    let port = port.ok_or_else(|| Error::invalid("a field of the host's report is out of range"))?;
    let ip = peer.address.map(|ip| ip.to_canonical().to_string()).unwrap_or_default();
    let first_of = |names: [&str; 2]| names[usize::from(names[0].is_empty())].trim_matches(['[', ']']).to_owned();
    let advertised = first_of([host_of(&address), &first_of([&name, &ip])]);
    let host = first_of([&name, &advertised]).to_ascii_lowercase();
    check_host("cluster.host", &host).and(check_host("the advertised address", &advertised))?;
    let role = Running {
        host,
        service: service.to_owned(),
        address: with_port(&advertised, port),
        certificate: peer.certificate().map(|subject| subject.id.clone()).unwrap_or_default(),
        peer: peer.address,
        services,
        is_ephemeral,
        first: now,
        last: now,
    };
    let completed = HostReport { name: role.host.clone(), address: role.address.clone(), ..HostReport::default() };
    scm.hosts.reports.lock().insert(role, members).map(|()| Some(completed))
}
