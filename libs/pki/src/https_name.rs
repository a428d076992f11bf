//! The host names and IP addresses that a certificate for HTTPS may have.

use std::net::IpAddr;

use ozone_common::Error;

/// LIMIT: the maximum number of names in one certificate.
pub const HTTPS_NAMES_MAX: usize = 128;
/// The domain of the names by which standard gRPC clients recognize an OM and an SCM.
pub(crate) const ROLE_DOMAIN: &str = "ozone.internal";

/// Returns `host` as a certificate spells it. It is an IP address, or a DNS name whose first label may be `*`.
///
/// # Errors
/// `InvalidArgument` if `host` is malformed, or if it would let a server pose as an OM or an SCM.
pub fn https_name(host: &str) -> Result<String, Error> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>()
        && !ip.is_unspecified()
    {
        return Ok(ip.to_canonical().to_string());
    }
    let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    let is_name = name.len() <= 253 && name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label);
    let reason = if !is_name || name.parse::<IpAddr>().is_ok() {
        "expected a host name or an IP address, without a scheme or a port"
    } else if name.strip_suffix(ROLE_DOMAIN).is_some_and(|rest| rest.ends_with('.')) {
        "this domain is reserved for the OM and the SCM"
    } else if name.strip_prefix("*.").is_some_and(|domain| !domain.contains('.')) {
        "clients accept a wildcard only before a domain with a dot"
    } else {
        return Ok(name);
    };
    let shown: String = host.chars().take(253).collect();
    Err(Error::invalid(format!("invalid name `{}`: {reason}", shown.escape_debug())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_names_and_refuses_those_of_roles() {
        for (host, name) in [("H1.", "h1"), ("*.S3.test", "*.s3.test"), ("[::ffff:192.0.2.1]", "192.0.2.1")] {
            assert_eq!(https_name(host).unwrap(), name);
        }
        for host in ["", "*", "a.*", "a..b", "h1:9879", "0.0.0.0", "::", "é", "OM.ozone.internal.", "*.ozone.internal"]
        {
            assert!(https_name(host).is_err(), "{host}");
        }
        assert!(https_name("*.localhost").unwrap_err().message.contains("with a dot"));
    }
}
