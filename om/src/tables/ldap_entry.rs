//! The table that ties the names of users and groups to entries of the LDAP directory. Since layout version 5.
//!
//! - `ldap_entry`: `n` ‖ name → the entry's ID, and `i` ‖ ID → the name under which the entry is admitted.
//! - For groups: `g` ‖ name → the IDs of its confirmed entries, and `j` ‖ ID → the entry's confirmed names.
//! - `p` ‖ user name → the latest time that was inferred for her password.
//!
//! All values are texts. Lists and times are in JSON.

use std::collections::BTreeSet;

use ozone_kvstore::{Read, Result, Table};
use serde::de::DeserializeOwned;

use super::corrupt;

/// The table.
pub const TABLE: Table = Table("ldap_entry");

/// Returns the key of the row with the ID of a name.
pub fn name_key(name: &str) -> Vec<u8> {
    [b"n", name.as_bytes()].concat()
}

/// Returns the key of the row with the name of an ID.
pub fn id_key(id: &str) -> Vec<u8> {
    [b"i", id.as_bytes()].concat()
}

/// Returns the key of the row with the IDs of a group's name.
pub fn group_key(name: &str) -> Vec<u8> {
    [b"g", name.as_bytes()].concat()
}

/// Returns the key of the row with the names of a group's ID.
pub fn group_id_key(id: &str) -> Vec<u8> {
    [b"j", id.as_bytes()].concat()
}

/// Returns the key of the row with the time of a user's password.
pub fn password_key(user: &str) -> Vec<u8> {
    [b"p", user.as_bytes()].concat()
}

/// Returns the stored form of a group's IDs or names.
pub fn encode_set(texts: &BTreeSet<String>) -> String {
    serde_json::Value::from_iter(texts.iter().map(String::as_str)).to_string()
}

fn get_json<T: DeserializeOwned>(view: &dyn Read, key: &[u8]) -> Result<Option<T>> {
    view.get(TABLE, key)?.map(|value| serde_json::from_slice(&value).map_err(|error| corrupt(TABLE, error))).transpose()
}

/// Returns the IDs of the entries that are confirmed for a group's name, unless the name has no record.
pub fn group_ids(view: &dyn Read, name: &str) -> Result<Option<BTreeSet<String>>> {
    get_json(view, &group_key(name))
}

/// Returns the names that a group's entry is confirmed for.
pub fn group_names(view: &dyn Read, id: &str) -> Result<BTreeSet<String>> {
    Ok(get_json(view, &group_id_key(id))?.unwrap_or_default())
}

/// Returns the latest time that was inferred for a user's password, or 0.
pub fn password_time_ms(view: &dyn Read, user: &str) -> Result<u64> {
    Ok(get_json(view, &password_key(user))?.unwrap_or(0))
}

/// Returns the ID of the entry to which a name belongs.
pub fn id_of(view: &dyn Read, name: &str) -> Result<Option<String>> {
    Ok(view.get(TABLE, &name_key(name))?.map(|id| String::from_utf8_lossy(&id).into_owned()))
}

/// Returns the name under which an entry is admitted.
pub fn name_of(view: &dyn Read, id: &str) -> Result<Option<String>> {
    Ok(view.get(TABLE, &id_key(id))?.map(|name| String::from_utf8_lossy(&name).into_owned()))
}
