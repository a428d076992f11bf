//! The OM's settings. The defaults describe a working development node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ozone_common::config::{ByteSize, TimeSpan, Updates};
use ozone_common::limits::{ALLOCATED_BLOCKS_MAX, CLOCK_SKEW_MS, INLINE_LENGTH_MAX};
use ozone_common::replication::Replication;
use ozone_common::{Error, check_ranges};
use ozone_consensus::network::{StartMode, check_address};
use ozone_rpc::address::MemberAddress;
use ozone_rpc::background::TaskList;
use ozone_rpc::local_trust::LocalTrust;
use ozone_rpc::rate_limit::Limits;
use serde::{Deserialize, Serialize};

use crate::background::notify::settings::{self as targets, KafkaTopic, Webhook};
use crate::background::ranger::{self, RangerSource};
use crate::core::Settings;

/// LIMIT: minimum of `store_memory`. With less, the store would flush a new file every few hundred changes.
const STORE_MEMORY_MIN: ByteSize = ByteSize::mib(16);

/// Settings of the Ozone Manager (OM), in the section `om`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Address on which the OM accepts RPCs from clients and gateways. Port 0 selects a free port.
    pub rpc_bind: String,
    /// Host name or IP address at which other hosts reach this OM. If empty, the host of `rpc_bind` is used.
    pub host: String,
    /// Address of the HTTP server for metrics and health checks.
    pub http_bind: String,
    /// File with the bearer token that a scrape of `/metrics` needs to get the series that name buckets. The file is read
    /// at each such scrape. If unset, a secure cluster serves these series to nobody.
    pub metrics_token_file: Option<PathBuf>,
    /// Directory in which the OM stores its data.
    pub data: PathBuf,
    /// Advertised addresses of the OMs in the group, which they use to find each other. A single OM needs none.
    #[serde(deserialize_with = "ozone_common::config::list::om_addresses")]
    pub members: Vec<String>,
    /// Addresses of all SCMs.
    #[serde(deserialize_with = "ozone_common::config::list::scm_addresses")]
    pub scm_addresses: Vec<String>,
    /// Users with administrator privileges, which allow every operation.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub admins: Vec<String>,
    /// Whether the OM enforces the ACLs of volumes, buckets and keys. If false, every user can access all of them,
    /// unless a policy has a `Deny`. If unset, ACLs are enforced whenever security is enabled.
    pub acl_enabled: Option<bool>,
    /// Whether a user's groups include those in the operating system of the OM's host, such as LDAP groups through SSSD.
    pub os_groups: bool,
    /// Users that only O3 knows, such as `["root", "svc-*"]`. They need no account in the LDAP directory, and nobody can
    /// log in under their names with a password or with OpenID Connect.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub local_users: Vec<String>,
    /// Services of Apache Ranger to which buckets can be bound, each under its name in Ranger. Give a table with either
    /// `urls` or `file`. `urls` can have `user`, `password_file`, `keytab`, `ca_file` and `allow_http`. `file` can have
    /// `roles_file` and `tags_file`. Both can have `interval`.
    pub ranger: BTreeMap<String, RangerSource>,
    /// Whether the audit log also records reads that were allowed.
    pub audit_reads: bool,
    /// Group whose members pass all checks of POSIX permissions, as admins do. Empty for none.
    pub superuser_group: String,
    /// Default replication of new buckets: `RATIS/THREE`, `RATIS/TWO`, or an erasure code such as `EC/rs-6-3-1024k`.
    pub replication: String,
    /// Time after which a block grant expires unless the writer renews it.
    pub grant_ttl: TimeSpan,
    /// Maximum bytes that the block grants of one user's native clients can hold, with replicas and parity. They also
    /// hold at most three quarters of the cluster's free space.
    pub uncommitted_max: ByteSize,
    /// Number of block IDs that the OM prefetches from the SCM for blocks of up to 1 MiB.
    pub pool_small_blocks: u32,
    /// Number of block IDs that the OM prefetches from the SCM for blocks larger than 1 MiB.
    pub pool_large_blocks: u32,
    /// Time after which the OM discards prefetched block IDs.
    pub pool_ttl: TimeSpan,
    /// Time for which a read token is valid. The blocks of a deleted key are kept for at least this long.
    pub read_token_ttl: TimeSpan,
    /// Maximum time beyond `read_token_ttl` for which a running download can keep the blocks of an overwritten or
    /// deleted key.
    pub read_lease_max: TimeSpan,
    /// Time for which the OM caches the locations of a container's replicas.
    pub location_cache_ttl: TimeSpan,
    /// Maximum size of an object that is stored in the OM instead of on datanodes, if its bucket allows inline values.
    pub inline_max: ByteSize,
    /// Disk space of all inline values at which buckets with the inline policy `auto` store new objects on datanodes.
    pub inline_total_max: ByteSize,
    /// Maximum memory for the store's block cache, indexes, filters and write buffers. It is allocated on demand, and
    /// the limit holds for any number of keys. With 1 GiB per 100 million keys, a lookup needs one disk read.
    pub store_memory: ByteSize,
    /// Disk space that is reserved so that deletes still work when the disk is full.
    pub disk_reserve: ByteSize,
    /// Webhooks that can receive bucket event notifications, such as `indexer = "http://10.0.0.7:8080/events"`. A
    /// bucket selects a webhook by using its name as the last part of an ARN. Instead of the URL, give a table with
    /// `url` and any of `token`, `token_file`, `user`, `password`, `password_file`, `ca_file`, `certificate_file`,
    /// `key_file`, `volumes`, `records_per_request`, `concurrency` and `timeout`.
    #[serde(with = "targets::by_name")]
    pub webhooks: BTreeMap<String, Webhook>,
    /// Kafka topics that can receive bucket event notifications, such as `lake = "10.0.0.8:9092,10.0.0.9:9092/events"`.
    /// The names must differ from the names in `webhooks`. Instead of the address, give a table with `address` and any
    /// of `tls`, `ca_file`, `certificate_file`, `key_file`, `sasl`, `user`, `password`, `password_file`, `volumes` and
    /// `timeout`.
    #[serde(with = "targets::by_name")]
    pub kafka_topics: BTreeMap<String, KafkaTopic>,
    /// The users of each group that ACLs and policies refer to, such as `dev = ["alice", "bob"]`.
    pub groups: BTreeMap<String, Vec<String>>,
    /// Time without a lease renewal after which another writer may append to an open file.
    pub lease_soft_limit: TimeSpan,
    /// Time without a lease renewal after which the OM closes an open file, with all its acknowledged data.
    pub lease_hard_limit: TimeSpan,
    /// Time after which the OM aborts an incomplete multipart upload. 0s disables the limit.
    pub multipart_upload_ttl: TimeSpan,
    /// Minimum time for which keys deleted by `ozone fs` and `ozone sh` stay in the trash. 0s disables the trash.
    pub trash_interval: TimeSpan,
    /// The LDAP directory.
    pub ldap: ozone_ldap::Settings,
    /// How the OM starts if its data directory is empty.
    #[serde(skip)] // Set by a command-line flag.
    pub beginning: StartMode,
    /// Whether all connections must authenticate. If false, the OM binds only to loopback addresses.
    #[serde(skip)] // Copied from `security.enabled`, which all roles share.
    pub security_enabled: bool,
    /// The Unix users and host names that are trusted without a credential.
    #[serde(skip)] // Set from the section `security` when the role starts.
    pub local_trust: LocalTrust,
    /// The filesystem gateway's root, as `/VOLUME/BUCKET`. Only admins and gateways may create it.
    #[serde(skip)] // Copied from `fs.root`.
    pub filesystem_root: String,
    /// The mode of that bucket's root directory when it is created.
    #[serde(skip)] // Copied from `fs.root_mode`.
    pub filesystem_root_mode: u32,
    /// The source of the master keys of SSE-KMS.
    #[serde(skip)] // Copied from the `s3.kms*` settings.
    pub kms: ozone_kms::Settings,
    /// The request and bandwidth limits.
    #[serde(skip)] // Set from the `limits` section, which the OM and the gateways share.
    pub limits: Limits,
    /// The settings of later reloads.
    #[serde(skip)]
    pub updates: Updates<Config>,
    /// The list to which the role adds its background tasks.
    #[serde(skip)]
    pub tasks: TaskList,
    /// The sizes of pages, batches and queues.
    #[serde(skip)] // Only the simulator changes them.
    pub internal_limits: &'static crate::core::Limits,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            rpc_bind: "127.0.0.1:9862".into(),
            host: String::new(),
            http_bind: "127.0.0.1:9874".into(),
            metrics_token_file: None,
            data: PathBuf::from("om"),
            members: Vec::new(),
            scm_addresses: vec!["127.0.0.1:9860".into()],
            admins: vec!["root".into()],
            acl_enabled: None,
            os_groups: true,
            local_users: vec!["root".into()],
            ranger: BTreeMap::new(),
            ldap: ozone_ldap::Settings::default(),
            audit_reads: false,
            superuser_group: String::new(),
            replication: Replication::default().to_string(),
            grant_ttl: TimeSpan::mins(10),
            uncommitted_max: ByteSize::gib(16 << 10),
            pool_small_blocks: 4096,
            pool_large_blocks: 16,
            pool_ttl: TimeSpan::mins(5),
            read_token_ttl: TimeSpan::secs(60),
            read_lease_max: TimeSpan::hours(24),
            location_cache_ttl: TimeSpan::secs(60),
            inline_max: ByteSize::kib(4),
            inline_total_max: ByteSize::gib(64),
            store_memory: ByteSize::mib(128),
            disk_reserve: ByteSize::mib(32),
            webhooks: BTreeMap::new(),
            kafka_topics: BTreeMap::new(),
            groups: BTreeMap::new(),
            lease_soft_limit: TimeSpan::secs(60),
            lease_hard_limit: TimeSpan::mins(20),
            multipart_upload_ttl: TimeSpan::mins(30 * 24 * 60),
            trash_interval: TimeSpan::secs(0),
            beginning: StartMode::default(),
            security_enabled: false,
            local_trust: LocalTrust::default(),
            filesystem_root: String::new(),
            filesystem_root_mode: ozone_proto::inode::DIRECTORY_MODE,
            kms: ozone_kms::Settings::default(),
            limits: Limits::default(),
            updates: Updates::default(),
            tasks: TaskList::default(),
            internal_limits: crate::core::Limits::DEFAULT,
        }
    }
}

/// Returns the groups of `user` in `groups`, which has the form of [`Config::groups`].
pub(crate) fn groups_in(groups: &BTreeMap<String, Vec<String>>, user: &str) -> Vec<String> {
    let contains_user = |users: &&Vec<String>| users.iter().any(|member| member == user);
    groups.iter().filter(|(_, users)| contains_user(users)).map(|(group, _)| group.clone()).collect()
}

impl Config {
    /// Returns the address at which other hosts reach this OM, as far as the settings determine it.
    pub fn advertised_address(&self) -> String {
        self.member_address().configured()
    }

    pub(crate) fn member_address(&self) -> MemberAddress<'_> {
        MemberAddress { host: &self.host, bind: &self.rpc_bind, members: &self.members }
    }

    /// Calls `read` with `admins` as of the latest reload.
    pub(crate) fn with_admins<T>(&self, read: impl FnOnce(&[String]) -> T) -> T {
        read(&self.updates.latest().as_deref().unwrap_or(self).admins)
    }

    /// Returns whether `user` is in `admins` as of the latest reload.
    pub(crate) fn is_admin(&self, user: &str) -> bool {
        self.with_admins(|admins| admins.iter().any(|admin| admin == user))
    }

    /// Returns the groups that `user` belongs to.
    pub fn groups_of(&self, user: &str) -> Vec<String> {
        groups_in(&self.groups, user)
    }

    /// Returns whether one of `groups` is the superuser group.
    pub fn is_superuser_group(&self, groups: &[String]) -> bool {
        !self.superuser_group.is_empty() && groups.contains(&self.superuser_group)
    }

    /// Returns whether the OM enforces native ACLs.
    pub fn enforces_acls(&self) -> bool {
        self.acl_enabled.unwrap_or(self.security_enabled)
    }

    /// Returns whether users must authenticate but ACLs are off, so that every user can still access all files.
    pub(crate) fn is_secured_without_acls(&self) -> bool {
        self.security_enabled && !self.enforces_acls()
    }

    /// Returns the paths of the notification targets' certificate and credential files.
    pub fn target_files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let webhooks = self.webhooks.values_mut().flat_map(Webhook::files_mut);
        webhooks.chain(self.kafka_topics.values_mut().flat_map(KafkaTopic::files_mut))
    }

    /// Returns the settings that the core needs to execute commands.
    pub fn settings(&self) -> Settings {
        Settings {
            read_token_ttl_ms: self.read_token_ttl.as_millis(),
            inline_max: u32::try_from(self.inline_max.get()).unwrap_or(u32::MAX),
            acl_enabled: self.enforces_acls(),
            public_without_acl: self.acl_enabled.is_none(),
            lease_soft_limit_ms: self.lease_soft_limit.as_millis(),
            limits: self.internal_limits,
        }
    }

    /// Parses the replication requested for a new bucket. An empty string selects the configured default.
    ///
    /// # Errors
    /// `InvalidArgument` if the value is not a valid replication for a bucket.
    pub fn bucket_replication(&self, requested: &str) -> Result<Replication, Error> {
        Replication::parse_requested(&if requested.is_empty() { self.default_replication() } else { requested.into() })
    }

    /// Returns `replication` as of the latest reload.
    pub fn default_replication(&self) -> String {
        self.updates.latest().as_deref().unwrap_or(self).replication.clone()
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// `InvalidArgument`, with a message that names the invalid setting and its allowed values.
    pub fn validate(&self) -> Result<(), Error> {
        check_address("om", self.member_address())?;
        check_ranges!("om.", self;
            grant_ttl: TimeSpan::millis(2 * CLOCK_SKEW_MS).. => "write tokens expire 30s earlier",
            uncommitted_max: ByteSize::gib(4).. => "it must fit the grants of one client",
            pool_small_blocks: 1..=ALLOCATED_BLOCKS_MAX,
            pool_large_blocks: 1..=ALLOCATED_BLOCKS_MAX,
            pool_ttl: TimeSpan::millis(1).. => "every block ID passes through the pool",
            read_token_ttl: TimeSpan::secs(1)..,
            inline_max: ..=ByteSize(INLINE_LENGTH_MAX as u64),
            store_memory: STORE_MEMORY_MIN..,
            disk_reserve: ..=ByteSize::SETTING_MAX,
            lease_soft_limit: TimeSpan::secs(60).. => "writers renew their leases every 20s",
            lease_hard_limit: self.lease_soft_limit.. => "that is om.lease_soft_limit",
        )?;
        if let Err(error) = self.bucket_replication("") {
            return Err(error.context("om.replication"));
        }
        targets::validate(&self.webhooks, &self.kafka_topics)?;
        self.ldap.validate()?;
        ranger::validate(&self.ranger)?;
        if self.scm_addresses.is_empty() {
            return Err(Error::invalid("om.scm_addresses: must contain at least one address"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_defaults_and_rejects_invalid_settings() {
        assert!(Config::default().validate().is_ok());
        let invalid_changes: [fn(&mut Config); 13] = [
            |config| config.webhooks = [("a".to_owned(), "a:80".into())].into(),
            |config| config.kafka_topics = [("a".to_owned(), "a:80".into())].into(),
            |config| {
                config.webhooks = [("a".to_owned(), "http://a/".into())].into();
                config.kafka_topics = [("a".to_owned(), "a:80/b".into())].into();
            },
            |c| c.replication = "EC-SMALL/rs-3-2-1024k".into(),
            |config| config.lease_soft_limit = TimeSpan::secs(59),
            |config| config.lease_hard_limit = TimeSpan::secs(59),
            |config| config.grant_ttl = TimeSpan::secs(59),
            |config| config.uncommitted_max = ByteSize::gib(3),
            |config| config.read_token_ttl = TimeSpan::millis(999),
            |config| config.inline_max = ByteSize(INLINE_LENGTH_MAX as u64 + 1),
            |config| config.store_memory = ByteSize::mib(15),
            |config| config.pool_large_blocks = 0,
            |config| config.scm_addresses.clear(),
        ];
        for change in invalid_changes {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().is_err(), "{config:?}");
        }
    }

    #[test]
    fn detects_security_without_acls() {
        for (security_enabled, acl_enabled, expected) in
            [(false, None, false), (true, None, false), (true, Some(false), true), (true, Some(true), false)]
        {
            let config = Config { security_enabled, acl_enabled, ..Config::default() };
            assert_eq!(config.is_secured_without_acls(), expected);
        }
    }
}
