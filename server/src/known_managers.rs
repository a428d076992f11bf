//! Stores the managers that a role has learned, so that it finds the cluster after a restart even if all configured
//! addresses are gone (docs/internals/formats/known-managers.md).

use std::path::PathBuf;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_rpc::Credentials;
use ozone_rpc::membership::MemberList;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Role, Settings};

const FILE: &str = "known-managers.toml";
const HEADER: &str = "# The managers that this role has learned from the cluster. It is safe to delete this file.\n";
/// The pause before a failed write of the file is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Group {
    /// The addresses in the role's settings when it learned `members`, sorted.
    configured: Vec<String>,
    /// The members' addresses, sorted.
    members: Vec<String>,
}

impl Group {
    /// Returns the group for the `configured` addresses. The stored members apply only if those are unchanged, so that
    /// a copy of a role's files that is configured for another cluster never contacts the original one.
    fn restore(stored: &Self, mut configured: Vec<String>) -> Self {
        configured.sort_unstable();
        let members = if stored.configured == configured { stored.members.clone() } else { Vec::new() };
        Self { configured, members }
    }

    fn update(&mut self, members: &mut watch::Receiver<Vec<String>>) {
        let members = members.borrow_and_update();
        if !members.is_empty() {
            self.members = if *members == self.configured { Vec::new() } else { members.clone() };
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Contents {
    om: Group,
    scm: Group,
}

/// A role's stored managers.
pub(crate) struct KnownManagers {
    path: PathBuf,
    env: Env,
    contents: Contents,
}

fn path(role: Role, settings: &Settings) -> PathBuf {
    match (settings.certificate_directory(role), role) {
        (Some(directory), _) => directory.join(FILE),
        (None, Role::Om(_)) => settings.om.data.join(FILE),
        (None, Role::Scm(_)) => settings.scm.data.join(FILE),
        (None, Role::Datanode(_)) => settings.datanode.data.join(FILE),
        (None, Role::S3g | Role::Httpfs | Role::Console) => {
            let name = format!("{}-{FILE}", role.command());
            let beside_secret = || settings.cluster.secret_file.with_file_name(&name);
            settings.cluster.data.as_ref().map_or_else(beside_secret, |data| data.join(&name))
        }
    }
}

impl KnownManagers {
    /// Reads the role's file. An unreadable file is logged and ignored, because the configured addresses may suffice.
    pub fn load(role: Role, settings: &Settings, env: &Env) -> Self {
        let path = path(role, settings);
        let read = || -> Result<Contents, Box<dyn std::error::Error>> {
            Ok(toml::from_str(std::str::from_utf8(&env.disk.read(&path)?)?)?)
        };
        let stored = env.disk.exists(&path).then(read).transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, path = %path.display(), "failed to read the known managers; ignoring the file");
            None
        });
        let stored = stored.unwrap_or_default();
        let oms = match role {
            Role::S3g => settings.s3.om_addresses.clone(),
            Role::Httpfs => settings.fs.om_addresses.clone(),
            Role::Console => settings.console.om_addresses.clone(),
            Role::Om(_) | Role::Scm(_) | Role::Datanode(_) => Vec::new(),
        };
        let (om, scm) = (Group::restore(&stored.om, oms), Group::restore(&stored.scm, settings.scm_addresses(role)));
        Self { path, env: env.clone(), contents: Contents { om, scm } }
    }

    /// Returns settings in which the stored SCMs follow the configured ones. A role may need an SCM to get its
    /// credentials.
    pub fn with_stored_scms(&self, role: Role, settings: &Settings) -> Settings {
        let mut settings = settings.clone();
        let mut addresses = settings.scm_addresses(role);
        let Group { configured, members } = &self.contents.scm;
        addresses.extend(members.iter().filter(|member| !configured.contains(member)).cloned());
        *match role {
            Role::Scm(_) => &mut settings.scm.members,
            Role::Om(_) => &mut settings.om.scm_addresses,
            Role::Datanode(_) => &mut settings.datanode.scm_addresses,
            Role::S3g => &mut settings.s3.scm_addresses,
            Role::Httpfs => &mut settings.fs.scm_addresses,
            Role::Console => &mut settings.console.scm_addresses,
        } = addresses;
        settings
    }

    /// Passes the stored members to the role's sessions, unless they have already learned the current ones.
    pub fn share(&self, credentials: &Credentials) {
        let share = |list: &MemberList, group: &Group| {
            if list.get().is_empty() {
                list.set(group.members.clone());
            }
        };
        share(&credentials.membership().om, &self.contents.om);
        share(&credentials.membership().scm, &self.contents.scm);
    }

    /// Stores each change of the members, until the future is dropped.
    pub async fn save_changes(mut self, credentials: Credentials) {
        let (mut om, mut scm) = (credentials.membership().om.subscribe(), credentials.membership().scm.subscribe());
        loop {
            let mut contents = self.contents.clone();
            contents.om.update(&mut om);
            contents.scm.update(&mut scm);
            if contents != self.contents {
                if let Err(error) = self.write(&contents).await {
                    tracing::warn!(
                        %error, path = %self.path.display(),
                        "failed to store the known managers; after a restart, the role needs a configured one"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                tracing::info!(oms = ?*om.borrow(), scms = ?*scm.borrow(), "stored the cluster's current managers");
                self.contents = contents;
            }
            // The senders live as long as `credentials`, so neither branch ends with an error.
            tokio::select! {
                _ = om.changed() => {}
                _ = scm.changed() => {}
            }
        }
    }

    async fn write(&self, contents: &Contents) -> std::io::Result<()> {
        let text = HEADER.to_owned() + &toml::to_string(contents).map_err(std::io::Error::other)?;
        let (disk, path) = (self.env.disk.clone(), self.path.clone());
        tokio::task::spawn_blocking(move || disk.write_atomic(&path, text.as_bytes())).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::new_secret;

    #[tokio::test]
    async fn members_survive_a_restart_unless_the_settings_change_or_the_file_is_corrupt() {
        let (directory, env) = (tempfile::tempdir().unwrap(), Env::system());
        let mut settings = Settings::default();
        settings.cluster.data = Some(directory.path().to_owned());
        let restart = |settings: &Settings| {
            let (known, credentials) =
                (KnownManagers::load(Role::S3g, settings, &env), Credentials::from(new_secret(&env)));
            known.share(&credentials);
            (known, credentials)
        };
        let oms_after_restart = |settings: &Settings| restart(settings).1.membership().om.get();
        let (known, credentials) = restart(&settings);
        let saving = tokio::spawn(known.save_changes(credentials.clone()));
        credentials.membership().om.set(vec!["h4:9862".into()]);
        let saved = async {
            while oms_after_restart(&settings) != ["h4:9862"] {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), saved).await.unwrap();
        saving.abort();

        let mut moved = settings.clone();
        moved.s3.om_addresses = vec!["other:9862".into()];
        assert!(oms_after_restart(&moved).is_empty());
        env.disk.write_atomic(&path(Role::S3g, &settings), b"\xff[om").unwrap();
        assert!(oms_after_restart(&settings).is_empty());
    }
}
