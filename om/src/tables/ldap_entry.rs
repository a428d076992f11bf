//! The table that ties each user's name to one entry of the LDAP directory. Since layout version 5.
//!
//! - `ldap_entry`: `n` ‖ name → the entry's ID, and `i` ‖ ID → the name under which the entry is admitted.

use ozone_kvstore::{Read, Result, Table};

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

/// Returns the ID of the entry to which a name belongs.
pub fn id_of(view: &dyn Read, name: &str) -> Result<Option<String>> {
    Ok(view.get(TABLE, &name_key(name))?.map(|id| String::from_utf8_lossy(&id).into_owned()))
}

/// Returns the name under which an entry is admitted.
pub fn name_of(view: &dyn Read, id: &str) -> Result<Option<String>> {
    Ok(view.get(TABLE, &id_key(id))?.map(|name| String::from_utf8_lossy(&name).into_owned()))
}
