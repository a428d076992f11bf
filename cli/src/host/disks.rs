//! The option `--disks`, and the setup of the disks that a host lists.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_server::{DISK_WAIT_MAX, Settings, VolumeFolder, write_disks};
use tokio::task::spawn_blocking;

// The option of every command that sets up a host.
#[derive(Args, Clone, Debug, Default)]
pub struct DisksArgs {
    /// Absolute directories, one per disk, that each get a datanode; this is the setting `cluster.disks`
    ///
    /// A directory is created if its parent exists. The prefix `[SSD]` or `[HDD]` sets the media type.
    #[arg(long, value_name = "DIR,...", value_delimiter = ',')]
    disks: Vec<String>,
}

impl DisksArgs {
    /// Returns whether the option was given.
    pub fn is_given(&self) -> bool {
        !self.disks.is_empty()
    }

    /// Returns `sources` with a flag that sets `cluster.disks`, if the option was given.
    ///
    /// # Errors
    /// Fails if a directory is not absolute, is listed twice, or has an invalid prefix.
    pub fn apply(&self, sources: &Sources) -> Result<Sources> {
        let mut paths = BTreeSet::new();
        for disk in &self.disks {
            let path = VolumeFolder::try_from(disk.clone())?.path;
            ensure!(path.is_absolute(), "--disks: `{disk}` is not an absolute path");
            ensure!(paths.insert(path), "--disks: `{disk}` is listed twice");
        }
        let mut sources = sources.clone();
        if self.is_given() {
            sources.flags.push(("cluster.disks".to_owned(), serde_json::to_string(&self.disks)?));
        }
        Ok(sources)
    }

    /// Adds the option to the settings file, unless `cluster.disks` already has these disks. `sources` are without the
    /// option, and `settings` with it.
    ///
    /// # Errors
    /// Fails if `cluster.disks` has other disks, or if the file cannot be changed.
    pub fn save(&self, sources: &Sources, settings: &Settings, env: &Env) -> Result<()> {
        self.check(sources, settings)?.map_or(Ok(()), |file| Ok(write_disks(file, settings, env)?))
    }

    /// Returns the file that [`Self::save`] would change, if any.
    ///
    /// # Errors
    /// Fails if `cluster.disks` has other disks, or if there is no file.
    pub fn check<'a>(&self, sources: &'a Sources, settings: &Settings) -> Result<Option<&'a Path>> {
        if !self.is_given() {
            return Ok(None);
        }
        let (old, new) = (Settings::load(sources)?.cluster.disks, &settings.cluster.disks);
        if old.is_empty() {
            let file = sources.file.as_deref();
            return file.context("without a settings file, set OZONE__CLUSTER__DISKS instead").map(Some);
        }
        ensure!(
            old.len() == new.len() && old.iter().all(|disk| new.contains(disk)),
            "--disks differs from `cluster.disks`; change the setting, or omit the option"
        );
        Ok(None)
    }
}

/// Prints what the loss of a disk endangers, and the entries of `cluster.disks` that may be mistakes.
pub fn warn_of_disks(settings: &Settings, env: &Env) -> io::Result<()> {
    settings.disk_warnings(env).iter().try_for_each(|warning| writeln!(io::stderr(), "warning: {warning}"))
}

/// Finds the disks, creates the datanodes of the new ones, and returns the settings with that layout. Logs what has
/// changed.
pub(super) fn set_up(settings: &Settings, env: &Env) -> Result<Settings> {
    let (updated, errors) = settings.set_up_disks(env)?;
    for role in updated.roles().into_iter().filter(|role| !role.is_manager()) {
        let (old, new) = (settings.disk_directories(role), updated.disk_directories(role));
        if has_moved(&old, &new) {
            tracing::warn!(role = role.name(), ?old, ?new, "a disk has another path, because the mounts have changed");
        }
    }
    let known = updated.unused_disks(env);
    // A full system disk must not keep the host from starting.
    let recorded = updated.record_unused_disks(&errors, env);
    for unused in updated.unused_disks(env).iter().filter(|unused| !known.contains(unused)) {
        tracing::error!("a directory of `cluster.disks` is not used: {unused}");
    }
    if let Err(error) = recorded {
        tracing::error!(%error, ?errors, "failed to record the directories of `cluster.disks` that are not used");
    }
    Ok(updated)
}

/// Returns whether one of a role's directories has been replaced by another, and not just added or removed.
pub(super) fn has_moved(old: &[PathBuf], new: &[PathBuf]) -> bool {
    old.iter().any(|path| !new.contains(path)) && new.iter().any(|path| !old.contains(path))
}

/// Logs what the host's disks hold, and what is wrong with them.
pub(super) fn describe(settings: &Settings) {
    let env = settings.with_disk_timeout(DISK_WAIT_MAX, &Env::system());
    let settings = settings.clone();
    spawn_blocking(move || {
        settings.describe_disks(&env).iter().for_each(|line| tracing::info!("{line}"));
        let warnings = settings.disk_warnings(&env).into_iter().chain(settings.unused_disks(&env));
        warnings.for_each(|warning| tracing::warn!("{warning}"));
    });
}
