//! Console settings. The defaults run a working development node.

use std::path::PathBuf;

use http::Uri;
use ozone_common::config::TimeSpan;
use ozone_common::{Error, check_ranges};
use ozone_rpc::address_range::AddressRange;
use serde::{Deserialize, Serialize};

use crate::auth::oidc::is_protected;

/// The `console` section of the settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Address of the console and the admin API. Other hosts must use HTTPS. Without `tls_certificate`, the port also
    /// serves plain HTTP to loopback and to `trusted_proxies`. Port 0 picks a free port.
    pub bind: String,
    /// PEM file with the server's certificate, followed by its intermediate certificates. The certificate and key files
    /// can be replaced at any time, and are reloaded within seconds. By default, the cluster's CA issues one.
    pub tls_certificate: Option<PathBuf>,
    /// PEM file with the certificate's private key.
    pub tls_key: Option<PathBuf>,
    /// Address of the metrics and health endpoints.
    pub http_bind: String,
    /// The URL at which browsers reach the console, such as `https://console.example.com`. Set it behind a proxy. The
    /// console then refuses other host names, except for IP addresses and `localhost`.
    pub url: String,
    /// The URL at which browsers reach an S3 gateway, for share links and for logins with OpenID Connect. The default
    /// is the host name that the browser used for the console, with the port of this host's S3 gateway.
    pub s3_endpoint: String,
    /// The URL at which the console reaches an S3 gateway for logins with OpenID Connect, unless `s3_endpoint` has
    /// HTTPS or is on loopback. This URL needs one of those too. The default is this host's S3 gateway.
    pub sts_endpoint: String,
    /// IP addresses and CIDR ranges of the proxies in front of the console, such as `10.0.0.0/24`. The console takes
    /// the client's address and scheme from their `X-Forwarded-For` and `X-Forwarded-Proto` headers, and ignores these
    /// headers from other peers.
    #[serde(deserialize_with = "ozone_common::config::list::values")]
    pub trusted_proxies: Vec<AddressRange>,
    /// Addresses of the OMs.
    #[serde(deserialize_with = "ozone_common::config::list::om_addresses")]
    pub om_addresses: Vec<String>,
    /// Addresses of the SCMs.
    #[serde(deserialize_with = "ozone_common::config::list::scm_addresses")]
    pub scm_addresses: Vec<String>,
    /// How long a browser session lasts without a request.
    pub session_idle_timeout: TimeSpan,
    /// How long a browser session lasts at most.
    pub session_lifetime: TimeSpan,
    /// Maximum number of concurrent connections. Further connections replace idle ones, or else wait.
    pub connections_max: usize,
    /// How long a connection may be idle, or may take to complete the TLS handshake or to send a request's headers.
    pub head_timeout: TimeSpan,
    /// How long a client may make no progress while it sends a request body or receives a response.
    pub body_timeout: TimeSpan,
    /// Timeout for an operation, not counting the transfer of its body.
    pub request_timeout: TimeSpan,
    /// How long in-flight requests may take to finish after SIGTERM.
    pub drain_timeout: TimeSpan,
    /// Login with an OpenID Connect provider that the S3 gateway trusts.
    pub oidc: Oidc,
    /// The URL of this host's S3 gateway for browsers on this host, such as `http://127.0.0.1:9878`.
    #[serde(skip)] // Set from the `s3` section.
    pub local_s3_endpoint: String,
    /// The URL of that gateway for browsers on other hosts. It has HTTPS if the gateway serves them that.
    #[serde(skip)] // Set from the `s3` section.
    pub remote_s3_endpoint: String,
    /// The URL at which that gateway returns secrets to this host.
    #[serde(skip)] // Set from the `s3` section.
    pub local_sts_endpoint: String,
    /// The name or address of this host as in a URL, if other hosts can reach its S3 gateway.
    #[serde(skip)] // Set from `cluster.host`.
    pub local_s3_host: Option<String>,
    /// The region for which share links are signed.
    #[serde(skip)] // Set from `s3.region`.
    pub s3_region: String,
    /// Whether connections are fully authenticated. If false, the console binds only to loopback addresses.
    #[serde(skip)] // Set from `security.enabled`, which all roles share.
    pub security_enabled: bool,
    /// Whether the cluster's CA issues a certificate for HTTPS, unless `tls_certificate` is set.
    #[serde(skip)] // Set from the `cluster` section.
    pub has_cluster_ca: bool,
}

/// The `console.oidc` section of the settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Oidc {
    /// The provider's issuer URL, as in `s3.oidc.issuer`. If empty, users log in only with access keys.
    pub issuer: String,
    /// The console's client ID at the provider. The S3 gateway must accept it as an audience.
    pub client_id: String,
    /// File with the client's secret. A public client has none.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes to request, which must yield the claims that the S3 gateway reads.
    #[serde(deserialize_with = "ozone_common::config::list::names")]
    pub scopes: Vec<String>,
    /// PEM file with CA certificates that are trusted for the provider and the S3 gateway, in addition to the system's.
    pub ca_file: Option<PathBuf>,
}

impl Default for Oidc {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: None,
            scopes: ["openid", "profile", "email"].map(String::from).into(),
            ca_file: None,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bind: "127.0.0.1:9888".into(),
            tls_certificate: None,
            tls_key: None,
            http_bind: "127.0.0.1:19888".into(),
            url: String::new(),
            s3_endpoint: String::new(),
            sts_endpoint: String::new(),
            trusted_proxies: Vec::new(),
            om_addresses: vec!["127.0.0.1:9862".into()],
            scm_addresses: vec!["127.0.0.1:9860".into()],
            session_idle_timeout: TimeSpan::mins(60),
            session_lifetime: TimeSpan::mins(12 * 60),
            connections_max: 256,
            head_timeout: TimeSpan::secs(20),
            body_timeout: TimeSpan::secs(60),
            request_timeout: TimeSpan::secs(10),
            drain_timeout: TimeSpan::secs(10),
            oidc: Oidc::default(),
            local_s3_endpoint: "http://127.0.0.1:9878".into(),
            remote_s3_endpoint: "http://127.0.0.1:9878".into(),
            local_sts_endpoint: "http://127.0.0.1:9878".into(),
            local_s3_host: None,
            s3_region: "us-east-1".into(),
            security_enabled: false,
            has_cluster_ca: false,
        }
    }
}

impl Config {
    /// Returns whether there is a certificate for HTTPS, from `tls_certificate` or from the cluster's CA.
    pub const fn serves_https(&self) -> bool {
        self.tls_certificate.is_some() || self.has_cluster_ca
    }

    /// Returns the URL of the S3 gateway that exchanges ID tokens for sessions.
    pub(crate) fn gateway_for_logins(&self) -> &str {
        match self.sts_endpoint.as_str() {
            _ if is_protected(&self.s3_endpoint) => &self.s3_endpoint,
            "" => &self.local_sts_endpoint,
            configured => configured,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// `InvalidArgument`, with a message that names the setting and its valid values.
    pub fn validate(&self) -> Result<(), Error> {
        for (name, addresses) in [("om_addresses", &self.om_addresses), ("scm_addresses", &self.scm_addresses)] {
            if addresses.is_empty() {
                return Err(Error::invalid(format!("console.{name}: must contain at least one address")));
            }
        }
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            return Err(Error::invalid("console.tls_certificate and console.tls_key must be set together"));
        }
        for (name, url) in
            [("url", &self.url), ("s3_endpoint", &self.s3_endpoint), ("sts_endpoint", &self.sts_endpoint)]
        {
            if !url.is_empty() && parse_origin(url).is_none() {
                return Err(Error::invalid(format!(
                    "console.{name}: must be `http://HOST[:PORT]` or `https://HOST[:PORT]`, without a path"
                )));
            }
        }
        check_ranges!("console.", self;
            connections_max: 1..,
            session_idle_timeout: TimeSpan::secs(1)..,
            session_lifetime: TimeSpan::secs(1)..,
            head_timeout: TimeSpan::secs(1)..,
            body_timeout: TimeSpan::secs(1)..,
            request_timeout: TimeSpan::secs(1)..,
        )?;
        self.oidc.validate().map_err(|reason| Error::invalid(format!("console.oidc.{reason}")))
    }
}

impl Oidc {
    fn validate(&self) -> Result<(), &'static str> {
        match self {
            _ if *self == Self::default() => Ok(()),
            Self { issuer, .. } if !is_protected(issuer) => Err("issuer: must be an HTTPS URL"),
            Self { client_id, .. } if client_id.is_empty() => Err("client_id: must be set"),
            Self { scopes, .. } if !scopes.iter().any(|scope| scope == "openid") => {
                Err("scopes: must contain `openid`")
            }
            _ => Ok(()),
        }
    }
}

/// Parses a URL that has only a scheme, a host and an optional port.
pub(crate) fn parse_origin(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;
    let is_origin = matches!(uri.scheme_str(), Some("http" | "https"))
        && uri.host().is_some_and(|host| !host.is_empty())
        && uri.path() == "/"
        && !url.contains(['?', '#', '@']);
    is_origin.then_some(uri)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_use_the_local_gateway_only_if_no_other_is_set() {
        for (s3, sts, expected) in [
            ("", "", "http://127.0.0.1:9878"),
            ("http://a", "https://b", "https://b"),
            ("https://a", "http://b", "https://a"),
        ] {
            let config = Config { s3_endpoint: s3.into(), sts_endpoint: sts.into(), ..Config::default() };
            assert_eq!(config.gateway_for_logins(), expected);
        }
    }

    #[test]
    fn accepts_defaults_and_names_each_invalid_setting() {
        let validate =
            |text: &str| ozone_common::config::parse::<Config>("ozone.toml".as_ref(), text).unwrap().validate();
        let provider = "oidc.issuer = 'https://idp.example'\noidc.client_id = 'o3'";
        for text in ["", "url = 'https://console.example/'", "s3_endpoint = 'http://[::1]:9878'", provider] {
            assert_eq!(validate(text), Ok(()), "{text}");
        }
        for (text, setting) in [
            ("tls_key = 'key.pem'", "tls_certificate"),
            ("url = 'console.example'", "url"),
            ("url = 'https://example.org/console'", "url"),
            ("s3_endpoint = 'https://user@s3.example'", "s3_endpoint"),
            ("sts_endpoint = 's3.example'", "sts_endpoint"),
            ("connections_max = 0", "connections_max"),
            ("session_lifetime = '10ms'", "session_lifetime"),
            ("oidc.client_id = 'o3'", "oidc.issuer"),
            ("oidc.issuer = 'http://idp.example'", "oidc.issuer"),
            ("oidc.issuer = 'https://idp.example'", "oidc.client_id"),
            (format!("{provider}\noidc.scopes = ['email']").as_str(), "oidc.scopes"),
        ] {
            let error = validate(text).unwrap_err();
            assert!(error.message.starts_with(&format!("console.{setting}")), "{text}: {error}");
        }
    }
}
