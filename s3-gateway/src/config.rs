//! Settings of the gateway; the default is a working development node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ozone_client::Tuning;
use ozone_common::Error;
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::replication::Replication;
use serde::{Deserialize, Serialize};

use crate::object_meta::{STANDARD, STORAGE_CLASSES};
use crate::sts::is_place;

/// The section `s3`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether S3 is served without TLS.
    pub plain: bool,
    /// Where it is, then; port 0 = any free one.
    pub bind: String,
    /// Where S3 is served over TLS, where a certificate is named.
    pub tls_bind: String,
    /// The certificate, PEM, and those that vouch for it below. What the files hold may change at any time: it is read again within seconds.
    pub tls_certificate: Option<PathBuf>,
    /// Its private key, PEM.
    pub tls_key: Option<PathBuf>,
    /// Where metrics and health are served.
    pub http_bind: String,
    /// Domains of virtual-host addressing: `Host: BUCKET.DOMAIN` is the bucket. Path style works in any case.
    pub domains: Vec<String>,
    /// Below these, `BUCKET.domain` is the bucket's website.
    pub website_domains: Vec<String>,
    /// The region that clients must sign for.
    pub region: String,
    /// Whose the objects of new buckets are, where CreateBucket does not say: `BucketOwnerEnforced`, which is S3's, has no ACLs; with `BucketOwnerPreferred` and `ObjectWriter` they
    /// count.
    pub object_ownership: ObjectOwnership,
    /// Whether new buckets block public access, as S3's do, until their owner takes the block away.
    pub block_public_access: bool,
    /// The key-space manager's members.
    pub om_addresses: Vec<String>,
    /// Connections served at once, with TLS and without; more wait to be accepted.
    pub connections_max: usize,
    /// Requests worked on at once, not counting those of which only the answer's body is still to go out; more are told to slow down.
    pub requests_max: usize,
    /// Memory for the buffers of fast transfers and of short requests. One open transfer is allowed per 96 KiB of it.
    pub memory_max: ByteSize,
    /// How long a request waits for its part of that memory before it is told to slow down.
    pub memory_wait: TimeSpan,
    /// How long a connection may be idle, or take for TLS's handshake or to send a request's head.
    pub head_timeout: TimeSpan,
    /// How long a client may be silent in the middle of a body, or not take what is sent to it.
    pub body_timeout: TimeSpan,
    /// How long an operation may take, not counting the transfer of its body.
    pub request_timeout: TimeSpan,
    /// How long a secret is taken as known, hence how long one that was revoked still works.
    pub secret_cache_ttl: TimeSpan,
    /// Where the keys of SSE-KMS are: `file:/PATH` of a key file, or `http://HOST:PORT/kms` of a KMS that speaks Hadoop's protocol; empty: nowhere.
    pub kms: String,
    /// Whether keys of SSE-C may come without TLS from other hosts, which S3 refuses: whoever sees the traffic could read them. For gateways behind a proxy that speaks TLS.
    pub plain_customer_keys: bool,
    /// How objects of a storage class are kept, such as `STANDARD_IA = "EC/rs-6-3-1024k@HDD"`. `STANDARD`, and classes that are not named, are kept as their bucket says.
    pub storage_classes: BTreeMap<String, String>,
    /// How long requests under way may take to end when the gateway stops.
    pub drain_timeout: TimeSpan,
    /// An identity provider that vouches for people the cluster does not know.
    pub oidc: Oidc,
    /// Sizes and times of the data path.
    pub client: Tuning,
    /// Whether connections are authenticated in full; without it only loopback addresses are bound.
    #[serde(skip)] // `security.enabled`, which all roles share
    pub security_enabled: bool,
}

/// Whose objects are.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObjectOwnership {
    /// The bucket owner's.
    #[default]
    BucketOwnerEnforced,
    /// The writer's, unless they leave it to the bucket's owner.
    BucketOwnerPreferred,
    /// The writer's.
    ObjectWriter,
}

/// An identity provider (OpenID Connect), for `AssumeRoleWithWebIdentity`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Oidc {
    /// As its tokens name it (`iss`), such as `https://idp.example`; empty: there is none.
    pub issuer: String,
    /// For whom its tokens must be (`aud`).
    pub client_id: String,
    /// Where its public keys are, a JWKS: `file:/PATH` or a URL.
    pub keys: String,
    /// Which claim is the user's name. Here they are called `oidc:NAME`,
    pub user_claim: String,
    /// and the groups that this one names likewise.
    pub groups_claim: String,
}

impl Default for Oidc {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            client_id: String::new(),
            keys: String::new(),
            user_claim: "sub".into(),
            groups_claim: "groups".into(),
        }
    }
}

impl Oidc {
    /// Whether there is one.
    pub const fn is_set(&self) -> bool {
        !self.issuer.is_empty()
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            plain: true,
            bind: "127.0.0.1:9878".into(),
            tls_bind: "127.0.0.1:9879".into(),
            tls_certificate: None,
            tls_key: None,
            http_bind: "127.0.0.1:19878".into(),
            domains: vec!["localhost".into()],
            website_domains: vec!["s3-website.localhost".into()],
            region: "us-east-1".into(),
            object_ownership: ObjectOwnership::default(),
            block_public_access: true,
            om_addresses: vec!["127.0.0.1:9862".into()],
            connections_max: 16384,
            requests_max: 8192,
            memory_max: ByteSize::mib(512),
            memory_wait: TimeSpan::secs(10),
            head_timeout: TimeSpan::secs(60),
            body_timeout: TimeSpan::mins(10),
            request_timeout: TimeSpan::secs(30),
            secret_cache_ttl: TimeSpan::secs(1),
            kms: String::new(),
            plain_customer_keys: false,
            storage_classes: BTreeMap::new(),
            drain_timeout: TimeSpan::secs(10),
            oidc: Oidc::default(),
            client: Tuning::default(),
            security_enabled: false,
        }
    }
}

impl Config {
    /// How objects of a storage class are kept; `None`: as their bucket says.
    ///
    /// # Errors
    /// `InvalidArgument` where that is no replication; [`Config::validate`] says so before.
    pub(crate) fn storage_class(&self, class: &str) -> Result<Option<Replication>, Error> {
        self.storage_classes.get(class).map(|text| Replication::asked(text)).transpose()
    }

    /// Checks the settings as a whole.
    ///
    /// # Errors
    /// `InvalidArgument` that names the setting and what would be right.
    pub fn validate(&self) -> Result<(), Error> {
        self.client.validate().map_err(|error| error.context("s3.client"))?;
        if self.om_addresses.is_empty() {
            return Err(Error::invalid("s3.om_addresses: at least one address is needed"));
        }
        if self.region.is_empty() || !self.region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
            return Err(Error::invalid("s3.region: letters, digits and `-` are needed, such as `us-east-1`"));
        }
        for domain in self.domains.iter().chain(&self.website_domains) {
            let label = |label: &str| {
                !label.is_empty() && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            };
            if !domain.split('.').all(label) {
                return Err(Error::invalid(format!(
                    "s3.domains: `{domain}` is no domain in lower case without a port"
                )));
            }
        }
        for class in self.storage_classes.keys() {
            if class == STANDARD || !STORAGE_CLASSES.contains(&class.as_str()) {
                let classes =
                    STORAGE_CLASSES.into_iter().filter(|class| *class != STANDARD).collect::<Vec<_>>().join(", ");
                return Err(Error::invalid(format!("s3.storage_classes: `{class}` is none of {classes}")));
            }
            self.storage_class(class).map_err(|error| error.context(format!("s3.storage_classes.{class}")))?;
        }
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            return Err(Error::invalid("s3.tls_certificate and s3.tls_key: each needs the other"));
        }
        if !self.plain && self.tls_certificate.is_none() {
            return Err(Error::invalid(
                "s3.plain: without it a certificate is needed (s3.tls_certificate, s3.tls_key)",
            ));
        }
        for (name, most) in [("connections_max", self.connections_max), ("requests_max", self.requests_max)] {
            if most == 0 {
                return Err(Error::invalid(format!("s3.{name}: at least 1 is needed")));
            }
        }
        if self.oidc.is_set() && (self.oidc.client_id.is_empty() || !is_place(&self.oidc.keys)) {
            return Err(Error::invalid(
                "s3.oidc: with an issuer, client_id is needed, and keys as `file:/PATH` or a URL of HTTP",
            ));
        }
        if self.memory_max < ByteSize::mib(16) {
            return Err(Error::invalid("s3.memory_max: at least 16MiB are needed, the body of one large object"));
        }
        for (name, span) in [
            ("head_timeout", self.head_timeout),
            ("body_timeout", self.body_timeout),
            ("request_timeout", self.request_timeout),
        ] {
            if span < TimeSpan::secs(1) {
                return Err(Error::invalid(format!("s3.{name}: at least 1s is needed")));
            }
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
        let broken: [fn(&mut Config); 16] = [
            |config| config.storage_classes = [("STANDARD".to_owned(), "ONE".to_owned())].into(),
            |config| config.storage_classes = [("TAPE".to_owned(), "ONE".to_owned())].into(),
            |config| config.storage_classes = [("GLACIER".to_owned(), "TWO".to_owned())].into(),
            |config| config.om_addresses.clear(),
            |config| config.region = "us east".into(),
            |config| config.region.clear(),
            |config| config.domains = vec!["localhost:9878".into()],
            |config| config.domains = vec!["a..b".into()],
            |config| config.connections_max = 0,
            |config| config.requests_max = 0,
            |config| config.plain = false,
            |config| config.tls_key = Some("key.pem".into()),
            |config| config.memory_max = ByteSize::mib(1),
            |config| config.head_timeout = TimeSpan::millis(1),
            |config| config.client.prefetch = 0,
            |config| config.oidc.issuer = "https://idp".into(),
        ];
        for change in broken {
            let mut config = Config::default();
            change(&mut config);
            assert!(config.validate().is_err(), "{config:?}");
        }
    }
}
