//! Handles the admin commands for a group, which arrive through the role's own RPC service.

use ozone_common::{Error, Result};
use ozone_proto::consensus::v1::group_command::Command;
use ozone_proto::consensus::v1::{Group as Description, GroupCommand, Member, Time};

use super::codec;
use crate::call::GroupMember;
use crate::core::{Change, MemberId};
use crate::executor::Executor;
use crate::group::{Group, GroupStatus, MemberHealth, TimeChange};

/// Runs an admin command and returns a description of the group afterwards.
///
/// # Errors
/// `NotLeader` with the leader's address, or `InvalidArgument` if the command is invalid. See also
/// [`Group::change_members`].
pub async fn administer<E: Executor>(group: &Group<E>, command: GroupCommand) -> Result<Description> {
    match command.command {
        Some(Command::Describe(_)) => {}
        Some(Command::Transfer(to)) => group.transfer_leadership(MemberId(to)).await?,
        Some(Command::Remove(member)) => group.change_members(Change::Remove(MemberId(member))).await?,
        Some(Command::Finalize(_)) => group.finalize().await?,
        Some(Command::ConfirmTime(admin_ms)) => group.change_time(TimeChange::Confirm, admin_ms).await?,
        Some(Command::RepairTime(admin_ms)) => group.change_time(TimeChange::Repair, admin_ms).await?,
        None => return Err(Error::invalid("unknown admin command; the server may be older than the client")),
    }
    let description = describe(group).await?;
    let Some(storage) = group.storage().await else { return Ok(description) };
    Ok(Description {
        disk_capacity: storage.space.capacity,
        disk_available: storage.space.available,
        device: storage.device,
        disks: storage.disks,
        ..description
    })
}

/// Returns the group as this member sees it, in its wire form.
pub(super) async fn describe<E: Executor>(group: &Group<E>) -> Result<Description> {
    let status = group.status().await?;
    let problems = status.problems(group.name());
    let disk_full = group.is_disk_full();
    let directory = group.directory().display().to_string();
    let is_out_of_space = group.is_out_of_space();
    let time = Time {
        clock_ms: status.clock_ms,
        now_ms: status.time.now_ms,
        expiry_ms: status.time.expiry_ms,
        state: status.time_state.name().to_owned(),
        problem: status.time_problem(group.name()).unwrap_or_default(),
    };
    let member = |(member, state): (GroupMember, MemberHealth)| Member {
        id: member.id.0,
        voter: member.voter,
        leader: member.leader,
        address: member.address.unwrap_or_default(),
        matched: member.matched,
        version: member.version.unwrap_or_default(),
        health: state.health.name().to_owned(),
        applied: state.applied,
        clock_ahead_ms: state.clock_ahead_ms,
    };
    let GroupStatus { id, group, report, health, .. } = status;
    Ok(Description {
        founder: group.founder.0,
        term: group.term,
        last: group.last_index,
        applied: group.applied,
        digest: group.digest,
        members: group.members.into_iter().zip(health).map(member).collect(),
        layout: group.layout,
        layout_known: group.layout_supported,
        answer: None,
        last_id: Some(codec::encode_entry_id(report.last)),
        applied_id: Some(codec::encode_entry_id(report.applied)),
        time: Some(time),
        problems: [problems.errors, problems.warnings].concat(),
        unfounded: None,
        responder: id.0,
        disk_capacity: 0,
        disk_available: 0,
        device: 0,
        disks: Vec::new(),
        disk_full: Some(disk_full),
        is_out_of_space,
        directory,
    })
}
