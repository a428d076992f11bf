//! The settings file `ozone.toml`, which has one section per role and several shared sections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ozone_client::Tuning;
use ozone_common::config::{ByteSize, SecurityConfig, Sources, Updates, load};
use ozone_common::env::Env;
use ozone_common::telemetry::{LogSettings, parse_log_filter};
use ozone_consensus::network::StartMode;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::host::HostRole;
use crate::paths::{Resolver, may_exist};
use crate::role::{Role, RoleCounts};
use crate::security::DEFAULT_CERTIFICATES;

/// LIMIT: maximum number of OMs, and of SCMs, in a development cluster.
pub const MANAGERS_MAX: u32 = 7;
/// LIMIT: maximum number of disk volumes per datanode in a development cluster.
const VOLUMES_MAX: u32 = 64;
/// LIMIT: maximum number of datanodes in a development cluster.
pub const DATANODES_MAX: u32 = 64;

/// The contents of a settings file. A role uses only its own section and the shared sections, but validates all of
/// them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The identity of the cluster. Shared by all roles.
    pub cluster: ClusterConfig,
    /// Authentication of connections. Shared by all roles.
    pub security: SecurityConfig,
    /// Request and bandwidth limits. Each gateway applies them to its own clients, and the OM to native clients.
    pub limits: ozone_rpc::rate_limit::Limits,
    /// Logging and the audit log. Shared by all roles.
    pub telemetry: LogSettings,
    /// Traces of requests, which each role sends to an OpenTelemetry collector. Shared by all roles.
    pub tracing: crate::TracingConfig,
    /// The Ozone Manager (OM), which stores the namespace.
    pub om: ozone_om::Config,
    /// The Storage Container Manager (SCM), which tracks datanodes, and places and repairs containers.
    pub scm: ozone_scm::Config,
    /// The datanode, which stores container replicas on its disks.
    pub datanode: ozone_datanode::Config,
    /// The S3 gateway.
    pub s3: ozone_s3_gateway::Config,
    /// The filesystem gateway, which serves HDFS and WebHDFS clients.
    pub fs: ozone_fs_gateway::Config,
    /// The web console and the admin API.
    pub console: ozone_console::Config,
    /// Backups of the metadata, which the leading SCM makes on a schedule.
    pub backup: ozone_backup::Config,
    /// The connection that command-line tools such as `ozone sh` and `ozone admin` make to the cluster.
    pub client: ClientConfig,
    /// The layout that `ozone dev` saves between starts. The roles ignore this section.
    pub dev: DevConfig,
    /// Messages about the variables that [`Settings::load`] ignored.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// The settings that [`Settings::load`] derived from another one, each with the name of its source.
    #[serde(skip)]
    pub derived: BTreeMap<String, &'static str>,
    /// The cluster settings that the file, a variable or a flag names.
    #[serde(skip)]
    pub named: BTreeSet<&'static str>,
    /// The datanodes and managers of `cluster.disks`.
    #[serde(skip)]
    pub disk_layout: crate::DiskLayout,
    /// Whether `ozone server` has started this process, and with it the other roles of `cluster.roles`.
    #[serde(skip)]
    pub is_supervised: bool,
    /// The settings of later reloads, which [`crate::start_role`] passes on to the role.
    #[serde(skip)]
    pub updates: Updates<Settings>,
}

/// The `[cluster]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// Names or IP addresses of the hosts that run an OM and an SCM. This is the default of every member list and
    /// address list. Other hosts use them only to find the cluster, and then follow its current members.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub managers: Vec<String>,
    /// Name or IP address at which other hosts reach this one. With `managers`, it is detected if it is empty.
    pub host: String,
    /// IP address on which all roles listen by default. With `managers`, the default is `0.0.0.0`.
    pub bind: Option<IpAddr>,
    /// Further names and IP addresses at which clients reach the gateways and consoles, such as a load balancer's. The
    /// cluster's CA adds them to its certificates for HTTPS. A name may start with `*.`. The managers need the same
    /// list.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub https_names: Vec<String>,
    /// The entry of `managers` that is this host.
    #[serde(skip)]
    pub manager_name: Option<String>,
    /// Directory for this host's state. It is the default parent of `om/`, `scm/`, `datanode/` and `certificates/`.
    pub data: Option<PathBuf>,
    /// Directories, one per disk, for each of which `ozone server` runs a datanode, so that replicas and shards spread
    /// over the disks of one host. A sole manager also keeps its metadata and keys on three of them. The prefixes are
    /// those of `datanode.volumes`, which this replaces. A disk stays in use until `ozone admin datanode disk remove`.
    #[serde(deserialize_with = "ozone_datanode::deserialize_volumes")]
    pub disks: Vec<ozone_datanode::VolumeFolder>,
    /// The first of the 200 ports for the processes that `disks` adds. Do not change it once they have run.
    pub disk_ports: u16,
    /// Roles that `ozone server` runs on this host, from `scm`, `om`, `datanode`, `s3g`, `httpfs` and `console`. If
    /// empty, a manager runs all six, and any other host a datanode and both gateways.
    #[serde(deserialize_with = "ozone_common::config::list::values")]
    pub roles: Vec<HostRole>,
    /// Memory that the roles of this host share. The caches and buffers that are not set get shares of it. If it is not
    /// set, it is the machine's memory, or the limit of the cgroup if that is lower.
    pub memory: Option<ByteSize>,
    /// File for `ozone apply`, whose volumes, buckets, users, groups, access keys and policies are applied at startup.
    pub apply: Option<PathBuf>,
    /// Directory in which each role of this host keeps its certificate and keys, in a subdirectory such as `om`. The
    /// roles must be able to write to it. Certificates imply `security.enabled`. The default is `certificates` in
    /// `data`, or else the directory `cluster.certificates` beside the settings file. A host that lacks this directory
    /// has no certificates if `secret_file` is set or exists, or if neither `data` nor `managers` is set.
    pub certificates: Option<PathBuf>,
    /// PEM file with the root certificates of the site's own PKI, if the SCM is not to issue certificates. This file,
    /// `certificate_file` and `key_file` can be replaced at any time, and are reloaded within seconds.
    pub ca_file: Option<PathBuf>,
    /// PEM file with the role's certificate from the site's own PKI, followed by its intermediate certificates.
    pub certificate_file: Option<PathBuf>,
    /// PEM file with the private key of `certificate_file`.
    pub key_file: Option<PathBuf>,
    /// Path of the file with the cluster's ID and secret, which a cluster has only in insecure mode.
    /// `ozone init --migrate` moves such a cluster to certificates.
    pub secret_file: PathBuf,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        let secret_file = "cluster.secret".into();
        Self {
            managers: Vec::new(),
            host: String::new(),
            bind: None,
            https_names: Vec::new(),
            manager_name: None,
            data: None,
            disks: Vec::new(),
            disk_ports: crate::disks::DEFAULT_DISK_PORTS,
            roles: Vec::new(),
            memory: None,
            apply: None,
            certificates: None,
            ca_file: None,
            certificate_file: None,
            key_file: None,
            secret_file,
        }
    }
}

/// The `[client]` section, which tells command-line tools how to connect to the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientConfig {
    /// RPC addresses of the OMs, each as `host:port`.
    #[serde(deserialize_with = "ozone_common::config::list::om_addresses")]
    pub om_addresses: Vec<String>,
    /// RPC addresses of the SCMs, each as `host:port`.
    #[serde(deserialize_with = "ozone_common::config::list::scm_addresses")]
    pub scm_addresses: Vec<String>,
    /// Names for this cluster, which commands accept in `--service-id` and `o3://NAME/`, as Apache Ozone does.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub service_ids: Vec<String>,
    /// File with the cluster's root certificates. If it is set, commands connect over TLS with the user's access key,
    /// session or delegation token.
    pub ca_file: Option<PathBuf>,
    /// Buffer sizes and timeouts for the tools' reads from and writes to datanodes.
    pub tuning: Tuning,
}

impl Default for ClientConfig {
    fn default() -> Self {
        let om_addresses = vec!["127.0.0.1:9862".into()];
        let scm_addresses = vec!["127.0.0.1:9860".into()];
        Self { om_addresses, scm_addresses, service_ids: Vec::new(), ca_file: None, tuning: Tuning::default() }
    }
}

/// The `[dev]` section: the number of instances of each role in a development cluster, and their addresses. The
/// instances of a role share all other settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DevConfig {
    /// Number of OMs.
    pub oms: u32,
    /// The `om.rpc_bind` of each OM after the first.
    pub om_rpc_binds: Vec<String>,
    /// The `om.http_bind` of each OM after the first.
    pub om_http_binds: Vec<String>,
    /// Number of SCMs.
    pub scms: u32,
    /// The `scm.rpc_bind` of each SCM after the first.
    pub scm_rpc_binds: Vec<String>,
    /// The `scm.http_bind` of each SCM after the first.
    pub scm_http_binds: Vec<String>,
    /// Number of datanodes.
    pub datanodes: u32,
    /// Number of disk volumes per datanode. They are the subdirectories `volume`, `volume2` and so on of the datanode's
    /// directory.
    pub volumes: u32,
    /// The `datanode.data_bind` of each datanode.
    pub datanode_data_binds: Vec<String>,
    /// The `datanode.http_bind` of each datanode.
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
    /// Returns the number of instances of each role.
    pub const fn counts(&self) -> RoleCounts {
        RoleCounts { oms: self.oms, scms: self.scms, datanodes: self.datanodes }
    }
}

/// Returns the address of member `n`, counted from 1. `others` has the addresses of the members after the first.
fn member_address(first: &str, others: &[String], n: u32) -> String {
    let other = (n as usize).checked_sub(2).and_then(|index| others.get(index));
    other.map_or(first, String::as_str).to_owned()
}

impl Settings {
    /// Loads and validates the settings. Flags override the environment, which overrides the file, which overrides the
    /// defaults. Relative paths are resolved against the directory of the file.
    ///
    /// # Errors
    /// Returns a one-line error that names the invalid setting, its source and the expected value.
    pub fn load(sources: &Sources) -> Result<Self, Error> {
        Self::load_with(sources, &Env::system())
    }

    /// Like [`Self::load`], but finds the host's disks through `env`.
    pub(crate) fn load_with(sources: &Sources, env: &Env) -> Result<Self, Error> {
        let mut settings: Self = load(sources)?;
        let origins = crate::Origins::load(sources)?;
        settings.derive_addresses(&origins)?;
        settings.resolve_paths(sources.file.as_deref())?;
        settings.warnings.extend(crate::check::ignored_variables(std::env::vars_os().map(|(name, _)| name)));
        settings.derive_directories(sources)?;
        settings.derive_disks(env)?;
        settings.share_memory(&origins)?;
        settings.note_cluster_settings(&origins)?;
        settings.share_security();
        settings.derive_https(&origins)?;
        settings.om.kms = settings.s3.kms_settings();
        settings.share_and_validate()?;
        settings.om.filesystem_root.clone_from(&settings.fs.root);
        settings.om.filesystem_root_mode = settings.fs.root_mode().map_err(|error| Error::Settings(error.message))?;
        Ok(settings)
    }

    /// Updates what follows from the cluster settings, which can change after loading, and validates the result.
    pub(crate) fn share_and_validate(&mut self) -> Result<(), Error> {
        self.split_groups()?;
        for limits in [&mut self.om.limits, &mut self.s3.limits, &mut self.fs.limits] {
            limits.clone_from(&self.limits);
        }
        self.validate()
    }

    /// Splits the comma-separated names in `om.groups`.
    pub(crate) fn split_groups(&mut self) -> Result<(), Error> {
        for (group, users) in &mut self.om.groups {
            let names = ozone_common::config::list::split_names(users.as_slice());
            *users = names.map_err(|reason| Error::Settings(format!("om.groups.{group}: {reason}")))?;
        }
        Ok(())
    }

    fn resolve_paths(&mut self, file: Option<&Path>) -> Result<(), Error> {
        let resolver = Resolver::new(file);
        self.cluster.apply.take_if(|path| path.as_os_str().is_empty());
        if let Some(path) = &mut self.cluster.apply {
            resolver.input_file("cluster.apply", path)?;
        }
        for (name, path) in [
            ("cluster.data", self.cluster.data.as_mut()),
            ("cluster.secret_file", Some(&mut self.cluster.secret_file)),
            ("cluster.certificates", self.cluster.certificates.as_mut()),
            ("cluster.ca_file", self.cluster.ca_file.as_mut()),
            ("cluster.certificate_file", self.cluster.certificate_file.as_mut()),
            ("cluster.key_file", self.cluster.key_file.as_mut()),
            ("om.data", Some(&mut self.om.data)),
            ("om.metrics_token_file", self.om.metrics_token_file.as_mut()),
            ("scm.data", Some(&mut self.scm.data)),
            ("scm.join_secrets", self.scm.join_secrets.as_mut()),
            ("datanode.data", Some(&mut self.datanode.data)),
            ("backup.key_file", Some(&mut self.backup.key_file)),
            ("backup.s3_credentials_file", self.backup.s3_credentials_file.as_mut()),
            ("backup.s3_ca_file", self.backup.s3_ca_file.as_mut()),
            ("telemetry.log_file", self.telemetry.log_file.as_mut()),
            ("telemetry.audit_file", self.telemetry.audit_file.as_mut()),
            ("s3.tls_certificate", self.s3.tls_certificate.as_mut()),
            ("s3.tls_key", self.s3.tls_key.as_mut()),
            ("fs.tls_certificate", self.fs.tls_certificate.as_mut()),
            ("fs.tls_key", self.fs.tls_key.as_mut()),
            ("console.tls_certificate", self.console.tls_certificate.as_mut()),
            ("console.tls_key", self.console.tls_key.as_mut()),
            ("console.oidc.client_secret_file", self.console.oidc.client_secret_file.as_mut()),
            ("console.oidc.ca_file", self.console.oidc.ca_file.as_mut()),
            ("om.ldap.ca_file", self.om.ldap.ca_file.as_mut()),
            ("om.ldap.bind_password_file", self.om.ldap.bind_password_file.as_mut()),
            ("s3.kms_ca_file", self.s3.kms_ca_file.as_mut()),
            ("s3.kms_client_certificate", self.s3.kms_client_certificate.as_mut()),
            ("s3.kms_client_key", self.s3.kms_client_key.as_mut()),
            ("s3.kms_bearer_token_file", self.s3.kms_bearer_token_file.as_mut()),
            ("s3.kms_keytab", self.s3.kms_keytab.as_mut()),
            ("s3.kms_delegation_token_file", self.s3.kms_delegation_token_file.as_mut()),
        ] {
            path.map_or(Ok(()), |path| resolver.path(name, path))?;
        }
        let default = resolver.base.join(DEFAULT_CERTIFICATES);
        if self.cluster.ca_file.is_some() || file.is_some() && may_exist(&default) {
            self.cluster.certificates.get_or_insert(default);
        }
        self.om.target_files_mut().try_for_each(|path| resolver.path("om.webhooks or om.kafka_topics", path))?;
        for (name, source) in &mut self.om.ranger {
            source.files_mut().try_for_each(|path| resolver.path(&format!("om.ranger.{name}"), path))?;
        }
        resolver.volumes("datanode.volumes", &mut self.datanode.volumes)?;
        resolver.volumes("cluster.disks", &mut self.cluster.disks)?;
        if let Some(table) = &mut self.scm.topology_table {
            resolver.input_file("scm.topology_table", table)?;
        }
        if let Some(script) = &mut self.scm.topology_script {
            resolver.program("scm.topology_script", script)?;
        }
        if self.backup.has_directory_target() {
            let mut target = PathBuf::from(&self.backup.target);
            resolver.path("backup.target", &mut target)?;
            self.backup.target = target.to_string_lossy().into_owned();
        }
        resolver.location("s3.kms", &mut self.s3.kms)?;
        let others = self.s3.oidc_providers.iter_mut().map(|(name, oidc)| (format!("s3.oidc_providers.{name}"), oidc));
        for (section, oidc) in others.chain([("s3.oidc".to_owned(), &mut self.s3.oidc)]) {
            resolver.location(&format!("{section}.keys"), &mut oidc.keys)?;
            oidc.ca_file.as_mut().map_or(Ok(()), |path| resolver.path(&format!("{section}.ca_file"), path))?;
        }
        Ok(())
    }

    /// Sets the behavior of an OM or SCM whose data directory is empty at startup. If `bootstrap` is true, the manager
    /// joins its group. Otherwise it fails to start, because its disk may just not be mounted.
    pub fn set_bootstrap(&mut self, bootstrap: bool) {
        let beginning = if bootstrap { StartMode::Join } else { StartMode::RequireExisting };
        self.om.beginning = beginning;
        self.scm.beginning = beginning;
    }

    /// Validates every section.
    ///
    /// # Errors
    /// Returns [`Error::Settings`] for the first invalid setting.
    pub fn validate(&self) -> Result<(), Error> {
        let invalid = |error: ozone_common::Error| Error::Settings(error.message.to_string());
        parse_log_filter(&self.telemetry.log_filter)
            .map_err(|reason| Error::Settings(format!("telemetry.log_filter: {reason}")))?;
        self.tracing.url()?;
        self.validate_security()?;
        self.limits.validate().map_err(invalid)?;
        self.om.validate().map_err(invalid)?;
        self.scm.validate().map_err(invalid)?;
        self.datanode.validate().map_err(invalid)?;
        self.s3.validate().map_err(invalid)?;
        self.fs.validate().map_err(invalid)?;
        self.console.validate().map_err(invalid)?;
        self.backup.validate().map_err(invalid)?;
        self.client.tuning.validate().map_err(|error| Error::Settings(format!("client.tuning.{}", error.message)))?;
        let checked = ozone_common::check_ranges!("dev.", self.dev;
            oms: 1..=MANAGERS_MAX,
            scms: 1..=MANAGERS_MAX,
            datanodes: 1..=DATANODES_MAX,
            volumes: 1..=VOLUMES_MAX,
        );
        checked.map_err(invalid)
    }

    /// Returns the settings of OM `n` in the development cluster whose directory is `home`. In a group of several, a
    /// member with an empty directory joins the group.
    pub(crate) fn dev_om(&self, n: u32, home: &Path) -> ozone_om::Config {
        ozone_om::Config {
            data: home.join(Role::Om(n).to_string()),
            rpc_bind: member_address(&self.om.rpc_bind, &self.dev.om_rpc_binds, n),
            http_bind: member_address(&self.om.http_bind, &self.dev.om_http_binds, n),
            beginning: if self.dev.oms == 1 { StartMode::RequireExisting } else { StartMode::Join },
            ..self.om.clone()
        }
    }

    /// Returns the settings of SCM `n` in the development cluster whose directory is `home`. In a group of several, a
    /// member with an empty directory joins the group.
    pub(crate) fn dev_scm(&self, n: u32, home: &Path) -> ozone_scm::Config {
        ozone_scm::Config {
            data: home.join(Role::Scm(n).to_string()),
            rpc_bind: member_address(&self.scm.rpc_bind, &self.dev.scm_rpc_binds, n),
            http_bind: member_address(&self.scm.http_bind, &self.dev.scm_http_binds, n),
            beginning: if self.dev.scms == 1 { StartMode::RequireExisting } else { StartMode::Join },
            ..self.scm.clone()
        }
    }

    /// Returns the settings of datanode `n` in the development cluster whose directory is `home`.
    pub(crate) fn dev_datanode(&self, n: u32, home: &Path) -> ozone_datanode::Config {
        let own_address =
            |binds: &[String], default: &str| binds.get(n as usize - 1).cloned().unwrap_or_else(|| default.to_owned());
        let data = home.join(Role::Datanode(n).to_string());
        let extra_volumes = (2..=self.dev.volumes).map(|volume| data.join(format!("volume{volume}")));
        ozone_datanode::Config {
            volumes: std::iter::once(data.join("volume")).chain(extra_volumes).map(Into::into).collect(),
            data,
            data_bind: own_address(&self.dev.datanode_data_binds, &self.datanode.data_bind),
            http_bind: own_address(&self.dev.datanode_http_binds, &self.datanode.http_bind),
            ..self.datanode.clone()
        }
    }

    /// Returns a copy of the settings in which the section of `role` has that instance's directory and addresses.
    /// `home` is the directory of the development cluster.
    pub fn for_dev_role(&self, role: Role, home: &Path) -> Self {
        let mut settings = self.clone();
        if let (Some(base), Role::Om(2..) | Role::Scm(2..) | Role::Datanode(2..)) = (&self.cluster.certificates, role) {
            settings.cluster.certificates = Some(base.join(role.to_string()));
        }
        match role {
            Role::Om(n) => settings.om = self.dev_om(n, home),
            Role::Scm(n) => settings.scm = self.dev_scm(n, home),
            Role::Datanode(n) => settings.datanode = self.dev_datanode(n, home),
            Role::S3g | Role::Httpfs | Role::Console => {}
        }
        settings
    }

    /// Returns the client address and the status (HTTP) address of a role in a development cluster.
    pub fn addresses(&self, role: Role) -> (String, String) {
        match role {
            Role::Om(n) => {
                let om = self.dev_om(n, Path::new(""));
                (om.rpc_bind, om.http_bind)
            }
            Role::Scm(n) => {
                let scm = self.dev_scm(n, Path::new(""));
                (scm.rpc_bind, scm.http_bind)
            }
            Role::Datanode(n) => {
                let datanode = self.dev_datanode(n, Path::new(""));
                (datanode.data_bind, datanode.http_bind)
            }
            Role::S3g => {
                let bind = if self.s3.plain { &self.s3.bind } else { &self.s3.tls_bind };
                (bind.clone(), self.s3.http_bind.clone())
            }
            Role::Httpfs => (self.fs.rpc_bind.clone(), self.fs.http_bind.clone()),
            Role::Console => (self.console.bind.clone(), self.console.http_bind.clone()),
        }
    }

    /// Returns the console's section, with what it needs to know about this host's S3 gateway.
    pub(crate) fn console_config(&self) -> ozone_console::Config {
        let s3 = &self.s3;
        let is_reachable = |bind: &str| bind.parse().is_ok_and(|bind: std::net::SocketAddr| !bind.ip().is_loopback());
        let url = |tls: bool| if tls { format!("https://{}", s3.tls_bind) } else { format!("http://{}", s3.bind) };
        let has_remote_tls = s3.serves_https() && is_reachable(&s3.tls_bind);
        let is_reachable = has_remote_tls || s3.plain && is_reachable(&s3.bind);
        let host = if s3.host.contains(':') { format!("[{}]", s3.host) } else { s3.host.clone() };
        ozone_console::Config {
            local_s3_endpoint: url(!s3.plain),
            remote_s3_endpoint: url(has_remote_tls || !s3.plain),
            local_sts_endpoint: self.local_sts_endpoint(),
            local_s3_host: (is_reachable && !host.is_empty()).then_some(host),
            s3_region: self.s3.region.clone(),
            ..self.console.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::{RENAMED, Renamed};

    use super::*;

    #[test]
    fn default_settings_are_valid_and_round_trip() {
        let settings = Settings::default();
        settings.validate().unwrap();
        let text = toml::to_string(&settings).unwrap();
        assert_eq!(ozone_common::config::parse::<Settings>(Path::new("x"), &text).unwrap(), settings);
    }

    #[test]
    fn share_links_for_other_hosts_use_https_if_the_gateway_serves_them_that() {
        let own_pki = "cluster.bind=0.0.0.0 cluster.ca_file=/ca";
        let own_certificate = "s3.tls_certificate=/c s3.tls_key=/k";
        for (flags, local, remote) in [
            ("cluster.bind=0.0.0.0".to_owned(), "http://0.0.0.0:9878", "https://0.0.0.0:9879"),
            ("cluster.bind=0.0.0.0 s3.plain=false".to_owned(), "https://0.0.0.0:9879", "https://0.0.0.0:9879"),
            (own_pki.to_owned(), "http://0.0.0.0:9878", "http://0.0.0.0:9878"),
            (format!("{own_pki} {own_certificate}"), "http://0.0.0.0:9878", "https://0.0.0.0:9879"),
            (format!("s3.bind=0.0.0.0:80 {own_certificate}"), "http://0.0.0.0:80", "http://0.0.0.0:80"),
        ] {
            let pairs = flags.split(' ').chain(["cluster.certificates=/missing"]).filter_map(|it| it.split_once('='));
            let sources = Sources { flags: pairs.map(|(k, v)| (k.into(), v.into())).collect(), ..Sources::default() };
            let console = Settings::load(&sources).unwrap().console_config();
            assert_eq!((&*console.local_s3_endpoint, &*console.remote_s3_endpoint), (local, remote), "{flags}");
        }
    }

    #[test]
    fn resolves_relative_paths_and_enables_security_for_all_roles() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ozone.toml");
        let text = "[security]\nenabled = true\n[om]\ndata = '/elsewhere/om'\n[telemetry]\nlog_file = 'x.log'";
        std::io::Write::write_all(&mut std::fs::File::create(&file).unwrap(), text.as_bytes()).unwrap();
        let settings = Settings::load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
        assert_eq!(settings.om.data, Path::new("/elsewhere/om"));
        assert_eq!(settings.scm.data, directory.path().join("scm"));
        assert_eq!(settings.cluster.secret_file, directory.path().join("cluster.secret"));
        assert_eq!(settings.telemetry.log_file, Some(directory.path().join("x.log")));
        assert!(settings.om.security_enabled && settings.datanode.security_enabled && settings.s3.security_enabled);
    }

    /// Loads a settings file from `directory`, beside a topology table named `table`.
    fn load_text(directory: &Path, text: &str, table: &str) -> Result<Settings, String> {
        for (name, text) in [("ozone.toml", text), ("table", table)] {
            std::io::Write::write_all(&mut std::fs::File::create(directory.join(name)).unwrap(), text.as_bytes())
                .unwrap();
        }
        let sources = Sources { file: Some(directory.join("ozone.toml")), ..Sources::default() };
        Settings::load(&sources).map_err(|error| error.to_string())
    }

    #[test]
    fn hadoop_spellings_give_the_same_settings() {
        let directory = tempfile::tempdir().unwrap();
        let load = |text: &str| load_text(directory.path(), text, "").unwrap();
        for (names, port) in [
            ("om.members s3.om_addresses fs.om_addresses client.om_addresses", 9862),
            ("scm.members om.scm_addresses datanode.scm_addresses fs.scm_addresses client.scm_addresses", 9860),
            ("fs.peer_gateways", 9866),
        ] {
            for name in names.split(' ') {
                assert_eq!(load(&format!("{name} = 'h1, h2'")), load(&format!("{name} = ['h1:{port}', 'h2:{port}']")));
            }
        }
        for name in ["om.admins", "scm.admins", "om.groups.dev", "s3.domains", "datanode.volumes"] {
            assert_eq!(load(&format!("{name} = ['a, b']")), load(&format!("{name} = ['a', 'b']")), "{name}");
        }
        let error = load_text(directory.path(), "om.groups.dev = ['oidc:Doe, John']", "").unwrap_err();
        assert!(error.contains("om.groups.dev: the comma before `John`"), "{error}");
        assert_eq!(load("datanode.volumes = '[SSD]a,b'"), load("datanode.volumes = ['[SSD]a', 'b']"));
    }

    #[test]
    fn no_setting_reports_a_wrong_value_in_rust_terms() {
        fn names(prefix: &str, table: &toml::Table) -> Vec<String> {
            let with_children = |(key, value): (&String, &toml::Value)| {
                let name = format!("{prefix}{key}");
                let children = value.as_table().map(|table| names(&format!("{name}."), table));
                children.unwrap_or_default().into_iter().chain([name])
            };
            table.iter().flat_map(with_children).collect()
        }
        for name in names("", &toml::Table::try_from(Settings::default()).unwrap()) {
            for value in ["'?'", "-1", "0.5", "true", "[1]", "{ x = 1 }", "99999999999"] {
                let parsed = ozone_common::config::parse::<Settings>(Path::new("x"), &format!("{name} = {value}"));
                let error = parsed.err().map(|error| error.to_string()).unwrap_or_default();
                let terms = ["usize", "u16", "u32", "u64", "f64", "struct", "enum", "sequence", "variant", "a map"];
                assert!(!terms.iter().any(|term| error.contains(term)), "{name} = {value}: {error}");
            }
        }
    }

    #[test]
    fn an_old_name_is_refused_with_the_current_one_in_every_source() {
        let directory = tempfile::tempdir().unwrap();
        for Renamed { section, old, new } in RENAMED {
            let name = format!("{section}.{old}");
            let variable = format!("OZONE__{}", name.replace('.', "__").to_uppercase());
            let error = |sources: Sources| Settings::load(&sources).unwrap_err().to_string();
            for (error, origin) in [
                (load_text(directory.path(), &format!("\n{name} = 1"), "").unwrap_err(), "line 2"),
                (error(Sources { env: vec![(variable.clone(), "1".into())], ..Sources::default() }), &variable),
                (error(Sources { flags: vec![(name.clone(), "1".into())], ..Sources::default() }), &name),
            ] {
                assert!(error.contains(origin) && error.ends_with(&format!("write `{new}` instead")), "{error}");
            }
        }
    }

    #[test]
    fn an_unknown_log_level_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let error = load_text(directory.path(), "telemetry.log_filter = 'inof'", "").unwrap_err();
        assert!(error.starts_with("telemetry.log_filter: unknown log level `inof`"), "{error}");
    }
}
