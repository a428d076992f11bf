//! Settings of the gateway; the default is a working development node.

use std::time::Duration;

use ozone_client::Tuning;
use ozone_client::fs::path::Root;
use ozone_common::Error;
use ozone_common::config::{ByteSize, TimeSpan};
use serde::{Deserialize, Serialize};

/// LIMIT: time for one message, if `fs.stall_timeout` is longer.
pub(crate) const MESSAGE_TIMEOUT_MAX: Duration = Duration::from_secs(60);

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
    pub peer_gateways: Vec<String>,
    /// The key-space manager's members.
    pub om_addresses: Vec<String>,
    /// The container manager's, which know how much room there is.
    pub scm_addresses: Vec<String>,
    /// Connections served at once, for each port; more wait to be accepted.
    pub connections_max: usize,
    /// Memory for the buffers of fast transfers; one open transfer is allowed per 96 KiB of it. Large requests and
    /// answers of RPC have half as much, beside that.
    pub memory_max: ByteSize,
    /// Memory for what other gateways answered before it was durable, beside that. Where it is full their writes go on, but would not outlive them.
    pub standby_memory_max: ByteSize,
    /// Memory for bytes that are read again and again, beside both; 0 = none are kept.
    pub cache_max: ByteSize,
    /// How long a client may make no progress in a packet or a download. Calls and requests get a minute at most.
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
            peer_gateways: Vec::new(),
            om_addresses: vec!["127.0.0.1:9862".into()],
            scm_addresses: vec!["127.0.0.1:9860".into()],
            connections_max: 16_384,
            memory_max: ByteSize::mib(512),
            standby_memory_max: ByteSize::mib(512),
            cache_max: ByteSize::mib(256),
            stall_timeout: TimeSpan::mins(10),
            request_timeout: TimeSpan::secs(30),
            always_issue_tokens: false,
            client: Tuning::default(),
            security_enabled: false,
        }
    }
}

impl Config {
    /// Returns how long a client, which may not be authenticated yet, may take for one message.
    pub(crate) fn message_timeout(&self) -> Duration {
        self.stall_timeout.duration().min(MESSAGE_TIMEOUT_MAX)
    }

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
        for other in &self.peer_gateways {
            let port = other.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none_or(|port| port == 0) {
                return Err(Error::invalid(format!("fs.peer_gateways: `{other}` is not host:port")));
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
            |config| config.peer_gateways = vec!["host".into()],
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
