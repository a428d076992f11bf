//! The groups and identity policies of users, cached so that a request reads and parses none of them.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Policy, is_federated_name, plain_name, stored_identity_policy, stored_session_policy};
use ozone_kvstore::Read;
use ozone_proto::om::v1::TenantRole;
use parking_lot::Mutex;

use crate::core::command::Member;
use crate::core::identity::{policy, tenant, user_state};
use crate::tables::identity::{self, IdentityKind};

/// Time for which a principal is cached. A change takes effect at once on the OM that makes it, and within this time on
/// an OM that takes over.
const TTL: Duration = Duration::from_secs(1);
/// LIMIT: number of entries in each cache. A full cache is emptied.
const ENTRIES_MAX: usize = 4096;

/// A user's groups and permissions.
#[derive(Debug, Default)]
pub(crate) struct Principal {
    /// The user's name.
    pub user: String,
    /// The user's groups from all sources, sorted.
    pub groups: Vec<String>,
    /// The policies of the user and the groups. `None` means the default permissions of an account.
    pub policies: Option<Vec<Policy>>,
    /// Whether the user has an owner's permissions on all buckets of the tenant.
    pub is_tenant_admin: bool,
    /// Whether the name belongs to a tenant that has revoked the user, or has never assigned the user.
    pub is_unassigned: bool,
    /// Whether the user has lost policies, and no admin has lifted the restriction since.
    pub is_restricted: bool,
    /// The time until which the user is suspended, or 0.
    pub suspended_until_ms: u64,
    /// The names under which a tenant's user is one user in the tenant, if the access rules are strict.
    pub member: Option<Arc<Member>>,
    /// The reason that the LDAP directory does not admit the user.
    account_refusal: Option<Error>,
    is_tenant_user: bool,
}

impl Principal {
    /// Reads a user's rows. `external_groups` are the groups that the OM does not store.
    pub fn read(view: &dyn Read, user: &str, external_groups: Vec<String>) -> ozone_kvstore::Result<Self> {
        let row = identity::get(view, IdentityKind::User, user)?;
        let documents = policy::documents(view, &row, &external_groups)?;
        let parse = |document: &String| stored_identity_policy(user, document);
        // A federated user has no default permissions.
        let has_policies = !documents.is_empty() || is_federated_name(user);
        let groups = Vec::from_iter(BTreeSet::from_iter(external_groups.iter().chain(&row.memberships).cloned()));
        let member = tenant::tenant_of(user).filter(|_| row.role != 0).and_then(|tenant| {
            let name = plain_name(user, tenant)?.to_owned();
            let qualified_name = user.to_owned();
            Some(Arc::new(Member { tenant: tenant.to_owned(), name, qualified_name, groups: groups.clone() }))
        });
        Ok(Self {
            user: user.to_owned(),
            policies: has_policies.then(|| documents.iter().map(parse).collect()),
            is_tenant_admin: row.role >= TenantRole::TenantAdmin as u32,
            is_unassigned: tenant::is_unassigned(view, user)?,
            is_restricted: row.is_restricted,
            suspended_until_ms: user_state::suspended_until_ms(view, user, &row)?,
            is_tenant_user: row.role != 0,
            account_refusal: None,
            groups,
            member,
        })
    }

    /// Fails with `PermissionDenied` if no call may be made for the user. `now_ms` returns the time.
    pub fn require_admitted(&self, now_ms: impl FnOnce() -> u64) -> Result<(), Error> {
        if self.suspended_until_ms != 0 && now_ms() < self.suspended_until_ms {
            return Err(user_state::suspended(&self.user));
        }
        // A connection outlives its credential by up to a second, and the revocation has removed the user's `Deny`.
        if self.is_unassigned {
            let text = format!("user `{}` is not assigned to the tenant", self.user);
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        Ok(())
    }

    /// Fails with `PermissionDenied` if the user needs an account in the LDAP directory, and has no usable one.
    pub fn require_account(&self) -> Result<(), Error> {
        self.account_refusal.clone().map_or(Ok(()), Err)
    }

    /// Returns this principal with the reason that the directory does not admit the user.
    pub fn refused_by(self, account_refusal: Option<Error>) -> Self {
        Self { account_refusal, ..self }
    }

    fn tenant(&self) -> Option<&str> {
        tenant::tenant_of(&self.user).filter(|_| self.is_tenant_user)
    }

    /// Returns the volume that contains the user's S3 buckets.
    pub fn volume(&self) -> &str {
        self.tenant().unwrap_or(S3_VOLUME)
    }
}

/// Values that were read from the rows within the last [`TTL`].
pub(crate) struct Recent<T>(Mutex<Entries<T>>);

struct Entries<T> {
    /// Each value with the time at which its lookup started.
    values: HashMap<String, (Duration, T)>,
    /// The number of invalidations. A lookup that overlaps one is not cached.
    generation: u64,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(Entries { values: HashMap::new(), generation: 0 }))
    }
}

impl<T: Clone> Recent<T> {
    /// Returns the value of `key` if it is valid at `now`, and otherwise the generation to pass to [`Self::insert`].
    fn get(&self, key: &str, now: Duration) -> Result<T, u64> {
        let entries = self.0.lock();
        let valid = entries.values.get(key).filter(|(started, _)| now.saturating_sub(*started) < TTL);
        valid.map(|(_, value)| value.clone()).ok_or(entries.generation)
    }

    fn insert(&self, key: &str, now: Duration, generation: u64, value: T) -> T {
        let mut entries = self.0.lock();
        if entries.generation == generation {
            if entries.values.len() >= ENTRIES_MAX {
                entries.values.clear();
            }
            entries.values.insert(key.to_owned(), (now, value.clone()));
        }
        value
    }

    /// Returns the value of `key`. Calls `load` unless the cache has one that is valid at `now`.
    pub fn get_or_load<E>(&self, key: &str, now: Duration, load: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.get(key, now).or_else(|generation| Ok(self.insert(key, now, generation, load()?)))
    }

    /// Discards all values.
    pub fn invalidate(&self) {
        let mut entries = self.0.lock();
        entries.values.clear();
        entries.generation += 1;
    }
}

/// Recently used principals and session policies.
#[derive(Default)]
pub(crate) struct PrincipalCache {
    principals: Recent<Arc<Principal>>,
    sessions: Mutex<HashMap<String, Arc<Policy>>>,
}

impl PrincipalCache {
    /// Returns the principal of `user` with the groups that an identity provider asserted. Calls `load` unless the cache
    /// has an entry that is valid at `now`.
    pub async fn get<E>(
        &self,
        (user, asserted_groups): (&str, &[String]),
        now: Duration,
        load: impl Future<Output = Result<Principal, E>>,
    ) -> Result<Arc<Principal>, E> {
        // The quoted form is unambiguous, and a name that could be mistaken for it is quoted too.
        let key: Cow<'_, str> = match asserted_groups.is_empty() && !user.starts_with('"') {
            true => user.into(),
            false => format!("{user:?}{asserted_groups:?}").into(),
        };
        match self.principals.get(&key, now) {
            Ok(principal) => Ok(principal),
            Err(generation) => Ok(self.principals.insert(&key, now, generation, Arc::new(load.await?))),
        }
    }

    /// Discards all principals, after a change to a policy, a group or a tenant.
    pub fn invalidate(&self) {
        self.principals.invalidate();
    }

    /// Returns the parsed form of the policy that restricts a session of `user`.
    pub fn session_policy(&self, user: &str, document: &str) -> Arc<Policy> {
        if let Some(policy) = self.sessions.lock().get(document) {
            return policy.clone();
        }
        let policy = Arc::new(stored_session_policy(user, document));
        let mut sessions = self.sessions.lock();
        if sessions.len() >= ENTRIES_MAX {
            sessions.clear();
        }
        sessions.insert(document.to_owned(), policy.clone());
        policy
    }
}
