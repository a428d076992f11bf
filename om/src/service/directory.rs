//! Ties each name to one entry of the LDAP directory, so that a later entry with that name is not the same user, and
//! a renamed entry does not leave the denies of its name behind.
//!
//! The leader records the entry's ID when it first looks up the name. It serves every change, so a user can create
//! nothing before that. `background::ldap` records all other entries, because anybody may give their names a file.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::{Context, Shared};
use crate::core::command::{Command, IdentityKind};
use crate::core::identity::{deleted_name, user};
use crate::log::Log;
use crate::migrate::records_deleted_names;
use crate::prepare::accounts::Standing;
use crate::tables::identity::{self, IdentityRow};
use crate::tables::ldap_entry;

const REPLACED: &str = "belonged to an earlier entry of the LDAP directory";
/// LIMIT: users or groups on a page of a listing that looks up each.
const LOOKUPS_PER_PAGE_MAX: u32 = 100;

impl<L: Log> Shared<L> {
    fn user_row(&self, user: &str) -> Result<IdentityRow, Error> {
        identity::get(&self.log.view(), IdentityKind::User, user).map_err(|error| crate::error::store(&error))
    }

    pub(crate) fn records_entries(&self) -> Result<bool, Error> {
        Ok(self.log.layout()?.is_some_and(records_deleted_names))
    }

    /// Returns the ID that is recorded for a name, and the name that is recorded for an ID.
    fn recorded(&self, name: &str, id: &str) -> Result<(Option<String>, Option<String>), Error> {
        let view = self.log.view();
        let recorded = ldap_entry::id_of(&view, name).and_then(|it| Ok((it, ldap_entry::name_of(&view, id)?)));
        recorded.map_err(|error| crate::error::store(&error))
    }

    /// Returns what the directory says about a user. An entry or a name other than the recorded one is refused.
    ///
    /// # Errors
    /// `Unavailable` if the lookup fails.
    pub(crate) async fn standing(&self, user: &str) -> Result<Standing, Error> {
        let mut standing = self.accounts.standing(user).await?;
        let Some((name, id)) = &standing.entry else { return Ok(standing) };
        if standing.is_password_time_inferred {
            standing.password_changed_ms = self.keep_password_time(name, standing.password_changed_ms).await?;
        }
        match self.recorded(name, id)? {
            (Some(own_id), Some(own_name)) if own_id == *id && own_name == *name => return Ok(standing),
            (Some(_), _) => self.log.read_barrier().await.map(drop)?,
            (None, _) if !id.is_empty() && self.records_entries()? && self.can_run_background_work().await => {
                let ids = BTreeMap::from([(name.clone(), id.clone())]);
                self.log.propose_internal(Command::RecordEntries { ids, replaces: false }).await?;
            }
            (None, _) => {}
        }
        let text = match self.recorded(name, id)? {
            (Some(other), _) if other != *id => {
                let inherited = ["that user's keys and files".to_owned()];
                deleted_name::refusal(IdentityKind::User, name, REPLACED, &inherited).message
            }
            (_, Some(former)) if former != *name => format!(
                "the LDAP entry of user `{name}` had the name `{former}`, whose denies do not apply to the new name; \
                 have an admin review them and run `ozone s3 user resume` with the new name"
            ),
            _ => return Ok(standing),
        };
        let refusal = Some(Error::new(ErrorCode::PermissionDenied, text));
        Ok(Standing { account: None, refusal, is_replaced: true, ..standing })
    }

    /// Records the time that was inferred for a user's password, or returns the recorded one if `inferred_ms` is 0.
    /// Otherwise the next login or change of a group would revive the sessions that a new password has ended.
    pub(super) async fn keep_password_time(&self, user: &str, inferred_ms: u64) -> Result<u64, Error> {
        let recorded_ms =
            ldap_entry::password_time_ms(&self.log.view(), user).map_err(|it| crate::error::store(&it))?;
        if recorded_ms < inferred_ms && self.records_entries()? && self.can_run_background_work().await {
            let command = Command::RecordPasswordTime { user: user.to_owned(), time_ms: inferred_ms };
            self.log.propose_internal(command).await?;
        }
        Ok(if inferred_ms == 0 { recorded_ms } else { inferred_ms })
    }

    /// Fails with `PermissionDenied` unless the user is local or has a usable account.
    pub(super) async fn require_account(&self, user: &str) -> Result<(), Error> {
        self.standing(user).await?.refusal.map_or(Ok(()), Err)
    }

    /// Fails if an admin would give `user` an access key, and thereby what another holder of the name has.
    pub(super) async fn require_same_person(&self, context: &Context<'_>, user: &str) -> Result<(), Error> {
        if !context.identity.admin || !self.records_entries()? {
            return Ok(());
        }
        // An admin can manage keys while the directory is down, and every use of a key is checked.
        let refused = self.standing(user).await.ok().filter(|it| it.is_replaced).unwrap_or_default();
        let replaced = refused.entry;
        if let Some((name, id)) = &replaced
            && self.recorded(name, id)?.0.is_none_or(|own| own == *id)
        {
            return refused.refusal.map_or(Ok(()), Err);
        }
        let user = user.to_owned();
        self.read_blocking(move |view| match replaced {
            None => deleted_name::require_no_member(view, &user),
            Some((name, _)) => {
                let inherited = deleted_name::inheritance(view, IdentityKind::User, &name, Some(""))?;
                Err(deleted_name::refusal(IdentityKind::User, &name, REPLACED, &inherited).into())
            }
        })
        .await
    }

    /// Returns whether resuming `user` confirms her entry. The end of a suspension does not, because its admin may not
    /// know that the entry is new.
    pub(super) async fn is_confirmed_by_resume(&self, user: &str) -> Result<bool, Error> {
        self.log.read_barrier().await?;
        let row = self.user_row(user)?;
        Ok(row.is_deleted() || row.suspended_until_ms <= self.now_ms())
    }

    /// Makes the entry that now has the name `user` hers.
    pub(super) async fn confirm_entry(&self, user: &str) -> Result<(), Error> {
        self.accounts.forget(user);
        let entry = match self.accounts.standing(user).await {
            // A name without an entry can be resumed while the directory is down.
            Err(_) if self.recorded(user, "")?.0.is_none() => None,
            found => found?.entry,
        };
        if let Some(entry) = entry.filter(|(name, _)| name == user) {
            self.log.propose_internal(Command::RecordEntries { ids: [entry].into(), replaces: true }).await?;
        }
        Ok(())
    }

    /// Returns the number of users or groups on a page of a listing, of which each may need a lookup.
    pub(super) fn lookup_page_limit(&self, requested: u32) -> u32 {
        match requested {
            _ if self.accounts.directory().is_none() => requested,
            0 => LOOKUPS_PER_PAGE_MAX,
            _ => requested.min(LOOKUPS_PER_PAGE_MAX),
        }
    }

    /// Marks the users who are refused for their entries. An admin can also list users while the directory is down.
    pub(super) async fn mark_refused(&self, users: &mut [om::UserInfo]) {
        if self.accounts.directory().is_some() {
            let marks = join_all(users.iter_mut().map(|user| async move {
                let standing = self.standing(&user.name).await.unwrap_or_default();
                (user.is_replaced, user.lacks_account) = (standing.is_replaced, standing.refusal.is_some());
            }));
            tokio::time::timeout(self.config.ldap.timeout.duration(), marks).await.ok();
        }
    }

    /// Returns one page of the users whose entry is recorded, each with the directory's current state.
    pub(super) async fn list_directory_users(&self, request: om::ListUsers) -> Result<om::UserList, Error> {
        let now_ms = self.now_ms();
        let mut page = self.read_blocking(move |view| Ok(user::list_recorded(view, &request, now_ms)?)).await?;
        page.users.iter().for_each(|user| self.accounts.forget(&user.name));
        let standings = try_join_all(page.users.iter().map(|user| self.standing(&user.name))).await?;
        for (user, standing) in page.users.iter_mut().zip(standings) {
            (user.is_replaced, user.lacks_account) = (standing.is_replaced, standing.refusal.is_some());
        }
        Ok(page)
    }
}
