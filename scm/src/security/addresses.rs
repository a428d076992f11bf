//! The addresses at which a joining host reaches the SCMs.

use ozone_common::Result;
use ozone_consensus::group::Health;
use ozone_proto::consensus::v1::GroupCommand;
use ozone_rpc::address::{host_of, port_of};

use crate::scm::Scm;

/// Returns the addresses of the group's current members, the reachable ones first. Returns none if `scm.members` is not
/// set, because the SCM may then advertise an address that only its own host can use.
pub(super) async fn of_members(scm: &Scm) -> Result<Vec<String>> {
    if scm.config.members.is_empty() {
        return Ok(Vec::new());
    }
    let mut members = scm.log.administer(GroupCommand::DESCRIBE).await?.members;
    members.retain(|member| !member.address.is_empty());
    members.sort_by_cached_key(|member| {
        let is_unreachable = member.health == Health::Unreachable.name();
        (is_unreachable, host_of(&member.address).to_owned(), port_of(&member.address))
    });
    Ok(members.into_iter().map(|member| member.address).collect())
}

/// Returns the first address of each host.
pub(super) fn one_per_host<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut selected: Vec<String> = Vec::new();
    for address in addresses {
        if !selected.iter().any(|other| host_of(other).eq_ignore_ascii_case(host_of(address))) {
            selected.push(address.clone());
        }
    }
    selected
}
