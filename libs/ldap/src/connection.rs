//! The operations on one connection to a server. Searches can run on it concurrently.

use std::sync::atomic::{AtomicBool, Ordering};

use ldap3::asn1::{TagClass, parse_tag};
use ldap3::controls::{Control, RawControl};
use ldap3::{Ldap, LdapError, LdapResult, Scope, SearchEntry, SearchOptions, SearchResult};
use ozone_common::Error;
use ozone_http_client::TlsConfig;
use tokio_util::task::AbortOnDropHandle;

use crate::entry::Entry;
use crate::groups::GROUPS_MAX;
use crate::{failed, transport};

/// The result codes with which servers refuse a user's bind: a constraint such as a lockout, an entry without a
/// password, a wrong password, and an inactive account (RFC 4511, appendix A).
const REFUSALS: [u32; 4] = [19, 48, 49, 53];
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
/// The control with which a server reports the state of a password (draft-behera-ldap-password-policy, section 6).
pub(crate) const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";

/// A server's verdict on a password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bind {
    /// The password is right. `has_policy` is whether the response has the control of the password policy.
    Accepted {
        has_policy: bool,
    },
    /// The password is right, but its owner may only change it.
    MustChange,
    Refused,
}

/// The entries that a search has returned.
pub(crate) struct Found {
    pub entries: Vec<Entry>,
    /// Whether further entries match, which a size limit has left out.
    pub is_cut: bool,
}

/// A connection, which closes when it is dropped.
pub(crate) struct Connection {
    ldap: Ldap,
    is_broken: AtomicBool,
    _driver: AbortOnDropHandle<()>,
}

impl Connection {
    /// Connects, without a bind.
    pub async fn open(url: &str, tls: &TlsConfig) -> Result<Self, Error> {
        let connected = transport::connect(url, tls).await;
        let (ldap, driver) = connected.map_err(|error| failed(format_args!("failed to connect with TLS: {error}")))?;
        Ok(Self { ldap, is_broken: AtomicBool::new(false), _driver: driver })
    }

    /// Returns whether an operation has got no response.
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    pub fn mark_broken(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    /// Logs in with a password, which must not be empty.
    pub async fn bind(&mut self, dn: &str, password: &str) -> Result<Bind, Error> {
        let control = RawControl { ctype: PASSWORD_POLICY.to_owned(), crit: false, val: None };
        match self.ldap.with_controls(control).simple_bind(dn, password).await.and_then(LdapResult::success) {
            Ok(result) if result.ctrls.iter().any(has_policy_error) => Ok(Bind::MustChange),
            Ok(it) => Ok(Bind::Accepted { has_policy: it.ctrls.iter().any(|it| it.1.ctype == PASSWORD_POLICY) }),
            Err(LdapError::LdapResult { result }) if REFUSALS.contains(&result.rc) => Ok(Bind::Refused),
            Err(error) => Err(failed(format_args!("failed to bind as `{dn}`: {error}"))),
        }
    }

    /// Returns the matching entries below `base`. Referrals to other servers are not followed.
    pub async fn search_some(&self, base: &str, filter: &str, attributes: &[&str]) -> Result<Found, Error> {
        let SearchResult(entries, result) = self.send_search(Scope::Subtree, base, filter, attributes).await?;
        let is_cut = result.rc == SIZE_LIMIT_EXCEEDED;
        match result.rc {
            0 | SIZE_LIMIT_EXCEEDED => {
                Ok(Found { entries: entries.into_iter().map(|it| SearchEntry::construct(it).into()).collect(), is_cut })
            }
            NO_SUCH_OBJECT => Err(missing(base)),
            _ => Err(failed(format_args!("failed to search `{base}`: {result}"))),
        }
    }

    /// Like [`Self::search_some`], but a result that the server cuts short is an error.
    pub async fn search(&self, base: &str, filter: &str, attributes: &[&str]) -> Result<Vec<Entry>, Error> {
        match self.search_some(base, filter, attributes).await? {
            Found { entries, is_cut: false } => Ok(entries),
            Found { .. } => Err(failed(format_args!("more entries match `{filter}` than the size limit allows"))),
        }
    }

    /// Returns an entry, or `None` if it fails `filter` or the server refuses to show it.
    pub async fn read(&self, dn: &str, filter: &str, attributes: &[&str]) -> Result<Option<Entry>, Error> {
        let SearchResult(mut entries, _) = self.send_search(Scope::Base, dn, filter, attributes).await?;
        Ok(entries.pop().map(|entry| SearchEntry::construct(entry).into()))
    }

    /// Returns whether an entry certainly has no value of an attribute. If the attribute is hidden, neither a filter
    /// for it nor the opposite matches.
    pub async fn proves_absence(&self, dn: &str, attribute: &str) -> Result<bool, Error> {
        Ok(self.read(dn, &format!("(!({attribute}=*))"), &["1.1"]).await?.is_some())
    }

    pub async fn require_entry(&self, dn: &str) -> Result<(), Error> {
        // This name stands for no attribute.
        let SearchResult(entries, result) = self.send_search(Scope::Base, dn, "(objectClass=*)", &["1.1"]).await?;
        match result.rc {
            0 if !entries.is_empty() => Ok(()),
            0 | NO_SUCH_OBJECT => Err(missing(dn)),
            _ => Err(failed(format_args!("failed to read `{dn}`: {result}"))),
        }
    }

    /// Fails only if the server does not respond.
    async fn send_search(
        &self,
        scope: Scope,
        base: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<SearchResult, Error> {
        let mut ldap = self.ldap.clone();
        ldap.with_search_options(SearchOptions::new().sizelimit(GROUPS_MAX as i32 + 1));
        ldap.search(base, scope, filter, attributes.to_vec()).await.map_err(|error| {
            self.mark_broken();
            failed(format_args!("the connection has ended in a search of `{base}`: {error}"))
        })
    }
}

/// Returns whether a control has the field `error` of the password policy. After a successful bind, that can only be
/// `changeAfterReset`.
fn has_policy_error(Control(_, control): &Control) -> bool {
    let value = control.val.as_deref().filter(|_| control.ctype == PASSWORD_POLICY);
    let fields = value.and_then(|value| parse_tag(value).ok()?.1.expect_constructed());
    fields.into_iter().flatten().any(|field| field.class == TagClass::Context && field.id == 1)
}

fn missing(dn: &str) -> Error {
    failed(format_args!("`{dn}` does not exist, or om.ldap.bind_dn may not read it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_about_a_password_is_no_error() {
        let (warning, error) = (b"\x30\x05\xa0\x03\x81\x01\x02", b"\x30\x03\x81\x01\x02");
        for (value, is_error) in [(&b"\x30\x00"[..], false), (warning, false), (error, true)] {
            let control = RawControl { ctype: PASSWORD_POLICY.to_owned(), crit: false, val: Some(value.to_vec()) };
            assert_eq!(has_policy_error(&Control(None, control)), is_error, "{value:?}");
        }
    }
}
