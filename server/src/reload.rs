//! Reloads the settings on SIGHUP.
//!
//! A reload sends all new settings to the roles through [`Settings::updates`], but a role reads only the reloadable
//! ones from there. On the way, `stored::follow` combines them with the settings that the SCM stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::config::{UpdateSender, Updates};
use ozone_common::telemetry::{reopen_logs, set_log_filter};
use tokio::signal::unix::{Signal, SignalKind, signal};
use toml::Value;

use crate::{Error, Role, Settings};

/// The settings that a reload applies, besides those of the section `limits`.
const RELOADABLE: &[&str] = &[
    "telemetry.log_filter",
    "om.admins",
    "om.replication",
    "s3.storage_classes",
    "scm.admins",
    "datanode.volumes",
    "datanode.copy_bandwidth",
    "datanode.balancer_bandwidth",
];

/// Returns whether a change of a setting such as `om.admins` takes effect without a restart.
pub fn is_reloadable(name: &str) -> bool {
    name.starts_with("limits.") || RELOADABLE.contains(&name)
}

/// Returns whether `role` reads a setting.
pub(crate) fn is_read_by(name: &str, role: Role) -> bool {
    let is_om = matches!(role, Role::Om(_));
    match name.split('.').next().unwrap_or_default() {
        "s3" if name == "s3.region" => matches!(role, Role::S3g | Role::Console),
        "om" => is_om,
        "scm" | "backup" => matches!(role, Role::Scm(_)),
        "datanode" => matches!(role, Role::Datanode(_)),
        "s3" => role == Role::S3g || is_om && name.starts_with("s3.kms"),
        "fs" => role == Role::Httpfs || is_om && name.starts_with("fs.root"),
        "console" => role == Role::Console,
        "limits" => is_om || matches!(role, Role::S3g | Role::Httpfs),
        "client" | "dev" => false,
        _ => true,
    }
}

/// Receives SIGHUP. Once one has been created, the signal never ends the process.
pub struct Hangups(Signal);

impl Hangups {
    /// Starts to receive the signal. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the signal handler cannot be installed.
    pub fn listen() -> Result<Self, Error> {
        let hangups = signal(SignalKind::hangup());
        hangups.map(Self).map_err(|error| Error::Host(format!("failed to install the SIGHUP handler: {error}")))
    }

    /// Waits for the next signal. Returns `None` if the runtime is shutting down. Cancel-safe.
    pub async fn next(&mut self) -> Option<()> {
        self.0.recv().await
    }

    /// Calls `load` at each signal, and passes the result to the `roles` that are started with `settings`.
    ///
    /// # Errors
    /// Fails if the settings cannot be listed.
    pub fn reload(
        mut self,
        settings: &mut Settings,
        roles: Vec<Role>,
        load: impl Fn() -> Result<Settings, Error> + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let mut reloader = Reloader::attach(settings, roles)?;
        let load = Arc::new(load);
        tokio::spawn(async move {
            while self.next().await.is_some() {
                let load = load.clone();
                let loading = tokio::task::spawn_blocking(move || {
                    if let Err(error) = reopen_logs() {
                        tracing::error!(%error, "failed to reopen the logs");
                    }
                    load()
                });
                // The task is cancelled only when the runtime shuts down.
                let Ok(loaded) = loading.await else { return };
                match loaded.and_then(|settings| reloader.apply(settings)) {
                    Ok(changes) => changes.log(),
                    Err(error) => tracing::error!(%error, "failed to reload the settings; keeping the previous ones"),
                }
            }
        });
        Ok(())
    }
}

/// The names of the settings that a reload found changed. The values are not logged, because they can be secrets.
#[derive(Debug)]
struct Changes {
    applied: Vec<String>,
    /// The settings that differ from those at startup, including the changes that earlier reloads found.
    need_restart: Vec<String>,
}

impl Changes {
    fn log(&self) {
        if !self.need_restart.is_empty() {
            let settings = self.need_restart.join(",");
            tracing::warn!(settings, "some changed settings take effect only after a restart");
        }
        tracing::info!(changed = self.applied.join(","), "reloaded the settings");
    }
}

struct Reloader {
    roles: Vec<Role>,
    /// The values that the roles use.
    effective: BTreeMap<String, Value>,
    sender: UpdateSender<Settings>,
}

impl Reloader {
    fn attach(settings: &mut Settings, roles: Vec<Role>) -> Result<Self, Error> {
        let (sender, updates) = Updates::channel();
        settings.updates = updates;
        Ok(Self { roles, effective: settings.values()?, sender })
    }

    fn apply(&mut self, settings: Settings) -> Result<Changes, Error> {
        let values = settings.values()?;
        set_log_filter(&settings.telemetry.log_filter).map_err(Error::Settings)?;
        let names: BTreeSet<&String> = self.effective.keys().chain(values.keys()).collect();
        let (applied, need_restart): (Vec<String>, Vec<String>) = names
            .into_iter()
            .filter(|name| self.effective.get(*name) != values.get(*name))
            .filter(|name| self.roles.iter().any(|role| is_read_by(name, *role)))
            .cloned()
            .partition(|name| is_reloadable(name));
        // A setting that is no longer set has no value.
        self.effective.retain(|name, _| !is_reloadable(name));
        self.effective.extend(values.into_iter().filter(|(name, _)| is_reloadable(name)));
        self.sender.send(settings);
        Ok(Changes { applied, need_restart })
    }
}

impl Settings {
    /// Connects the section of each role to [`Self::updates`]. Must be called within a Tokio runtime.
    pub(crate) fn share_updates(&mut self) {
        self.om.updates = self.updates.map(|settings| settings.om.clone());
        self.scm.updates = self.updates.map(|settings| settings.scm.clone());
        self.datanode.updates = self.updates.map(|settings| settings.datanode.clone());
        self.s3.updates = self.updates.map(|settings| settings.s3.clone());
        self.fs.updates = self.updates.map(|settings| settings.fs.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_names_new_changes_and_all_that_wait_for_a_restart() {
        let mut settings = Settings::default();
        settings.datanode.copy_bandwidth = Some(ozone_common::config::ByteSize::mib(1));
        let mut reloader = Reloader::attach(&mut settings, vec![Role::Om(1)]).unwrap();
        assert!(RELOADABLE.iter().all(|name| reloader.effective.contains_key(*name)));
        let changed = "om.admins = ['a']\nom.audit_reads = true\nom.acl_enabled = true\ns3.region = 'x'\nfs.root = '/'";
        for (text, applied, need_restart) in [
            (changed, "om.admins", "fs.root om.acl_enabled om.audit_reads"),
            (changed, "", "fs.root om.acl_enabled om.audit_reads"),
            ("limits.users.a.requests = 1", "limits.users om.admins", ""),
        ] {
            let loaded: Settings = ozone_common::config::parse("x".as_ref(), text).unwrap();
            let changes = reloader.apply(loaded.clone()).unwrap();
            assert_eq!([changes.applied.join(" "), changes.need_restart.join(" ")], [applied, need_restart]);
            assert_eq!(settings.updates.latest().as_deref(), Some(&loaded));
        }
    }
}
