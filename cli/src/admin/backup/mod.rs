//! `ozone admin backup`: makes, lists, verifies and deletes backups of the metadata, and manages their pins.

mod create;
mod keygen;
mod pins;
mod stored;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_backup::{BackupId, Cluster, Key};
use ozone_common::config::Sources;
use ozone_server::Settings;

use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::Output;

/// The subcommands of `ozone admin backup`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create the key that encrypts backups
    ///
    /// Copy the key to every manager, and keep a copy outside the cluster. Nobody can restore a backup without it. An
    /// existing key is never replaced.
    Keygen {
        /// File to create [default: the `backup.key_file` setting]
        file: Option<PathBuf>,
    },
    /// Back up the OM, the SCM and the cluster's keys, and verify the backup
    ///
    /// The cluster keeps running. Object data in blocks is not copied. Instead, the backup pins its blocks, so that the
    /// datanodes keep them even if their keys are deleted.
    Create(create::CreateArgs),
    /// List the backups in a target; needs no cluster
    List(Location),
    /// Read a backup and check every byte; needs no cluster
    ///
    /// If the location is a target, checks its newest backup.
    Verify(Location),
    /// Delete a backup and remove its pin
    Delete {
        /// ID of the backup
        id: BackupId,
        /// Directory or s3://BUCKET/PREFIX that contains it [default: the `backup.target` setting]
        target: Option<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the pins and other holds that keep the blocks of deleted keys from being freed
    Pins,
    /// Remove the pin of a backup, and keep the backup
    Unpin {
        /// ID of the backup, or the name of its pin as `pins` lists it
        #[arg(value_parser = |text: &str| text.strip_prefix("backup/").unwrap_or(text).parse::<BackupId>())]
        id: BackupId,
        #[command(flatten)]
        consent: Consent,
    },
}

// The options of the destructive commands.
#[derive(Args, Clone, Copy, Debug)]
pub struct Consent {
    /// Show what would be removed, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

// Where backups are, and their key.
#[derive(Args, Debug)]
pub struct Location {
    /// Directory or s3://BUCKET/PREFIX [default: the `backup.target` setting]
    target: Option<String>,
    /// File with the backup key [default: the `backup.key_file` setting]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl Location {
    fn key(&self, settings: &Settings) -> Result<Key> {
        Ok(Key::load(self.key_file.as_ref().unwrap_or(&settings.backup.key_file))?)
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let settings = Settings::load(&Sources::of_process(cluster.settings_file()))?;
        match self {
            Self::Keygen { file } => keygen::run(file, &settings, output),
            Self::Create(args) => create::run(&args, &settings, cluster, output),
            Self::List(location) => stored::list(&location, &settings, output),
            Self::Verify(location) => stored::verify(&location, &settings, output),
            Self::Delete { id, target, consent } => stored::delete(id, &target, consent, &settings, cluster, output),
            Self::Pins => pins::list(cluster, output),
            Self::Unpin { id, consent } => pins::unpin(id, consent, cluster, output),
        }
    }
}

/// Returns the target on the command line, or else the configured one.
fn target_name<'a>(given: &'a Option<String>, settings: &'a Settings) -> Result<&'a str> {
    let name = given.as_deref().unwrap_or(&settings.backup.target);
    if name.is_empty() {
        return Err(Usage("name a directory or s3://BUCKET/PREFIX, or set `backup.target`".into()).into());
    }
    Ok(name)
}

fn managers(connection: &Connection) -> Cluster {
    let client = connection.client.clone();
    let user = connection.context().user;
    Cluster { client, om_user: user.clone(), scm_user: user, timeout: connection.timeout() }
}
