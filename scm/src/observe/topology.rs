//! The rack and machine of each datanode, which admins provide in a table or through a script.
//!
//! Each line of the table has the form `NAME RACK [MACHINE]`, such as `dn7.example.org /row2/rack5 host12`. The name is
//! a datanode's host, its address (`host:port`) or its id. Datanodes with the same machine fail together, like virtual
//! machines on one physical host. If the machine is omitted, each host counts as a separate machine. `#` starts a
//! comment. The first two columns are compatible with Hadoop's `net.topology.table.file.name`.

use std::collections::BTreeMap;

use ozone_common::{Error, Result};

use crate::plan::spread::FailureDomain;
use crate::tables::node::Node;

/// The rack of datanodes that the topology does not list. Apache Ozone uses the same name.
pub const DEFAULT_RACK: &str = "/default-rack";

/// The location of a datanode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    /// The rack as a path, with the largest unit first, such as `/row2/rack5`.
    pub rack: String,
    /// The physical machine. Datanodes on the same machine fail together.
    pub machine: Option<String>,
}

/// A map from datanode names to locations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Topology(BTreeMap<String, Location>);

impl Topology {
    /// Parses a topology table.
    ///
    /// # Errors
    /// `InvalidArgument`, with the first malformed line.
    pub fn parse(text: &str) -> Result<Self> {
        let mut table = BTreeMap::new();
        for (number, line) in text.lines().enumerate() {
            let mut fields = line.split('#').next().unwrap_or_default().split_whitespace();
            let Some(name) = fields.next() else { continue };
            let rack = fields.next().filter(|rack| rack.len() > 1 && rack.starts_with('/'));
            let (Some(rack), machine, None) = (rack, fields.next(), fields.next()) else {
                let text = format!("line {}: expected `NAME /RACK [MACHINE]`, found `{}`", number + 1, line.trim());
                return Err(Error::invalid(text));
            };
            let location =
                Location { rack: rack.trim_end_matches('/').to_owned(), machine: machine.map(str::to_owned) };
            table.insert(name.to_owned(), location);
        }
        Ok(Self(table))
    }

    /// Returns the location of a datanode, if the topology lists its id, address or host.
    fn location(&self, node: &Node) -> Option<&Location> {
        let address = format!("{}:{}", node.host, node.data_port);
        let names = [node.id.to_string(), address, node.host.clone()];
        names.iter().find_map(|name| self.0.get(name))
    }

    /// Returns the rack of a datanode, or [`DEFAULT_RACK`] if it is not listed.
    pub fn rack(&self, node: &Node) -> &str {
        self.location(node).map_or(DEFAULT_RACK, |location| &location.rack)
    }

    /// Returns the machine of a datanode, or an empty string if the topology names none.
    pub fn machine(&self, node: &Node) -> &str {
        self.location(node).and_then(|location| location.machine.as_deref()).unwrap_or_default()
    }

    /// Returns the failure domain of a datanode. Two results are comparable only if they were created with the same
    /// `ids`.
    pub fn failure_domain(&self, node: &Node, ids: &mut DomainIds) -> FailureDomain {
        let machine = self.location(node).and_then(|location| location.machine.as_deref()).unwrap_or(&node.host);
        let (rack, machine) = (self.rack(node).to_owned(), machine.to_owned());
        let next = ids.racks.len() as u32;
        let rack_number = *ids.racks.entry(rack.clone()).or_insert(next);
        let next = ids.machines.len() as u32;
        FailureDomain { rack: rack_number, machine: *ids.machines.entry((rack, machine)).or_insert(next) }
    }
}

/// The numeric ids assigned to racks, and to the machines in each rack.
#[derive(Debug, Default)]
pub struct DomainIds {
    racks: BTreeMap<String, u32>,
    machines: BTreeMap<(String, String), u32>,
}

#[cfg(test)]
mod tests {
    use ozone_common::id::DatanodeId;
    use proptest::prelude::*;

    use super::*;

    fn node(n: u8, host: &str) -> Node {
        Node {
            id: DatanodeId::from_bytes([n; 16]),
            host: host.into(),
            data_port: 9859,
            http_port: 9882,
            incarnation: [0; 16],
            version: String::new(),
            registered_ms: 0,
        }
    }

    #[test]
    fn parses_racks_and_machines() {
        let text =
            "a /r1 m1 # a virtual one\nb:9859 /r1/ m1\n\n  # nothing\n03030303-0303-0303-0303-030303030303 /r2\n";
        let table = Topology::parse(text).unwrap();
        let nodes = [node(1, "a"), node(2, "b"), node(3, "b"), node(4, "c"), node(5, "c")];
        assert_eq!(nodes.each_ref().map(|node| table.rack(node)), ["/r1", "/r1", "/r2", DEFAULT_RACK, DEFAULT_RACK]);
        assert_eq!(nodes.each_ref().map(|node| table.machine(node)), ["m1", "m1", "", "", ""]);
        let mut ids = DomainIds::default();
        let domains = nodes
            .each_ref()
            .map(|node| table.failure_domain(node, &mut ids))
            .map(|domain| (domain.rack, domain.machine));
        assert_eq!(domains, [(0, 0), (0, 0), (1, 1), (2, 2), (2, 2)], "a host is its own machine by default");
        for malformed in ["a", "a r1", "a /", "a /r1 m1 x"] {
            let error = Topology::parse(&format!("# x\n{malformed}")).unwrap_err();
            assert!(error.message.starts_with("line 2: "), "{error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in ".{0,200}") {
            let _ = Topology::parse(&text).map(|table| table.failure_domain(&node(1, "a"), &mut DomainIds::default()));
        }
    }
}
