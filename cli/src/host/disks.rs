//! The option `--disks`, and what `ozone server` does for a host with `cluster.disks`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_common::id::DiskVolumeId;
use ozone_server::{Hangups, HostCertificates, Role, Settings, VolumeFolder, write_disks};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::service_manager::Processes;

/// The interval between two checks of a disk, and of the layout.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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

/// Creates the datanodes of the new disks, logs the problems, and returns the settings with the new layout.
pub(super) fn set_up(settings: &Settings, env: &Env) -> Result<Settings> {
    let (updated, errors) = settings.set_up_disks(env)?;
    errors.iter().for_each(|error| tracing::error!("{error}; the directory is not used"));
    let logged = (updated.clone(), env.clone());
    // The messages need the disks, which may hang.
    spawn_blocking(move || {
        let (settings, env) = logged;
        settings.describe_disks(&env).iter().for_each(|line| tracing::info!("{line}"));
        settings.disk_warnings(&env).iter().for_each(|warning| tracing::warn!("{warning}"));
    });
    Ok(updated)
}

/// The roles that should run now, and the settings with their layout.
#[derive(Clone)]
pub(super) struct Plan {
    pub settings: Arc<Settings>,
    pub roles: Vec<Role>,
}

impl From<Settings> for Plan {
    fn from(settings: Settings) -> Self {
        Self { roles: settings.roles(), settings: Arc::new(settings) }
    }
}

/// Logs a failure that repeats only when its text changes.
#[derive(Default)]
struct Failure(String);

impl Failure {
    fn update<T>(&mut self, outcome: Result<T>, log: impl FnOnce(&str)) -> Option<T> {
        let text = outcome.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
        if !text.is_empty() && text != self.0 {
            log(&text);
        }
        self.0 = text;
        outcome.ok()
    }
}

/// Follows the changes of a host's disks.
pub(super) struct Keeper<'a> {
    pub sources: &'a Sources,
    pub plan: &'a watch::Sender<Plan>,
    pub processes: &'a watch::Sender<Processes>,
}

impl Keeper<'_> {
    /// Runs `work` with the current settings, on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Settings, &Env) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let settings = self.plan.borrow().settings.clone();
        spawn_blocking(move || work(&settings, &Env::system())).await?
    }

    /// Adds the disks that a reload lists, and follows removals and retirements, until the future is dropped.
    pub async fn run(&self, mut hangups: Hangups) {
        let mut failure = Failure::default();
        loop {
            let has_disks = self.plan.borrow().settings.has_disks();
            tokio::select! {
                Some(()) = hangups.next() => {
                    if let Err(error) = self.reload().await {
                        tracing::error!(%error, "failed to check the reloaded settings for new disks");
                    }
                }
                () = sleep(POLL_INTERVAL), if has_disks => {
                    let log = |error: &str| tracing::error!(error, "failed to change the disk layout; retrying");
                    failure.update(self.change().await, log);
                }
                else => return,
            }
        }
    }

    async fn reload(&self) -> Result<()> {
        let sources = self.sources.clone();
        let reload = self.blocking(move |old, env| {
            let new = set_up(&Settings::load(&sources)?, env)?;
            // The other settings take effect at a restart.
            Ok((new.disk_layout != old.disk_layout).then(|| old.with_disks_of(&new)))
        });
        if let Some(settings) = reload.await? {
            self.plan.send_replace(settings.into());
        }
        Ok(())
    }

    async fn change(&self) -> Result<()> {
        while let Some(change) = self.blocking(|settings, env| Ok(settings.next_disk_change(env)?)).await? {
            let stopped = change.roles(&self.plan.borrow().settings);
            self.plan.send_if_modified(|plan| {
                let count = plan.roles.len();
                plan.roles.retain(|role| !stopped.contains(role));
                plan.roles.len() < count
            });
            self.processes.subscribe().wait_for(|all| stopped.iter().all(|role| !all.contains_key(role))).await?;
            let applied = change.clone();
            let settings = self.blocking(move |settings, env| Ok(applied.apply(settings, env)?)).await?;
            tracing::info!(?change, "changed the disk layout");
            self.plan.send_replace(settings.into());
        }
        Ok(())
    }

    /// Waits until `role` may use its disk, and has a certificate. Returns the disk volume of an OM or an SCM.
    pub async fn admit(&self, role: Role) -> Option<DiskVolumeId> {
        let mut failure = Failure::default();
        while self.plan.borrow().settings.has_disks() {
            let admitted = self.blocking(move |settings, env| {
                let (volume, env) = (settings.admit(role, env)?, settings.env_for(role, env)?);
                if let Some(certificates) = HostCertificates::new(settings, &env) {
                    Handle::current().block_on(certificates.provide(role))?;
                }
                Ok(volume)
            });
            let log = |cause: &str| tracing::warn!(role = role.name(), cause, "a role is waiting to start");
            if let Some(volume) = failure.update(admitted.await, log) {
                return volume;
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns once `role` has lost the disk `volume` with which it was admitted. Until then, keeps the copy of the
    /// layout on a datanode's disk current.
    pub async fn watch(&self, role: Role, volume: Option<DiskVolumeId>) {
        let (mut failure, mut plans) = (Failure::default(), self.plan.subscribe());
        let has_disk = |plan: &Plan| plan.settings.disk_for(role).is_some();
        while plans.wait_for(has_disk).await.is_ok() {
            let checked = self.blocking(move |settings, env| {
                if volume.is_some() && !settings.admit(role, env).is_ok_and(|current| current == volume) {
                    return Ok(false);
                }
                settings.update_disk(role, env)?;
                Ok(true)
            });
            let log = |error: &str| tracing::warn!(role = role.name(), error, "failed to update a disk");
            if failure.update(checked.await, log) == Some(false) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
