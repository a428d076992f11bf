//! Decides as 389 Directory Server does whether a password has expired. FreeIPA is that server with plugins of its own.
//!
//! The entry has the time of the expiry, and a policy says whether binds still succeed afterwards. Both servers hide
//! their policies by default, and then the password counts as expired.

use ozone_common::Error;

use crate::connection::Connection;
use crate::entry::{Entry, PASSWORD_EXPIRED};
use crate::{Settings, failed};

/// The number of binds since the expiry.
const GRACE_USED: &str = "passwordGraceUserTime";
const GRACE_LIMIT: &str = "passwordGraceLimit";
const IPA_POLICY: &str = "krbPwdPolicyReference";
/// The entry with the global policy of 389 Directory Server.
const CONFIG: &str = "cn=config";
const HAS_LOCAL_POLICIES: &str = "nsslapd-pwpolicy-local";
const POLICY_HIDDEN: &str = "unusable until its expired password is changed, or om.ldap.bind_dn may read its policy";

/// The reads that a decision needs.
pub(crate) trait Reader {
    /// Returns a password policy, unless it is missing or hidden.
    async fn policy(&self, dn: &str) -> Result<Option<Entry>, Error>;
    /// See [`Connection::proves_absence`].
    async fn lacks(&self, user: &Entry, attribute: &str) -> Result<bool, Error>;
}

impl Reader for Connection {
    async fn policy(&self, dn: &str) -> Result<Option<Entry>, Error> {
        // A subentry is found only by a filter that names its class.
        let filter = "(|(objectClass=*)(objectClass=ldapSubEntry))";
        self.read(dn, filter, &["passwordExp", GRACE_LIMIT, HAS_LOCAL_POLICIES]).await
    }

    async fn lacks(&self, user: &Entry, attribute: &str) -> Result<bool, Error> {
        self.proves_absence(user.dn(), attribute).await
    }
}

/// Returns the reason that the server would refuse the user's right password, if it has expired.
pub(crate) async fn obstacle(reader: &impl Reader, user: &Entry, now_ms: i64) -> Result<Option<&'static str>, Error> {
    // The first two seconds of 1970 mark a password that an admin has set.
    let has_expired =
        |attribute| Ok::<_, Error>(user.time_ms(attribute)?.is_some_and(|ms| (2000..=now_ms).contains(&ms)));
    // Other servers have Kerberos's attributes too, but ignore them in a bind.
    let is_of_ipa = user.texts("ipaUniqueID").next().is_some();
    let grace_limit = if is_of_ipa && has_expired("krbPasswordExpiration")? {
        ipa_grace_limit(reader, user).await?
    } else if has_expired("passwordExpirationTime")? {
        grace_limit(reader, user).await?
    } else {
        return Ok(None);
    };
    let (limit, used) = match (grace_limit, user.number(GRACE_USED)?) {
        (None, _) => return Ok(Some(POLICY_HIDDEN)),
        (Some(limit), Some(used)) => (limit, used),
        (Some(limit @ (0 | i64::MAX)), None) => (limit, 0),
        (Some(limit), None) if reader.lacks(user, GRACE_USED).await? => (limit, 0),
        (Some(_), None) => return Ok(Some(POLICY_HIDDEN)),
    };
    Ok((used >= limit).then_some(PASSWORD_EXPIRED))
}

/// Fails if 389 Directory Server hides when passwords expire, as it does by default.
pub(crate) async fn check_expiry_is_visible(connection: &Connection, settings: &Settings) -> Result<(), Error> {
    if connection.proves_absence(&settings.user_base, "passwordExpirationTime").await? {
        return Ok(());
    }
    Err(failed(format_args!(
        "an expired password ends no keys, because om.ldap.bind_dn may not read `passwordExpirationTime` in all of \
         `{}`; allow that, or set om.ldap.default_policy to `none` if no password expires",
        settings.user_base
    )))
}

/// Returns the number of binds that 389 Directory Server accepts after the expiry, or `None` if that is hidden.
async fn grace_limit(reader: &impl Reader, user: &Entry) -> Result<Option<i64>, Error> {
    let is = |policy: &Entry, attribute, state| policy.texts(attribute).any(|it| it.eq_ignore_ascii_case(state));
    let config = reader.policy(CONFIG).await?;
    let is_global = config.as_ref().is_some_and(|config| is(config, HAS_LOCAL_POLICIES, "off"));
    let policy = match user.texts("pwdPolicySubentry").next().filter(|_| !is_global) {
        Some(dn) => reader.policy(dn).await?,
        None => config,
    };
    match policy {
        Some(policy) if is(&policy, "passwordExp", "off") => Ok(Some(i64::MAX)),
        Some(policy) if is(&policy, "passwordExp", "on") => Ok(Some(policy.number(GRACE_LIMIT)?.unwrap_or(0))),
        // A local policy without the attribute lets no password expire.
        Some(policy) if reader.lacks(&policy, "passwordExp").await? => Ok(Some(i64::MAX)),
        _ => Ok(None),
    }
}

/// Returns the number of binds that FreeIPA accepts after the expiry, or `None` if that is hidden.
async fn ipa_grace_limit(reader: &impl Reader, user: &Entry) -> Result<Option<i64>, Error> {
    let dn = match user.texts(IPA_POLICY).next() {
        Some(dn) => Some(dn.to_owned()),
        None if reader.lacks(user, IPA_POLICY).await? => ipa_global_policy(user),
        None => None,
    };
    let Some(dn) = dn else { return Ok(None) };
    let Some(policy) = reader.policy(&dn).await? else { return Ok(None) };
    Ok(Some(policy.number(GRACE_LIMIT)?.map_or(0, |limit| if limit == -1 { i64::MAX } else { limit })))
}

fn ipa_global_policy(user: &Entry) -> Option<String> {
    let (_, realm) = user.texts("krbPrincipalName").next()?.rsplit_once('@')?;
    let (_, suffix) = user.dn().split_once(",cn=accounts,")?;
    Some(format!("cn=global_policy,cn={realm},cn=kerberos,{suffix}"))
}

#[cfg(test)]
mod tests {
    use ldap3::SearchEntry;

    use super::*;

    /// 2027-01-01.
    const NOW_MS: i64 = 1_798_761_600_000;

    /// Parses a DN and attributes of the form `NAME:VALUE`, which spaces separate.
    fn entry(text: &str) -> Entry {
        let mut words = text.split_whitespace();
        let dn = words.next().unwrap().to_owned();
        let attribute = |word: &str| word.split_once(':').map(|(name, value)| (name.into(), vec![value.into()]));
        Entry::from(SearchEntry { dn, attrs: words.filter_map(attribute).collect(), bin_attrs: Default::default() })
    }

    /// The visible policies, and the name of a hidden attribute.
    struct Server<'a>(&'a [&'a str], &'a str);

    impl Reader for Server<'_> {
        async fn policy(&self, dn: &str) -> Result<Option<Entry>, Error> {
            Ok(self.0.iter().map(|text| entry(text)).find(|policy| policy.dn() == dn))
        }

        async fn lacks(&self, _: &Entry, attribute: &str) -> Result<bool, Error> {
            Ok(attribute != self.1)
        }
    }

    async fn judge(user: &str, policies: &[&str], hidden: &str) -> Option<&'static str> {
        obstacle(&Server(policies, hidden), &entry(user), NOW_MS).await.unwrap()
    }

    #[tokio::test]
    async fn follows_the_policies_of_389_directory_server() {
        let expired = "uid=ann passwordExpirationTime:20261231235959Z";
        let (used, local) = (format!("{expired} {GRACE_USED}:2"), format!("{expired} pwdPolicySubentry:cn=own"));
        let strict = "cn=config passwordExp:on passwordGraceLimit:0 nsslapd-pwpolicy-local:on";
        let grace = "cn=config passwordExp:on passwordGraceLimit:2 nsslapd-pwpolicy-local:off";
        for time in ["20270101000001Z", "19700101000000Z", "19700101000001Z"] {
            assert_eq!(judge(&format!("uid=ann passwordExpirationTime:{time}"), &[strict], "").await, None);
        }
        assert_eq!(judge(expired, &[strict], "").await, Some(PASSWORD_EXPIRED));
        assert_eq!(judge(expired, &[], "").await, Some(POLICY_HIDDEN));
        assert_eq!(judge(expired, &["cn=config"], "passwordExp").await, Some(POLICY_HIDDEN));
        assert_eq!(judge(expired, &["cn=config passwordExp:off"], "").await, None);
        assert_eq!(judge(expired, &[grace], "").await, None);
        assert_eq!(judge(expired, &[grace], GRACE_USED).await, Some(POLICY_HIDDEN));
        assert_eq!(judge(&used, &[grace], "").await, Some(PASSWORD_EXPIRED));
        assert_eq!(judge(&local, &[strict, "cn=own"], "").await, None);
        assert_eq!(judge(&local, &["cn=own passwordExp:on"], "").await, Some(PASSWORD_EXPIRED));
        assert_eq!(judge(&local, &[grace, "cn=own passwordExp:on"], "").await, None);
    }

    #[tokio::test]
    async fn follows_the_grace_limit_of_freeipa() {
        let of_kerberos =
            "uid=ann,cn=users,cn=accounts,dc=x krbPrincipalName:ann@X krbPasswordExpiration:20261231235959Z";
        let expired = format!("{of_kerberos} ipaUniqueID:1");
        let in_group = format!("{expired} {IPA_POLICY}:cn=own {GRACE_USED}:1");
        let global = "cn=global_policy,cn=X,cn=kerberos,dc=x passwordGraceLimit:-1";
        assert_eq!(judge(of_kerberos, &[], "").await, None);
        assert_eq!(judge(&expired.replace("2026", "2027"), &[], "").await, None);
        assert_eq!(judge(&expired, &[], IPA_POLICY).await, Some(POLICY_HIDDEN));
        assert_eq!(judge(&expired, &[global], IPA_POLICY).await, Some(POLICY_HIDDEN));
        assert_eq!(judge(&expired, &[global], GRACE_USED).await, None);
        for (policy, expected) in [
            ("cn=own", Some(PASSWORD_EXPIRED)),
            ("cn=own passwordGraceLimit:1", Some(PASSWORD_EXPIRED)),
            ("cn=own passwordGraceLimit:2", None),
        ] {
            assert_eq!(judge(&in_group, &[global, policy], "").await, expected, "{policy}");
        }
    }
}
