//! Warns of a user or group name that may be misspelt.
//!
//! An unknown name is not an error: a policy should be attached before its user gets a key, and the OM has no list of
//! the users of Kerberos or OpenID Connect.

use anyhow::Result;
use ozone_client::proto::om::v1 as om;
use ozone_common::config::nearest;

use super::identity::fetch_page;
use super::user::{fetch, needs_identities};
use crate::connect::Connection;
use crate::render;

/// LIMIT: the number of known names among which a similar one is suggested.
const CANDIDATES_MAX: u32 = 1000;

/// Returns a warning if the OM knows nothing about a user or group.
pub(super) async fn unknown_name(connection: &Connection, name: &str, is_group: bool) -> Result<Option<String>> {
    let known = match known_names(connection, name, is_group).await {
        Ok(Some(known)) => known,
        Ok(None) => return Ok(None),
        Err(error) if needs_identities(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let (kind, lacks) = match name.split_once('$') {
        _ if is_group => ("group", "has no users in the OM; check the name, unless the group is defined elsewhere"),
        Some(_) => ("user", "is not assigned to its tenant; check the name, or run `ozone tenant user assign`"),
        None => ("user", "has no access key, policy or group; check the name, unless the user is new or external"),
    };
    let meant = nearest(name, known.iter().map(String::as_str));
    let meant = meant.map(|meant| format!("; did you mean `{}`?", render::name(meant.as_bytes()))).unwrap_or_default();
    Ok(Some(format!("{kind} `{}` {lacks}{meant}", render::name(name.as_bytes()))))
}

/// Returns some known names, or `None` if `name` is known itself.
async fn known_names(connection: &Connection, name: &str, is_group: bool) -> Result<Option<Vec<String>>> {
    if is_group {
        let first = fetch_page(connection, true, name, Vec::new(), 1).await?.entries;
        if first.iter().any(|group| group.name == name) {
            return Ok(None);
        }
        let groups = fetch_page(connection, true, "", Vec::new(), CANDIDATES_MAX).await?.entries;
        return Ok(Some(groups.into_iter().map(|group| group.name).collect()));
    }
    if fetch(connection, name).await?.is_some() {
        return Ok(None);
    }
    let request = om::ListUsers { limit: CANDIDATES_MAX, ..om::ListUsers::default() };
    let users = connection.client.list_users(&connection.context(), request).await?.users;
    Ok(Some(users.into_iter().map(|user| user.name).collect()))
}
