//! The settings that describe a host: the default file, `cluster.data` and `cluster.roles`.

use std::path::{Path, PathBuf};

use ozone_common::config::{Sources, load};
use serde::{Deserialize, Serialize};

use crate::{Error, Role, Settings};

/// The settings file that commands read unless they are given another.
pub const DEFAULT_SETTINGS_FILE: &str = "/etc/ozone/ozone.toml";

/// Returns the `given` settings file, or else the default file if it exists.
pub fn settings_file(given: Option<PathBuf>) -> Option<PathBuf> {
    given.or_else(|| Some(PathBuf::from(DEFAULT_SETTINGS_FILE)).filter(|path| path.exists()))
}

/// An element of `cluster.roles`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostRole(pub Role);

/// The roles that a host can run, in startup order.
const ROLES: [Role; 5] = [Role::Scm(1), Role::Om(1), Role::Datanode(1), Role::S3g, Role::Httpfs];

impl TryFrom<String> for HostRole {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let role = ROLES.into_iter().find(|role| role.command() == text).map(Self);
        role.ok_or_else(|| format!("unknown role `{text}`: expected scm, om, datanode, s3g or httpfs"))
    }
}

impl From<HostRole> for String {
    fn from(role: HostRole) -> Self {
        role.0.command().to_owned()
    }
}

impl Settings {
    /// Returns the roles that `ozone server` runs on this host, in startup order.
    pub fn roles(&self) -> Vec<Role> {
        let is_selected = |role: &Role| match (self.cluster.roles.is_empty(), role) {
            (false, _) => self.cluster.roles.contains(&HostRole(*role)),
            (true, _) => true,
        };
        ROLES.into_iter().filter(is_selected).collect()
    }

    /// Returns `cluster.data`, or else the directory that contains `om.data`.
    pub fn data_directory(&self) -> &Path {
        self.cluster.data.as_deref().or_else(|| self.om.data.parent()).unwrap_or(Path::new("/"))
    }

    /// Places the directories that no source names below `cluster.data`. Paths must already be resolved.
    pub(crate) fn apply_data_directory(&mut self, sources: &Sources) -> Result<(), Error> {
        let Some(data) = self.cluster.data.clone() else { return Ok(()) };
        let given: toml::Table = load(sources)?;
        let is_set = |section: &str, key: &str| given.get(section).is_some_and(|section| section.get(key).is_some());
        let paths = [("om", &mut self.om.data), ("scm", &mut self.scm.data), ("datanode", &mut self.datanode.data)];
        for (role, path) in paths.into_iter().filter(|(role, _)| !is_set(role, "data")) {
            *path = data.join(role);
        }
        Ok(())
    }
}
