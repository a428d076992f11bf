//! Restores the stopped managers of this host from a backup.
//!
//! Everything that can fail because of the backup happens before a role's files change. From then on, a marker in each
//! data directory keeps the role from starting until all directories are in place.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use ozone_backup::{Backup, Section};
use ozone_common::env::Env;
use ozone_common::time::Utc;
use ozone_common::{Error, Result};
use ozone_consensus::group::{RESTORE_GAP_MAX_MS, Restore as DirectoryRestore};
use ozone_consensus::network::MemberConfig;
use ozone_consensus::network::recovery::{known_members, set_aside};
use ozone_kvstore::Read;
use ozone_om::{KeptRevoked, NewerState, RestoredBackup};
use serde::Serialize;
use tokio::net::TcpStream;

use super::keys::KeyFiles;
use crate::ldb::Database;
use crate::recovery::{live_members, member_config, siblings};
use crate::{Rejoining, Role, Settings};

/// How long another member may take to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A manager that a restore replaces.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredRole {
    /// `om` or `scm`.
    pub role: &'static str,
    /// The data directory.
    pub directory: PathBuf,
    /// Whether the directory had files.
    pub had_files: bool,
    /// Where those files are after the restore.
    pub moved_to: Option<PathBuf>,
}

struct Manager {
    role: Role,
    section: Section,
    directory: DirectoryRestore,
    /// The addresses of the group's members before the restore.
    members: Vec<String>,
    /// This host's other members of the group, which are emptied.
    siblings: Vec<MemberConfig>,
    summary: RestoredRole,
}

impl Manager {
    /// Opens the readable member with the latest revocations. Its log counts too, because it may have been killed.
    fn newest_member(&self) -> Option<Database> {
        let siblings = self.siblings.iter().map(|sibling| sibling.dir.clone());
        let members = self.directory.old_members().into_iter().chain(siblings).filter_map(|directory| {
            let member = Database::open(&directory).ok()?;
            let reach = newer_state(&member, &member.rows())?.reach().ok()?;
            Some((reach, member))
        });
        members.max_by_key(|(reach, _)| *reach).map(|(_, member)| member)
    }
}

fn newer_state<'a>(member: &Database, rows: &'a dyn Read) -> Option<NewerState<'a>> {
    Some(NewerState { rows, layout: member.layout()?, sequence: member.sequence()? })
}

/// A restore whose checks have passed. It holds the locks of the data directories.
pub struct Restore<'a> {
    settings: &'a Settings,
    backup: &'a Backup,
    managers: Vec<Manager>,
    keys: KeyFiles,
    /// The most advanced OM that the restore replaces, if any is readable.
    newer: Option<Database>,
    kept: Option<KeptRevoked>,
    env: &'a Env,
}

impl<'a> Restore<'a> {
    /// Checks that `roles`, each an OM or an SCM, can be restored, and verifies the whole backup. Changes nothing. On a
    /// host with metadata disks, the first one that works gets the backup.
    ///
    /// # Errors
    /// Fails if the backup is damaged, too new or of another cluster, or if a member of a restored group is running.
    pub async fn plan(settings: &'a Settings, backup: &'a Backup, roles: &[Role], env: &'a Env) -> Result<Self> {
        let manifest = &backup.manifest;
        let host_roles = settings.roles();
        let cluster = manifest.cluster()?;
        let mut managers = Vec::new();
        for role in roles {
            if !host_roles.contains(role) {
                return Err(Error::invalid(format!("this host does not run the role {role}; restore on a manager")));
            }
            let (section, layout) = match role {
                Role::Om(_) => (Section::Om, manifest.om_layout),
                _ => (Section::Scm, manifest.scm_layout),
            };
            let role = live_members(*role, settings, env).map_err(invalid)?[0];
            let config = member_config(role, settings, env);
            // Unreadable addresses must not prevent the restore that replaces them.
            let members = known_members(&config, env).unwrap_or_else(|_| config.members.clone());
            let path = config.dir.clone();
            let siblings = siblings(role, settings, env).map_err(invalid)?;
            let directory = DirectoryRestore::check(config, cluster, layout, env)?;
            if let Some(address) = find_running(&members).await {
                let text = format!("the {} at {address} is running; stop it on all managers first", role.command());
                return Err(Error::invalid(text));
            }
            let had_files = directory.has_old_files();
            let summary = RestoredRole { role: role.command(), directory: path, had_files, moved_to: None };
            managers.push(Manager { role, section, directory, members, siblings, summary });
        }
        settings.disk_layout.require_cluster(cluster, env).map_err(invalid)?;
        // Only a host that gets the root's key issues certificates for its other roles.
        let mut certified: Vec<Role> = managers.iter().map(|manager| manager.role).collect();
        certified.extend(host_roles.into_iter().filter(|_| roles.contains(&Role::Scm(1))));
        let keys = KeyFiles::plan(settings, cluster, backup.keys().await?, &certified, env)?;
        backup.verify().await?;
        let newer = managers.iter().find(|it| it.section == Section::Om).and_then(Manager::newest_member);
        Ok(Self { settings, backup, managers, keys, newer, kept: None, env })
    }

    /// Returns the managers that are replaced.
    pub fn roles(&self) -> Vec<RestoredRole> {
        self.managers.iter().map(|manager| manager.summary.clone()).collect()
    }

    /// Returns the key files and certificate directories that are written.
    pub fn key_files(&self) -> Vec<PathBuf> {
        self.keys.paths()
    }

    /// After [`Self::run`] has restored an OM, returns what it has kept revoked.
    pub fn kept_revoked(&self) -> Option<KeptRevoked> {
        self.kept.clone()
    }

    /// Returns what the backup lacks, and which of its keys are not restored.
    pub fn warnings(&self) -> Vec<String> {
        let manifest = &self.backup.manifest;
        let mut warnings = [manifest.warnings.clone(), self.keys.warnings.clone()].concat();
        let restores_om = self.managers.iter().any(|manager| manager.section == Section::Om);
        let now_ms = self.env.clock.now_ms();
        let unpinned = match manifest.pinned_until_ms {
            0 => Some("has no pin"),
            until_ms if until_ms <= now_ms => Some("is older than its pin's duration"),
            _ => manifest.id.is_future(now_ms).then_some("is dated in the future and may have outlived its pin"),
        };
        if let Some(state) = unpinned.filter(|_| restores_om) {
            warnings.push(format!("the backup {state}, so keys that were deleted since then may be unreadable"));
        }
        if restores_om && now_ms.saturating_sub(manifest.id.created_ms) > RESTORE_GAP_MAX_MS {
            let text = "the backup is over 7 days old, so nothing expires until you run `ozone admin om time confirm`";
            warnings.push(text.to_owned());
        }
        if restores_om && self.newer.is_none() && self.kept.is_none() {
            let text = "this host has no readable OM, so keys that were revoked since the backup will work again";
            warnings.push(text.to_owned());
        }
        warnings
    }

    /// Performs the restore. Blocks on disk I/O between its awaits.
    ///
    /// cancel-safe: the restore can be planned and run again after an interruption at any point.
    ///
    /// # Errors
    /// Fails if the backup or a disk fails.
    pub async fn run(&mut self) -> Result<()> {
        if let Err(mut error) = self.prepare().await {
            for failed in self.managers.iter().filter_map(|manager| manager.directory.discard().err()) {
                error.message.push_str(&format!("; {}", failed.message));
            }
            return Err(error.context("the managers' data was not changed"));
        }
        self.install().map_err(|error| error.context("the restore is incomplete; run it again"))
    }

    /// After [`Self::run`], creates the token with which the other managers join, if there are any.
    ///
    /// # Errors
    /// Fails if the restored SCM cannot be opened.
    pub async fn invite(self) -> Result<Option<Rejoining>> {
        // This also releases the locks of the directories.
        let scm =
            self.managers.into_iter().filter(|it| it.section == Section::Scm).map(|it| (it.role, it.members)).next();
        let Some((scm, members)) = scm else { return Ok(None) };
        Rejoining::invite(scm, &members, self.settings, self.env).await.map_err(invalid)
    }

    /// Builds the new members beside the old files, and adds the keys that the host lacks.
    async fn prepare(&mut self) -> Result<()> {
        let manifest = &self.backup.manifest;
        let env = self.env;
        for Manager { section, directory, .. } in &mut self.managers {
            self.backup.extract(*section, &directory.begin()?, &env.disk).await?;
            if *section != Section::Om {
                directory.build(ozone_scm::mark_restored)?;
                continue;
            }
            let (id, created_ms, layout) = (&manifest.id.to_string(), manifest.id.created_ms, manifest.om_layout);
            let backup = RestoredBackup { id, created_ms, layout };
            let mut members = Vec::from_iter(self.newer.take());
            if !members.is_empty() {
                members.extend(directory.earlier_members().iter().filter_map(|path| Database::open(path).ok()));
            }
            let rows = Vec::from_iter(members.iter().map(Database::rows));
            let newer = Vec::from_iter(members.iter().zip(&rows).filter_map(|(it, rows)| newer_state(it, rows)));
            directory.build(|view, batch| {
                self.kept = Some(ozone_om::mark_restored(view, batch, backup, &newer, env.clock.now_ms())?);
                Ok(())
            })?;
        }
        self.keys.write(self.settings)
    }

    fn install(&mut self) -> Result<()> {
        let suffix = Utc::from_ms(self.env.clock.now_ms()).to_string().replace(['-', ':', '.'], "");
        // ORDER: every directory is marked before any changes, and all have changed before any role may start.
        self.managers.iter().try_for_each(|manager| manager.directory.mark(&suffix))?;
        for manager in &mut self.managers {
            manager.siblings.iter().try_for_each(|sibling| set_aside(sibling, self.env).map(drop))?;
            manager.summary.moved_to = manager.directory.install()?;
        }
        self.managers.iter().try_for_each(|manager| manager.directory.finish())
    }
}

fn invalid(error: crate::Error) -> Error {
    Error::invalid(error.to_string())
}

/// Returns an address that accepts connections. This needs no credentials, which the host may have lost.
async fn find_running(addresses: &[String]) -> Option<&String> {
    let probes = addresses.iter().map(|address| async move {
        let connected = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address.as_str())).await;
        matches!(connected, Ok(Ok(_))).then_some(address)
    });
    join_all(probes).await.into_iter().flatten().next()
}
