//! Selects and orders the gateways that are reported to clients as DataNodes, and tracks their racks.
//!
//! A scheduler that runs a task on a block's host expects the data to be on that host's disks. The gateway therefore
//! reports the gateways that are colocated with the block's real replicas. A gateway and a datanode are colocated if
//! they have the same host name.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ozone_client::proto::scm::v1::ListNodes;
use ozone_client::{CallContext, Client};
use ozone_rpc::address::is_loopback;
use parking_lot::RwLock;
use tokio::net::{TcpStream, lookup_host};

use crate::hadoop::{DatanodeId, DatanodeInfo};

/// LIMIT: maximum number of gateways that are reported as the locations of a block.
const LOCATIONS_MAX: usize = 3;
/// Interval at which host addresses are resolved and racks are fetched from the SCM.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The IP addresses of both ends of a client's connection.
#[derive(Clone, Copy)]
pub(crate) struct ConnectionAddresses {
    /// The address at which the client reached this gateway.
    pub local: IpAddr,
    pub client: IpAddr,
}

impl ConnectionAddresses {
    pub fn from_stream(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self { local: stream.local_addr()?.ip(), client: stream.peer_addr()?.ip() })
    }
}

/// The known gateways, with their addresses and racks.
pub(crate) struct Topology {
    /// This gateway's data transfer port.
    port: u16,
    /// This gateway's advertised host, if it is configured or announced to the other gateways.
    host: Option<String>,
    /// Whether `host` is configured. Otherwise, a sole gateway reports the address at which the client reached it.
    is_host_configured: bool,
    /// The hosts and data transfer ports of the gateways that were discovered or are in `fs.peer_gateways`.
    others: RwLock<Vec<(String, u16)>>,
    /// Whether this gateway sends its clients to the other gateways, because it is shutting down.
    is_draining: AtomicBool,
    /// The rack of each datanode host.
    racks: RwLock<HashMap<String, String>>,
    addresses: RwLock<HashMap<String, Vec<IpAddr>>>,
}

/// Splits `host:port`, and removes the brackets of an IPv6 address.
fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
}

impl Topology {
    /// Creates the topology. Each entry of `others` is `host:port`, and may be this gateway.
    pub fn new(port: u16, others: &[String]) -> Self {
        Self {
            port,
            host: None,
            is_host_configured: false,
            others: RwLock::new(others.iter().filter_map(|other| split_address(other)).collect()),
            is_draining: AtomicBool::new(false),
            racks: RwLock::default(),
            addresses: RwLock::default(),
        }
    }

    /// Sets the host under which the other gateways know this one.
    pub fn with_host(self, host: String, is_configured: bool) -> Self {
        Self { host: Some(host), is_host_configured: is_configured, ..self }
    }

    /// Replaces the other gateways. Returns whether they have changed.
    pub fn set_others(&self, others: &[String]) -> bool {
        let others: Vec<_> = others.iter().filter_map(|other| split_address(other)).collect();
        self.addresses.write().retain(|host, _| others.iter().any(|(other, _)| other == host));
        let previous = std::mem::replace(&mut *self.others.write(), others.clone());
        previous != others
    }

    /// Lists this gateway last from now on, so that clients use it only if the others fail.
    pub fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Returns whether other gateways are known.
    pub fn has_others(&self) -> bool {
        !self.others.read().is_empty()
    }

    /// Returns whether a client that connects to `address`, which is `host:port`, reaches this gateway at `local`.
    pub fn is_this_gateway(&self, address: &str, local: IpAddr) -> bool {
        split_address(address).is_some_and(|(host, port)| self.is_own(&host, port, local))
    }

    fn is_own(&self, host: &str, port: u16, local: IpAddr) -> bool {
        port == self.port && (self.host.as_deref() == Some(host) || self.resolves_to(host, local))
    }

    /// Returns all gateways: first the ones on the client's host, then this gateway, then the rest.
    pub fn all(&self, addresses: ConnectionAddresses) -> Vec<DatanodeInfo> {
        self.choose(addresses, usize::MAX, |_| false)
    }

    /// Returns the gateways from which to read a block, preferring the hosts for which `has_replica` is true.
    pub fn for_block(&self, addresses: ConnectionAddresses, has_replica: impl Fn(&str) -> bool) -> Vec<DatanodeInfo> {
        self.choose(addresses, LOCATIONS_MAX, has_replica)
    }

    fn choose(
        &self,
        addresses: ConnectionAddresses,
        limit: usize,
        is_preferred: impl Fn(&str) -> bool,
    ) -> Vec<DatanodeInfo> {
        let others = self.others.read();
        let listed = others.iter().find(|(host, port)| self.is_own(host, *port, addresses.local));
        let local_ip = addresses.local.to_canonical();
        let advertised = self.host.as_ref().filter(|host| {
            (self.is_host_configured || !others.is_empty()) && (local_ip.is_loopback() || !is_loopback(host))
        });
        let own = || (advertised.cloned().unwrap_or_else(|| local_ip.to_string()), self.port);
        let local = listed.cloned().unwrap_or_else(own);
        let mut chosen: Vec<_> = [&local].into_iter().chain(others.iter().filter(|other| **other != local)).collect();
        chosen.sort_by_key(|(host, _)| !is_preferred(host));
        chosen.truncate(limit);
        let is_draining = self.is_draining.load(Ordering::Relaxed);
        chosen.sort_by_key(|gateway| match *gateway == &local {
            true => {
                (is_draining, addresses.client != addresses.local && !self.resolves_to(&gateway.0, addresses.client))
            }
            false => (false, !self.resolves_to(&gateway.0, addresses.client)),
        });
        chosen.into_iter().map(|(host, port)| self.datanode_info(host, *port)).collect()
    }

    fn resolves_to(&self, host: &str, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        host.parse() == Ok(ip) || self.addresses.read().get(host).is_some_and(|resolved| resolved.contains(&ip))
    }

    /// Resolves the host names of the other gateways again.
    pub async fn resolve(&self) {
        let others = self.others.read().clone();
        for (host, port) in &others {
            match lookup_host((host.as_str(), *port)).await {
                Ok(found) => {
                    drop(self.addresses.write().insert(host.clone(), found.map(|address| address.ip()).collect()))
                }
                Err(error) => tracing::warn!(%error, host, "failed to resolve the host of another filesystem gateway"),
            }
        }
    }

    /// Describes a gateway as a DataNode. The UUID is the gateway's address, so that all gateways report the same UUID
    /// for it.
    fn datanode_info(&self, host: &str, port: u16) -> DatanodeInfo {
        let id = DatanodeId {
            datanode_uuid: format!("{host}:{port}"),
            ip_addr: host.to_owned(),
            host_name: host.to_owned(),
            xfer_port: port.into(),
            ..DatanodeId::default()
        };
        let rack = self.racks.read().get(host).cloned().unwrap_or_else(|| "/default-rack".into());
        DatanodeInfo { id, location: Some(rack), ..DatanodeInfo::default() }
    }
}

/// Refreshes addresses and racks periodically, until the future is dropped.
pub(crate) async fn refresh_loop(topology: &Topology, client: &Client) {
    // Refresh often at first, because the datanodes may be starting at the same time as this gateway.
    let mut delay = Duration::from_secs(1);
    loop {
        topology.resolve().await;
        let ctx = CallContext::new("racks", None, REFRESH_INTERVAL);
        match async { client.scm()?.list_nodes(&ctx, ListNodes::default()).await }.await {
            Ok(list) => {
                let with_rack = list.nodes.into_iter().filter(|node| !node.rack.is_empty());
                *topology.racks.write() = with_rack.filter_map(|node| Some((node.address?.host, node.rack))).collect();
            }
            Err(error) => tracing::debug!(%error, "failed to fetch racks from the SCM; keeping the cached racks"),
        }
        tokio::time::sleep(delay).await;
        delay = REFRESH_INTERVAL.min(2 * delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn gateway_listed_by_host_name_is_not_its_own_standby() {
        let topology = Topology::new(9, &["localhost:8".into(), "localhost:9".into()]);
        topology.resolve().await;
        let all = topology.all(ConnectionAddresses { local: [127, 0, 0, 1].into(), client: [127, 0, 0, 1].into() });
        assert_eq!(all.iter().map(|node| &node.id.datanode_uuid).collect::<Vec<_>>(), ["localhost:9", "localhost:8"]);
        for (address, expected) in
            [("localhost:9", true), ("127.0.0.1:9", true), ("localhost:8", false), ("127.0.0.2:9", false), ("", false)]
        {
            assert_eq!(topology.is_this_gateway(address, [127, 0, 0, 1].into()), expected, "{address}");
        }
    }

    #[test]
    fn discovered_gateways_follow_this_one_until_it_drains() {
        let topology = Topology::new(9, &[]).with_host("h3".into(), false);
        let addresses = ConnectionAddresses { local: [192, 0, 2, 3].into(), client: [192, 0, 2, 9].into() };
        let all = || topology.all(addresses).into_iter().map(|node| node.id.datanode_uuid).collect::<Vec<_>>();
        assert_eq!(all(), ["192.0.2.3:9"]);
        assert!(topology.set_others(&["h1:9".into()]) && !topology.set_others(&["h1:9".into()]));
        assert_eq!(all(), ["h3:9", "h1:9"]);
        assert!(topology.is_this_gateway("h3:9", addresses.local));
        topology.start_draining();
        assert_eq!(all(), ["h1:9", "h3:9"]);
    }

    #[test]
    fn prefers_replica_hosts_and_lists_client_host_first() {
        let host = |n: u8| format!("127.0.0.{n}");
        let topology = Topology::new(9, &[1, 2, 3, 4, 5].map(|n| format!("{}:9", host(n))));
        topology.racks.write().insert(host(4), "/east".into());
        let addresses =
            |client| ConnectionAddresses { local: [127, 0, 0, 2].into(), client: [127, 0, 0, client].into() };
        let hosts = |nodes: Vec<DatanodeInfo>| nodes.into_iter().map(|node| node.id.host_name).collect::<Vec<_>>();
        for (client, replicas, expected) in [
            (9, &[3, 4, 5][..], [3, 4, 5]),
            (5, &[3, 4, 5], [5, 3, 4]),
            (1, &[3, 4, 5], [3, 4, 5]),
            (9, &[5, 8], [5, 2, 1]),
        ] {
            let locations = topology.for_block(addresses(client), |name| replicas.iter().any(|n| host(*n) == name));
            assert_eq!(hosts(locations), expected.map(host), "{client} {replicas:?}");
        }
        let all = topology.all(addresses(4));
        assert_eq!((all[0].location(), all[1].location()), ("/east", "/default-rack"));
        assert_eq!(hosts(all), [4, 2, 1, 3, 5].map(host));
    }
}
