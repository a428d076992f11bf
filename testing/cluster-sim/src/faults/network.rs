//! Faults of the network: partitions, loss, delay and resets.
//!
//! Each fault is a rule. If several rules match a link, the link gets the worst value of each property. A host
//! that is added later is affected from the next change of the rules on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ozone_sim_os::Host;
use ozone_sim_os::net::{self, Link};
use parking_lot::Mutex;

use super::Context;
use crate::cluster::{Cluster, Node};

/// A set of hosts.
#[derive(Clone, Debug)]
pub enum Hosts {
    /// These hosts.
    Only(BTreeSet<Host>),
    /// All other hosts.
    Except(BTreeSet<Host>),
}

impl Hosts {
    /// Returns the hosts of `nodes`.
    pub fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        Self::Only(nodes.into_iter().map(Node::host).collect())
    }

    /// Returns all hosts.
    pub fn all() -> Self {
        Self::Except(BTreeSet::new())
    }

    /// Returns the hosts of all clients except the admin.
    pub fn clients(cluster: &Cluster) -> Self {
        Self::Except(cluster.nodes().iter().map(Node::host).chain([Host::current()]).collect())
    }

    /// Returns the hosts that are not in this set.
    pub fn others(&self) -> Self {
        match self.clone() {
            Self::Only(hosts) => Self::Except(hosts),
            Self::Except(hosts) => Self::Only(hosts),
        }
    }

    fn contains(&self, host: Host) -> bool {
        match self {
            Self::Only(hosts) => hosts.contains(&host),
            Self::Except(hosts) => !hosts.contains(&host),
        }
    }
}

#[derive(Clone)]
struct Rule {
    from: Hosts,
    to: Hosts,
    is_two_way: bool,
    link: Link,
}

impl Rule {
    fn matches(&self, from: Host, to: Host) -> bool {
        let matches = |from, to| self.from.contains(from) && self.to.contains(to);
        from != to && (matches(from, to) || self.is_two_way && matches(to, from))
    }
}

/// The active rules.
#[derive(Clone)]
pub struct Network {
    cluster: Cluster,
    rules: Arc<Mutex<Rules>>,
}

#[derive(Default)]
struct Rules {
    active: BTreeMap<u64, Rule>,
    next_id: u64,
}

/// A fault of the network, which ends when this value is dropped.
#[must_use]
pub struct Disturbance {
    network: Network,
    id: u64,
}

impl Network {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), rules: Arc::default() }
    }

    /// Drops all packets between two sets of hosts.
    pub fn cut(&self, a: Hosts, b: Hosts) -> Disturbance {
        self.add(Rule { from: a, to: b, is_two_way: true, link: Link::CUT })
    }

    /// Drops the packets of one direction.
    pub fn cut_one_way(&self, from: Hosts, to: Hosts) -> Disturbance {
        self.add(Rule { from, to, is_two_way: false, link: Link::CUT })
    }

    /// Drops all packets between `hosts` and the other hosts.
    pub fn isolate(&self, hosts: Hosts) -> Disturbance {
        self.cut(hosts.others(), hosts)
    }

    /// Gives the links between two sets of hosts the properties of `link`.
    pub fn degrade(&self, a: Hosts, b: Hosts, link: Link) -> Disturbance {
        self.add(Rule { from: a, to: b, is_two_way: true, link })
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.rules.lock().active.is_empty()
    }

    pub(super) fn heal(&self) {
        self.change(|rules| rules.active.clear());
    }

    fn add(&self, rule: Rule) -> Disturbance {
        let id = self.change(|rules| {
            rules.next_id += 1;
            rules.active.insert(rules.next_id, rule);
            rules.next_id
        });
        Disturbance { network: self.clone(), id }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Rules) -> T) -> T {
        let mut rules = self.rules.lock();
        let result = change(&mut rules);
        let mut hosts = self.cluster.client_hosts();
        hosts.extend(self.cluster.nodes().iter().map(Node::host).chain([Host::current()]));
        for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(|to| (*from, *to))) {
            let matching = rules.active.values().filter(|rule| rule.matches(from, to));
            net::set_link(from, to, matching.map(|rule| rule.link).fold(Link::LAN, worst));
        }
        result
    }
}

impl Drop for Disturbance {
    fn drop(&mut self) {
        tracing::info!("ending network fault {}", self.id);
        self.network.change(|rules| rules.active.remove(&self.id));
    }
}

fn worst(a: Link, b: Link) -> Link {
    Link {
        latency: a.latency.max(b.latency),
        jitter: a.jitter.max(b.jitter),
        loss: a.loss.max(b.loss),
        bytes_per_second: a.bytes_per_second.min(b.bytes_per_second),
    }
}

/// Returns the hosts of all nodes and clients, each with its name. A leader may be first, and the rest is in random
/// order.
async fn candidates(context: &Context) -> Vec<(Host, String)> {
    let nodes = context.candidates().await;
    let mut hosts: Vec<_> = nodes.iter().map(|node| (node.host(), node.to_string())).collect();
    hosts.extend(context.cluster.client_hosts().into_iter().map(|host| (host, format!("client {}", host.ip()))));
    let fixed = usize::from(context.random.chance(0.8));
    context.random.shuffle(&mut hosts[fixed..]);
    hosts
}

fn select(hosts: &[(Host, String)]) -> (Hosts, String) {
    let names: Vec<&str> = hosts.iter().map(|(_, name)| name.as_str()).collect();
    (Hosts::Only(hosts.iter().map(|(host, _)| *host).collect()), names.join(", "))
}

/// Cuts both directions between two sets of hosts, or a random one.
async fn cut(context: &Context, fault: &str, (a, a_names): (Hosts, String), (b, b_names): (Hosts, String)) {
    let (disturbance, arrow) = match context.random.below(4) {
        0 => (context.network.cut_one_way(a, b), "->"),
        1 => (context.network.cut_one_way(b, a), "<-"),
        _ => (context.network.cut(a, b), "<->"),
    };
    context.record(fault, format_args!("{a_names} {arrow} {b_names} (network fault {})", disturbance.id));
    context.hold().await;
}

async fn cut_off(context: &Context, fault: &str, hosts: &[(Host, String)]) {
    let side = select(hosts);
    let others = (side.0.others(), "the rest".to_owned());
    cut(context, fault, side, others).await;
}

/// Cuts one host off.
pub(super) async fn isolate(context: &Context) -> Result<()> {
    cut_off(context, "isolation", &candidates(context).await[..1]).await;
    Ok(())
}

/// Splits the hosts into two sides.
pub(super) async fn partition(context: &Context) -> Result<()> {
    let hosts = candidates(context).await;
    cut_off(context, "partition", &hosts[..=context.random.index(hosts.len() / 2)]).await;
    Ok(())
}

/// Cuts some links, so that hosts which cannot reach each other can both reach a third.
pub(super) async fn cut_links(context: &Context) -> Result<()> {
    let hosts = candidates(context).await;
    let (a, rest) = hosts.split_at(context.random.log_range(1..=2) as usize);
    cut(context, "partial partition", select(a), select(&rest[..=context.random.index(rest.len())])).await;
    Ok(())
}

/// Makes the links of one host, or of all, lose or delay packets.
pub(super) async fn degrade(context: &Context) -> Result<()> {
    let random = &context.random;
    let (hosts, names) = match random.chance(0.7) {
        true => select(&candidates(context).await[..1]),
        false => (Hosts::all(), "all hosts".to_owned()),
    };
    let delay = random.log_duration(Duration::from_millis(1)..=Duration::from_secs(2));
    let (fault, link) = match random.below(4) {
        0 => ("delay", Link { latency: delay, ..Link::LAN }),
        1 => ("jitter", Link { jitter: delay, ..Link::LAN }),
        2 => ("low bandwidth", Link { bytes_per_second: random.log_range(10_000..=10_000_000), ..Link::LAN }),
        _ => ("packet loss", Link { loss: random.log_range(1..=50) as f64 / 100.0, ..Link::LAN }),
    };
    let disturbance = context.network.degrade(hosts, Hosts::all(), link);
    context.record(fault, format_args!("{names}, {link:?} (network fault {})", disturbance.id));
    context.hold().await;
    Ok(())
}

/// Resets connections of one host several times, as a firewall that loses its state does.
pub(super) async fn reset(context: &Context) -> Result<()> {
    let hosts = candidates(context).await;
    let Some(((host, name), others)) = hosts.split_first() else { return Ok(()) };
    for _ in 0..context.random.log_range(1..=20) {
        let others = others.iter().filter(|_| context.random.chance(0.5));
        let count: usize = others.map(|(other, _)| net::reset_connections(*host, *other)).sum();
        context.record("connection reset", format_args!("{count} connections of {name}"));
        if !context.sleep(context.random.log_duration(Duration::from_millis(1)..=Duration::from_secs(2))).await {
            break;
        }
    }
    Ok(())
}
