//! The stored formats of the SCM's tables, one file per table. docs/internals/formats/scm-tables.md describes the
//! layouts and has hex examples.
//!
//! Values are protobuf messages that are separate from the wire messages, so that rows of older versions stay readable.
//! Keys are big-endian, so that byte order equals numeric order.

pub mod audit_log;
pub mod container;
pub mod container_mark;
pub mod deleted_block;
pub mod history;
pub mod host;
pub mod marks;
pub mod node;
pub mod operational_state;
pub mod packing;
pub mod recovery;
pub mod security;
pub mod sequence;
pub mod settings;
pub mod switch;

use ozone_kvstore::{Error, Table, TableOptions};

/// This build's layout version of the rows.
pub const LAYOUT: u32 = 4;
/// The latest release's layout version, which the SCM keeps writing until an admin finalizes the upgrade. It writes no
/// earlier one.
pub const LAYOUT_FLOOR: u32 = 3;

/// The SCM's tables and the options with which the store opens them.
pub const TABLES: [(Table, TableOptions); 9] = [
    (container::CONTAINERS, TableOptions::Rows),
    (container::ACTIVE, TableOptions::Rows),
    (node::NODES, TableOptions::Resident),
    (operational_state::OPERATIONAL_STATES, TableOptions::Resident),
    (sequence::SEQUENCES, TableOptions::Resident),
    (switch::SWITCHES, TableOptions::Resident),
    (deleted_block::DELETED_BLOCKS, TableOptions::Queue),
    (packing::PACKINGS, TableOptions::Rows),
    (packing::PACKED_DELETES, TableOptions::Queue),
];

/// Returns the error for a row of `table` that cannot be decoded.
fn corrupt(table: Table, detail: impl std::fmt::Display) -> Error {
    Error::Corrupt { attempted: format!("read a row of table `{}`", table.0), detail: detail.to_string() }
}

/// Decodes a key or value that consists of one big-endian `u64`.
fn decode_u64(table: Table, bytes: &[u8]) -> Result<u64, Error> {
    bytes
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| corrupt(table, format!("expected an 8-byte number, found {} bytes", bytes.len())))
}

#[cfg(test)]
mod cost_test;

#[cfg(test)]
mod tests {
    use ozone_common::id::{ContainerId, DatanodeId};
    use ozone_common::replication::Replication;
    use proptest::prelude::*;

    use super::container::{Container, ContainerState};
    use super::deleted_block::{Deletion, Range};
    use super::node::Node;
    use super::operational_state::OperationalState;
    use super::packing::Packing;
    use super::switch::Switch;
    use super::*;

    const FORMATS: &str = include_str!("../../../docs/internals/formats/scm-tables.md");

    /// Returns the bytes of the documentation's example line `name: hex`.
    fn example(name: &str) -> Vec<u8> {
        let line = FORMATS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let digits: Vec<u8> = line.expect("the example is documented").bytes().filter(u8::is_ascii_hexdigit).collect();
        let pairs = digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap());
        pairs.collect()
    }

    fn container() -> Container {
        Container {
            id: ContainerId::new(258).unwrap(),
            state: ContainerState::Closing,
            replication: Replication::THREE,
            epoch: 2,
            members: vec![DatanodeId::from_bytes([0xaa; 16]), DatanodeId::from_bytes([0xbb; 16])],
            reserved_bytes: 1 << 20,
            next_local: 9,
            opened_ms: 1_700_000_000_000,
            spent_ms: 0,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    #[test]
    fn encoded_rows_match_the_documented_examples() {
        let container = container();
        assert_eq!(container.encode(), example("container value"), "{}", hex(&container.encode()));
        assert_eq!(Container::decode(&example("container key"), &example("container value")).unwrap(), container);
        assert_eq!(container::index_key(&container).unwrap()[..], example("container_active key"));
        let node = Node {
            id: DatanodeId::from_bytes([0xaa; 16]),
            host: "dn1".into(),
            data_port: 9859,
            http_port: 9882,
            incarnation: [0x11; 16],
            version: "0.1.0".into(),
            registered_ms: 1_700_000_000_000,
        };
        assert_eq!(node.encode(), example("node value"), "{}", hex(&node.encode()));
        assert_eq!(Node::decode(&example("node key"), &example("node value")).unwrap(), node);
        let maintenance = OperationalState::InMaintenance(1_700_000_000_000);
        assert_eq!(maintenance.encode().unwrap(), example("node_operation value"));
        assert_eq!(OperationalState::decode(&example("node_operation value")).unwrap(), maintenance);
        let switch = Switch { enabled: true, threshold: Some(0.25), limits: None };
        assert_eq!(switch.encode(), example("switch value"), "{}", hex(&switch.encode()));
        assert_eq!(Switch::decode(&example("switch value")).unwrap(), switch);
        let mut settings = settings::Settings { version: 7, values: Vec::new(), has_defaults: true };
        settings.set("a", Some("1".into()), true);
        assert_eq!(prost::Message::encode_to_vec(&settings), example("settings value"));
        let key = security::KeyVersion {
            purpose: "session".into(),
            id: 7,
            secret: vec![0xaa; 2].into(),
            permanent: false,
            stage: security::Stage::Pending.into(),
            since_ms: 1,
            version: 5,
        };
        let secrets = security::Secrets { roots: Vec::new(), keys: vec![key] };
        assert_eq!(prost::Message::encode_to_vec(&secrets), example("security/secrets value"));
        let [id, packed, next] = [258, 300, 301].map(|id| ContainerId::new(id).unwrap());
        let packing = Packing {
            container: id,
            packed: Some(packed),
            next: Some(next),
            is_written: true,
            excluded_through: 5,
            deleted: 6,
            deleted_since_ms: 7,
        };
        assert_eq!(packing.encode(), example("packing value"), "{}", hex(&packing.encode()));
        assert_eq!(Packing::decode(&example("packing key"), &example("packing value")).unwrap(), packing);
        let ranges = vec![Range { first: 1, count: 3 }, Range { first: 300, count: 1 }];
        let deletion = Deletion { transaction: 5, containers: vec![(ContainerId::new(258).unwrap(), ranges)] };
        assert_eq!(deletion.encode(), example("deleted_block value"), "{}", hex(&deletion.encode()));
        assert_eq!(Deletion::decode(&example("deleted_block key"), &example("deleted_block value")).unwrap(), deletion);
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn decoding_corrupt_rows_never_panics(
            key in prop::collection::vec(any::<u8>(), 0..20),
            value in prop::collection::vec(any::<u8>(), 0..60),
            at in any::<prop::sample::Index>(),
            flip in 1..=255u8,
        ) {
            let _ = (Container::decode(&key, &value), Node::decode(&key, &value), Deletion::decode(&key, &value));
            let _ = (OperationalState::decode(&value), Switch::decode(&value), Packing::decode(&key, &value));
            let container = container();
            let mut bytes = container.encode();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            match Container::decode(&example("container key"), &bytes) {
                Ok(read) => prop_assert_eq!(Container::decode(&example("container key"), &read.encode()).unwrap(), read),
                Err(error) => prop_assert!(matches!(error, Error::Corrupt { .. }), "{}", error),
            }
        }
    }
}
