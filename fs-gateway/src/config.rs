//! Settings of the gateway; the default is a working development node.

use ozone_client::Tuning;
use ozone_client::fs::path::Root;
use ozone_common::Error;
use ozone_common::config::{ByteSize, TimeSpan};
use serde::{Deserialize, Serialize};

/// The section `fs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Where WebHDFS is served; port 0 = any free one.
    pub bind: String,
    /// Where `hdfs://` leads: Hadoop's RPC.
    pub rpc_bind: String,
    /// The same for `ofs://`, where `/` has all volumes.
    pub ofs_bind: String,
    /// Where clients of both bring and fetch bytes.
    pub data_bind: String,
    /// Where metrics and health are served.
    pub http_bind: String,
    /// What `/` is: `/VOLUME/BUCKET`, a bucket that is made where it is absent, or `/` for all volumes. Whatever it is, `/.reserved/volumes` has them all.
    pub root: String,
    /// `data_bind` of further gateways, as clients reach them: they read there, and go on writing, where this one does not answer.
    pub others: Vec<String>,
    /// The key-space manager's members.
    pub om_addresses: Vec<String>,
    /// The container manager's, which know how much room there is.
    pub scm_addresses: Vec<String>,
    /// Connections served at once, for each port; more wait to be accepted.
    pub connections_max: usize,
    /// Memory for bytes under way in both directions. Large requests and answers of RPC have half as much, beside that.
    pub memory_max: ByteSize,
    /// Memory for what other gateways answered before it was durable, beside that. Where it is full their writes go on, but would not outlive them.
    pub standby_memory_max: ByteSize,
    /// Memory for bytes that are read again and again, beside both; 0 = none are kept.
    pub cache_max: ByteSize,
    /// How long a connection may take to finish a call or packet, or not take what is sent to it.
    pub stall_timeout: TimeSpan,
    /// How long an operation may take, not counting the transfer of bytes.
    pub request_timeout: TimeSpan,
    /// Whether clients that ask for a delegation token get one even without `security.enabled`.
    pub always_issue_tokens: bool,
    /// Sizes and times of the data path.
    pub client: Tuning,
    /// Whether connections are authenticated in full. Clients then need a delegation token, and may come from other machines.
    #[serde(skip)] // `security.enabled`, which all roles share
    pub security_enabled: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bind: "127.0.0.1:14000".into(),
            rpc_bind: "127.0.0.1:8020".into(),
            ofs_bind: "127.0.0.1:8021".into(),
            data_bind: "127.0.0.1:9866".into(),
            http_bind: "127.0.0.1:14002".into(),
            root: "/s3v/hdfs".into(),
            others: Vec::new(),
            om_addresses: vec!["127.0.0.1:9862".into()],
            scm_addresses: vec!["127.0.0.1:9860".into()],
            connections_max: 4096,
            memory_max: ByteSize::mib(512),
            standby_memory_max: ByteSize::mib(512),
            cache_max: ByteSize::mib(256),
            stall_timeout: TimeSpan::secs(60),
            request_timeout: TimeSpan::secs(30),
            always_issue_tokens: false,
            client: Tuning::default(),
            security_enabled: false,
        }
    }
}

impl Config {
    /// Checks the settings as a whole.
    ///
    /// # Errors
    /// `InvalidArgument` that names the setting and what would be right.
    pub fn validate(&self) -> Result<(), Error> {
        self.client.validate().map_err(|error| error.context("fs.client"))?;
        self.root()?;
        if self.om_addresses.is_empty() {
            return Err(Error::invalid("fs.om_addresses: at least one address is needed"));
        }
        if self.connections_max == 0 {
            return Err(Error::invalid("fs.connections_max: at least 1 is needed"));
        }
        if self.memory_max < ByteSize::mib(16) {
            return Err(Error::invalid("fs.memory_max: at least 16MiB are needed, for one stream in each direction"));
        }
        for other in &self.others {
            let port = other.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none_or(|port| port == 0) {
                return Err(Error::invalid(format!("fs.others: `{other}` is not host:port")));
            }
        }
        for (name, span) in [("stall_timeout", self.stall_timeout), ("request_timeout", self.request_timeout)] {
            if span < TimeSpan::secs(1) {
                return Err(Error::invalid(format!("fs.{name}: at least 1s is needed")));
            }
        }
        Ok(())
    }

    /// What `/` is.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn root(&self) -> Result<Root, Error> {
        self.root.parse().map_err(|error: Error| error.context("fs.root"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid_and_each_bound_is_checked() {
        Config::default().validate().unwrap();
        let broken: [fn(&mut Config); 7] = [
            |config| config.memory_max = ByteSize::mib(1),
            |config| config.root = "hdfs".into(),
            |config| config.om_addresses.clear(),
            |config| config.connections_max = 0,
            |config| config.others = vec!["host".into()],
            |config| config.stall_timeout = TimeSpan::millis(1),
            |config| config.client.prefetch = 0,
        ];
        for change in broken {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().is_err(), "{config:?}");
        }
    }
}
