//! Members of a group of managers: `ozone admin om|scm roles`, `transfer`, `decommission`.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Subcommand;
use ozone_client::proto::consensus::v1::group_command::Command as Wire;
use ozone_client::proto::consensus::v1::{Empty, Group, GroupCommand, Member};
use serde::Serialize;

use super::time;
use crate::render::{self, Column, Output};

/// How long a transfer of leadership may take.
const TRANSFER_MAX: Duration = Duration::from_secs(10);

/// Operations on a group.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the members of the group with their roles and health
    Roles,
    /// Show, confirm or repair the group's time
    Time {
        #[command(subcommand)]
        command: Option<time::Command>,
    },
    /// Hands leadership to another member
    Transfer {
        /// To this member: its id or address
        #[arg(
            short = 'n',
            long = "newLeaderId",
            value_name = "MEMBER",
            conflicts_with = "random",
            required_unless_present = "random"
        )]
        to: Option<String>,
        /// To any other one
        #[arg(short, long)]
        random: bool,
    },
    /// Puts the latest format of rows in force, once every member runs the new version: there is no way back to the old one
    #[command(name = "finalizeupgrade")]
    Finalize,
    /// Takes a member out of the group; its folder is of no use afterwards
    Decommission {
        /// Its id or address
        #[arg(long = "nodeid", value_name = "MEMBER")]
        member: String,
    },
}

/// Runs a command; `ask` carries it to the group.
pub async fn run(command: Command, output: Output, ask: impl AsyncFn(GroupCommand) -> Result<Group>) -> Result<()> {
    let ask = async |command| ask(GroupCommand { command: Some(command) }).await;
    let mut group = ask(Wire::Describe(Empty {})).await?;
    match command {
        Command::Roles => {}
        Command::Time { command } => {
            if let Some(change) = command.and_then(time::Command::request) {
                group = ask(change).await?;
            }
            return time::show(&group, output);
        }
        Command::Finalize => group = ask(Wire::Finalize(Empty {})).await?,
        Command::Transfer { to: Some(to), .. } => group = transfer(&ask, find(&group, &to)?).await?,
        Command::Transfer { to: None, .. } => group = transfer(&ask, successor(&group)?).await?,
        Command::Decommission { member } => {
            let member = find(&group, &member)?;
            if group.members.iter().any(|other| other.id == member && other.leader) {
                // It could not tell how its own removal went.
                let next = successor(&group)?;
                transfer(&ask, next).await?;
            }
            group = ask(Wire::Remove(member)).await?;
        }
    }
    Ok(output.show(&Shown::of(&group), || describe(&group))?)
}

/// The voter that has most of the log: it takes over soonest.
fn successor(group: &Group) -> Result<u64> {
    let others = group.members.iter().filter(|member| member.voter && !member.leader);
    let next = others.max_by_key(|member| (member.health != "UNREACHABLE", member.matched));
    Ok(next.ok_or_else(|| anyhow!("the group has no other voter"))?.id)
}

/// Hands leadership over, and waits until the group says so itself.
async fn transfer(ask: &impl AsyncFn(Wire) -> Result<Group>, to: u64) -> Result<Group> {
    let mut group = ask(Wire::Transfer(to)).await?;
    let asked = Instant::now();
    while !group.members.iter().any(|member| member.id == to && member.leader) {
        if asked.elapsed() > TRANSFER_MAX {
            bail!("member {} does not lead after {} s: ask for `roles`", id(to), TRANSFER_MAX.as_secs());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        group = ask(Wire::Describe(Empty {})).await?;
    }
    Ok(group)
}

/// A member by id or address.
fn find(group: &Group, name: &str) -> Result<u64> {
    let is = |member: &&Member| member.address == name || id(member.id) == name.to_ascii_lowercase();
    match group.members.iter().find(is) {
        Some(member) => Ok(member.id),
        None => bail!("`{name}` is no member of the group: `roles` lists their ids and addresses"),
    }
}

fn id(id: u64) -> String {
    format!("{id:016x}")
}

const fn role(member: &Member) -> &'static str {
    match (member.leader, member.voter) {
        (true, _) => "LEADER",
        (false, true) => "FOLLOWER",
        (false, false) => "LISTENER",
    }
}

fn describe(group: &Group) -> String {
    let columns = [
        Column::Text("ID"),
        Column::Text("ADDRESS"),
        Column::Text("ROLE"),
        Column::Number("BEHIND"),
        Column::Text("HEALTH"),
    ];
    let last = group.members.iter().filter_map(|member| member.applied).fold(group.last, u64::max);
    let rows = group.members.iter().map(|member| {
        let has = member.matched.or(member.applied).filter(|_| member.health != "UNREACHABLE");
        let behind = has.map_or("?".to_owned(), |has| last.saturating_sub(has).to_string());
        vec![id(member.id), member.address.clone(), role(member).to_owned(), behind, member.health.clone()]
    });
    let upgrade = match group.layout_known > group.layout {
        true => "; an upgrade waits for `finalizeupgrade`",
        false => "",
    };
    let problems: String = group.problems.iter().map(|problem| format!("Warning: {problem}\n")).collect();
    format!("{}Layout {}{upgrade}.\n{problems}", render::table(&columns, rows), group.layout)
}

/// A group, as JSON has it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown<'a> {
    term: u64,
    last: u64,
    /// Of the member that answered; two members that applied as much have the same digest.
    applied: u64,
    digest: String,
    layout: u32,
    layout_known: u32,
    members: Vec<ShownMember<'a>>,
    problems: &'a [String],
}

#[derive(Serialize)]
struct ShownMember<'a> {
    id: String,
    address: &'a str,
    role: &'static str,
    matched: Option<u64>,
    health: &'a str,
    applied: Option<u64>,
}

impl<'a> Shown<'a> {
    fn of(group: &'a Group) -> Self {
        let member = |member: &'a Member| ShownMember {
            id: id(member.id),
            address: &member.address,
            role: role(member),
            matched: member.matched,
            health: &member.health,
            applied: member.applied,
        };
        let digest = id(group.digest);
        let members = group.members.iter().map(member).collect();
        let Group { term, last, applied, layout, layout_known, .. } = *group;
        Self { term, last, applied, digest, layout, layout_known, members, problems: &group.problems }
    }
}
