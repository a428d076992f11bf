//! Gateways as the datanodes that clients are told of: which of them, in which order, in which racks.
//!
//! A scheduler that puts a task on a block's host should find the bytes on that host's disks. So a block is said to be at the gateways beside its real replicas; a
//! gateway is beside a datanode where both are known by the same host.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ozone_client::proto::scm::v1::ListNodes;
use ozone_client::{CallContext, Client};
use parking_lot::RwLock;
use tokio::net::{TcpStream, lookup_host};

use crate::hadoop::{DatanodeId, DatanodeInfo};

/// LIMIT: gateways that are named for a block.
const NAMED_MAX: usize = 3;
/// How often the container manager is asked for racks.
const REFRESH: Duration = Duration::from_secs(30);

/// The two ends of a client's connection.
#[derive(Clone, Copy)]
pub(crate) struct Ends {
    /// This gateway as the client reached it.
    pub own: IpAddr,
    pub client: IpAddr,
}

impl Ends {
    pub fn of(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self { own: stream.local_addr()?.ip(), client: stream.peer_addr()?.ip() })
    }
}

/// See the module.
pub(crate) struct Topology {
    /// Where this gateway serves data,
    port: u16,
    /// and the others.
    others: Vec<(String, u16)>,
    /// By host.
    racks: RwLock<HashMap<String, String>>,
    addresses: RwLock<HashMap<String, Vec<IpAddr>>>,
}

impl Topology {
    /// `others`: `host:port` each; this gateway may be among them.
    pub fn new(port: u16, others: &[String]) -> Self {
        let split = |other: &String| {
            let (host, port) = other.rsplit_once(':')?;
            Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
        };
        Self {
            port,
            others: others.iter().filter_map(split).collect(),
            racks: RwLock::default(),
            addresses: RwLock::default(),
        }
    }

    /// Whether there is a choice.
    pub fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// All gateways: those on the client's host first, then this one.
    pub fn all(&self, ends: Ends) -> Vec<DatanodeInfo> {
        self.choose(ends, usize::MAX, |_| false)
    }

    /// Those at which to read a block, of which the hosts that `has_replica` says have the bytes.
    pub fn near(&self, ends: Ends, has_replica: impl Fn(&str) -> bool) -> Vec<DatanodeInfo> {
        self.choose(ends, NAMED_MAX, has_replica)
    }

    fn choose(&self, ends: Ends, most: usize, is_wanted: impl Fn(&str) -> bool) -> Vec<DatanodeInfo> {
        let listed = self.others.iter().find(|(host, port)| *port == self.port && self.is_at(host, ends.own));
        let own = listed.cloned().unwrap_or_else(|| (ends.own.to_canonical().to_string(), self.port));
        let mut chosen: Vec<_> = [&own].into_iter().chain(self.others.iter().filter(|other| **other != own)).collect();
        chosen.sort_by_key(|(host, _)| !is_wanted(host));
        chosen.truncate(most);
        chosen.sort_by_key(|(host, _)| !self.is_at(host, ends.client));
        chosen.into_iter().map(|(host, port)| self.describe(host, *port)).collect()
    }

    fn is_at(&self, host: &str, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        host.parse() == Ok(ip) || self.addresses.read().get(host).is_some_and(|known| known.contains(&ip))
    }

    /// Finds the addresses of the others' hosts anew.
    async fn resolve(&self) {
        for (host, port) in &self.others {
            match lookup_host((host.as_str(), *port)).await {
                Ok(found) => drop(self.addresses.write().insert(host.clone(), found.map(|it| it.ip()).collect())),
                Err(error) => tracing::warn!(%error, host, "a host of fs.peer_gateways is not known"),
            }
        }
    }

    /// Its id is its address, so that all gateways call it the same.
    fn describe(&self, host: &str, port: u16) -> DatanodeInfo {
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

/// Keeps addresses and racks up to date, until it is dropped.
pub(crate) async fn follow(topology: &Topology, client: &Client) {
    // Soon at first: datanodes may start with this gateway.
    let mut pause = Duration::from_secs(1);
    loop {
        topology.resolve().await;
        let ctx = CallContext::new("racks", None, REFRESH);
        match async { client.scm()?.list_nodes(&ctx, ListNodes::default()).await }.await {
            Ok(list) => {
                let placed = list.nodes.into_iter().filter(|node| !node.rack.is_empty());
                *topology.racks.write() = placed.filter_map(|node| Some((node.address?.host, node.rack))).collect();
            }
            Err(error) => tracing::debug!(%error, "racks stay as they were known"),
        }
        tokio::time::sleep(pause).await;
        pause = REFRESH.min(2 * pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_gateway_that_is_listed_by_name_is_not_its_own_standby() {
        let topology = Topology::new(9, &["localhost:8".into(), "localhost:9".into()]);
        topology.resolve().await;
        let all = topology.all(Ends { own: [127, 0, 0, 1].into(), client: [127, 0, 0, 1].into() });
        assert_eq!(all.iter().map(|it| &it.id.datanode_uuid).collect::<Vec<_>>(), ["localhost:9", "localhost:8"]);
    }

    #[test]
    fn blocks_are_beside_their_replicas_and_the_clients_own_host_comes_first() {
        let host = |n: u8| format!("127.0.0.{n}");
        let topology = Topology::new(9, &[1, 2, 3, 4, 5].map(|n| format!("{}:9", host(n))));
        topology.racks.write().insert(host(4), "/east".into());
        let ends = |client| Ends { own: [127, 0, 0, 2].into(), client: [127, 0, 0, client].into() };
        let hosts = |named: Vec<DatanodeInfo>| named.into_iter().map(|it| it.id.host_name).collect::<Vec<_>>();
        for (client, replicas, named) in [
            (9, &[3, 4, 5][..], [3, 4, 5]),
            (5, &[3, 4, 5], [5, 3, 4]),
            (1, &[3, 4, 5], [3, 4, 5]),
            (9, &[5, 8], [5, 2, 1]),
        ] {
            let near = topology.near(ends(client), |name| replicas.iter().any(|n| host(*n) == name));
            assert_eq!(hosts(near), named.map(host), "{client} {replicas:?}");
        }
        let all = topology.all(ends(4));
        assert_eq!((all[0].location(), all[1].location()), ("/east", "/default-rack"));
        assert_eq!(hosts(all), [4, 2, 1, 3, 5].map(host));
    }
}
