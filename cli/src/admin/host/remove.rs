//! `ozone admin host remove` and `replace`. Each step can be repeated, so running a command again resumes it.

use std::path::Path;

use anyhow::{Context, Result, bail};
use clap::Args;
use ozone_client::pki::TokenScope;
use ozone_client::proto::scm::v1::{ChangeHost, CreateJoinToken, HostAction, HostChange, HostInfo};
use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;
use ozone_console::nodes::hosts::{Quorum, quorum_without, runs_on};
use serde::Serialize;

use super::members::{self, MANAGERS};
use super::root;
use crate::admin::datanode::Waiter;
use crate::admin::group::is_reachable;
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection};
use crate::credential::read_directory;
use crate::host::join::join_command;
use crate::render::{self, Output};

/// How long a host that has just been stopped may still appear to run.
const STOP_DELAY: TimeSpan = TimeSpan::secs(10);
/// The lifetime of the replacement's join token, which leaves time to install the host.
const TOKEN_TTL: TimeSpan = TimeSpan::secs(24 * 3600);

/// The arguments of `ozone admin host remove` and `replace`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Host, as shown by `list`
    host: String,
    /// Proceed although the host runs, or although data or a group is left with less protection
    #[arg(long)]
    force: bool,
    /// Check whether the command would be refused, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// The outcome, which is also the JSON output.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Outcome {
    name: String,
    /// The addresses of the OMs and SCMs that have left their groups.
    removed_members: Vec<String>,
    revoked: Vec<String>,
    /// The command with which the replacement joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// What the command could not take from the host.
    notes: Vec<String>,
}

impl RemoveArgs {
    async fn send(&self, connection: &Connection, action: HostAction, dry_run: bool) -> Result<HostChange> {
        let request = ChangeHost { name: self.host.clone(), action: action.into(), force: self.force, dry_run };
        Ok(connection.client.scm()?.change_host(&connection.context(), request).await?)
    }

    /// Returns what `action` would do, with the obstacles in both groups. Fails if a group would lose its quorum.
    async fn plan(&self, connection: &Connection, action: HostAction) -> Result<HostChange> {
        let mut plan = self.send(connection, action, true).await?;
        let host = plan.host.clone().unwrap_or_default();
        for manager in MANAGERS {
            let group = members::describe(connection, manager).await?;
            let role = members::name(manager);
            match quorum_without(role, &group, &host, action == HostAction::Remove) {
                Quorum::Kept => {}
                Quorum::Fragile(text) => plan.obstacles.push(text),
                Quorum::Lost(text) => bail!("{text}"),
            }
            let is_running = group.members.iter().any(|member| runs_on(&host, member) && is_reachable(member));
            if action == HostAction::Replace && is_running {
                plan.obstacles.push(format!("the {role} of `{}` is running; stop the host first", host.name));
            }
        }
        Ok(plan)
    }

    pub(super) async fn run(
        self,
        cluster: &ClusterArgs,
        connection: &Connection,
        output: Output,
        action: HostAction,
    ) -> Result<()> {
        let is_replaced = action == HostAction::Replace;
        let mut waiter = Waiter::new(Some(STOP_DELAY));
        let verb = if is_replaced { "replace" } else { "remove" };
        let plan = loop {
            let plan = self.plan(connection, action).await.with_context(|| format!("cannot {verb} the host"))?;
            let is_clear = self.force || plan.obstacles.is_empty();
            if is_clear || !is_replaced || !waiter.pause("waiting for the host to stop").await {
                break plan;
            }
        };
        let host = plan.host.clone().unwrap_or_default();
        let own = cluster.certificates()?;
        let obstacles = render::reasons(&plan.obstacles);
        if !obstacles.is_empty() && !self.force {
            bail!("cannot {verb} {} without --force: {obstacles}", host.name);
        }
        let overridden = if obstacles.is_empty() { obstacles } else { format!(". --force overrides: {obstacles}") };
        if own.as_deref().is_some_and(|own| is_beside_any(own, &plan.revoked)) {
            bail!("cannot {verb} {} with its own admin's certificate; run the command on another manager", host.name);
        }
        let mut outcome = Outcome { name: host.name.clone(), revoked: plan.revoked.clone(), ..Outcome::default() };
        if self.dry_run {
            return Ok(output.show(&outcome, || format!("{} can be {verb}d{overridden}.", host.name))?);
        }
        if !self.yes {
            confirm(&format!("This locks {} out of the cluster, and cannot be undone{overridden}", host.name))?;
        }

        // ORDER: the SCM leaves its group before its revocation, which adds a new root to the group's log.
        for manager in MANAGERS {
            outcome.removed_members.extend(members::remove(connection, manager, &host, is_replaced).await?);
        }
        let change = self.send(connection, if is_replaced { action } else { HostAction::Revoke }, false).await?;
        let is_manager = plan.is_manager || change.is_manager;
        outcome.revoked = change.revoked;
        if !change.has_certificates {
            outcome.notes.push("The cluster has no certificates, so the host's secret file still admits it.".into());
        } else if is_manager {
            let own = own.context("this command needs your certificate: set --certificates or OZONE_CERTIFICATES")?;
            outcome.notes.extend(root::retire(connection, &own).await?.map(|cause| {
                format!(
                    "The host's admin certificate and root key stay valid until `ozone admin cert retire-ca` succeeds: \
                     {cause}."
                )
            }));
            outcome.notes.push(
                "The host's disks hold the cluster's keys and an earlier root's key. Erase them, or if they may be in \
                 other hands, follow the manual's steps for a stolen SCM. Make a new backup, because the earlier ones \
                 lack the new root."
                    .into(),
            );
        }
        if !is_replaced {
            self.finish_removal(connection).await?;
        } else if change.has_certificates {
            outcome.command = create_join_command(cluster, connection, &host, is_manager).await?;
        }
        Ok(output.show(&outcome, || outcome.describe(is_replaced))?)
    }

    async fn finish_removal(&self, connection: &Connection) -> Result<()> {
        let name = self.host.clone();
        let action = HostAction::Remove.into();
        let request = ChangeHost { name, action, force: self.force, dry_run: false };
        match connection.client.scm()?.change_host(&connection.context(), request).await {
            // A host that had only gateways has left the records with their certificates.
            Err(error) if error.code == ErrorCode::EntityNotFound => Ok(()),
            removed => Ok(removed.map(drop)?),
        }
    }
}

/// Returns whether a role with one of the certificate `ids` has its directory beside the admin's. The command would
/// then leave a renewed admin's certificate on the host that it locks out.
fn is_beside_any(admin: &Path, ids: &[String]) -> bool {
    let siblings = admin.parent().and_then(|base| base.read_dir().ok()).into_iter().flatten().flatten();
    let mut subjects = siblings.filter_map(|entry| read_directory(&entry.path()).ok()?.subject());
    subjects.any(|subject| ids.contains(&subject.id))
}

/// Returns the command with which the replacement of `host` joins, or `None` if the site uses its own PKI.
async fn create_join_command(
    cluster: &ClusterArgs,
    connection: &Connection,
    host: &HostInfo,
    is_manager: bool,
) -> Result<Option<String>> {
    let role = if is_manager { TokenScope::Manager } else { TokenScope::Host }.name().to_owned();
    let request = CreateJoinToken { role, ttl_ms: TOKEN_TTL.as_millis(), uses: 1, id: String::new() };
    let created = match connection.client.scm()?.create_join_token(&connection.context(), request).await {
        Err(error) if error.code == ErrorCode::NotSupported => return Ok(None),
        created => created?,
    };
    let mut addresses = created.scm_addresses;
    if addresses.is_empty() {
        addresses = cluster.config()?.scm_addresses;
    }
    addresses.retain(|address| !host.roles.iter().any(|role| role.address == *address));
    Ok(Some(join_command(&addresses, &created.token)))
}

impl Outcome {
    fn describe(&self, is_replaced: bool) -> String {
        let name = &self.name;
        let mut lines = Vec::new();
        if !self.removed_members.is_empty() {
            lines.push(format!("Removed the group members at {}.", self.removed_members.join(", ")));
        }
        if !self.revoked.is_empty() {
            lines.push(format!("Revoked {}.", self.revoked.join(", ")));
        }
        lines.extend(self.notes.iter().cloned());
        lines.push(match &self.command {
            _ if !is_replaced => format!("{name} was removed."),
            Some(command) => format!(
                "On the new {name}, run this within a day, with `--disks` unless its settings name the disks, and \
                 start the host:\n{command}"
            ),
            None => format!("Give the new {name} its credentials, and start it."),
        });
        lines.join("\n")
    }
}
