//! The accounts of the cluster's LDAP directory, and the users who need none.
//!
//! A deleted account leaves no trace in a directory. So every user needs one, unless `om.local_users` names the user.

use std::collections::BTreeSet;
use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_iam::is_federated_name;
use ozone_ldap::{Account, Directory, Group};
use ozone_proto::site::PAIR_USER;
use tokio::sync::Semaphore;

use super::os_groups::may_have_account;
use super::user_cache::UserCache;
use crate::config::Config;
use crate::service::check_identity_name;

/// LIMIT: passwords that are verified at once. Logins have their own limit, so that they delay no other lookup.
const LOGINS_MAX: usize = 8;

/// What the directory says about a user.
#[derive(Default)]
pub(crate) struct Standing {
    /// The user's account, if its groups count for her.
    pub account: Option<Arc<Account>>,
    /// The reason that no credential of the user is accepted.
    pub refusal: Option<Error>,
    /// The name and the ID of the user's entry, if she needs one and has one.
    pub entry: Option<(String, String)>,
    /// Whether the user is refused because her name belonged to another entry, or her entry had another name.
    pub is_replaced: bool,
    /// When the user's password was last set, or 0 if that is unknown.
    pub password_changed_ms: u64,
    /// See [`Account::is_password_time_inferred`].
    pub is_password_time_inferred: bool,
}

pub(crate) struct Accounts {
    local_users: Vec<String>,
    directory: Option<Arc<Directory>>,
    cache: UserCache<Option<Arc<Account>>>,
    /// The results of [`Self::group_dns_up_to`].
    group_dns: UserCache<Arc<BTreeSet<String>>>,
    /// The results of [`Self::entries_of_group`].
    group_entries: UserCache<Vec<Group>>,
    logins: Semaphore,
}

/// Logs the cause, which names servers and entries that a client must not learn.
fn unavailable(error: Error) -> Error {
    static LIMIT: RateLimit = RateLimit::every_ms(10_000);
    if let Some(suppressed) = LIMIT.pass() {
        tracing::warn!(error = error.message, suppressed, "failed to look up a user in the LDAP directory");
    }
    Error::new(ErrorCode::Unavailable, "the lookup in the LDAP directory has failed; the OM's log has the cause")
}

fn denied(text: String) -> Error {
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Returns whether one of the entries of `om.local_users` names `user`.
pub fn is_local_user(local_users: &[String], user: &str) -> bool {
    let matches = |entry: &String| entry.strip_suffix('*').map_or(entry == user, |prefix| user.starts_with(prefix));
    user == PAIR_USER || local_users.iter().any(matches)
}

/// Returns the reason that `user` cannot use O3, given the result of looking up that name in the directory.
pub fn account_refusal(user: &str, account: Option<&Account>) -> Option<String> {
    match account {
        None => Some(format!("user `{user}` is neither in the LDAP directory nor in om.local_users")),
        Some(Account { obstacle: Some(state), .. }) => Some(format!("the account of user `{user}` is {state}")),
        // Under another spelling, the user would have the account's groups but not the denies of its name.
        Some(Account { name, .. }) if name != user => Some(format!("user `{user}` must use the name `{name}`")),
        Some(_) => None,
    }
}

fn check_spelling(user: &str) -> Result<(), String> {
    let remedy = "an admin can rename the account, or name users by another attribute";
    check_identity_name(user.to_owned(), "user").map(drop).map_err(|error| format!("{}; {remedy}", error.message))
}

/// Checks that a login can stand for `user`, who must be neither local nor a tenant's nor an identity provider's.
fn check_plain_name(local_users: &[String], user: &str) -> Result<(), String> {
    check_spelling(user)?;
    match may_have_account(user) && !is_local_user(local_users, user) {
        true => Ok(()),
        false => Err(format!("user `{user}` is local or a tenant's, and needs an access key")),
    }
}

/// Returns the reason that the owner of an account cannot log in, even with the right password.
pub fn login_refusal(local_users: &[String], account: &Account) -> Option<String> {
    check_plain_name(local_users, &account.name).err().or_else(|| account_refusal(&account.name, Some(account)))
}

impl Accounts {
    pub fn new(config: &Config, env: &Env) -> Self {
        Self {
            local_users: config.local_users.clone(),
            directory: Directory::new(&config.ldap, env).map(Arc::new),
            cache: UserCache::new(env.clock.clone(), config.ldap.cache_ttl.duration()),
            group_dns: UserCache::new(env.clock.clone(), config.ldap.cache_ttl.duration()),
            group_entries: UserCache::new(env.clock.clone(), config.ldap.cache_ttl.duration()),
            logins: Semaphore::new(LOGINS_MAX),
        }
    }

    pub const fn directory(&self) -> Option<&Arc<Directory>> {
        self.directory.as_ref()
    }

    /// Looks up a user. A tenant's user stands and falls with the account of the same name, but lacks its groups.
    /// This does not check that the entry is the recorded one, as `Shared::standing` does.
    ///
    /// # Errors
    /// `Unavailable` if the lookup fails.
    pub async fn standing(&self, user: &str) -> Result<Standing, Error> {
        let Some(directory) = &self.directory else { return Ok(Standing::default()) };
        let name = if may_have_account(user) { user } else { user.split_once('$').map_or(user, |(_, name)| name) };
        if is_federated_name(user) || [user, name].iter().any(|it| is_local_user(&self.local_users, it)) {
            return Ok(Standing::default());
        }
        let directory = directory.clone();
        let find = |name: String| async move { Ok(directory.find(&name).await.map_err(unavailable)?.map(Arc::new)) };
        let account = self.cache.get(name, find).await?;
        let refusal = account_refusal(name, account.as_deref()).map(denied);
        let entry = account.as_ref().filter(|it| it.name == name).map(|it| (it.name.clone(), it.id.clone()));
        let password_changed_ms = account.as_ref().map_or(0, |it| it.password_changed_ms);
        let is_password_time_inferred = account.as_ref().is_some_and(|it| it.is_password_time_inferred);
        let account = account.filter(|_| name == user && refusal.is_none());
        Ok(Standing { account, refusal, entry, is_replaced: false, password_changed_ms, is_password_time_inferred })
    }

    /// Returns the DNs of a user's groups, apart from those that she is in only through the groups with the DNs `ends`.
    pub async fn group_dns_up_to(&self, user: &str, ends: BTreeSet<String>) -> Result<Arc<BTreeSet<String>>, Error> {
        let Some(directory) = self.directory.clone() else { return Ok(Arc::default()) };
        let (key, user) = (format!("{user:?}{ends:?}"), user.to_owned());
        let find = |_| async move {
            let groups = directory.groups_up_to(&user, &ends).await.map_err(unavailable)?;
            Ok(Arc::new(groups.into_iter().map(|group| group.dn).collect()))
        };
        self.group_dns.get(&key, find).await
    }

    /// Returns the directory's groups that have one of `names`. The result is never cached.
    pub async fn groups_named(&self, names: &BTreeSet<String>) -> Result<Vec<Group>, Error> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        directory.groups_named(names).await.map_err(unavailable)
    }

    /// Like [`Self::groups_named`], but cached, because a job can name a local group once per file. For the same
    /// reason, a failure counts as no entry.
    pub async fn entries_of_group(&self, name: &str) -> Result<Vec<Group>, Error> {
        let Some(directory) = self.directory.clone() else { return Ok(Vec::new()) };
        let find = |name| async move {
            Ok(directory.groups_named(&BTreeSet::from([name])).await.map_err(unavailable).unwrap_or_default())
        };
        self.group_entries.get(name, find).await
    }

    /// Makes the next lookup of `user` ask the directory.
    pub fn forget(&self, user: &str) {
        self.cache.remove(user);
    }

    /// Checks the name that a password or an identity provider has authenticated. Neither can stand for a local user
    /// or for a tenant's.
    pub fn check_login_name(&self, user: &str) -> Result<(), Error> {
        if is_federated_name(user) { Ok(()) } else { check_plain_name(&self.local_users, user).map_err(denied) }
    }

    /// Verifies a password, and returns the user's account.
    ///
    /// # Errors
    /// `Unauthenticated` with a cause that the user must not learn, `PermissionDenied` if only her name is unusable,
    /// `NotSupported` without a directory, or `Unavailable`.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<Account, Error> {
        let missing = || Error::new(ErrorCode::NotSupported, "the cluster has no LDAP directory (om.ldap)");
        let directory = self.directory.as_ref().ok_or_else(missing)?;
        let _permit = self.logins.acquire().await.expect("the semaphore is never closed");
        let account = directory.authenticate(user, password).await.map_err(unavailable)?;
        let refused = |text: String| Error::new(ErrorCode::Unauthenticated, text);
        let account = account.ok_or_else(|| refused("the user is unknown, or the password is wrong".to_owned()))?;
        check_spelling(&account.name).map_err(denied)?;
        login_refusal(&self.local_users, &account).map_or(Ok(()), |reason| Err(refused(reason)))?;
        // A new login shows a new group at once.
        self.forget(&account.name);
        Ok(account)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_names_no_local_user_and_no_tenants() {
        let config = Config { local_users: vec!["root".into(), "svc-*".into()], ..Config::default() };
        let accounts = Accounts::new(&config, &Env::system());
        for user in ["ann", "rooted", "svc", "etl$", "oidc:root"] {
            assert_eq!(accounts.check_login_name(user), Ok(()), "{user}");
        }
        for user in ["root", "svc-etl", PAIR_USER, "acme$ann", "a:b", "a b", ""] {
            assert_eq!(accounts.check_login_name(user).unwrap_err().code, ErrorCode::PermissionDenied, "{user}");
        }
    }

    #[test]
    fn a_password_stands_for_no_user_of_an_identity_provider() {
        for (name, is_refused) in
            [("ann", false), ("oidc:ann", true), ("jürgen", false), ("ju\u{308}rgen", true), ("root", true)]
        {
            let account = Account { name: name.into(), ..Account::default() };
            assert_eq!(login_refusal(&["root".into()], &account).is_some(), is_refused, "{name}");
        }
    }
}
