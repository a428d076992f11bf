//! The groups and identity policies of users, cached so that a request reads and parses none of them.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::name::S3_VOLUME;
use ozone_iam::{Policy, is_federated_name, stored_identity_policy};
use ozone_kvstore::Read;
use ozone_proto::om::v1::TenantRole;
use parking_lot::Mutex;

use crate::core::identity::{policy, tenant, user_state};
use crate::tables::identity::{self, IdentityKind};

/// Time for which a principal is cached. A change takes effect at once on the OM that makes it, and within this time on
/// an OM that takes over.
const TTL: Duration = Duration::from_secs(1);
/// LIMIT: number of cached principals, and of cached session policies. A full cache is emptied.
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
    /// The time until which the user is suspended, or 0.
    pub suspended_until_ms: u64,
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
        Ok(Self {
            user: user.to_owned(),
            policies: has_policies.then(|| documents.iter().map(parse).collect()),
            is_tenant_admin: row.role >= TenantRole::TenantAdmin as u32,
            is_unassigned: tenant::is_unassigned(view, user)?,
            suspended_until_ms: user_state::suspended_until_ms(view, user, &row)?,
            is_tenant_user: row.role != 0,
            groups: BTreeSet::from_iter(external_groups.into_iter().chain(row.memberships)).into_iter().collect(),
        })
    }

    fn tenant(&self) -> Option<&str> {
        tenant::tenant_of(&self.user).filter(|_| self.is_tenant_user)
    }

    /// Returns the volume that contains the user's S3 buckets.
    pub fn volume(&self) -> &str {
        self.tenant().unwrap_or(S3_VOLUME)
    }

    /// Returns the user's name without the tenant.
    pub fn short_name(&self) -> &str {
        &self.user[self.tenant().map_or(0, |tenant| tenant.len() + 1)..]
    }

    /// Returns the ARN that identifies the user in policies.
    pub fn arn(&self) -> String {
        match self.tenant() {
            Some(tenant) => format!("arn:aws:iam::{tenant}:user/{}", self.short_name()),
            None => format!("arn:aws:iam::{}:root", self.user),
        }
    }
}

/// Recently used principals and session policies.
#[derive(Default)]
pub(crate) struct PrincipalCache {
    principals: Mutex<Principals>,
    sessions: Mutex<HashMap<String, Arc<Policy>>>,
}

#[derive(Default)]
struct Principals {
    /// Each principal with the time at which its lookup started.
    entries: HashMap<String, (Duration, Arc<Principal>)>,
    /// The number of invalidations. A lookup that overlaps one is not cached.
    generation: u64,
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
        let generation = {
            let principals = self.principals.lock();
            match principals.entries.get(&*key) {
                Some((started, principal)) if now.saturating_sub(*started) < TTL => return Ok(principal.clone()),
                _ => principals.generation,
            }
        };
        let principal = Arc::new(load.await?);
        let mut principals = self.principals.lock();
        if principals.generation == generation {
            if principals.entries.len() >= ENTRIES_MAX {
                principals.entries.clear();
            }
            principals.entries.insert(key.into_owned(), (now, principal.clone()));
        }
        Ok(principal)
    }

    /// Discards all principals, after a change to a policy, a group or a tenant.
    pub fn invalidate(&self) {
        let mut principals = self.principals.lock();
        principals.entries.clear();
        principals.generation += 1;
    }

    /// Returns the parsed form of the policy that restricts a session of `user`.
    pub fn session_policy(&self, user: &str, document: &str) -> Arc<Policy> {
        if let Some(policy) = self.sessions.lock().get(document) {
            return policy.clone();
        }
        let policy = Arc::new(stored_identity_policy(user, document));
        let mut sessions = self.sessions.lock();
        if sessions.len() >= ENTRIES_MAX {
            sessions.clear();
        }
        sessions.insert(document.to_owned(), policy.clone());
        policy
    }
}
