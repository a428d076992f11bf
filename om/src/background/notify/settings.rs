//! The settings of the targets in `om.webhooks` and `om.kafka_topics`. A target is a table, or just its address.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use ozone_common::Error;
use ozone_common::config::TimeSpan;
use ozone_common::name::VolumeName;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::credentials::Sources;
use super::{kafka, webhook};

/// LIMIT: maximum of a webhook's `records_per_request`.
const RECORDS_PER_REQUEST_MAX: u32 = 100;
/// LIMIT: maximum of a webhook's `concurrency`.
const CONCURRENCY_MAX: u32 = 64;
const TIMEOUT_DEFAULT: TimeSpan = TimeSpan::secs(5);

/// A setting that must not appear in logs or errors.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The original error quotes the value.
        String::deserialize(deserializer).map(Self).map_err(|_| de::Error::custom("expected a string in quotes"))
    }
}

/// An HTTP server that receives events in POST requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Webhook {
    /// The `http://` or `https://` URL. A user and password in it are sent with basic authentication.
    pub url: Secret,
    /// A bearer token. A value that contains a space is sent as the whole `Authorization` header.
    pub token: Option<Secret>,
    /// A file that contains the token.
    pub token_file: Option<PathBuf>,
    /// The user for basic authentication.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// A file that contains the password.
    pub password_file: Option<PathBuf>,
    /// A PEM file with certificates that are trusted in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// A PEM file with the client's certificate chain.
    pub certificate_file: Option<PathBuf>,
    /// A PEM file with the client's private key.
    pub key_file: Option<PathBuf>,
    /// The volumes and tenants whose buckets may use the target. By default, only `s3v` may.
    pub volumes: Option<Vec<String>>,
    /// Maximum number of events in a request.
    pub records_per_request: u32,
    /// Maximum number of requests in flight.
    pub concurrency: u32,
    /// Timeout of a request.
    pub timeout: TimeSpan,
}

impl Default for Webhook {
    fn default() -> Self {
        Self {
            url: Secret::default(),
            token: None,
            token_file: None,
            user: None,
            password: None,
            password_file: None,
            ca_file: None,
            certificate_file: None,
            key_file: None,
            volumes: None,
            records_per_request: 1,
            concurrency: 8,
            timeout: TIMEOUT_DEFAULT,
        }
    }
}

impl From<&str> for Webhook {
    fn from(url: &str) -> Self {
        Self { url: url.into(), ..Self::default() }
    }
}

impl Webhook {
    pub(crate) fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { token_file, password_file, ca_file, certificate_file, key_file, .. } = self;
        [token_file, password_file, ca_file, certificate_file, key_file].into_iter().flatten()
    }

    pub(super) fn credential_sources(&self, uses_tls: bool) -> Sources {
        Sources {
            uses_tls,
            ca_file: self.ca_file.clone(),
            identity_files: self.certificate_file.clone().zip(self.key_file.clone()),
            secret: self.token.clone().or_else(|| self.password.clone()),
            secret_file: self.token_file.clone().or_else(|| self.password_file.clone()),
        }
    }

    fn validate(&self) -> Result<(), Error> {
        let url = webhook::Url::parse(self.url.expose())?;
        let passwords = [self.password.is_some(), self.password_file.is_some()];
        let others = [self.token.is_some(), self.token_file.is_some(), url.user_info.is_some()];
        require(
            passwords.iter().chain(&others).filter(|is_set| **is_set).count() <= 1,
            "set only one of `token`, `token_file`, `password`, `password_file` and a user in the URL",
        )?;
        require(self.user.is_some() == passwords.contains(&true), "set `user` together with a password")?;
        require(self.user.as_ref().is_none_or(|user| !user.contains(':')), "`user` must not contain a colon")?;
        require(
            url.is_https() || self.ca_file.is_none() && self.certificate_file.is_none(),
            "`ca_file` and `certificate_file` need an https:// URL",
        )?;
        require(
            (1..=RECORDS_PER_REQUEST_MAX).contains(&self.records_per_request),
            format_args!("`records_per_request` must be between 1 and {RECORDS_PER_REQUEST_MAX}"),
        )?;
        require(
            (1..=CONCURRENCY_MAX).contains(&self.concurrency),
            format_args!("`concurrency` must be between 1 and {CONCURRENCY_MAX}"),
        )?;
        let identity = [&self.certificate_file, &self.key_file];
        validate_common(identity, self.token.as_ref(), self.volumes.as_deref(), self.timeout)
    }
}

/// A SASL mechanism with which the OM authenticates to Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mechanism {
    /// Sends the password itself (RFC 4616).
    #[serde(rename = "PLAIN", alias = "plain")]
    Plain,
    /// SCRAM with SHA-256 (RFC 7677).
    #[serde(rename = "SCRAM-SHA-256", alias = "scram-sha-256")]
    ScramSha256,
    /// SCRAM with SHA-512.
    #[serde(rename = "SCRAM-SHA-512", alias = "scram-sha-512")]
    ScramSha512,
}

/// A Kafka topic that receives one record per event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KafkaTopic {
    /// The bootstrap brokers and the topic, as `host:port[,host:port...]/topic`.
    pub address: String,
    /// Whether to connect with TLS. `ca_file` and `certificate_file` also enable it.
    pub tls: bool,
    /// A PEM file with certificates that are trusted in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// A PEM file with the client's certificate chain.
    pub certificate_file: Option<PathBuf>,
    /// A PEM file with the client's private key.
    pub key_file: Option<PathBuf>,
    /// The SASL mechanism.
    pub sasl: Option<Mechanism>,
    /// The SASL user.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// A file that contains the password.
    pub password_file: Option<PathBuf>,
    /// The volumes and tenants whose buckets may use the target. By default, only `s3v` may.
    pub volumes: Option<Vec<String>>,
    /// Timeout for connecting, and for a request.
    pub timeout: TimeSpan,
}

impl Default for KafkaTopic {
    fn default() -> Self {
        Self {
            address: String::new(),
            tls: false,
            ca_file: None,
            certificate_file: None,
            key_file: None,
            sasl: None,
            user: None,
            password: None,
            password_file: None,
            volumes: None,
            timeout: TIMEOUT_DEFAULT,
        }
    }
}

impl From<&str> for KafkaTopic {
    fn from(address: &str) -> Self {
        Self { address: address.to_owned(), ..Self::default() }
    }
}

impl KafkaTopic {
    pub(crate) fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { password_file, ca_file, certificate_file, key_file, .. } = self;
        [password_file, ca_file, certificate_file, key_file].into_iter().flatten()
    }

    pub(super) fn credential_sources(&self) -> Sources {
        Sources {
            uses_tls: self.tls || self.ca_file.is_some() || self.certificate_file.is_some(),
            ca_file: self.ca_file.clone(),
            identity_files: self.certificate_file.clone().zip(self.key_file.clone()),
            secret: self.password.clone(),
            secret_file: self.password_file.clone(),
        }
    }

    fn validate(&self) -> Result<(), Error> {
        kafka::parse(&self.address)?;
        let passwords = usize::from(self.password.is_some()) + usize::from(self.password_file.is_some());
        require(
            self.user.is_some() == self.sasl.is_some() && passwords == usize::from(self.sasl.is_some()),
            "set `sasl` together with `user` and one of `password` and `password_file`",
        )?;
        let identity = [&self.certificate_file, &self.key_file];
        validate_common(identity, self.password.as_ref(), self.volumes.as_deref(), self.timeout)
    }
}

fn require(condition: bool, message: impl fmt::Display) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::invalid(message.to_string())) }
}

fn validate_common(
    [certificate, key]: [&Option<PathBuf>; 2],
    secret: Option<&Secret>,
    volumes: Option<&[String]>,
    timeout: TimeSpan,
) -> Result<(), Error> {
    require(certificate.is_some() == key.is_some(), "set `certificate_file` together with `key_file`")?;
    require(secret.is_none_or(|secret| !secret.0.is_empty()), "the token or password is empty")?;
    for volume in volumes.unwrap_or_default() {
        VolumeName::new(volume.clone()).map_err(|error| error.context("`volumes`"))?;
    }
    require((100..=60_000).contains(&timeout.as_millis()), "`timeout` must be between 100ms and 60s")
}

/// Validates all targets without reading their files, which only the OM's machines have.
///
/// # Errors
/// `InvalidArgument`, with a message that names the target and contains no secret.
pub(crate) fn validate(
    webhooks: &BTreeMap<String, Webhook>,
    kafka_topics: &BTreeMap<String, KafkaTopic>,
) -> Result<(), Error> {
    for (name, webhook) in webhooks {
        webhook.validate().map_err(|error| error.context(format_args!("om.webhooks.{name}")))?;
    }
    for (name, topic) in kafka_topics {
        let is_unique = require(!webhooks.contains_key(name), "the name is already used in om.webhooks");
        topic.validate().and(is_unique).map_err(|error| error.context(format_args!("om.kafka_topics.{name}")))?;
    }
    // A 0 byte ends the name in a row key.
    let has_zero = webhooks.keys().chain(kafka_topics.keys()).any(|name| name.contains('\0'));
    require(!has_zero, "om.webhooks and om.kafka_topics: a name must not contain a 0 byte")
}

/// Reads and writes a map of targets, in which a target that has only an address is a string.
pub(crate) mod by_name {
    use std::collections::BTreeMap;
    use std::fmt;
    use std::marker::PhantomData;

    use serde::de::value::MapAccessDeserializer;
    use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{KafkaTopic, Webhook};

    pub(crate) trait Target: for<'a> From<&'a str> + PartialEq + Serialize + DeserializeOwned {
        fn address(&self) -> &str;
    }

    impl Target for Webhook {
        fn address(&self) -> &str {
            self.url.expose()
        }
    }

    impl Target for KafkaTopic {
        fn address(&self) -> &str {
            &self.address
        }
    }

    pub(crate) fn serialize<T: Target, S: Serializer>(map: &BTreeMap<String, T>, out: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Form<'a, T> {
            Address(&'a str),
            Table(&'a T),
        }
        out.collect_map(map.iter().map(|(name, target)| {
            let address = target.address();
            (name, if T::from(address) == *target { Form::Address(address) } else { Form::Table(target) })
        }))
    }

    pub(crate) fn deserialize<'de, T: Target, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, T>, D::Error> {
        input.deserialize_any(Targets(PhantomData))
    }

    struct Targets<T>(PhantomData<T>);

    impl<'de, T: Target> Visitor<'de> for Targets<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a table of targets by name")
        }

        /// Unlike the default, does not quote the text, which may contain a secret.
        fn visit_str<E: de::Error>(self, _: &str) -> Result<Self::Value, E> {
            Err(E::custom(r#"expected a table of targets, such as { name = "address" }"#))
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut targets = BTreeMap::new();
            while let Some((name, AddressOrTable(target))) = map.next_entry::<String, AddressOrTable<T>>()? {
                targets.insert(name, target);
            }
            Ok(targets)
        }
    }

    struct AddressOrTable<T>(T);

    impl<'de, T: Target> Deserialize<'de> for AddressOrTable<T> {
        fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
            input.deserialize_any(OneTarget(PhantomData)).map(Self)
        }
    }

    struct OneTarget<T>(PhantomData<T>);

    impl<'de, T: Target> Visitor<'de> for OneTarget<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address or a table")
        }

        fn visit_str<E: de::Error>(self, address: &str) -> Result<T, E> {
            // A flag or an environment variable is parsed as TOML only if its text is rejected as a string.
            match address.trim_start().starts_with('{') {
                true => Err(E::custom("expected an address or a valid TOML table")),
                false => Ok(T::from(address)),
            }
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
            T::deserialize(MapAccessDeserializer::new(map))
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::{Sources, load};

    use super::*;
    use crate::Config;

    fn with_flag(name: &str, value: &str) -> Result<Config, String> {
        let sources = Sources { flags: vec![(name.into(), value.into())], ..Sources::default() };
        let config: Config = load(&sources).map_err(|error| error.to_string())?;
        config.validate().map(|()| config).map_err(|error| error.message.to_string())
    }

    #[test]
    fn both_forms_round_trip_and_debug_output_hides_secrets() {
        let text = r#"
            [webhooks]
            full = { url = "https://host/hunter2", token = "hunter2", volumes = ["acme"], concurrency = 1 }
            short = "http://user:hunter2@host/"
            [kafka_topics]
            lake = "host:9092/events"
            secure = { address = "host:9093/events", sasl = "scram-sha-512", user = "o3", password = "hunter2" }
        "#;
        let config: Config = toml::from_str(text).unwrap();
        config.validate().unwrap();
        assert_eq!((config.webhooks["full"].concurrency, config.webhooks["short"].concurrency), (1, 8));
        assert!(!format!("{config:?}").contains("hunter2"));
        let written = toml::to_string(&config).unwrap();
        assert!(written.contains("lake = \"host:9092/events\""), "{written}");
        assert_eq!(toml::from_str::<Config>(&written).unwrap(), config);
        for (name, value) in [
            ("webhooks", r#"{ a = "http://host/" }"#),
            ("webhooks.a", "http://host/"),
            ("webhooks.a", r#"{ url = "http://host/" }"#),
            ("webhooks.a.url", "http://host/"),
        ] {
            assert_eq!(with_flag(name, value).unwrap().webhooks["a"], Webhook::from("http://host/"), "{name}");
        }
    }

    #[test]
    fn errors_name_the_cause_and_omit_secrets() {
        let webhook = |fields: &str| ("webhooks.a", format!(r#"{{ url = "http://host/?hunter2", {fields} }}"#));
        let topic = |fields: &str| ("kafka_topics.a", format!(r#"{{ address = "host:1/t", {fields} }}"#));
        for ((name, value), expected) in [
            (("webhooks", r#"{ a = "http://host/?hunter2 }"#.to_owned()), "expected a table"),
            (("webhooks.a", "ftp://user:hunter2@host/hunter2".to_owned()), "expected http"),
            (("webhooks.a", "http://bad host/?hunter2".to_owned()), "invalid webhook URL"),
            (("webhooks.a", "http://user:hunter2/x@host/".to_owned()), "invalid webhook URL"),
            (("kafka_topics.a", "user:hunter2@host:1/t".to_owned()), "expected host:port"),
            (webhook("token = hunter2"), "valid TOML table"),
            (webhook("token = 2222"), "string in quotes"),
            (webhook(r#"tokn = "hunter2""#), "did you mean `token`"),
            (webhook(r#"token = """#), "is empty"),
            (webhook(r#"token = "hunter2", token_file = "f""#), "only one of"),
            (webhook(r#"password = "hunter2""#), "`user` together"),
            (webhook(r#"user = "a:b", password = "hunter2""#), "colon"),
            (webhook(r#"ca_file = "f""#), "https://"),
            (webhook(r#"key_file = "f""#), "together with `key_file`"),
            (webhook(r#"volumes = ["/acme"]"#), "`volumes`"),
            (webhook("records_per_request = 101"), "between 1 and 100"),
            (webhook("concurrency = 0"), "between 1 and 64"),
            (webhook("timeout = 0"), "`timeout`"),
            (topic(r#"sasl = "GSSAPI""#), "SCRAM-SHA-256"),
            (topic(r#"sasl = "PLAIN", user = "o3""#), "set `sasl` together"),
            (topic(r#"user = "o3", password = "hunter2""#), "set `sasl` together"),
        ] {
            let error = with_flag(name, &value).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2") && !error.contains("2222"), "{error}");
        }
    }
}
