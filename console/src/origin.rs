//! Where a request comes from: the client's address, the URL that it used, and the page that sent it.

use std::net::{IpAddr, SocketAddr};

use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, StatusCode};

use crate::config::{Config, parse_origin};
use crate::error::ApiError;

/// A connection to the console.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub address: IpAddr,
    pub has_tls: bool,
    /// Whether the console listens only on a loopback address.
    pub is_loopback_listener: bool,
}

/// The client of a request. Behind a trusted proxy, this describes the client's connection to the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub address: IpAddr,
    pub is_encrypted: bool,
    /// The host and port that the client asked for.
    pub host: Authority,
}

impl Origin {
    /// Determines the client of a request, and refuses a host name that cannot be the console's.
    pub fn of(config: &Config, peer: Peer, headers: &HeaderMap) -> Result<Self, ApiError> {
        let host = headers.get(HOST).and_then(|value| Authority::try_from(value.as_bytes()).ok());
        let host = host.filter(|host| !host.as_str().contains('@'));
        let host = host.ok_or_else(|| ApiError::bad_request("the `Host` header is missing or invalid"))?;
        if !is_own_host(config, peer, host.host()) {
            let text = format!("the console does not serve the host name `{}`; see `console.url`", host.host());
            return Err(ApiError::new(StatusCode::MISDIRECTED_REQUEST, "UNKNOWN_HOST", text));
        }
        let mut origin = Self { address: peer.address.to_canonical(), is_encrypted: peer.has_tls, host };
        let is_trusted = |address| config.trusted_proxies.iter().any(|range| range.contains(address));
        if !is_trusted(origin.address) {
            return Ok(origin);
        }
        // Each proxy appends to the lists, so the values further left than the first proxy's come from the client.
        let mut proxies = 0;
        for value in values_from_right(headers, "x-forwarded-for") {
            let invalid = || ApiError::bad_request("the proxy's `X-Forwarded-For` header must contain IP addresses");
            origin.address = parse_address(value).ok_or_else(invalid)?.to_canonical();
            proxies += 1;
            if !is_trusted(origin.address) {
                break;
            }
        }
        if let Some(scheme) = values_from_right(headers, "x-forwarded-proto").take(proxies.max(1)).last() {
            origin.is_encrypted = scheme.eq_ignore_ascii_case(b"https");
        }
        Ok(origin)
    }

    /// Returns the console's URL as the client sees it, without a final `/`.
    pub fn console_url(&self, config: &Config) -> String {
        match parse_origin(&config.url) {
            Some(url) if url.host().is_some_and(|host| host.eq_ignore_ascii_case(self.host.host())) => {
                config.url.trim_end_matches('/').to_owned()
            }
            _ => format!("{}://{}", if self.is_encrypted { "https" } else { "http" }, self.host),
        }
    }

    /// Returns the URL at which the client reaches an S3 gateway, without a final `/`.
    pub fn s3_endpoint(&self, config: &Config) -> String {
        // A loopback address is usually the end of a tunnel that leads only to the console.
        let name = config.local_s3_host.as_deref().filter(|_| is_loopback(self.host.host()));
        let host = name.unwrap_or_else(|| self.host.host());
        // A share link is a secret, which plain HTTP may carry only on loopback.
        let gateway = if is_loopback(host) { &config.local_s3_endpoint } else { &config.remote_s3_endpoint };
        match parse_origin(gateway) {
            Some(gateway) if config.s3_endpoint.is_empty() => {
                let port = gateway.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
                format!("{}://{host}{port}", gateway.scheme_str().unwrap_or("https"))
            }
            _ => config.s3_endpoint.trim_end_matches('/').to_owned(),
        }
    }

    /// Refuses a request that a page of another origin made the browser send. Another port of the same host, such as
    /// the S3 gateway's, is another origin, although the browser sends it the same cookies.
    pub fn require_same_origin(&self, config: &Config, headers: &HeaderMap) -> Result<(), ApiError> {
        // Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback addresses.
        let is_own = match (headers.get("sec-fetch-site"), headers.get(ORIGIN)) {
            (Some(site), _) => site == "same-origin" || site == "none",
            (None, Some(origin)) => origin.to_str().ok().and_then(parse_origin).is_some_and(|origin| {
                origin.authority() == Some(&self.host) || parse_origin(&config.url).is_some_and(|url| url == origin)
            }),
            (None, None) => true,
        };
        match is_own {
            true => Ok(()),
            false => Err(ApiError::new(StatusCode::FORBIDDEN, "CROSS_ORIGIN", "requests from other sites are refused")),
        }
    }
}

/// Returns whether `host` can be a name of the console. With DNS rebinding, a foreign page reaches the console under
/// the page's own name, which is never an IP address or `localhost`.
fn is_own_host(config: &Config, peer: Peer, host: &str) -> bool {
    if host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return true;
    }
    match parse_origin(&config.url) {
        Some(url) => url.host().is_some_and(|own| own.eq_ignore_ascii_case(host)),
        // The certificate of an HTTPS endpoint does not cover a foreign name.
        None => peer.has_tls || !peer.is_loopback_listener,
    }
}

/// Returns the elements of a comma-separated header, which may span several lines, from last to first.
fn values_from_right<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let lines = headers.get_all(name).into_iter().rev();
    let values = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    values.map(<[u8]>::trim_ascii).filter(|value| !value.is_empty())
}

/// Parses an address, to which some proxies add the client's port.
fn parse_address(value: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(value).ok()?;
    text.parse().map(|address: SocketAddr| address.ip()).or_else(|_| text.trim_matches(['[', ']']).parse()).ok()
}

/// Returns whether the host of a URL is `localhost` or a loopback address.
pub(crate) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: Peer =
        Peer { address: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), has_tls: false, is_loopback_listener: true };

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
        pairs.map(|(name, value)| (name.parse::<http::HeaderName>().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn refuses_host_names_that_cannot_be_its_own() {
        let public = Peer { is_loopback_listener: false, ..LOOPBACK };
        for (url, peer, host, is_served) in [
            ("", LOOPBACK, "127.0.0.1:9888", true),
            ("", LOOPBACK, "[::1]:9888", true),
            ("", LOOPBACK, "LocalHost", true),
            ("", LOOPBACK, "rebound.example:9888", false),
            ("", LOOPBACK, "user@localhost", false),
            ("", Peer { has_tls: true, ..LOOPBACK }, "console.example", true),
            ("", public, "node1:9888", true),
            ("https://console.example", public, "node1:9888", false),
            ("https://console.example", public, "192.0.2.1", true),
            ("https://console.example", LOOPBACK, "Console.example", true),
        ] {
            let config = Config { url: url.into(), ..Config::default() };
            let origin = Origin::of(&config, peer, &headers(&format!("host: {host}")));
            assert_eq!(origin.is_ok(), is_served, "{url} {host}");
        }
    }

    #[test]
    fn believes_forwarding_headers_only_as_far_as_trusted_proxies_wrote_them() {
        for (trusted, chain, schemes, expected) in [
            ("192.0.2.9", "192.0.2.1", "https", Some(("127.0.0.1", false))),
            ("127.0.0.0/8", "192.0.2.1:4711", "https", Some(("192.0.2.1", true))),
            ("127.0.0.0/8", "192.0.2.7, 192.0.2.1", "https, http", Some(("192.0.2.1", false))),
            ("127.0.0.0/8", "made-up, 192.0.2.1, 127.0.0.2", "https, http", Some(("192.0.2.1", true))),
            ("127.0.0.0/8", "unknown", "https", None),
        ] {
            let config = Config { trusted_proxies: vec![trusted.to_owned().try_into().unwrap()], ..Config::default() };
            let headers = headers(&format!("host: localhost\nx-forwarded-for: {chain}\nx-forwarded-proto: {schemes}"));
            let found = Origin::of(&config, LOOPBACK, &headers).ok().map(|found| (found.address, found.is_encrypted));
            assert_eq!(found, expected.map(|(address, tls)| (address.parse().unwrap(), tls)), "{chain}");
        }
    }

    #[test]
    fn another_port_of_the_same_host_is_another_origin() {
        let config = Config { url: "https://console.example".into(), ..Config::default() };
        for (header, is_own) in [
            ("accept: */*", true),
            ("sec-fetch-site: same-origin", true),
            ("sec-fetch-site: none", true),
            ("sec-fetch-site: same-site", false),
            ("sec-fetch-site: cross-site", false),
            ("origin: http://192.0.2.1:9888", true),
            ("origin: https://console.example", true),
            ("origin: http://console.example", false),
            ("origin: http://192.0.2.1:9878", false),
            ("origin: null", false),
        ] {
            let headers = headers(&format!("host: 192.0.2.1:9888\n{header}"));
            let origin = Origin::of(&config, LOOPBACK, &headers).unwrap();
            assert_eq!(origin.require_same_origin(&config, &headers).is_ok(), is_own, "{header}");
        }
    }

    #[test]
    fn s3_endpoint_defaults_to_the_host_that_the_browser_used_and_is_plain_only_on_loopback() {
        let origin = Origin::of(&Config::default(), LOOPBACK, &headers("host: [::1]:9888")).unwrap();
        let both = Config { remote_s3_endpoint: "https://0.0.0.0:9879".into(), ..Config::default() };
        assert_eq!(origin.s3_endpoint(&both), "http://[::1]:9878");
        let named = Config { local_s3_host: Some("h1".into()), ..both };
        assert_eq!(origin.s3_endpoint(&named), "https://h1:9879");
        let remote = Origin::of(&named, LOOPBACK, &headers("host: 192.0.2.1:9888")).unwrap();
        assert_eq!(remote.s3_endpoint(&named), "https://192.0.2.1:9879");
        assert_eq!(remote.s3_endpoint(&Config::default()), "http://192.0.2.1:9878");
        let config = Config { s3_endpoint: "https://s3.example/".into(), ..Config::default() };
        assert_eq!(origin.s3_endpoint(&config), "https://s3.example");
    }
}
