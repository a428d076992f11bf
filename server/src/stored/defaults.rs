//! The defaults that the creation of a cluster chooses, before any SCM runs that could store them.

use std::path::PathBuf;

use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use serde::{Deserialize, Serialize};

use super::{Stored, Values, read_file};
use crate::{Error, Role, Settings};

/// The file in the host's data directory, which exists until the SCM has stored the defaults.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Proposal {
    /// The cluster's ID. The file may outlast its cluster, and must not change one that the host joins later.
    pub cluster: String,
    pub defaults: Values,
}

impl Proposal {
    pub fn path(settings: &Settings) -> PathBuf {
        settings.data_directory().join("cluster-defaults.toml")
    }

    pub fn read(settings: &Settings, env: &Env) -> Result<Self, Error> {
        read_file(&Self::path(settings), env)
    }
}

impl Settings {
    /// Makes the string `value` the default of the cluster setting `name` on all hosts of `cluster`, unless that cluster
    /// already has its defaults. Call it on the host that creates the cluster, before its roles start.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn propose_default(&self, name: &str, value: &str, cluster: ClusterId, env: &Env) -> Result<(), Error> {
        // A host with a full disk must still start, so nothing is written needlessly.
        let copy = |role: Role| read_file::<Stored>(&Stored::path(role, &self.for_role(role)), env);
        let mut managers = self.roles().into_iter().filter(|role| role.is_manager());
        if managers.any(|role| copy(role).is_ok_and(|stored| stored.has_defaults)) {
            return Ok(());
        }
        let path = Proposal::path(self);
        let cluster = cluster.to_string();
        let defaults = Values::from([(name.to_owned(), toml::Value::from(value).to_string())]);
        let text = toml::to_string(&Proposal { cluster, defaults }).map_err(std::io::Error::other);
        let written = text.and_then(|text| match env.disk.read(&path) {
            Ok(current) if current == text.as_bytes() => Ok(()),
            _ => env.disk.write_atomic(&path, text.as_bytes()),
        });
        written.map_err(|error| Error::Host(format!("failed to write `{}`: {error}", path.display())))
    }
}
