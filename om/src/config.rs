//! Settings of the key-space manager; the default is a working development node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ozone_common::Error;
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::limits::{CLOCK_SKEW_MS, INLINE_LENGTH_MAX};
use ozone_common::replication::Replication;
use ozone_consensus::network::{Beginning, check_address};
use serde::{Deserialize, Serialize};

use crate::background::notify::{kafka, webhook};
use crate::core::Settings;

/// Thrice the time after which writers renew.
const LEASE_LIMIT_MIN_MS: u64 = 60_000;

/// LIMIT: below it every few hundred changes would be a file of their own.
const STORE_MEMORY_MIN: u64 = 16 << 20;

/// The section `om`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Where clients and gateways call; port 0 = any free one.
    pub rpc_bind: String,
    /// Where metrics and health are served.
    pub http_bind: String,
    /// This role's own folder.
    pub data: PathBuf,
    /// Addresses (`rpc_bind`) of all members of the group, where there are several: how they find each other.
    pub members: Vec<String>,
    /// The container manager's members.
    pub scm_addresses: Vec<String>,
    /// Users who may do everything.
    pub admins: Vec<String>,
    /// Whether volumes, buckets and keys have lists of rights that are in force. Without it every user may use all of them.
    pub acl_enabled: bool,
    /// How keys of a new bucket are kept where its maker does not say: `RATIS/THREE`, or an erasure code such as `EC/rs-6-3-1024k`.
    pub replication: String,
    /// How long a grant of blocks lives unless it is renewed.
    pub grant_ttl: TimeSpan,
    /// Block ids fetched from the SCM ahead, for small blocks.
    pub pool_small_blocks: u32,
    /// The same for blocks of more than 1 MiB.
    pub pool_large_blocks: u32,
    /// How long ids fetched ahead are good.
    pub pool_ttl: TimeSpan,
    /// How long a token for reading lives; blocks are freed no earlier than that after their delete.
    pub read_token_ttl: TimeSpan,
    /// How long a running download may keep the blocks of an overwritten or deleted key, beyond `read_token_ttl`.
    pub read_lease_max: TimeSpan,
    /// How long a container's locations are taken as known.
    pub location_cache_ttl: TimeSpan,
    /// Largest value that travels inside a commit, where a bucket may have such.
    pub inline_max: ByteSize,
    /// Memory for the store, taken as needed, whatever the number of keys: blocks read, indexes, filters, and rows not yet written to files. With 1 GiB for 100
    /// million keys a key is found by one read of the disk.
    pub store_memory: ByteSize,
    /// Disk space kept back, so that deletes still work when the disk is full.
    pub disk_reserve: ByteSize,
    /// Who can be told what happens to keys, such as `indexer = "http://10.0.0.7:8080/events"`. Buckets name them at the end of an ARN.
    pub webhooks: BTreeMap<String, String>,
    /// Topics of Kafka for the same, by their brokers: `lake = "10.0.0.8:9092,10.0.0.9:9092/events"`. No name is also a webhook's.
    pub kafka_topics: BTreeMap<String, String>,
    /// Users of groups that lists of rights name, such as `dev = ["alice", "bob"]`.
    pub groups: BTreeMap<String, Vec<String>>,
    /// How long the writer of an open file is silent before somebody else may append to it,
    pub lease_soft_limit: TimeSpan,
    /// and before the file is closed as it was synced last.
    pub lease_hard_limit: TimeSpan,
    /// How long a multipart upload may take; after that it is aborted. 0s = as long as it likes.
    pub multipart_upload_ttl: TimeSpan,
    /// How long what `ozone fs` and `ozone sh` delete stays in the trash at least; 0s = there is none.
    pub trash_interval: TimeSpan,
    /// What an empty folder is to become.
    #[serde(skip)] // a flag of the command
    pub beginning: Beginning,
    /// Whether connections are authenticated in full; without it only loopback addresses are bound.
    #[serde(skip)] // `security.enabled`, which all roles share
    pub security_enabled: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            rpc_bind: "127.0.0.1:9862".into(),
            http_bind: "127.0.0.1:9874".into(),
            data: PathBuf::from("om"),
            members: Vec::new(),
            scm_addresses: vec!["127.0.0.1:9860".into()],
            admins: vec!["root".into()],
            acl_enabled: false,
            replication: Replication::default().to_string(),
            grant_ttl: TimeSpan::mins(10),
            pool_small_blocks: 4096,
            pool_large_blocks: 16,
            pool_ttl: TimeSpan::mins(5),
            read_token_ttl: TimeSpan::secs(60),
            read_lease_max: TimeSpan::hours(24),
            location_cache_ttl: TimeSpan::secs(60),
            inline_max: ByteSize::kib(4),
            store_memory: ByteSize::mib(128),
            disk_reserve: ByteSize::mib(32),
            webhooks: BTreeMap::new(),
            kafka_topics: BTreeMap::new(),
            groups: BTreeMap::new(),
            lease_soft_limit: TimeSpan::secs(60),
            lease_hard_limit: TimeSpan::mins(20),
            multipart_upload_ttl: TimeSpan::mins(30 * 24 * 60),
            trash_interval: TimeSpan::secs(0),
            beginning: Beginning::default(),
            security_enabled: false,
        }
    }
}

impl Config {
    /// The groups that a user belongs to.
    pub fn groups_of(&self, user: &str) -> Vec<String> {
        let has = |users: &&Vec<String>| users.iter().any(|member| member == user);
        self.groups.iter().filter(|(_, users)| has(users)).map(|(group, _)| group.clone()).collect()
    }

    /// Whether users have to prove who they are, and may then use everybody's files all the same.
    pub(crate) fn is_secured_without_acls(&self) -> bool {
        self.security_enabled && !self.acl_enabled
    }

    /// What changes are judged by.
    pub fn settings(&self) -> Settings {
        Settings {
            read_token_life_ms: self.read_token_ttl.as_millis(),
            inline_max: u32::try_from(self.inline_max.get()).unwrap_or(u32::MAX),
            acl_enabled: self.acl_enabled,
            lease_soft_limit_ms: self.lease_soft_limit.as_millis(),
        }
    }

    /// The replication of a bucket's maker; empty is the default.
    ///
    /// # Errors
    /// `InvalidArgument` for what no bucket can have.
    pub fn bucket_replication(&self, asked: &str) -> Result<Replication, Error> {
        Replication::asked(if asked.is_empty() { &self.replication } else { asked })
    }

    /// Checks the settings as a whole.
    ///
    /// # Errors
    /// `InvalidArgument` that names the setting and what would be right.
    pub fn validate(&self) -> Result<(), Error> {
        check_address("om.rpc_bind", &self.rpc_bind, &self.members)?;
        if self.grant_ttl.as_millis() < 2 * CLOCK_SKEW_MS {
            return Err(Error::invalid("om.grant_ttl: at least 60s are needed, since tokens end 30s earlier"));
        }
        if self.read_token_ttl.as_millis() < 1000 {
            return Err(Error::invalid("om.read_token_ttl: at least 1s is needed"));
        }
        if self.lease_soft_limit.as_millis() < LEASE_LIMIT_MIN_MS {
            return Err(Error::invalid("om.lease_soft_limit: at least 60s are needed, since writers renew every 20s"));
        }
        if self.lease_hard_limit < self.lease_soft_limit {
            return Err(Error::invalid("om.lease_hard_limit: at least om.lease_soft_limit"));
        }
        if self.store_memory.get() < STORE_MEMORY_MIN {
            return Err(Error::invalid("om.store_memory: at least 16MiB are needed"));
        }
        if self.inline_max.get() > INLINE_LENGTH_MAX as u64 {
            return Err(Error::invalid(format!("om.inline_max: at most {INLINE_LENGTH_MAX} bytes are possible")));
        }
        if self.pool_small_blocks == 0 || self.pool_large_blocks == 0 {
            return Err(Error::invalid("om.pool_small_blocks and om.pool_large_blocks: at least 1 is needed"));
        }
        if let Err(error) = self.bucket_replication("") {
            return Err(error.context("om.replication"));
        }
        for (name, url) in &self.webhooks {
            webhook::parse(url).map_err(|error| error.context(format!("om.webhooks.{name}")))?;
        }
        for (name, address) in &self.kafka_topics {
            kafka::parse(address).map_err(|error| error.context(format!("om.kafka_topics.{name}")))?;
            if self.webhooks.contains_key(name) {
                return Err(Error::invalid(format!("om.kafka_topics.{name}: om.webhooks has this name too")));
            }
        }
        if self.scm_addresses.is_empty() {
            return Err(Error::invalid("om.scm_addresses: at least one address is needed"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid_and_each_bound_is_checked() {
        assert!(Config::default().validate().is_ok());
        let broken: [fn(&mut Config); 12] = [
            |config| config.webhooks = [("a".to_owned(), "a:80".to_owned())].into(),
            |config| config.kafka_topics = [("a".to_owned(), "a:80".to_owned())].into(),
            |config| {
                config.webhooks = [("a".to_owned(), "http://a/".to_owned())].into();
                config.kafka_topics = [("a".to_owned(), "a:80/b".to_owned())].into();
            },
            |c| c.replication = "EC-SMALL/rs-3-2-1024k".into(),
            |config| config.lease_soft_limit = TimeSpan::secs(59),
            |config| config.lease_hard_limit = TimeSpan::secs(59),
            |config| config.grant_ttl = TimeSpan::secs(59),
            |config| config.read_token_ttl = TimeSpan::millis(999),
            |config| config.inline_max = ByteSize(INLINE_LENGTH_MAX as u64 + 1),
            |config| config.store_memory = ByteSize::mib(15),
            |config| config.pool_large_blocks = 0,
            |config| config.scm_addresses.clear(),
        ];
        for change in broken {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().is_err(), "{config:?}");
        }
    }

    #[test]
    fn security_without_lists_of_rights_is_noticed() {
        for (security_enabled, acl_enabled, expected) in
            [(false, false, false), (true, false, true), (true, true, false)]
        {
            let config = Config { security_enabled, acl_enabled, ..Config::default() };
            assert_eq!(config.is_secured_without_acls(), expected);
        }
    }
}
