//! Decodes the SCM's rows (docs/internals/formats/scm-tables.md).

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Table};
use ozone_scm::tables::container::{self, ContainerState};
use ozone_scm::tables::history::{self, Numbered};
use ozone_scm::tables::security::{self, NamedRow};
use ozone_scm::tables::{
    audit_log, container_mark, deleted_block, host, node, operational_state, packing, sequence, settings, switch,
};
use prost::Message;
use serde_json::{Value, json};

use super::json::{Decoded, ToJson, number, rows, text};

rows! {
    container::Container {
        id state replication epoch members reserved_bytes next_local opened_ms spent_ms reported large_blocks mark
    }
    container_mark::Mark { blocks deleted is_final is_lost shards held is_provisional sole_replica }
    container_mark::SoleReplica { datanode epoch }
    node::Node { id host data_port http_port version registered_ms }
    host::Host { roles certificates aliases is_replacing replaced was_manager }
    host::ExpectedRole { service address certificate down_since_ms is_supervised is_ephemeral }
    audit_log::AuditLog { serial host service since_ms ended_ms has_no_file }
    deleted_block::Deletion { transaction containers }
    deleted_block::Range { first count }
    packing::Packing { container packed next is_written excluded_through deleted deleted_since_ms }
    switch::Switch { enabled threshold limits }
    switch::BalancerLimits {
        started_ms iterations moving_minutes pause_minutes bytes leaving_bytes entering_bytes datanodes_percent
    }
    settings::Settings { version values has_defaults }
    settings::Setting { name value is_default }
    security::Secrets { roots keys }
    security::Root { fingerprint certificate stage since_ms version rotate_ms is_untracked, secret private_key }
    security::KeyVersion { purpose id permanent stage since_ms version, secret secret }
    security::Holder { role latest previous, secret token_hash }
    security::Issued { pem root not_before_ms not_after_ms }
    security::Revocation { role revoked_ms }
    security::Token { role id expires_ms uses used created_by root, secret hash }
    security::Binding { id }
    history::Condition { state since_ms }
    history::Event { time_ms kind severity message }
    history::Sample { time_ms capacity used available }
}

impl ToJson for ContainerState {
    fn to_json(&self) -> Value {
        self.name().into()
    }
}

impl ToJson for Replication {
    fn to_json(&self) -> Value {
        self.to_string().into()
    }
}

impl ToJson for (ContainerId, Vec<deleted_block::Range>) {
    fn to_json(&self) -> Value {
        json!({ "container": self.0.get(), "ranges": self.1.to_json() })
    }
}

fn found<T: ToJson>(row: ozone_kvstore::Result<T>) -> Decoded {
    row.map(|row| Some(row.to_json())).map_err(|error| error.to_string())
}

fn message<M: Message + Default + ToJson>(value: &[u8]) -> Decoded {
    M::decode(value).map(|row| Some(row.to_json())).map_err(|error| error.to_string())
}

/// Decodes the row with this key and value.
pub(super) fn decode(view: &dyn Read, table: Table, key: &[u8], value: &[u8]) -> Decoded {
    let first = key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let container = || ContainerId::new(first).ok_or("the key has no container ID");
    let datanode = || DatanodeId::from_slice(key).map_err(|error| error.message);
    match table {
        container::CONTAINERS => found(container::get(view, container()?)),
        container::ACTIVE => Ok(key.last_chunk().map(|id| json!({ "container": u64::from_be_bytes(*id) }))),
        node::NODES => found(node::get(view, datanode()?)),
        operational_state::OPERATIONAL_STATES => {
            found(operational_state::get(view, datanode()?).map(|state| state.name().to_owned()))
        }
        deleted_block::DELETED_BLOCKS => found(deleted_block::get(view, first)),
        packing::PACKINGS => found(packing::get(view, container()?)),
        packing::PACKED_DELETES => found(packing::decode_delete(value)),
        switch::SWITCHES => found(switch::Switch::decode(value)),
        sequence::SEQUENCES => decode_sequence(key, value),
        _ => Ok(None),
    }
}

fn decode_sequence(key: &[u8], value: &[u8]) -> Decoded {
    let starts_with = |prefix: &str| key.starts_with(prefix.as_bytes());
    match key {
        settings::Settings::KEY => message::<settings::Settings>(value),
        b"security/secrets" => message::<security::Secrets>(value),
        b"container" | b"delete_transaction" | b"om_delete" | b"security/version" => Ok(number(value)),
        _ if starts_with(security::Holder::PREFIX) => message::<security::Holder>(value),
        _ if starts_with(security::Revocation::PREFIX) => message::<security::Revocation>(value),
        _ if starts_with(security::Token::PREFIX) => message::<security::Token>(value),
        _ if starts_with(security::Binding::PREFIX) => message::<security::Binding>(value),
        _ if starts_with(host::Host::PREFIX) => message::<host::Host>(value),
        _ if starts_with(audit_log::AuditLog::PREFIX) => message::<audit_log::AuditLog>(value),
        _ if starts_with(history::CONDITION_PREFIX) => message::<history::Condition>(value),
        _ if starts_with(history::Event::PREFIX) => message::<history::Event>(value),
        _ if starts_with(history::Sample::PREFIX) => message::<history::Sample>(value),
        _ if ["timeline", "om_mark", "datanode/", "recovery"].into_iter().any(starts_with) => {
            Ok(Some(text(value).into()))
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted() {
        let secrets = security::Secrets {
            roots: vec![security::Root { private_key: "hidden".into(), ..Default::default() }],
            keys: vec![security::KeyVersion { secret: "hidden".into(), ..Default::default() }],
        };
        let json = decode_sequence(b"security/secrets", &secrets.encode_to_vec()).unwrap().unwrap().to_string();
        assert_eq!(json.matches("REDACTED").count(), 2, "{json}");
        assert!(!json.contains("hidden") && !json.contains(&hex::encode("hidden")), "{json}");
        assert_eq!(decode_sequence(b"security/unknown", b"hidden"), Ok(None));
    }
}
