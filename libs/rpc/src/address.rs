//! Host names and `host:port` addresses: parsing them, and choosing the one that a role advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use ozone_common::Error;

/// LIMIT: maximum length of a host name, in bytes.
const HOST_MAX: usize = 253;
/// The address that Debian's `/etc/hosts` gives to the machine's own name.
const OWN_NAME_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Returns the port of `host:port`, if it is valid.
pub fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// Returns `host:port`, with an IPv6 address in brackets.
pub fn with_port(host: &str, port: u16) -> String {
    match host.trim_matches(['[', ']']) {
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// Returns the IP address that `host` spells, or `None` for a name.
pub fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// Returns whether `host` stands for all addresses of a machine. A client cannot connect to such a host.
pub fn is_wildcard(host: &str) -> bool {
    matches!(host, "" | "*") || parse_ip(host).is_some_and(|ip| ip.is_unspecified())
}

/// Returns whether `host` is `localhost` or a loopback address. Other names are not resolved.
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || parse_ip(host).is_some_and(|ip| ip.is_loopback())
}

/// Checks that `host`, the value of `setting`, can be advertised.
///
/// # Errors
/// `InvalidArgument` unless it is one host name or one specific IP address.
pub fn check_host(setting: &str, host: &str) -> Result<(), Error> {
    let is_name = host.len() <= HOST_MAX && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    let reason = match parse_ip(host) {
        _ if is_wildcard(host) => "other hosts cannot connect to a wildcard address",
        None if !is_name => "expected one host name or IP address, without a scheme or a port",
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("{setting}: invalid host `{host}`: {reason}")))
}

/// Returns the machine's host name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the IP addresses of `host`, which are none if it does not resolve. Blocks on DNS.
pub fn resolve(host: &str) -> Vec<IpAddr> {
    let found = (host.trim_matches(['[', ']']), 0).to_socket_addrs();
    found.into_iter().flatten().map(|address| address.ip().to_canonical()).collect()
}

/// Returns the local address from which this machine reaches `peer`, if it has a route. No packet is sent.
fn source_address(peer: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((peer, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns whether `ip` is an address of this machine.
pub fn is_local(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || source_address(ip) == Some(ip)
}

/// Returns the host under which `peers` most likely reach this machine. Blocks on DNS.
///
/// That is the host name if it resolves to this machine and the peers have names too. Otherwise the network may lack
/// DNS, so it is the address from which this machine reaches a peer.
pub fn detect_host(peers: &[&str]) -> String {
    let name = host_name();
    let own: Vec<IpAddr> = resolve(&name).into_iter().filter(|ip| is_local(*ip)).collect();
    let is_name_usable = own.iter().any(|ip| !ip.is_loopback());
    let has_named_peer = peers.iter().any(|peer| parse_ip(peer).is_none() && !is_loopback(peer));
    if has_named_peer && (is_name_usable || own.contains(&OWN_NAME_ADDRESS)) {
        return name;
    }
    let mut sources = peers.iter().flat_map(|peer| resolve(peer)).filter_map(source_address);
    match sources.find(|ip| !ip.is_loopback()) {
        Some(ip) => ip.to_string(),
        None if !is_name_usable && peers.iter().all(|peer| is_loopback(peer)) => Ipv4Addr::LOCALHOST.to_string(),
        None => name,
    }
}

/// Returns the host that a role advertises for a listener on `bound`: `configured` if it is set, or else the listener's
/// IP address. For a wildcard address, the host is [detected](detect_host) from the `host:port` addresses in `peers`.
///
/// # Errors
/// `Internal` if the runtime is shutting down.
pub async fn advertised_host(configured: &str, bound: SocketAddr, peers: &[String]) -> Result<String, Error> {
    if !configured.is_empty() {
        return Ok(configured.to_owned());
    }
    if !bound.ip().is_unspecified() {
        return Ok(bound.ip().to_string());
    }
    let peers = peers.to_vec();
    let detect = move || detect_host(&peers.iter().map(|peer| host_of(peer)).collect::<Vec<_>>());
    let detected = tokio::task::spawn_blocking(detect).await;
    detected.map_err(|error| Error::internal(format!("failed to detect the host to advertise: {error}")))
}

/// The settings that determine the addresses of an OM or an SCM.
#[derive(Clone, Copy, Debug)]
pub struct MemberAddress<'a> {
    /// The advertised host, or empty for the host of `bind`.
    pub host: &'a str,
    /// The listen address.
    pub bind: &'a str,
    /// The configured members of the group.
    pub members: &'a [String],
}

impl MemberAddress<'_> {
    /// Returns the advertised address as far as the settings determine it. A name is not resolved.
    pub fn configured(&self) -> String {
        match port_of(self.bind) {
            Some(port) if !self.host.is_empty() => with_port(self.host, port),
            _ => self.bind.to_owned(),
        }
    }

    /// Returns the address to listen on. In a secure group of several members, a name that Debian's `/etc/hosts` maps
    /// to loopback stands for all addresses, because the other members resolve it to one of those.
    pub async fn listen(&self, security_enabled: bool) -> String {
        if security_enabled
            && self.members.len() > 1
            && parse_ip(host_of(self.bind)).is_none()
            && let Ok(mut found) = tokio::net::lookup_host(self.bind).await
            && let Some(address) = found.next().filter(|address| address.ip() == OWN_NAME_ADDRESS)
        {
            tracing::info!(bind = self.bind, "the name resolves to {OWN_NAME_ADDRESS}; listening on all addresses");
            return format!("0.0.0.0:{}", address.port());
        }
        self.bind.to_owned()
    }

    /// Returns the advertised address of a member that listens on `bound`.
    ///
    /// # Errors
    /// See [`advertised_host`].
    pub async fn advertised(&self, bound: SocketAddr) -> Result<String, Error> {
        let configured = self.configured();
        let host = host_of(&configured);
        // A member that lists itself under a wildcard address must still recognize that entry as its own.
        let host = if is_wildcard(host) && self.members.is_empty() { "" } else { host };
        Ok(with_port(&advertised_host(host, bound, &[]).await?, bound.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_specific_host_can_be_advertised() {
        for host in ["h1", "o3-0.o3.default.svc.", "192.0.2.1", "2001:db8::1", "[::1]", &"x".repeat(HOST_MAX)] {
            check_host("host", host).unwrap();
        }
        for host in ["", "*", "0.0.0.0", "::", "[::]", "h1:9862", "http://h1", "h1 h2", &"x".repeat(HOST_MAX + 1)] {
            assert!(check_host("host", host).is_err(), "{host}");
        }
    }

    #[tokio::test]
    async fn member_advertises_its_name_and_the_bound_port() {
        for (host, bind, bound, expected) in [
            ("h1", "0.0.0.0:9862", "0.0.0.0:9862", "h1:9862"),
            ("", "h1:9862", "192.0.2.1:9862", "h1:9862"),
            ("", "127.0.0.1:0", "127.0.0.1:4000", "127.0.0.1:4000"),
            ("2001:db8::1", "[::]:0", "[::]:4000", "[2001:db8::1]:4000"),
        ] {
            let member = MemberAddress { host, bind, members: &[] };
            assert_eq!(member.advertised(bound.parse().unwrap()).await.unwrap(), expected);
        }
    }
}
