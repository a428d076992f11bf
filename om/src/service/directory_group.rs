//! Compares the groups of the LDAP directory with their recorded entries. `core::identity::directory` has the rules.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use ozone_common::Error;
use ozone_ldap::Group;
use ozone_proto::om::v1 as om;

use super::{Context, Shared};
use crate::core::command::{Command, IdentityKind};
use crate::core::identity::directory::{self, GroupState};
use crate::core::identity::{deleted_name, policy};
use crate::log::Log;
use crate::tables::{identity, ldap_entry};

/// A user's groups in the directory.
#[derive(Default)]
pub(super) struct Memberships {
    pub confirmed: BTreeSet<String>,
    /// The names that she has only through unconfirmed entries.
    pub unconfirmed: BTreeSet<String>,
    /// The former names of her renamed groups.
    pub former: BTreeSet<String>,
}

impl<L: Log> Shared<L> {
    fn read_group_states(&self, groups: &[Group]) -> Result<Vec<GroupState>, Error> {
        let view = self.log.view();
        groups.iter().map(|group| GroupState::read(&view, group).map_err(|it| crate::error::store(&it))).collect()
    }

    /// Returns the state of each of `groups`. The leader first records the names that have no record yet.
    pub(crate) async fn group_states(&self, groups: &[Group]) -> Result<Vec<GroupState>, Error> {
        let states = self.read_group_states(groups)?;
        let names = BTreeSet::from_iter(states.iter().flat_map(|state| state.unrecorded.iter().cloned()));
        if names.is_empty() && !states.iter().any(GroupState::is_pending) || !self.records_entries()? {
            return Ok(states);
        }
        if !names.is_empty() && self.can_run_background_work().await {
            // Other entries can have these names too.
            let mut all = self.accounts.groups_named(&names).await?;
            all.extend(groups.iter().filter(|group| !group.names.is_disjoint(&names)).cloned());
            self.log.propose_internal(Command::RecordGroups { names, groups: all, replaces: false }).await?;
        } else {
            self.log.read_barrier().await?;
        }
        self.read_group_states(groups)
    }

    /// Proposes a command that may give permissions to groups, and records the entries that now have their names.
    pub(super) async fn propose_grant(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        let names = if self.accounts.directory().is_some() { directory::granted_groups(&command) } else { [].into() };
        let response = self.propose_change(context, command).await?;
        if !names.is_empty() {
            let records = Box::pin(join_all(names.iter().map(|name| self.record_group(name))));
            // A grant works while the directory is down, and the next listing then records its groups.
            let results = tokio::time::timeout(self.config.ldap.timeout.duration(), records).await;
            if !results.as_ref().is_ok_and(|results| results.iter().all(Result::is_ok)) {
                tracing::warn!(?names, ?results, "failed to record the LDAP entries of granted groups");
            }
        }
        Ok(response)
    }

    async fn record_group(&self, name: &str) -> Result<(), Error> {
        let recorded = ldap_entry::group_ids(&self.log.view(), name).map_err(|error| crate::error::store(&error))?;
        if recorded.is_none() && self.records_entries()? {
            self.group_states(&self.accounts.entries_of_group(name).await?).await?;
        }
        Ok(())
    }

    /// Sorts the names of `groups`, which are those of `user`.
    pub(super) async fn memberships(&self, user: &str, groups: &[Group]) -> Result<Memberships, Error> {
        let states = self.group_states(groups).await?;
        let pairs = || groups.iter().zip(&states);
        // A group lists another one by its DN, so a new entry also takes the old one's place in other groups.
        let ends = BTreeSet::from_iter(pairs().filter(|it| !it.1.replaced.is_empty()).map(|it| it.0.dn.clone()));
        let reached = if ends.is_empty() { None } else { Some(self.accounts.group_dns_up_to(user, ends).await?) };
        let mut found = Memberships::default();
        for (group, state) in pairs() {
            if reached.as_ref().is_none_or(|dns| dns.contains(&group.dn)) {
                found.confirmed.extend(group.names.difference(&state.replaced).cloned());
            }
            found.former.extend(state.former.iter().cloned());
        }
        let names = groups.iter().flat_map(|group| &group.names);
        found.unconfirmed = names.filter(|name| !found.confirmed.contains(*name)).cloned().collect();
        Ok(found)
    }

    /// Confirms the entries that now have the name `group`.
    pub(super) async fn confirm_group(&self, group: String) -> Result<(), Error> {
        let recorded = ldap_entry::group_ids(&self.log.view(), &group).map_err(|error| crate::error::store(&error))?;
        let names = BTreeSet::from([group]);
        let groups = match self.accounts.groups_named(&names).await {
            // A name without an entry can be resumed while the directory is down.
            Err(_) if recorded.is_none() => Vec::new(),
            found => found?,
        };
        if !groups.is_empty() {
            self.log.propose_internal(Command::RecordGroups { names, groups, replaces: true }).await?;
        }
        Ok(())
    }

    /// Returns one page of the groups that are recorded, each with the state of its entries.
    pub(super) async fn list_directory_groups(&self, request: om::ListIdentities) -> Result<om::IdentityList, Error> {
        let (limit, is_named) = (self.lookup_page_limit(request.limit) as usize, !request.prefix.is_empty());
        let (names, truncated) = match self.accounts.directory() {
            Some(_) => self.read_blocking(move |view| directory::list_groups(view, &request, limit)).await?,
            None => Default::default(),
        };
        let groups = self.accounts.groups_named(&names.iter().cloned().collect()).await?;
        self.read_blocking(move |view| {
            let mut identities = Vec::new();
            for name in names {
                let row = identity::get(view, IdentityKind::Group, &name)?;
                let (mut is_replaced, mut former) = (false, BTreeSet::new());
                for group in groups.iter().filter(|group| group.names.contains(&name)) {
                    let state = GroupState::read(view, group)?;
                    is_replaced |= state.replaced.contains(&name);
                    former.extend(state.former);
                }
                let find = || deleted_name::inheritance(view, IdentityKind::Group, &name, Some(""));
                let inheritance = (is_named && is_replaced).then(find).transpose()?.unwrap_or_default();
                let stored = policy::identity_info(IdentityKind::Group, name, row);
                identities.push(om::Identity {
                    is_replaced,
                    former_names: Vec::from_iter(former),
                    inheritance,
                    ..stored
                });
            }
            Ok(om::IdentityList { identities, truncated })
        })
        .await
    }
}
