//! Finds a user's groups, one level of nesting at a time. Only some servers can do that in one search.

use std::collections::{BTreeMap, BTreeSet};

use ldap3::ldap_escape;
use ozone_common::Error;

use crate::connection::Found;
use crate::entry::{Entry, GUID, ID_ATTRIBUTES};
use crate::server::Session;
use crate::{Settings, failed};

/// LIMIT: groups of one user, including nested ones.
pub(crate) const GROUPS_MAX: usize = 1024;
/// LIMIT: members or groups that one filter names.
pub(crate) const NAMES_PER_SEARCH: usize = 50;

/// A group's entry in the directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The entry's distinguished name.
    pub dn: String,
    /// The ID that the entry keeps when it is renamed or moved. It is empty if the server shows none.
    pub id: String,
    /// The values of `group_attribute`, each of which is a group's name in O3.
    pub names: BTreeSet<String>,
}

impl Group {
    pub(crate) fn of(entry: &Entry, settings: &Settings) -> Self {
        let names = entry.texts(&settings.group_attribute).map(|name| settings.spell(name)).collect();
        Self { dn: entry.dn().to_owned(), id: entry.id(), names }
    }
}

/// The searches for the groups of one user.
pub(crate) struct Groups<'a> {
    pub session: &'a Session,
    pub settings: &'a Settings,
    pub user: &'a Entry,
}

/// Returns the alternatives of a filter for the groups that list one of the entries `dns`.
pub(crate) fn has_member(session: &Session, dns: &[String]) -> String {
    let any = |attribute: &str| String::from_iter(dns.iter().map(|dn| format!("({attribute}={})", ldap_escape(dn))));
    format!("{}(&{}(|{}))", any("member"), session.schema.unique_member_classes, any("uniqueMember"))
}

/// Returns the attributes that give an entry's names and its ID.
pub(crate) fn with_ids(name_attribute: &str) -> Vec<&str> {
    [&[name_attribute, GUID][..], &ID_ATTRIBUTES[..]].concat()
}

/// Returns all groups that the server takes for one of `names`.
pub(crate) async fn named(session: &Session, settings: &Settings, names: &[&String]) -> Result<Vec<Group>, Error> {
    let Settings { group_attribute: attribute, group_filter, .. } = settings;
    let has_name = |name: &&String| format!("({attribute}={})", ldap_escape(name.as_str()));
    let filter = format!("(&{group_filter}(|{}))", String::from_iter(names.iter().map(has_name)));
    let mut found = session.connection.search_some(settings.group_base(), &filter, &with_ids(attribute)).await?;
    if found.is_cut {
        found.entries.clear();
        for name in names {
            let filter = format!("{group_filter}{}", has_name(name));
            found.entries.extend(search_all(session, settings, &filter, "one name has").await?.into_values());
        }
    }
    Ok(found.entries.iter().map(|entry| Group::of(entry, settings)).collect())
}

/// Returns the entries that match all filters in `conditions`, by their DNs. `subject` starts the text of an error.
///
/// OpenLDAP's size limit, by default 500, also covers all pages of a paged search. So after a result that is cut short,
/// the next search excludes the entries that are already known.
async fn search_all(
    session: &Session,
    settings: &Settings,
    conditions: &str,
    subject: &str,
) -> Result<BTreeMap<String, Entry>, Error> {
    let (base, attributes) = (settings.group_base(), with_ids(&settings.group_attribute));
    let exclude = |entry: &Entry| {
        let attribute = if entry.has_guid() { "distinguishedName" } else { "entryDN" };
        format!("(!({attribute}={}))", ldap_escape(entry.dn()))
    };
    let mut found = BTreeMap::<String, Entry>::new();
    loop {
        let filter = format!("(&{conditions}{})", String::from_iter(found.values().map(exclude)));
        let Found { entries, is_cut } = session.connection.search_some(base, &filter, &attributes).await?;
        let known = found.len();
        found.extend(entries.into_iter().map(|entry| (entry.dn().to_owned(), entry)));
        // A server that cannot evaluate the exclusion returns nothing, or the same entries.
        if found.len() == known && (is_cut || known > 0) {
            return Err(failed(format_args!("{subject} more groups than the server's size limit of {known}")));
        } else if !is_cut {
            return Ok(found);
        } else if found.len() > GROUPS_MAX {
            return Err(failed(format_args!("{subject} more than {GROUPS_MAX} groups")));
        }
    }
}

impl Groups<'_> {
    /// Returns the user's groups, apart from those that she is in only through the groups with the DNs `ends`.
    pub async fn find(&self, ends: &BTreeSet<String>) -> Result<Vec<Group>, Error> {
        let mut groups = Vec::new();
        for entry in self.entries(ends).await?.values() {
            let group = Group::of(entry, self.settings);
            if group.names.is_empty() {
                return Err(entry.lacks(&self.settings.group_attribute));
            }
            groups.push(group);
        }
        self.check_count(BTreeSet::from_iter(groups.iter().flat_map(|group| &group.names)).len())?;
        Ok(groups)
    }

    /// Returns the DNs of the entries that list the user or one of her groups, but fail `group_filter`.
    pub async fn ignored(&self) -> Result<Vec<String>, Error> {
        let groups = self.entries(&BTreeSet::new()).await?;
        let dns = Vec::from_iter(groups.keys().cloned());
        let mut all = self.search("", &self.has_user()?).await?;
        for dns in dns.chunks(NAMES_PER_SEARCH) {
            all.extend(self.search("", &has_member(self.session, dns)).await?);
        }
        Ok(all.into_keys().filter(|dn| !groups.contains_key(dn)).collect())
    }

    /// Returns the user's groups by their DNs. See [`Self::find`] for `ends`.
    async fn entries(&self, ends: &BTreeSet<String>) -> Result<BTreeMap<String, Entry>, Error> {
        let (mut groups, mut pending) = (BTreeMap::new(), Vec::new());
        let mut members = self.has_user()?;
        loop {
            for (dn, group) in self.search(&self.settings.group_filter, &members).await? {
                // Groups can contain each other.
                if groups.insert(dn.clone(), group).is_none() && !ends.contains(&dn) {
                    pending.push(dn);
                }
            }
            self.check_count(groups.len())?;
            if pending.is_empty() {
                return Ok(groups);
            }
            members = has_member(self.session, &pending.split_off(pending.len().saturating_sub(NAMES_PER_SEARCH)));
        }
    }

    /// Returns the alternatives of a filter for the groups that the user is directly in.
    fn has_user(&self) -> Result<String, Error> {
        let Self { session, settings, user } = self;
        let mut filters = vec![has_member(session, &[user.dn().to_owned()])];
        filters.extend(user.texts(&settings.user_attribute).map(|name| format!("(memberUid={})", ldap_escape(name))));
        filters.extend(user.number("gidNumber")?.map(|id| format!("(&(objectClass=posixGroup)(gidNumber={id}))")));
        if let Some(sid) = user.primary_group_sid()? {
            filters.push(format!("(objectSid={})", String::from_iter(sid.iter().map(|byte| format!("\\{byte:02x}")))));
        }
        Ok(filters.concat())
    }

    /// Returns the entries that match `condition` and one of the alternatives `members`, by their DNs.
    async fn search(&self, condition: &str, members: &str) -> Result<BTreeMap<String, Entry>, Error> {
        let (conditions, subject) = (format!("{condition}(|{members})"), format!("`{}` is in", self.user.dn()));
        let mut found = search_all(self.session, self.settings, &conditions, &subject).await?;
        // A user can often edit her own entry, and would so choose the name of a group.
        found.remove(self.user.dn());
        Ok(found)
    }

    fn check_count(&self, count: usize) -> Result<(), Error> {
        match count {
            ..=GROUPS_MAX => Ok(()),
            _ => Err(failed(format_args!("`{}` is in more than {GROUPS_MAX} groups", self.user.dn()))),
        }
    }
}
