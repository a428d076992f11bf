//! Finds a user's groups, one level of nesting at a time. Only some servers can do that in one search.

use std::collections::{BTreeMap, BTreeSet};

use ldap3::ldap_escape;
use ozone_common::Error;

use crate::connection::Found;
use crate::entry::Entry;
use crate::server::Session;
use crate::{Settings, failed};

/// LIMIT: groups of one user, including nested ones.
pub(crate) const GROUPS_MAX: usize = 1024;
/// LIMIT: members that one filter names.
const MEMBERS_PER_SEARCH: usize = 50;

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

impl Groups<'_> {
    /// Returns the names of the user's groups, sorted.
    pub async fn names(&self) -> Result<Vec<String>, Error> {
        let attribute = &self.settings.group_attribute;
        let mut names = BTreeSet::new();
        for group in self.entries().await?.values() {
            if group.texts(attribute).next().is_none() {
                return Err(group.lacks(attribute));
            }
            names.extend(group.texts(attribute).map(|name| self.settings.spell(name)));
        }
        self.check_count(names.len())?;
        Ok(Vec::from_iter(names))
    }

    /// Returns the DNs of the entries that list the user or one of her groups, but fail `group_filter`.
    pub async fn ignored(&self) -> Result<Vec<String>, Error> {
        let groups = self.entries().await?;
        let dns = Vec::from_iter(groups.keys().cloned());
        let mut all = self.search("", &self.has_user()?).await?;
        for dns in dns.chunks(MEMBERS_PER_SEARCH) {
            all.extend(self.search("", &has_member(self.session, dns)).await?);
        }
        Ok(all.into_keys().filter(|dn| !groups.contains_key(dn)).collect())
    }

    /// Returns the user's groups by their DNs.
    async fn entries(&self) -> Result<BTreeMap<String, Entry>, Error> {
        let (mut groups, mut pending) = (BTreeMap::new(), Vec::new());
        let mut members = self.has_user()?;
        loop {
            for (dn, group) in self.search(&self.settings.group_filter, &members).await? {
                // Groups can contain each other.
                if groups.insert(dn.clone(), group).is_none() {
                    pending.push(dn);
                }
            }
            self.check_count(groups.len())?;
            if pending.is_empty() {
                return Ok(groups);
            }
            members = has_member(self.session, &pending.split_off(pending.len().saturating_sub(MEMBERS_PER_SEARCH)));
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
    ///
    /// OpenLDAP's size limit, by default 500, also covers all pages of a paged search. So after a result that is cut
    /// short, the next search excludes the entries that are already known.
    async fn search(&self, condition: &str, members: &str) -> Result<BTreeMap<String, Entry>, Error> {
        let (base, attributes) = (self.settings.group_base(), [self.settings.group_attribute.as_str()]);
        let dn_attribute = if self.user.is_of_active_directory() { "distinguishedName" } else { "entryDN" };
        let mut found = BTreeMap::<String, Entry>::new();
        loop {
            let others = String::from_iter(found.keys().map(|dn| format!("(!({dn_attribute}={}))", ldap_escape(dn))));
            let filter = format!("(&{condition}(|{members}){others})");
            let Found { entries, is_cut } = self.session.connection.search_some(base, &filter, &attributes).await?;
            let known = found.len();
            found.extend(entries.into_iter().map(|entry| (entry.dn().to_owned(), entry)));
            // A server that cannot evaluate the exclusion returns nothing, or the same entries.
            if found.len() == known && (is_cut || known > 0) {
                let dn = self.user.dn();
                return Err(failed(format_args!("`{dn}` is in more groups than the server's size limit of {known}")));
            }
            if !is_cut {
                // A user can often edit her own entry, and would so choose the name of a group.
                found.remove(self.user.dn());
                return Ok(found);
            }
            self.check_count(found.len())?;
        }
    }

    fn check_count(&self, count: usize) -> Result<(), Error> {
        match count {
            ..=GROUPS_MAX => Ok(()),
            _ => Err(failed(format_args!("`{}` is in more than {GROUPS_MAX} groups", self.user.dn()))),
        }
    }
}
