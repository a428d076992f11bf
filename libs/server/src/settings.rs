//! The settings file `ozone.toml`: a section per role, and what they share.

use std::path::{Path, PathBuf};

use ozone_client::Tuning;
use ozone_common::config::{SecurityConfig, Sources, load};
use ozone_common::telemetry::TelemetryConfig;
use ozone_consensus::network::Beginning;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::role::{Counts, Role};

/// LIMIT: members of the key-space manager, and of the container manager, on one machine.
pub const MANAGERS_MAX: u32 = 7;
/// LIMIT: disk volumes of a datanode.
const VOLUMES_MAX: u32 = 64;
/// LIMIT: datanodes of a cluster on one machine.
pub const DATANODES_MAX: u32 = 64;

/// A whole settings file. A role reads its own section and the shared ones; the others are checked for slips all the same.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Which cluster this is.
    pub cluster: ClusterConfig,
    /// Who may connect from where.
    pub security: SecurityConfig,
    /// Logs and audit trail.
    pub telemetry: TelemetryConfig,
    /// The key-space manager.
    pub om: ozone_om::Config,
    /// The container manager.
    pub scm: ozone_scm::Config,
    /// A datanode.
    pub datanode: ozone_datanode::Config,
    /// The S3 gateway.
    pub s3: ozone_s3_gateway::Config,
    /// The filesystem gateway.
    pub fs: ozone_fs_gateway::Config,
    /// How tools reach the cluster.
    pub client: ClientConfig,
    /// What `ozone dev` remembers; roles pass it over.
    pub dev: DevConfig,
}

/// The section `cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// The file with the cluster's identity and secret, the same on every machine of the cluster.
    pub secret_file: PathBuf,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self { secret_file: "cluster.secret".into() }
    }
}

/// The section `client`: how tools reach the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientConfig {
    /// Members of the key-space manager.
    pub om_addresses: Vec<String>,
    /// Members of the container manager.
    pub scm_addresses: Vec<String>,
    /// Sizes and times of the data path.
    pub tuning: Tuning,
}

impl Default for ClientConfig {
    fn default() -> Self {
        let (om_addresses, scm_addresses) = (vec!["127.0.0.1:9862".into()], vec!["127.0.0.1:9860".into()]);
        Self { om_addresses, scm_addresses, tuning: Tuning::default() }
    }
}

/// The section `dev`: roles of a cluster on one machine of which there are several, which differ in addresses only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DevConfig {
    /// Members of the key-space manager.
    pub oms: u32,
    /// `om.rpc_bind` of the second and further ones,
    pub om_rpc_binds: Vec<String>,
    /// and their `om.http_bind`.
    pub om_http_binds: Vec<String>,
    /// Members of the container manager.
    pub scms: u32,
    /// `scm.rpc_bind` of the second and further ones,
    pub scm_rpc_binds: Vec<String>,
    /// and their `scm.http_bind`.
    pub scm_http_binds: Vec<String>,
    /// Datanodes.
    pub datanodes: u32,
    /// Disk volumes of each datanode: folders `volume`, `volume2` … in its own.
    pub volumes: u32,
    /// `datanode.data_bind` of each datanode.
    pub datanode_data_binds: Vec<String>,
    /// `datanode.http_bind` of each.
    pub datanode_http_binds: Vec<String>,
}

impl Default for DevConfig {
    fn default() -> Self {
        Self {
            oms: 1,
            om_rpc_binds: Vec::new(),
            om_http_binds: Vec::new(),
            scms: 1,
            scm_rpc_binds: Vec::new(),
            scm_http_binds: Vec::new(),
            datanodes: 3,
            volumes: 1,
            datanode_data_binds: Vec::new(),
            datanode_http_binds: Vec::new(),
        }
    }
}

impl DevConfig {
    /// How many of each there are.
    pub const fn counts(&self) -> Counts {
        Counts { oms: self.oms, scms: self.scms, datanodes: self.datanodes }
    }
}

/// The `n`-th of addresses, from 1, whose first stands apart.
fn nth(first: &str, further: &[String], n: u32) -> String {
    let further = (n as usize).checked_sub(2).and_then(|at| further.get(at));
    further.map_or(first, String::as_str).to_owned()
}

impl Settings {
    /// Reads defaults, file, environment and flags, in this order, and checks the result. Relative paths are those of the file's folder.
    ///
    /// # Errors
    /// One line that names the setting, where it stands, and what would be right.
    pub fn load(sources: &Sources) -> Result<Self, Error> {
        let mut settings: Self = load(sources)?;
        let folder = sources.file.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
        let folder = std::path::absolute(folder).or_else(|_| std::env::current_dir()).unwrap_or_default();
        for path in [
            &mut settings.cluster.secret_file,
            &mut settings.om.data,
            &mut settings.scm.data,
            &mut settings.datanode.data,
        ]
        .into_iter()
        .chain(settings.datanode.volumes.iter_mut().map(|volume| &mut volume.path))
        .chain(&mut settings.telemetry.log_file)
        .chain(&mut settings.telemetry.audit_file)
        .chain(&mut settings.s3.tls_certificate)
        .chain(&mut settings.s3.tls_key)
        {
            *path = folder.join(&*path);
        }
        let secure = settings.security.enabled;
        settings.om.security_enabled = secure;
        settings.scm.security_enabled = secure;
        settings.datanode.security_enabled = secure;
        settings.s3.security_enabled = secure;
        settings.fs.security_enabled = secure;
        settings.validate()?;
        Ok(settings)
    }

    /// What the key-space manager or the container manager that is started with these does where its folder is empty: it `joins` its group, or refuses, since the disk may not be mounted.
    pub fn begin(&mut self, joins: bool) {
        let beginning = if joins { Beginning::Join } else { Beginning::Known };
        (self.om.beginning, self.scm.beginning) = (beginning, beginning);
    }

    /// Checks every section.
    ///
    /// # Errors
    /// The first that is wrong.
    pub fn validate(&self) -> Result<(), Error> {
        let wrong = |error: ozone_common::Error| Error::Settings(error.message.to_string());
        self.om.validate().map_err(wrong)?;
        self.scm.validate().map_err(wrong)?;
        self.datanode.validate().map_err(wrong)?;
        self.s3.validate().map_err(wrong)?;
        self.fs.validate().map_err(wrong)?;
        for (name, count) in [("dev.oms", self.dev.oms), ("dev.scms", self.dev.scms)] {
            if !(1..=MANAGERS_MAX).contains(&count) {
                return Err(Error::Settings(format!("{name}: 1 to {MANAGERS_MAX} are possible")));
            }
        }
        if !(1..=DATANODES_MAX).contains(&self.dev.datanodes) {
            return Err(Error::Settings(format!("dev.datanodes: 1 to {DATANODES_MAX} are possible")));
        }
        if !(1..=VOLUMES_MAX).contains(&self.dev.volumes) {
            return Err(Error::Settings(format!("dev.volumes: 1 to {VOLUMES_MAX} are possible")));
        }
        Ok(())
    }

    /// The settings of one member of the key-space manager of a cluster on one machine whose folder is `home`. All but the first join it.
    pub(crate) fn om(&self, n: u32, home: &Path) -> ozone_om::Config {
        ozone_om::Config {
            data: home.join(Role::Om(n).to_string()),
            rpc_bind: nth(&self.om.rpc_bind, &self.dev.om_rpc_binds, n),
            http_bind: nth(&self.om.http_bind, &self.dev.om_http_binds, n),
            beginning: if self.dev.oms == 1 { Beginning::Known } else { Beginning::Join },
            ..self.om.clone()
        }
    }

    /// The same for the container manager.
    pub(crate) fn scm(&self, n: u32, home: &Path) -> ozone_scm::Config {
        ozone_scm::Config {
            data: home.join(Role::Scm(n).to_string()),
            rpc_bind: nth(&self.scm.rpc_bind, &self.dev.scm_rpc_binds, n),
            http_bind: nth(&self.scm.http_bind, &self.dev.scm_http_binds, n),
            beginning: if self.dev.scms == 1 { Beginning::Known } else { Beginning::Join },
            ..self.scm.clone()
        }
    }

    /// The settings of one datanode of a cluster on one machine whose folder is `home`.
    pub(crate) fn datanode(&self, n: u32, home: &Path) -> ozone_datanode::Config {
        let nth =
            |binds: &[String], default: &str| binds.get(n as usize - 1).cloned().unwrap_or_else(|| default.to_owned());
        let data = home.join(Role::Datanode(n).to_string());
        let further = (2..=self.dev.volumes).map(|volume| data.join(format!("volume{volume}")));
        ozone_datanode::Config {
            volumes: std::iter::once(data.join("volume")).chain(further).map(Into::into).collect(),
            data,
            data_bind: nth(&self.dev.datanode_data_binds, &self.datanode.data_bind),
            http_bind: nth(&self.dev.datanode_http_binds, &self.datanode.http_bind),
            ..self.datanode.clone()
        }
    }

    /// The settings of one role of a cluster on one machine whose folder is `home`.
    pub(crate) fn of(&self, role: Role, home: &Path) -> Self {
        let mut settings = self.clone();
        match role {
            Role::Om(n) => settings.om = self.om(n, home),
            Role::Scm(n) => settings.scm = self.scm(n, home),
            Role::Datanode(n) => settings.datanode = self.datanode(n, home),
            Role::S3g | Role::Httpfs => {}
        }
        settings
    }

    /// Where a role of a cluster on one machine serves its clients, and its status.
    pub fn addresses(&self, role: Role) -> (String, String) {
        match role {
            Role::Om(n) => {
                let om = self.om(n, Path::new(""));
                (om.rpc_bind, om.http_bind)
            }
            Role::Scm(n) => {
                let scm = self.scm(n, Path::new(""));
                (scm.rpc_bind, scm.http_bind)
            }
            Role::Datanode(n) => {
                let datanode = self.datanode(n, Path::new(""));
                (datanode.data_bind, datanode.http_bind)
            }
            Role::S3g => {
                let bind = if self.s3.plain { &self.s3.bind } else { &self.s3.tls_bind };
                (bind.clone(), self.s3.http_bind.clone())
            }
            Role::Httpfs => (self.fs.rpc_bind.clone(), self.fs.http_bind.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid_and_reads_back() {
        let settings = Settings::default();
        settings.validate().unwrap();
        let text = toml::to_string(&settings).unwrap();
        assert_eq!(ozone_common::config::parse::<Settings>(Path::new("x"), &text).unwrap(), settings);
    }

    #[test]
    fn paths_are_those_of_the_files_folder_and_security_is_one_switch() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ozone.toml");
        let text = "[security]\nenabled = true\n[om]\ndata = '/elsewhere/om'\n[telemetry]\nlog_file = 'x.log'";
        std::io::Write::write_all(&mut std::fs::File::create(&file).unwrap(), text.as_bytes()).unwrap();
        let settings = Settings::load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
        assert_eq!(settings.om.data, Path::new("/elsewhere/om"));
        assert_eq!(settings.scm.data, folder.path().join("scm"));
        assert_eq!(settings.cluster.secret_file, folder.path().join("cluster.secret"));
        assert_eq!(settings.telemetry.log_file, Some(folder.path().join("x.log")));
        assert!(settings.om.security_enabled && settings.datanode.security_enabled && settings.s3.security_enabled);
    }
}
