//! Lists the names and IDs of all users, or of all groups.
//!
//! OpenLDAP's size limit, by default 500, also covers all pages of a paged search. So a search that is cut short is
//! split by the next letter of the names, which works with every server.

use std::collections::{BTreeMap, BTreeSet};

use ldap3::ldap_escape;
use ozone_common::Error;

use crate::connection::Found;
use crate::entry::Entry;
use crate::groups::with_ids;
use crate::{Directory, Group, Settings, failed};

/// LIMIT: searches of one listing.
const SEARCHES_MAX: usize = 100_000;

/// The entries whose names start with `prefix`, apart from those that other parts cover.
#[derive(Default)]
struct Part {
    prefix: String,
    /// Filters that each exclude some names.
    exclusions: BTreeSet<String>,
}

/// The position in a listing of the directory's users or groups. One listing serves only one of the two.
pub struct Listing<'a> {
    directory: &'a Directory,
    pending: Vec<Part>,
    searches: usize,
}

impl<'a> Listing<'a> {
    /// Starts a listing.
    pub fn new(directory: &'a Directory) -> Self {
        Self { directory, pending: vec![Part::default()], searches: 0 }
    }

    /// Returns the IDs of some users by their names, or `None` at the end. A user can be on several pages.
    ///
    /// # Errors
    /// `Unavailable` if no server responds, or if its limits keep the listing incomplete.
    pub async fn next_users(&mut self) -> Result<Option<BTreeMap<String, String>>, Error> {
        let settings = &*self.directory.settings;
        let Settings { user_base, user_filter, user_attribute, .. } = settings;
        let identify = |entry: &Entry| {
            let name = entry.name(user_attribute).ok()??;
            Some((settings.spell(name), entry.id())).filter(|(_, id)| !id.is_empty())
        };
        let entries = self.next_entries(user_base, user_filter, user_attribute).await?;
        Ok(entries.map(|entries| entries.iter().filter_map(identify).collect()))
    }

    /// Like [`Self::next_users`], for groups.
    ///
    /// # Errors
    /// Those of [`Self::next_users`].
    pub async fn next_groups(&mut self) -> Result<Option<Vec<Group>>, Error> {
        let settings = &*self.directory.settings;
        let entries = self.next_entries(settings.group_base(), &settings.group_filter, &settings.group_attribute);
        Ok(entries.await?.map(|entries| entries.iter().map(|entry| Group::of(entry, settings)).collect()))
    }

    async fn next_entries(&mut self, base: &str, filter: &str, attribute: &str) -> Result<Option<Vec<Entry>>, Error> {
        let Some(part) = self.pending.pop() else { return Ok(None) };
        let exclusions = String::from_iter(part.exclusions.iter().map(String::as_str));
        let filter = &format!("(&{filter}({attribute}={}*){exclusions})", ldap_escape(part.prefix.as_str()));
        let attributes = &with_ids(attribute);
        let found = self
            .directory
            .on_any_server(|_, session| async move { session.connection.search_some(base, filter, attributes).await });
        let Found { entries, is_cut } = found.await?;
        self.searches += 1;
        // A part exists because of a name in it, so the server cannot match the start of names if it finds none.
        let is_lost = entries.is_empty() && exclusions.is_empty() && !part.prefix.is_empty();
        if is_lost || self.searches > SEARCHES_MAX || is_cut && !self.split(part, attribute, &entries) {
            return Err(failed(format_args!("failed to list `{base}`; raise the size limit of om.ldap.bind_dn")));
        }
        Ok(Some(entries))
    }

    /// Makes a new part for each letter that follows the prefix in `entries`. Returns whether the rest is smaller.
    fn split(&mut self, mut rest: Part, attribute: &str, entries: &[Entry]) -> bool {
        let known = rest.exclusions.len();
        for name in entries.iter().flat_map(|entry| entry.texts(attribute)).map(str::to_lowercase) {
            let Some(ending) = name.strip_prefix(rest.prefix.as_str()) else { continue };
            let letter = ending.chars().next();
            let prefix = String::from_iter(rest.prefix.chars().chain(letter));
            let wildcard = if letter.is_some() { "*" } else { "" };
            let exclusion = format!("(!({attribute}={}{wildcard}))", ldap_escape(prefix.as_str()));
            if rest.exclusions.insert(exclusion) && letter.is_some() {
                self.pending.push(Part { prefix, exclusions: BTreeSet::new() });
            }
        }
        let is_smaller = rest.exclusions.len() > known;
        self.pending.push(rest);
        is_smaller
    }
}
