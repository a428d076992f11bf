//! Formats hosts as a table and as JSON.

use ozone_client::proto::scm::v1::{HostInfo, HostRole};
use ozone_common::id::DatanodeId;
use ozone_console::nodes::hosts::state_name;
use serde::Serialize;

use crate::render::{self, Column};

/// The JSON output for a host.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct HostJson {
    name: String,
    state: &'static str,
    roles: Vec<RoleJson>,
    certificates: Vec<String>,
    unused_disks: Vec<String>,
    restarting: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RoleJson {
    service: String,
    address: String,
    up: bool,
    down_since: Option<String>,
    /// The ID of a datanode.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    replaced: bool,
    never_ran: bool,
    outside_group: bool,
}

impl From<&HostInfo> for HostJson {
    fn from(host: &HostInfo) -> Self {
        let role = |role: &HostRole| RoleJson {
            service: role.service.clone(),
            address: role.address.clone(),
            up: role.is_up,
            down_since: (role.down_since_ms != 0).then(|| render::time(role.down_since_ms)),
            id: DatanodeId::from_slice(&role.datanode).ok().map(|id| id.to_string()),
            replaced: role.is_replaced,
            never_ran: role.has_never_run,
            outside_group: role.is_outside_group,
        };
        let roles = host.roles.iter().map(role).collect();
        let certificates = host.certificates.clone();
        let unused_disks = host.unused_disks.clone();
        let restarting = host.restarting.clone();
        Self { name: host.name.clone(), state: state_name(host), roles, certificates, unused_disks, restarting }
    }
}

/// Counts the roles that pass `test` by service, as in `om, 4 datanodes, s3`.
fn summarize(host: &HostInfo, test: fn(&HostRole) -> bool) -> String {
    let services: Vec<&str> = host.roles.iter().filter(|role| test(role)).map(|role| role.service.as_str()).collect();
    let count = |same: &[&str]| match same.len() {
        1 => same[0].to_owned(),
        count if same[0] == "datanode" => format!("{count} datanodes"),
        count => format!("{count} {}", same[0]),
    };
    let parts: Vec<String> = services.chunk_by(|one, other| one == other).map(count).collect();
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}

pub(super) fn describe(hosts: &[HostInfo]) -> String {
    let row = |host: &HostInfo| {
        let up = summarize(host, |role| role.is_up && !role.is_replaced);
        let down = summarize(host, |role| !role.is_up && !role.is_replaced);
        vec![host.name.clone(), state_name(host).to_owned(), up, down, summarize(host, |role| role.is_replaced)]
    };
    let mut text =
        render::table(&["HOST", "STATE", "UP", "DOWN", "REBUILDING"].map(Column::Text), hosts.iter().map(row));
    for host in hosts {
        let outside = host.roles.iter().filter(|role| role.is_outside_group);
        let notes = outside.map(|role| format!("the {} at {} is not in its group", role.service, role.address));
        let notes = notes.chain(host.restarting.iter().map(|name| format!("{name} keeps crashing; see the log")));
        for note in notes.chain(host.unused_disks.iter().cloned()) {
            text += &format!("{}\n", render::name(format!("{}: {note}", host.name).as_bytes()));
        }
    }
    text
}
