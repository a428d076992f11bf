//! `ozone recover`: recovers the managers' groups from one host or from the other roles, and makes members rejoin it.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use ozone_common::env::Env;
use ozone_server::{HostLock, Rebuild, Recovery, Rejoin, Rejoining, Role, Settings, become_owner};

use crate::confirm::confirm;
use crate::connect::block_on;
use crate::host::SettingsArgs;
use crate::host::join::join_command;
use crate::render::TEXT_OUTPUT;

const START: &str = "Start this host (`systemctl start ozone`).";

/// The arguments of `ozone recover`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct RecoverArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum Command {
    /// Continue the OM group with this host's member alone, after a majority has lost its data
    ///
    /// If several members still have data, stop them all and choose the one for which --dry-run shows the latest entry.
    Om(Options),
    /// Continue the SCM group with this host's member alone, or rebuild it after all members have lost their data
    ///
    /// In both cases the SCM adopts the containers that the datanodes report, so that no key is lost.
    Scm {
        /// Found a new group that rebuilds its state from the datanodes and the OM
        #[arg(long)]
        rebuild: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Move this host's OM and SCM files aside, so that they join a recovered or restored group
    ///
    /// That group must be running on another host.
    Rejoin {
        /// Manager to empty [default: each one whose group was recovered or restored]
        manager: Option<Manager>,
        #[command(flatten)]
        options: Options,
    },
}

/// A manager that can rejoin its group.
#[derive(ValueEnum, Clone, Copy)]
enum Manager {
    /// The Ozone Manager
    Om,
    /// The Storage Container Manager
    Scm,
}

// The options of the command and of every subcommand.
#[derive(Args)]
struct Options {
    /// Run the checks and show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl Options {
    /// Shows the `effect`, and returns whether the command may proceed.
    fn approve(&self, effect: &str) -> Result<bool> {
        match (self.dry_run, self.yes) {
            (true, _) => TEXT_OUTPUT.line(format_args!("{effect}.\nDry run: nothing was changed."))?,
            (false, true) => TEXT_OUTPUT.line(format_args!("{effect}."))?,
            (false, false) => confirm(effect)?,
        }
        Ok(!self.dry_run)
    }
}

/// Returns the command with which the other managers join.
pub fn rejoin_command(rejoining: &Rejoining) -> String {
    join_command(std::slice::from_ref(&rejoining.address), &rejoining.token.expose())
}

/// Returns what to do on the other managers after this host has got the only member of `groups`.
pub fn step_for_other_managers(rejoining: Option<&Rejoining>, groups: &[&str]) -> String {
    match (rejoining, groups) {
        (Some(rejoining), _) => format!(
            "On {}, stopped or reinstalled, run this within 24 hours, and then start them too:\n\n     {}\n",
            rejoining.hosts.join(", "),
            rejoin_command(rejoining)
        ),
        (None, groups) => format!(
            "On any other manager, run `ozone recover rejoin{}` (after a reinstallation, `ozone join`), and start it.",
            if let [only] = groups { format!(" {only}") } else { String::new() }
        ),
    }
}

impl RecoverArgs {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let options = match &self.command {
            Some(Command::Om(options) | Command::Scm { options, .. } | Command::Rejoin { options, .. }) => options,
            None => &self.options,
        };
        let (settings, env) = crate::host::with_disks_found(options.settings.load()?);
        become_owner(&settings)?;
        let _lock = HostLock::offline(&settings)?;
        if let Some(next_steps) = block_on(self.execute(options, &settings, &env))? {
            TEXT_OUTPUT.line(next_steps)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the admin's next steps, unless nothing was changed.
    async fn execute(&self, options: &Options, settings: &Settings, env: &Env) -> Result<Option<String>> {
        match &self.command {
            None => recover(None, options, settings, env).await,
            Some(Command::Om(_)) => recover(Some(Role::Om(1)), options, settings, env).await,
            Some(Command::Scm { rebuild: false, .. }) => recover(Some(Role::Scm(1)), options, settings, env).await,
            Some(Command::Scm { rebuild: true, .. }) => {
                let rebuild = Rebuild::check(settings, env).await?;
                Ok(if options.approve(&rebuild.effect)? { Some(rebuild.run().await?) } else { None })
            }
            Some(Command::Rejoin { manager, .. }) => {
                let role = manager.map(|manager| match manager {
                    Manager::Om => Role::Om(1),
                    Manager::Scm => Role::Scm(1),
                });
                let rejoin = Rejoin::check(role, settings, env).await?;
                rejoin.notes.iter().try_for_each(|note| TEXT_OUTPUT.line(note))?;
                if rejoin.effect.as_deref().map(|effect| options.approve(effect)).transpose()? != Some(true) {
                    return Ok(None);
                }
                settings.forget_recoveries(env)?;
                rejoin.run()?.iter().try_for_each(|line| TEXT_OUTPUT.line(line))?;
                Ok(Some(format!("{START} A manager that runs by its own command needs --bootstrap.")))
            }
        }
    }
}

async fn recover(role: Option<Role>, options: &Options, settings: &Settings, env: &Env) -> Result<Option<String>> {
    let recovery = Recovery::check(role, settings, env).await?;
    recovery.notes.iter().try_for_each(|note| TEXT_OUTPUT.line(note))?;
    if !options.approve(&recovery.effect)? {
        return Ok(None);
    }
    let groups = recovery.groups();
    let others = match recovery.run().await? {
        None if settings.cluster.managers.len() == 1 && !settings.extra_pairs().is_empty() => {
            "Mount or replace the other metadata disks. They copy this state by themselves.".to_owned()
        }
        rejoining => step_for_other_managers(rejoining.as_ref(), &groups),
    };
    let check = match groups.contains(&"om") {
        true => {
            "Run `ozone admin rollback status`. If the OM is BEHIND, this host lacked the last changes, and \
             `ozone admin rollback accept om` gives them up."
        }
        false => "The SCM adopts any containers that it lacks; `ozone admin rollback status` shows its progress.",
    };
    let groups = groups.join(" group and the ");
    Ok(Some(format!("Recovered the {groups} group from this host. Next:\n  1. {START}\n  2. {others}\n  3. {check}")))
}
