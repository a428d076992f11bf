//! The `X-Forwarded-For`, `X-Forwarded-Proto`, `X-Forwarded-Host` and `X-Forwarded-Port` headers of trusted proxies.
//!
//! Each header is a list to which a proxy may append, so the values on the left can come from the client. The lists are
//! therefore read from the right, and only as far as there are trusted proxies.
//!
//! `Forwarded` (RFC 7239) and `X-Real-IP` are ignored. A proxy that sets one kind of header passes the other kinds on
//! unchanged, so accepting several kinds would let a client choose its own address.

use std::net::{IpAddr, SocketAddr};

use http::header::{HOST, HeaderMap, HeaderValue};
use http::uri::Authority;

use super::{AddressRange, is_trusted};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};

const FOR: &str = "x-forwarded-for";
const PROTO: &str = "x-forwarded-proto";
const FORWARDED_HOST: &str = "x-forwarded-host";
const PORT: &str = "x-forwarded-port";

/// The request as the client sent it to the first trusted proxy.
#[derive(Debug)]
pub(crate) struct Forwarded {
    /// The client's address, and whether the client used TLS.
    pub peer: Peer,
    /// The possible values of the client's `Host` header, most likely first. They differ only in the port, which many
    /// proxies omit or report separately. The list is empty if the request's own `Host` header applies.
    pub hosts: Vec<HeaderValue>,
}

/// Reads the forwarding headers of a request from `peer`. Ignores them unless `peer` is in `trusted`.
///
/// # Errors
/// `InvalidRequest` if a trusted proxy sent a malformed value. Falling back to the proxy's own address would give the
/// client every permission that a policy grants to that address.
pub(crate) fn read_forwarded(trusted: &[AddressRange], peer: Peer, headers: &HeaderMap) -> S3Result<Forwarded> {
    if !is_trusted(trusted, peer.client) {
        return Ok(Forwarded { peer, hosts: Vec::new() });
    }
    let mut client = peer.client;
    let mut proxy_count = 0;
    for value in values_from_right(headers, FOR) {
        client = parse(FOR, value, "an IP address", parse_address)?;
        proxy_count += 1;
        if !is_trusted(trusted, client) {
            break;
        }
    }
    // If proxies replace a header instead of appending to it, the list has fewer values than there are proxies.
    let first_proxy_value = |name| values_from_right(headers, name).take(proxy_count.max(1)).last();
    let secure = match first_proxy_value(PROTO) {
        Some(value) => parse(PROTO, value, "`http` or `https`", parse_is_secure)?,
        None => peer.secure,
    };
    let host = first_proxy_value(FORWARDED_HOST).map(|value| parse(FORWARDED_HOST, value, "a host", parse_host));
    let port = first_proxy_value(PORT).map(|value| parse(PORT, value, "a port", |text| text.parse::<u16>().ok()));
    let own_host = headers.get(HOST).and_then(|value| parse_host(value.to_str().ok()?));
    let hosts = possible_hosts(host.transpose()?, own_host, port.transpose()?, secure);
    let to_header = |host: &String| HeaderValue::from_str(host).expect("a URI authority is a valid header value");
    // If a proxy forwarded the request, this connection's TLS version is not the client's.
    let tls_version = peer.tls_version.filter(|_| secure && proxy_count == 0);
    Ok(Forwarded { peer: Peer { client, secure, tls_version }, hosts: hosts.iter().map(to_header).collect() })
}

/// Returns the elements of a comma-separated header, which may span several lines, from last to first.
fn values_from_right<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    let lines = headers.get_all(name).into_iter().rev();
    let values = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    values.map(<[u8]>::trim_ascii).filter(|value| !value.is_empty())
}

fn parse<T>(name: &str, value: &[u8], expected: &str, parser: impl Fn(&str) -> Option<T>) -> S3Result<T> {
    std::str::from_utf8(value).ok().and_then(parser).ok_or_else(|| {
        let value: String = String::from_utf8_lossy(value).chars().take(64).collect();
        let message = format!("the proxy sent `{value}` in the header {name}, which must contain {expected}");
        S3Error::new(S3Code::InvalidRequest, message)
    })
}

/// Parses an address. Some proxies add the client's port, brackets around an IPv6 address, or an IPv6 zone.
fn parse_address(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address.ip());
    }
    let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    text.split_once('%').map_or(text, |(address, _zone)| address).parse().ok()
}

fn parse_is_secure(scheme: &str) -> Option<bool> {
    match scheme.to_ascii_lowercase().as_str() {
        "https" => Some(true),
        "http" => Some(false),
        _ => None,
    }
}

/// Parses `NAME` or `NAME:PORT`.
fn parse_host(text: &str) -> Option<Authority> {
    let host: Authority = text.parse().ok()?;
    let has_valid_port = host.host() == text || host.port().is_some();
    (!text.contains('@') && !host.host().is_empty() && has_valid_port).then_some(host)
}

/// Returns the possible values of the client's `Host` header, most likely first.
///
/// A host without a port is ambiguous. nginx's `$host` drops the port that the client sent, a client may or may not
/// send the scheme's default port, and `X-Forwarded-Port` is not the client's port if the proxy is behind a port
/// mapping.
fn possible_hosts(
    forwarded: Option<Authority>,
    own: Option<Authority>,
    port: Option<u16>,
    secure: bool,
) -> Vec<String> {
    let Some(host) = forwarded.as_ref().or(own.as_ref()) else { return Vec::new() };
    if host.port().is_some() {
        return vec![host.to_string()];
    }
    let name = host.host();
    let default_port = if secure { 443 } else { 80 };
    let candidates = [
        port.map(|port| if port == default_port { name.to_owned() } else { format!("{name}:{port}") }),
        own.as_ref().filter(|own| own.host().eq_ignore_ascii_case(name)).map(Authority::to_string),
        Some(name.to_owned()),
        Some(format!("{name}:{default_port}")),
    ];
    let mut hosts = Vec::new();
    for candidate in candidates.into_iter().flatten() {
        if !hosts.contains(&candidate) {
            hosts.push(candidate);
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proxy::ranges;

    fn read(peer: &str, lines: &[(&'static str, &[u8])]) -> S3Result<Forwarded> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_bytes(value).unwrap());
        }
        let peer = Peer { client: peer.parse().unwrap(), secure: false, tls_version: None };
        read_forwarded(&ranges(&["10.0.0.0/8", "fd00::/8"]), peer, &headers)
    }

    #[test]
    fn the_client_is_the_rightmost_untrusted_address() {
        for (lines, client) in [
            (&[][..], "10.0.0.1"),
            (&[""], "10.0.0.1"),
            (&["192.0.2.1"], "192.0.2.1"),
            (&["198.51.100.1, 192.0.2.1"], "192.0.2.1"),
            (&["10.9.9.9,192.0.2.1,, 10.0.0.2 , fd00::2"], "192.0.2.1"),
            (&["198.51.100.1", "192.0.2.1", "::ffff:10.0.0.2"], "192.0.2.1"),
            (&["unknown, 192.0.2.1:4711"], "192.0.2.1"),
            (&["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            (&["2001:db8::1"], "2001:db8::1"),
            (&["[2001:db8::1]"], "2001:db8::1"),
            (&["[2001:db8::1]:4711"], "2001:db8::1"),
            (&["fe80::1%eth0"], "fe80::1"),
        ] {
            let headers: Vec<_> = lines.iter().map(|line: &&str| (FOR, line.as_bytes())).collect();
            assert_eq!(read("10.0.0.1", &headers).unwrap().peer.client.to_string(), client, "{lines:?}");
        }
    }

    #[test]
    fn the_scheme_comes_from_the_first_trusted_proxy() {
        for (chain, schemes, secure) in [
            ("", "HTTPS", true),
            ("", "https, http", false),
            ("192.0.2.1", "", false),
            ("198.51.100.1, 192.0.2.1", "https, http", false),
            ("192.0.2.1, 10.0.0.2", "https", true),
            ("192.0.2.1, 10.0.0.2", "https, http", true),
            ("192.0.2.1, 10.0.0.2", "https, http, https", false),
        ] {
            let forwarded = read("10.0.0.1", &[(FOR, chain.as_bytes()), (PROTO, schemes.as_bytes())]).unwrap();
            assert_eq!(forwarded.peer.secure, secure, "{chain} {schemes}");
        }
    }

    #[test]
    fn lists_the_hosts_that_the_client_may_have_sent() {
        for (own, host, port, scheme, expected) in [
            ("up:9878", "s3:8443", "443", "https", "s3:8443"),
            ("up:9878", "s3", "8443", "https", "s3:8443 s3 s3:443"),
            ("up:9878", "s3", "443", "https", "s3 s3:443"),
            ("up:9878", "s3", "443", "http", "s3:443 s3 s3:80"),
            ("up:9878", "forged, [::1]", "8080", "http", "[::1]:8080 [::1] [::1]:80"),
            ("s3:9878", "s3", "8080", "http", "s3:8080 s3:9878 s3 s3:80"),
            ("S3:8080", "s3", "", "http", "S3:8080 s3 s3:80"),
            ("s3", "", "8080", "http", "s3:8080 s3 s3:80"),
            ("s3:8080", "", "80", "http", "s3:8080"),
            ("", "", "80", "http", ""),
        ] {
            let lines = [("host", own), (FORWARDED_HOST, host), (PORT, port), (PROTO, scheme)];
            let hosts = read("10.0.0.1", &lines.map(|(name, value)| (name, value.as_bytes()))).unwrap().hosts;
            let hosts: Vec<&str> = hosts.iter().map(|host| host.to_str().unwrap()).collect();
            assert_eq!(hosts.join(" "), expected, "{lines:?}");
        }
    }

    #[test]
    fn malformed_values_are_rejected_only_from_trusted_proxies() {
        for (name, value) in [
            (FOR, "unknown"),
            (FOR, "192.0.2.1, unix:, 10.0.0.2"),
            (PROTO, "ftp"),
            (PORT, "65536"),
            (FORWARDED_HOST, "s3/path"),
            (FORWARDED_HOST, "user@s3"),
            (FORWARDED_HOST, "s3:port"),
            (FORWARDED_HOST, ":80"),
        ] {
            let error = read("10.0.0.1", &[(name, value.as_bytes())]).unwrap_err();
            assert!(error.code == S3Code::InvalidRequest && error.message.contains(name), "{error}");
            assert!(read("192.0.2.1", &[(name, value.as_bytes())]).unwrap().hosts.is_empty());
        }
    }

    proptest! {
        #[test]
        fn values_from_the_client_have_no_effect(sent in "[ -~é]{0,30}|10\\.0\\.0\\.7|https", is_one_line: bool) {
            let appended = [(FOR, "192.0.2.1"), (PROTO, "http"), (FORWARDED_HOST, "s3:81"), (PORT, "81")];
            let separator = if is_one_line { "," } else { "\n" };
            let texts = appended.map(|(name, value)| (name, format!("{sent}{separator}{value}")));
            let lines: Vec<_> =
                texts.iter().flat_map(|(name, text)| text.split('\n').map(|line| (*name, line.as_bytes()))).collect();
            let Forwarded { peer, hosts } = read("10.0.0.1", &lines).unwrap();
            prop_assert_eq!((peer.client.to_string(), peer.secure), ("192.0.2.1".to_owned(), false));
            prop_assert_eq!(hosts, vec![HeaderValue::from_static("s3:81")]);
        }
    }
}
