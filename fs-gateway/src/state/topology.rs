//! Selects and orders the gateways that are reported to clients as DataNodes, and tracks their racks.
//!
//! A scheduler that runs a task on a block's host expects the data to be on that host's disks. The gateway therefore
//! reports the gateways that are colocated with the block's real replicas. A gateway and a datanode are colocated if
//! they have the same host name.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ozone_client::proto::scm::v1::{ListNodes, WebPorts};
use ozone_client::{CallContext, Client};
use ozone_rpc::address::{is_loopback, with_port};
use ozone_rpc::background::Task;
use parking_lot::{Mutex, RwLock};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::Instant;

use super::read_load::ReadLoad;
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

    /// Returns whether the client runs on the host of this gateway, which is known as `host`. A host's own name often
    /// resolves to 127.0.1.1, and the client then connects from 127.0.0.1.
    fn is_same_host(self, host: &str) -> bool {
        self.client == self.local || self.client.to_canonical().is_loopback() && !is_loopback(host)
    }
}

/// A block whose locations a client has requested.
#[derive(Default)]
pub(crate) struct WantedBlock<'a> {
    /// The number of the block's bytes that each host can read from its own disks.
    pub bytes_by_host: HashMap<&'a str, u64>,
    /// Chooses among equal gateways. Without it, this gateway wins.
    pub spread_by: Option<u64>,
    /// The block's length if the client is about to read it, and `None` if it may only be scheduling tasks.
    pub read_length: Option<u64>,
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
    /// The hosts that have a datanode.
    storage_hosts: RwLock<HashSet<String>>,
    addresses: RwLock<HashMap<String, Vec<IpAddr>>>,
    read_load: Mutex<ReadLoad>,
    /// The number of writes that were assigned to the gateways in turn.
    turn: AtomicUsize,
    /// This gateway's configured or detected data transfer address, even if it announces none.
    pub detected_address: String,
    /// The WebHDFS ports of this gateway, and of the discovered ones.
    pub own_web_ports: WebPorts,
    web_ports: RwLock<HashMap<(String, u16), WebPorts>>,
}

/// Splits `host:port`, and removes the brackets of an IPv6 address.
pub(crate) fn split_address(address: &str) -> Option<(String, u16)> {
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
            storage_hosts: RwLock::default(),
            addresses: RwLock::default(),
            read_load: Mutex::default(),
            turn: AtomicUsize::new(0),
            detected_address: String::new(),
            own_web_ports: WebPorts::default(),
            web_ports: RwLock::default(),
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

    /// Returns this gateway's data transfer address for other gateways. A client has reached it at `local`.
    pub fn address(&self, local: IpAddr) -> String {
        let others = self.others.read();
        let listed = others.iter().find(|(host, port)| self.is_own(host, *port, local));
        listed.map_or_else(|| self.detected_address.clone(), |(host, port)| format!("{host}:{port}"))
    }

    fn own(&self, others: &[(String, u16)], local: IpAddr) -> (String, u16) {
        let listed = others.iter().find(|(host, port)| self.is_own(host, *port, local));
        let local = local.to_canonical();
        let advertised = self.host.as_ref().filter(|host| {
            (self.is_host_configured || !others.is_empty()) && (local.is_loopback() || !is_loopback(host))
        });
        listed.cloned().unwrap_or_else(|| (advertised.cloned().unwrap_or_else(|| local.to_string()), self.port))
    }

    /// Returns all gateways: first the ones on the client's host, then this gateway, then the rest.
    pub fn all(&self, addresses: ConnectionAddresses) -> Vec<DatanodeInfo> {
        self.choose(addresses, usize::MAX, &WantedBlock::default())
    }

    /// Moves the gateway whose turn it is to the front of `gateways`, which come from [`Topology::all`], unless the first
    /// one is on the client's host. A gateway on a host without a datanode takes no turn, unless all are. It does not
    /// write `is_replicated` data for its own host either, whose link would carry every replica.
    pub fn take_turns(&self, gateways: &mut [DatanodeInfo], addresses: ConnectionAddresses, is_replicated: bool) {
        let count = gateways.len().saturating_sub(self.is_draining.load(Ordering::Relaxed).into());
        let is_local = |first: &DatanodeInfo| {
            addresses.is_same_host(&first.id.host_name) || self.resolves_to(&first.id.host_name, addresses.client)
        };
        let has_storage = self.has_storage();
        let is_suitable = |first| !is_replicated || has_storage(first) || !gateways[..count].iter().any(&has_storage);
        if count > 1 && !(is_local(&gateways[0]) && is_suitable(&gateways[0])) {
            // Each gateway starts with itself and follows the same ring, so that their turns do not coincide.
            let own = gateways[0].id.datanode_uuid.clone();
            gateways[..count].sort_by(|a, b| {
                let place = |gateway: &DatanodeInfo| (!has_storage(gateway), gateway.id.datanode_uuid < own);
                (place(a), &a.id.datanode_uuid).cmp(&(place(b), &b.id.datanode_uuid))
            });
            let in_turn = match gateways[..count].partition_point(&has_storage) {
                0 => count,
                with_storage => with_storage,
            };
            gateways.swap(0, self.turn.fetch_add(1, Ordering::Relaxed) % in_turn);
        }
    }

    /// Moves a standby to the front of `gateways`, chosen by `lease` to spread the files. It is on a host with a
    /// datanode if possible, because other hosts come and go.
    pub fn choose_standby(&self, gateways: &mut [DatanodeInfo], lease: u64) {
        let has_storage = self.has_storage();
        gateways.sort_by_key(|gateway| !has_storage(gateway));
        let count = Some(gateways.partition_point(&has_storage)).filter(|count| *count > 0).unwrap_or(gateways.len());
        if let Some(index) = (lease as usize).checked_rem(count) {
            gateways.swap(0, index);
        }
    }

    /// Returns the gateways from which to read a block: those whose hosts store the most of its bytes. The client's host
    /// comes first, then its rack, and then the gateways that were assigned the fewest reads.
    pub fn for_block(&self, addresses: ConnectionAddresses, block: &WantedBlock<'_>) -> Vec<DatanodeInfo> {
        self.choose(addresses, LOCATIONS_MAX, block)
    }

    fn choose(&self, addresses: ConnectionAddresses, limit: usize, block: &WantedBlock<'_>) -> Vec<DatanodeInfo> {
        let WantedBlock { bytes_by_host, spread_by, read_length } = block;
        let others = self.others.read();
        let local = self.own(&others, addresses.local);
        let mut chosen: Vec<_> = [&local].into_iter().chain(others.iter().filter(|other| **other != local)).collect();
        let is_client_host = |gateway: &(String, u16)| {
            *gateway == local && addresses.is_same_host(&local.0) || self.resolves_to(&gateway.0, addresses.client)
        };
        let racks = self.racks.read();
        let client_rack = chosen.iter().find(|gateway| is_client_host(gateway)).and_then(|(host, _)| racks.get(host));
        // Unless that is busy, one client always reads a block from the same gateway, whose caches then have it.
        let spread = |gateway| {
            spread_by.map(|id| BuildHasherDefault::<DefaultHasher>::default().hash_one((id, addresses.client, gateway)))
        };
        let bytes = |gateway: &(String, u16)| bytes_by_host.get(gateway.0.as_str()).copied().unwrap_or(0);
        let is_other_rack = |(host, _): &(String, u16)| client_rack.is_some() && racks.get(host) != client_rack;
        // If every gateway must fetch a part of the block, the client's own saves sending the block a second time.
        let is_scattered = read_length.is_some_and(|length| bytes_by_host.values().all(|bytes| *bytes < length));
        let rank = |gateway: &(String, u16)| {
            let is_remote = !is_client_host(gateway);
            (is_scattered && is_remote, Reverse(bytes(gateway)), is_remote, is_other_rack(gateway))
        };
        chosen.sort_by_cached_key(|gateway| (rank(gateway), spread(*gateway)));
        let is_draining = self.is_draining.load(Ordering::Relaxed);
        if let Some(length) = read_length.filter(|_| spread_by.is_some()) {
            let best = rank(chosen[0]);
            let equal = chosen.iter().take_while(|gateway| rank(gateway) == best).count();
            let mut load = self.read_load.lock();
            load.advance(Instant::now());
            let least = chosen[..equal].iter().map(|gateway| load.of(gateway)).min().unwrap_or(0);
            // The margin is below one block, so that the load that has decayed since does not make a gateway look idle.
            chosen[..equal].sort_by_key(|gateway| (load.of(gateway) - least) / length.div_ceil(2).max(1));
            if !is_client_host(chosen[0]) {
                load.assign(chosen[0], length);
            }
        }
        chosen.truncate(limit);
        chosen.sort_by_key(|gateway| (is_draining && **gateway == local, !is_client_host(gateway)));
        drop(racks);
        chosen.into_iter().map(|(host, port)| self.datanode_info(host, *port)).collect()
    }

    /// Replaces the WebHDFS ports of the other gateways, by their data transfer addresses.
    pub fn set_web_ports<'a>(&self, ports: impl Iterator<Item = (&'a str, WebPorts)>) {
        *self.web_ports.write() = ports.filter_map(|(address, ports)| Some((split_address(address)?, ports))).collect();
    }

    /// Returns the WebHDFS address of another gateway as `host:port`, if it is known.
    pub fn web_address(&self, gateway: &DatanodeInfo, is_encrypted: bool) -> Option<String> {
        let ports = *self.web_ports.read().get(&split_address(&gateway.id.datanode_uuid)?)?;
        let port = u16::try_from(if is_encrypted { ports.https } else { ports.http }).ok().filter(|port| *port != 0)?;
        Some(with_port(&gateway.id.host_name, port))
    }

    /// Returns the address of this gateway's own WebHDFS endpoint, as other gateways would name it.
    pub fn own_web_address(&self, is_encrypted: bool) -> Option<String> {
        let port = if is_encrypted { self.own_web_ports.https } else { self.own_web_ports.http };
        Some(with_port(self.host.as_ref()?, u16::try_from(port).ok()?))
    }

    /// Returns a test for whether a gateway's host has a datanode. Its results are consistent with each other.
    fn has_storage(&self) -> impl Fn(&DatanodeInfo) -> bool {
        let hosts = self.storage_hosts.read();
        move |gateway| hosts.contains(&gateway.id.host_name)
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
            ipc_port: port.into(),
            ..DatanodeId::default()
        };
        let rack = self.racks.read().get(host).cloned().unwrap_or_else(|| "/default-rack".into());
        DatanodeInfo { id, location: Some(rack), ..DatanodeInfo::default() }
    }
}

/// Refreshes addresses and racks periodically, until the future is dropped.
pub(crate) async fn refresh_loop(topology: &Topology, client: &Client, task: Task) {
    // Refresh often at first, because the datanodes may be starting at the same time as this gateway.
    let mut delay = Duration::from_secs(1);
    loop {
        topology.resolve().await;
        let ctx = CallContext::new("racks", None, REFRESH_INTERVAL);
        // A gateway may run without the SCMs' addresses.
        if let Ok(scm) = client.scm()
            && let Some(list) = task.step(scm.list_nodes(&ctx, ListNodes::default())).await
        {
            let hosts = list.nodes.iter().filter_map(|node| Some(node.address.as_ref()?.host.clone()));
            *topology.storage_hosts.write() = hosts.collect();
            let with_rack = list.nodes.into_iter().filter(|node| !node.rack.is_empty());
            *topology.racks.write() = with_rack.filter_map(|node| Some((node.address?.host, node.rack))).collect();
        }
        tokio::time::sleep(delay).await;
        delay = REFRESH_INTERVAL.min(2 * delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(
        topology: &Topology,
        addresses: ConnectionAddresses,
        bytes: &[(&str, u64)],
        id: u64,
        read_length: Option<u64>,
    ) -> String {
        let block = WantedBlock { bytes_by_host: bytes.iter().copied().collect(), spread_by: Some(id), read_length };
        topology.for_block(addresses, &block).swap_remove(0).id.host_name
    }

    fn twelve_hosts() -> (Vec<String>, Topology) {
        let hosts = Vec::from_iter((1..=12).map(|n| format!("192.0.2.{n}")));
        let topology = Topology::new(9, &Vec::from_iter(hosts.iter().map(|host| format!("{host}:9"))));
        (hosts, topology)
    }

    fn from_host(client: u8) -> ConnectionAddresses {
        ConnectionAddresses { local: [192, 0, 2, 1].into(), client: [192, 0, 2, client].into() }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_go_to_the_replica_that_was_assigned_the_least() {
        const LENGTH: u64 = 128 << 20;
        let (hosts, topology) = twelve_hosts();
        let replicas =
            |id: u64| [0, 1 + id % 5, 6 + id % 6].map(|step| (&*hosts[((id * 7 + step) % 12) as usize], LENGTH));
        let reader = |id, read_length| first(&topology, from_host(99), &replicas(id), id, read_length);
        let listed = Vec::from_iter((0..96).map(|id| reader(id, None)));
        let read = Vec::from_iter((0..96).map(|id| reader(id, Some(LENGTH))));
        let busiest = |chosen: &[String]| hosts.iter().map(|host| chosen.iter().filter(|it| *it == host).count()).max();
        assert!(busiest(&read) <= Some(9) && busiest(&listed) > Some(9), "{read:?} {listed:?}");

        for id in 0..96 {
            tokio::time::advance(Duration::from_secs(60)).await;
            assert_eq!(reader(id, Some(LENGTH)), listed[id as usize], "an idle cluster keeps each block's gateway");
        }
    }

    #[test]
    fn a_reader_uses_its_own_gateway_unless_another_host_has_the_whole_block() {
        let (hosts, topology) = twelve_hosts();
        let shards = [1, 2, 3].map(|index| (&*hosts[index], 2));
        let is_own = |bytes: &[_], read_length| first(&topology, from_host(9), bytes, 7, read_length) == hosts[8];
        assert!(is_own(&shards, Some(6)));
        assert!(!is_own(&shards, None), "a scheduler must not favor the host on which it runs");
        assert!(!is_own(&shards, Some(2)));
    }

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
    fn transfers_spread_over_equal_gateways() {
        let hosts = ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5"];
        let topology = Topology::new(9, &hosts.map(|host| format!("{host}:9")));
        let from = |client| ConnectionAddresses { local: [192, 0, 2, 1].into(), client: [192, 0, 2, client].into() };
        let writer = |client| {
            let mut gateways = topology.all(from(client));
            topology.take_turns(&mut gateways, from(client), true);
            gateways.swap_remove(0).id.host_name
        };
        assert_eq!([9; 5].map(writer), hosts);
        let at_fourth = ConnectionAddresses { local: [192, 0, 2, 4].into(), ..from(9) };
        let turns = [(); 5].map(|()| {
            let mut gateways = topology.all(at_fourth);
            topology.take_turns(&mut gateways, at_fourth, true);
            gateways.swap_remove(0).id.host_name
        });
        assert_eq!(turns, [3, 4, 0, 1, 2].map(|index| hosts[index]));
        assert_eq!([3, 3, 1].map(writer), [2, 2, 0].map(|index| hosts[index]), "the client's own host");

        topology.storage_hosts.write().extend([hosts[1], hosts[3]].map(str::to_owned));
        let mut turns = [9; 4].map(writer);
        turns.sort_unstable();
        assert_eq!(turns, [1, 1, 3, 3].map(|index| hosts[index]), "only the hosts that have a datanode");
        let has_storage = |host: &str| [hosts[1], hosts[3]].contains(&host);
        assert!(has_storage(&writer(3)), "replicas from a compute host");
        let mut gateways = topology.all(from(3));
        topology.take_turns(&mut gateways, from(3), false);
        assert_eq!(gateways[0].id.host_name, hosts[2], "shards from a compute host");
        for lease in 0..5 {
            topology.choose_standby(&mut gateways[1..], lease);
            assert!(has_storage(&gateways[1].id.host_name), "the standby");
        }

        let bytes = [(hosts[0], 3), (hosts[1], 4), (hosts[2], 4), (hosts[3], 4)];
        let reader = |client, block| first(&topology, from(client), &bytes, block, None);
        let reads = hosts.map(|host| (0..300).filter(|block| reader(9, *block) == host).count());
        assert!(matches!(reads, [0, 70..130, 70..130, 70..130, 0]), "{reads:?}");
        topology.racks.write().extend([2, 4].map(|index| (hosts[index].to_owned(), "/east".to_owned())));
        assert!((0..20).all(|block| reader(5, block) == hosts[2]), "the client's rack");
    }

    #[test]
    fn client_that_connects_over_loopback_is_on_this_host() {
        let topology = Topology::new(9, &["h2:9".into(), "h3:9".into()]).with_host("h1".into(), false);
        let addresses = ConnectionAddresses { local: [127, 0, 1, 1].into(), client: [127, 0, 0, 1].into() };
        let bytes = [("h1", 4), ("h2", 4), ("h3", 4)];
        for block in 0..10 {
            let mut gateways = topology.all(addresses);
            topology.take_turns(&mut gateways, addresses, true);
            assert_eq!(gateways[0].id.host_name, "h1");
            assert_eq!(first(&topology, addresses, &bytes, block, Some(4)), "h1");
        }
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
            (1, &[5], [1, 5, 2]),
        ] {
            let names: Vec<_> = replicas.iter().map(|n| host(*n)).collect();
            let bytes_by_host = names.iter().map(|name| (&**name, 1)).collect();
            let locations = topology.for_block(addresses(client), &WantedBlock { bytes_by_host, ..Default::default() });
            assert_eq!(hosts(locations), expected.map(host), "{client} {replicas:?}");
        }
        let all = topology.all(addresses(4));
        assert_eq!((all[0].location(), all[1].location()), ("/east", "/default-rack"));
        assert_eq!(hosts(all), [4, 2, 1, 3, 5].map(host));
    }
}
