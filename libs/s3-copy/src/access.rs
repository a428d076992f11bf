//! How a store is reached: its address, a proxy, and the keys, which may be renewed.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Uri;
use ozone_http_client::Proxy;
use percent_encoding::percent_decode_str;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::{Error, Result};
use crate::store::value;

/// The shortest time between two renewals, because a refusal need not mean that the keys have expired.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// The keys that sign requests. They contain a secret, so they do not implement `Debug`.
#[derive(PartialEq, Eq)]
pub struct Credentials {
    /// The access key's ID.
    pub access_key: String,
    /// The access key's secret.
    pub secret_key: String,
    /// The token of a temporary key.
    pub session_token: Option<String>,
}

/// Reads the keys again from where they came from. It may block.
pub type Renew = Arc<dyn Fn() -> Result<Credentials, String> + Send + Sync>;

/// How requests reach a store.
#[derive(Default)]
pub struct Access {
    /// `None` for unsigned requests.
    pub credentials: Option<Credentials>,
    /// Called when the store refuses temporary keys.
    pub renew: Option<Renew>,
    /// `http://[USER:PASSWORD@]HOST:PORT`.
    pub proxy: Option<String>,
    /// Whether the bucket is named in the host, and not in the path.
    pub is_virtual_hosted: bool,
    /// Whether the requester agrees to pay for the requests.
    pub pays: bool,
}

/// The current keys of a store.
pub(crate) struct Keys {
    current: parking_lot::Mutex<Arc<Credentials>>,
    renew: Option<Renew>,
    /// When the last renewal ended. The lock lets concurrent refusals share one.
    renewed: Mutex<Option<Instant>>,
}

impl Keys {
    pub fn new(credentials: Credentials, renew: Option<Renew>) -> Self {
        Self { current: parking_lot::Mutex::new(credentials.into()), renew, renewed: Mutex::new(None) }
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.current.lock().clone()
    }

    /// Returns whether there are newer keys than the temporary ones that the store has refused.
    pub async fn replace(&self, refused: &Credentials) -> Result<bool> {
        let Some(renew) = self.renew.clone().filter(|_| refused.session_token.is_some()) else { return Ok(false) };
        let mut renewed = self.renewed.lock().await;
        if *self.current() == *refused && renewed.is_none_or(|time| time.elapsed() >= RENEWAL_INTERVAL) {
            let outcome = tokio::task::spawn_blocking(move || renew()).await.map_err(Error::invalid)?;
            *renewed = Some(Instant::now());
            let failed = |cause| Error::invalid(format_args!("failed to renew the keys: {cause}"));
            *self.current.lock() = outcome.map_err(failed)?.into();
        }
        Ok(*self.current() != *refused)
    }
}

/// Returns the scheme and the host of an endpoint. The error omits the URL, which may contain a password.
pub(crate) fn parse_endpoint(endpoint: &str) -> Result<(String, String)> {
    let invalid = || Error::invalid("expected http://HOST or https://HOST, with an optional port and no user");
    let uri: Uri = endpoint.parse().map_err(|_| invalid())?;
    let (Some(scheme @ ("http" | "https")), Some(host), "/", None) =
        (uri.scheme_str(), uri.authority(), uri.path(), uri.query())
    else {
        return Err(invalid());
    };
    if host.as_str().contains('@') || host.port().is_none() && host.as_str() != host.host() {
        return Err(invalid());
    }
    Ok((scheme.to_owned(), host.to_string()))
}

pub(crate) fn parse_proxy(url: &str) -> Result<Proxy> {
    let invalid = || Error::invalid("the proxy must have the form http://HOST:PORT");
    let rest = url.strip_prefix("http://").ok_or_else(invalid)?;
    let (login, host) = rest.rsplit_once('@').map_or((None, rest), |(login, host)| (Some(login), host));
    let (scheme, host) = parse_endpoint(&format!("http://{host}")).map_err(|_| invalid())?;
    let basic = |login| format!("Basic {}", BASE64_STANDARD.encode(percent_decode_str(login).collect::<Vec<_>>()));
    Ok(Proxy {
        address: format!("{scheme}://{host}").parse().map_err(|_| invalid())?,
        authorization: login.map(|login| value(&basic(login))).transpose()?,
    })
}

/// Returns the host that serves `region`. Only Amazon has one for each.
pub(crate) fn regional_host(host: &str, region: &str) -> String {
    let service = host.strip_suffix(".amazonaws.com").and_then(|name| name.strip_prefix("s3"));
    match service.filter(|rest| rest.is_empty() || rest.strip_prefix('.').is_some_and(|it| !it.contains('.'))) {
        Some(_) => format!("s3.{region}.amazonaws.com"),
        None => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_may_have_a_login_which_no_error_repeats() {
        let proxy = parse_proxy("http://me:p%40ss@proxy:3128").unwrap();
        assert_eq!(proxy.address, "http://proxy:3128");
        assert_eq!(proxy.authorization.unwrap(), "Basic bWU6cEBzcw==");
        for bad in ["proxy:3128", "https://me:secret@proxy", "http://me:secret@proxy/path", "http://"] {
            assert!(!parse_proxy(bad).unwrap_err().to_string().contains("secret"), "{bad}");
        }
    }

    #[test]
    fn only_amazons_public_endpoints_follow_the_region() {
        for host in ["s3.amazonaws.com", "s3.us-east-2.amazonaws.com"] {
            assert_eq!(regional_host(host, "eu-west-1"), "s3.eu-west-1.amazonaws.com");
        }
        for host in ["minio:9000", "s3.dualstack.us-east-2.amazonaws.com", "s3-fips.us-east-2.amazonaws.com"] {
            assert_eq!(regional_host(host, "eu-west-1"), host);
        }
    }
}
