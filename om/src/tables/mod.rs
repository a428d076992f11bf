//! The OM's tables and the stored form of their rows, with one module per table or group of related tables.
//!
//! Numbers in keys are big-endian, so a prefix scan returns rows in listing order. `‖` denotes concatenation. Values
//! are Protocol Buffers messages: tags are never reused, default values take no space, and a value does not repeat its
//! key. A *sequence number* is the position of a command in the OM's history. docs/internals/formats/om-rows.md
//! lists the tables, and the tests here check its examples.

pub mod acl;
pub mod bucket;
pub mod cluster_pair;
pub mod copied;
pub mod delegation;
pub mod deleted;
pub mod deletion;
pub mod event;
pub mod expiry;
pub mod fsck;
pub mod grant;
pub mod hold;
pub mod identity;
pub mod inode;
pub mod key;
pub mod ldap_entry;
pub mod lifecycle;
pub mod marks;
pub mod meta;
pub mod open;
pub mod part;
pub mod past;
pub mod period;
pub mod pinned;
pub mod ranger;
pub mod restore;
pub mod revocation;
pub mod schedule;
pub mod secret;
pub mod setting;
pub mod shared;
pub mod site;
pub mod snapshot;
pub mod snapshot_restore;
pub mod statistics;
pub mod upload;
pub mod usage;
pub mod value;
pub mod version;
pub mod volume;
pub mod work;

use bytes::Bytes;
use ozone_kvstore::{Read, Result, Table, TableOptions};
pub use ozone_proto::om::v1::LAYOUT_FLOOR;
use prost::Message;

/// This build's layout version of the rows.
pub const LAYOUT: u32 = 5;

/// All tables of the OM, each with its access pattern.
pub const TABLES: &[(Table, TableOptions)] = &[
    (volume::TABLE, TableOptions::Resident),
    (acl::TABLE, TableOptions::Rows),
    (volume::USAGE, TableOptions::Resident),
    (bucket::TABLE, TableOptions::Resident),
    (bucket::NAMES, TableOptions::Resident),
    (setting::TABLE, TableOptions::Rows),
    (setting::AUTHORS, TableOptions::Rows),
    (lifecycle::TABLE, TableOptions::Queue),
    (work::TABLE, TableOptions::Queue),
    (work::QUEUE, TableOptions::Queue),
    (work::STATES, TableOptions::Resident),
    (site::TABLE, TableOptions::Resident),
    (site::REMOTES, TableOptions::Resident),
    (cluster_pair::TABLE, TableOptions::Rows),
    (event::TABLE, TableOptions::Queue),
    (event::QUEUES, TableOptions::Queue),
    (event::DELIVERIES, TableOptions::Queue),
    (key::TABLE, TableOptions::Listing),
    (inode::TABLE, TableOptions::Rows),
    (value::TABLE, TableOptions::Values),
    (upload::TABLE, TableOptions::Rows),
    (part::TABLE, TableOptions::Rows),
    (part::RUNS, TableOptions::Rows),
    (past::TABLE, TableOptions::Listing),
    (past::DIRECTORIES, TableOptions::Rows),
    (version::TABLE, TableOptions::Listing),
    (version::FOREIGN, TableOptions::Listing),
    (period::TABLE, TableOptions::Listing),
    (period::ENDS, TableOptions::Queue),
    (snapshot::TABLE, TableOptions::Rows),
    (snapshot::DIRECTORY_SNAPSHOTS, TableOptions::Rows),
    (snapshot::SNAPSHOTTABLE, TableOptions::Rows),
    (snapshot::NAMES, TableOptions::Rows),
    (snapshot::CHANGES, TableOptions::Rows),
    (snapshot::MOVES, TableOptions::Rows),
    (snapshot::SCOPES, TableOptions::Rows),
    (snapshot::RESTORED, TableOptions::Rows),
    (snapshot::HELD, TableOptions::Queue),
    (snapshot::RETAINED, TableOptions::Queue),
    (snapshot::DELETED, TableOptions::Queue),
    (schedule::TABLE, TableOptions::Rows),
    (snapshot_restore::TABLE, TableOptions::Rows),
    (snapshot_restore::PROGRESS, TableOptions::Rows),
    (snapshot_restore::SKIPPED, TableOptions::Rows),
    (shared::TABLE, TableOptions::Rows),
    (copied::TABLE, TableOptions::Rows),
    (open::TABLE, TableOptions::Rows),
    (open::HOLDERS, TableOptions::Rows),
    (grant::TABLE, TableOptions::Rows),
    (grant::USED, TableOptions::Rows),
    (deleted::TABLE, TableOptions::Queue),
    (deleted::PARTS, TableOptions::Queue),
    (deleted::DIRECTORIES, TableOptions::Queue),
    (pinned::TABLE, TableOptions::Queue),
    (secret::TABLE, TableOptions::Rows),
    (secret::REVOKED, TableOptions::Rows),
    (delegation::TABLE, TableOptions::Rows),
    (delegation::EXPIRIES, TableOptions::Rows),
    (identity::TABLE, TableOptions::Rows),
    (identity::POLICIES, TableOptions::Rows),
    (ldap_entry::TABLE, TableOptions::Rows),
    (ranger::TABLE, TableOptions::Resident),
    (ranger::CHUNKS, TableOptions::Rows),
    (ranger::BINDINGS, TableOptions::Rows),
    (usage::TABLE, TableOptions::Listing),
    (meta::TABLE, TableOptions::Resident),
];

/// Returns the error for a row that the OM cannot have written. The member stops rather than guess at its meaning.
pub(crate) fn corrupt(table: Table, detail: impl std::fmt::Display) -> ozone_kvstore::Error {
    ozone_kvstore::Error::Corrupt {
        attempted: format!("read a row of table `{}`", table.0),
        detail: detail.to_string(),
    }
}

/// Decodes a value.
pub(crate) fn decode<M: Message + Default>(table: Table, value: Bytes) -> Result<M> {
    M::decode(value).map_err(|error| corrupt(table, error))
}

/// Encodes a value.
pub(crate) fn encode<M: Message>(row: &M) -> Bytes {
    row.encode_to_vec().into()
}

/// Reads and decodes a row.
pub(crate) fn get<M: Message + Default>(view: &dyn Read, table: Table, key: &[u8]) -> Result<Option<M>> {
    view.get(table, key)?.map(|value| decode(table, value)).transpose()
}

/// Appends `name` to `out` with each 0 byte escaped as `00 ff`. The caller can then add the terminator `00 00` and
/// further fields without changing the sort order of names.
pub(crate) fn escape(name: &[u8], out: &mut Vec<u8>) {
    for byte in name {
        out.push(*byte);
        if *byte == 0 {
            out.push(0xff);
        }
    }
}

/// Reverses [`escape`] for a name without its terminator. Returns `None` if the escaping is invalid.
pub(crate) fn unescape(escaped: &[u8]) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(byte) = bytes.next() {
        name.push(*byte);
        if *byte == 0 && bytes.next() != Some(&0xff) {
            return None;
        }
    }
    Some(name)
}

/// Splits a row key into its leading big-endian `u64` and the remaining bytes.
pub(crate) fn split_u64(table: Table, key: &[u8]) -> Result<(u64, &[u8])> {
    key.split_first_chunk().map_or_else(
        || Err(corrupt(table, format_args!("row key field of {} bytes is too short for a u64", key.len()))),
        |(number, rest)| Ok((u64::from_be_bytes(*number), rest)),
    )
}

#[cfg(test)]
pub(crate) mod test_support {
    use bytes::Bytes;
    use prost::Message;

    /// Asserts that `row` survives a round trip, and that its encoding matches the example `name` in the format's
    /// documentation.
    pub(crate) fn check_example<M: Message + Default + PartialEq + std::fmt::Debug>(row: &M, name: &str) {
        let bytes = row.encode_to_vec();
        assert_eq!(&M::decode(Bytes::from(bytes.clone())).unwrap(), row);
        let doc = include_str!("../../../docs/internals/formats/om-rows.md");
        let expected = format!("<!-- {name} -->\n`{}`", hex(&bytes));
        assert!(doc.contains(&expected), "docs/internals/formats/om-rows.md should show\n{expected}");
    }

    pub(crate) fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let value = Bytes::from(bytes.clone());
            let _ = decode::<volume::VolumeRow>(volume::TABLE, value.clone());
            let _ = decode::<bucket::BucketRow>(bucket::TABLE, value.clone());
            if let Ok(row) = decode::<key::KeyRow>(key::TABLE, value.clone()) {
                let _ = row.blocks();
                let _ = row.object_meta(true);
            }
            let _ = decode::<upload::UploadRow>(upload::TABLE, value.clone());
            let _ = decode::<part::PartRow>(part::TABLE, value.clone());
            let _ = decode::<grant::GrantRow>(grant::TABLE, value.clone());
            let _ = decode::<deleted::DeletedRow>(deleted::TABLE, value.clone());
            let _ = decode::<deleted::DeletedPartsRow>(deleted::PARTS, value.clone());
            let _ = decode::<secret::SecretRow>(secret::TABLE, value.clone());
            let _ = decode::<identity::IdentityRow>(identity::TABLE, value.clone());
            let _ = decode::<work::WorkRow>(work::TABLE, value.clone());
            let _ = decode::<work::StateRow>(work::STATES, value.clone());
            let _ = decode::<usage::UsageRow>(usage::TABLE, value);
            let _ = bucket::split(&bytes);
            let _ = key::split(&bytes);
            let _ = setting::split(&bytes);
            let _ = upload::split(&bytes);
            let _ = part::split(&bytes);
            let _ = snapshot::split_change_key(&bytes);
            let _ = snapshot::split_retained_key(&bytes);
            let _ = deleted::split(&bytes);
            let _ = pinned::split(&bytes);
            let _ = grant::split_used(&bytes);
        }
    }
}
