//! Decides as OpenLDAP's `ppolicy` overlay does whether it would refuse a user's right password.
//!
//! The server tells that only to those who may compare passwords, so the verdict comes from the entry and its policy.
//! A lockout after wrong passwords is no obstacle, because anybody can cause one.

use ozone_common::Error;

use crate::connection::Connection;
use crate::entry::{Entry, PASSWORD_EXPIRED};
use crate::server::Session;
use crate::{Settings, dirsrv, failed};

/// The value of `default_policy` for a server without one.
const NO_POLICY: &str = "none";
const CLASS: &str = "pwdPolicy";
const ATTRIBUTES: &[&str] = &[
    "pwdGraceAuthNLimit",
    "pwdGraceExpiry",
    "pwdLockout",
    "pwdLockoutDuration",
    "pwdMaxAge",
    "pwdMaxFailure",
    "pwdMaxIdle",
    "pwdMustChange",
];

/// A user's entry, and the server that has it.
pub(crate) struct Check<'a> {
    pub session: &'a Session,
    pub settings: &'a Settings,
    pub user: &'a Entry,
    pub now_s: i64,
}

/// Returns the policy of the entries that name none. It is [`NO_POLICY`], or empty if it is unknown.
fn default_policy<'a>(session: &Session, settings: &'a Settings) -> &'a str {
    match settings.default_policy.as_str() {
        "" if session.schema.names_default_policy => NO_POLICY,
        setting => setting,
    }
}

/// Returns a limit of a policy, unless it has none.
fn limit(policy: &Entry, attribute: &str) -> Result<Option<i64>, Error> {
    Ok(policy.number(attribute)?.filter(|limit| *limit > 0))
}

/// Returns whether wrong passwords leave a `pwdAccountLockedTime` that the server ignores and keeps.
fn leaves_false_locks(policy: &Entry) -> bool {
    policy.texts("pwdMaxFailure").any(|count| count != "0") && !policy.is_true("pwdLockout")
}

impl Check<'_> {
    /// Returns the reason that the account must not be used, if there is one.
    pub async fn obstacle(&self) -> Result<Option<&'static str>, Error> {
        let states = ["pwdAccountLockedTime", "pwdChangedTime", "pwdLastSuccess"];
        if states.iter().all(|attribute| self.user.texts(attribute).next().is_none()) {
            return Ok(None);
        }
        let dn = self.user.texts("pwdPolicySubentry").next().unwrap_or(default_policy(self.session, self.settings));
        let policy = match dn {
            "" | NO_POLICY => None,
            dn => self.session.connection.read(dn, &format!("(objectClass={CLASS})"), ATTRIBUTES).await?,
        };
        // Without a readable policy, a lock counts until it is removed, unless no policy that may apply enforces locks.
        let Some(policy) = policy else {
            let mut is_locked = self.is_locked(None).await?;
            if is_locked && dn.is_empty() {
                let policies = find_policies(&self.session.connection, self.settings).await?;
                is_locked = policies.is_empty() || policies.iter().any(|policy| policy.is_true("pwdLockout"));
            }
            return Ok(is_locked.then_some("disabled"));
        };
        let locks = policy.is_true("pwdLockout");
        Ok(if locks && self.is_locked(limit(&policy, "pwdLockoutDuration")?).await? {
            Some("disabled")
        } else if locks && self.is_idle(&policy)? {
            Some("locked, because its last login is too long ago")
        } else {
            self.has_expired(&policy)?.then_some(PASSWORD_EXPIRED)
        })
    }

    fn time_s(&self, attribute: &str) -> Result<Option<i64>, Error> {
        Ok(self.user.times_ms(attribute)?.first().map(|ms| ms.div_euclid(1000)))
    }

    /// Returns whether an admin's lock is in effect.
    async fn is_locked(&self, duration_s: Option<i64>) -> Result<bool, Error> {
        let Some(locked_s) = self.time_s("pwdAccountLockedTime")? else { return Ok(false) };
        if self.now_s < locked_s || duration_s.is_some_and(|duration_s| self.now_s - locked_s >= duration_s) {
            return Ok(false);
        }
        // A lockout has the time of the wrong password that has caused it.
        let failures_ms = self.user.times_ms("pwdFailureTime")?;
        if !failures_ms.is_empty() {
            return Ok(failures_ms.iter().all(|ms| ms.div_euclid(1000) != locked_s));
        }
        self.session.connection.proves_absence(self.user.dn(), "pwdFailureTime").await
    }

    fn is_idle(&self, policy: &Entry) -> Result<bool, Error> {
        // The limit applies only if the server records logins.
        let changed_s = self.time_s("pwdChangedTime")?.filter(|_| self.session.records_logins);
        let since_s = self.time_s("pwdLastSuccess")?.or(changed_s);
        Ok(since_s.zip(limit(policy, "pwdMaxIdle")?).is_some_and(|(since_s, max_s)| self.now_s - since_s > max_s))
    }

    /// Returns whether the password has expired, and no grace login is left.
    fn has_expired(&self, policy: &Entry) -> Result<bool, Error> {
        let Some((changed_s, age_max_s)) = self.time_s("pwdChangedTime")?.zip(limit(policy, "pwdMaxAge")?) else {
            return Ok(false);
        };
        let overdue_s = (self.now_s - changed_s).saturating_sub(age_max_s);
        // A password that must be changed does not age.
        if overdue_s <= 0 || policy.is_true("pwdMustChange") && self.user.is_true("pwdReset") {
            return Ok(false);
        }
        let used = self.user.texts("pwdGraceUseTime").count() as i64;
        Ok(limit(policy, "pwdGraceAuthNLimit")?.is_none_or(|logins| used >= logins)
            || limit(policy, "pwdGraceExpiry")?.is_some_and(|grace_s| overdue_s > grace_s))
    }
}

/// Fails if the default policy is unreadable, or is not set although it may matter. Only the server's own
/// configuration says which policy is the default.
pub(crate) async fn check_default(session: &Session, settings: &Settings) -> Result<(), Error> {
    let (connection, filter) = (&session.connection, format!("(objectClass={CLASS})"));
    match default_policy(session, settings) {
        NO_POLICY => return Ok(()),
        "" if session.schema.is_of_389 => return dirsrv::check_expiry_is_visible(connection, settings).await,
        "" => {}
        dn if connection.read(dn, &filter, &["1.1"]).await?.is_some() => return Ok(()),
        dn => return Err(failed(format_args!("om.ldap.default_policy: `{dn}` is no policy that bind_dn may read"))),
    }
    for policy in find_policies(connection, settings).await? {
        if limit(&policy, "pwdMaxAge")?.or(limit(&policy, "pwdMaxIdle")?).is_some() || leaves_false_locks(&policy) {
            return Err(failed(format_args!(
                "the password policy `{}` decides which accounts have ended, but the OM cannot tell whether it \
                 applies; set om.ldap.default_policy to the server's ppolicy_default, or to `{NO_POLICY}`",
                policy.dn()
            )));
        }
    }
    Ok(())
}

/// Returns the visible policies in the database that has the users.
async fn find_policies(connection: &Connection, settings: &Settings) -> Result<Vec<Entry>, Error> {
    let filter = format!("(objectClass={CLASS})");
    let root = connection.read("", "(objectClass=*)", &["namingContexts"]).await?;
    let normalize = |dn: &str| dn.replace(' ', "").to_lowercase();
    let has_users = |dn: &&str| normalize(&settings.user_base).ends_with(&normalize(dn));
    let base = root.iter().flat_map(|root| root.texts("namingContexts")).filter(has_users).max_by_key(|dn| dn.len());
    // `bind_dn` may be allowed to search only among the users.
    match connection.search_some(base.unwrap_or(&settings.user_base), &filter, ATTRIBUTES).await {
        Err(_) if !connection.is_broken() => Ok(Vec::new()),
        found => Ok(found?.entries),
    }
}
