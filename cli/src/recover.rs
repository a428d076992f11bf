//! `ozone recover`: recovers a manager group from one member or from the other roles, and makes members rejoin it.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use ozone_common::env::Env;
use ozone_server::{HostLock, Rebuild, Rejoin, Role, Settings, Survivor, become_owner};

use crate::confirm::confirm;
use crate::connect::block_on;
use crate::host::SettingsArgs;
use crate::render::TEXT_OUTPUT;

/// The subcommands of `ozone recover`.
#[derive(Subcommand)]
pub enum Command {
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
pub enum Manager {
    /// The Ozone Manager
    Om,
    /// The Storage Container Manager
    Scm,
}

// The options of every subcommand.
#[derive(Args)]
pub struct Options {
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

impl Command {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let (Self::Om(options) | Self::Scm { options, .. } | Self::Rejoin { options, .. }) = &self;
        let settings = options.settings.load()?;
        become_owner(&settings)?;
        let _lock = HostLock::offline(&settings)?;
        if let Some(next_steps) = block_on(self.execute(options, &settings, &Env::system()))? {
            TEXT_OUTPUT.line(next_steps)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the admin's next steps, unless nothing was changed.
    async fn execute(&self, options: &Options, settings: &Settings, env: &Env) -> Result<Option<String>> {
        match self {
            Self::Scm { rebuild: true, .. } => {
                let rebuild = Rebuild::check(settings, env).await?;
                Ok(if options.approve(&rebuild.effect)? { Some(rebuild.run().await?) } else { None })
            }
            Self::Om(_) | Self::Scm { .. } => {
                let role = if matches!(self, Self::Om(_)) { Role::Om(1) } else { Role::Scm(1) };
                let survivor = Survivor::check(role, settings, env).await?;
                Ok(if options.approve(&survivor.effect)? { Some(survivor.run().await?) } else { None })
            }
            Self::Rejoin { manager, .. } => {
                let role = manager.map(|manager| match manager {
                    Manager::Om => Role::Om(1),
                    Manager::Scm => Role::Scm(1),
                });
                let rejoin = Rejoin::check(role, settings, env).await?;
                rejoin.notes.iter().try_for_each(|note| TEXT_OUTPUT.line(note))?;
                let is_approved = rejoin.effect.as_deref().map(|effect| options.approve(effect)).transpose()?;
                Ok(if is_approved == Some(true) { Some(rejoin.run()?) } else { None })
            }
        }
    }
}
