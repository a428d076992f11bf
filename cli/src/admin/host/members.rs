//! Moves the leadership off a host, and removes its members from the groups of the OM and the SCM.

use anyhow::{Context, Result};
use ozone_client::proto::consensus::v1::group_command::Command as GroupRequest;
use ozone_client::proto::consensus::v1::{Empty, Group, GroupCommand, Member};
use ozone_client::proto::scm::v1::HostInfo;
use ozone_console::nodes::hosts::runs_on;

use crate::admin::group::{is_reachable, transfer};
use crate::connect::{Connection, Manager};

/// The groups, in the order in which a host leaves them.
pub(super) const MANAGERS: [Manager; 2] = [Manager::Om, Manager::Scm];

pub(super) const fn name(manager: Manager) -> &'static str {
    match manager {
        Manager::Om => "OM",
        Manager::Scm => "SCM",
    }
}

async fn send(connection: &Connection, manager: Manager, request: GroupRequest) -> Result<Group> {
    let context = connection.context();
    let command = GroupCommand { command: Some(request) };
    Ok(match manager {
        Manager::Om => connection.client.om_group(&context, command).await?,
        Manager::Scm => connection.client.scm()?.group(&context, command).await?,
    })
}

pub(super) async fn describe(connection: &Connection, manager: Manager) -> Result<Group> {
    let group = send(connection, manager, GroupRequest::Describe(Empty {})).await;
    group.with_context(|| format!("failed to list the members of the {} group", name(manager)))
}

/// Transfers the leadership to another host, if `host` has it and another host has a reachable voter.
pub(super) async fn move_leadership(connection: &Connection, manager: Manager, host: &HostInfo) -> Result<Group> {
    let group = describe(connection, manager).await?;
    let leads = group.members.iter().any(|member| member.leader && runs_on(host, member));
    let others = group.members.iter().filter(|member| member.voter && is_reachable(member) && !runs_on(host, member));
    match others.max_by_key(|member| member.matched).filter(|_| leads).map(|member| member.id) {
        Some(next) => transfer(&async |request| send(connection, manager, request).await, next).await,
        None => Ok(group),
    }
}

/// Removes the members on `host`, and returns their addresses. With `keeps_one`, the member with the first address
/// stays, because the host's replacement takes its place.
pub(super) async fn remove(
    connection: &Connection,
    manager: Manager,
    host: &HostInfo,
    keeps_one: bool,
) -> Result<Vec<String>> {
    let group = move_leadership(connection, manager, host).await?;
    let mut members: Vec<&Member> = group.members.iter().filter(|member| runs_on(host, member)).collect();
    members.sort_by_key(|member| (member.address.len(), &member.address));
    members.drain(..members.len().min(keeps_one.into()));
    // The group has the most to spare after the unreachable members have left.
    members.sort_by_key(|member| is_reachable(member));
    for member in &members {
        let removed = send(connection, manager, GroupRequest::Remove(member.id)).await;
        removed.with_context(|| format!("failed to remove the {} at {}", name(manager), member.address))?;
    }
    Ok(members.iter().map(|member| member.address.clone()).collect())
}
