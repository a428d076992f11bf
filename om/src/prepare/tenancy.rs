//! Finds out who a caller is in the tenant that a request addresses.
//!
//! An assigned `acme$bob` and `bob` are one user in the buckets of `/acme`. A tenant's admin can assign any name and
//! holds its secret, so the two must share nothing else. This module alone joins them, and only for a request whose
//! bucket is in that volume. The core refuses a request whose bucket has moved since.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use ozone_kvstore::Read;

use super::principal::Recent;
use crate::config::groups_in;
use crate::core::access::{Principal, Subject, Tenancy};
use crate::core::buckets::link;
use crate::core::command::{AclTarget, RequiredAccess};
use crate::core::identity::tenant;
use crate::core::{CoreError, NamespaceView};

/// Resolves tenancies. It caches what it reads, so that most requests read no row for it.
pub(crate) struct TenancyResolver {
    /// The setting `om.groups`. A tenant's users have no groups in the operating system.
    groups: Arc<BTreeMap<String, Vec<String>>>,
    /// The tenant of a volume, or of a bucket after its links.
    tenants: Recent<Option<Arc<str>>>,
    principals: Recent<Arc<Principal>>,
}

impl TenancyResolver {
    pub fn new(groups: Arc<BTreeMap<String, Vec<String>>>) -> Self {
        Self { groups, tenants: Recent::default(), principals: Recent::default() }
    }

    /// Returns a resolver with its own cache, for a long request that reads one snapshot of the rows.
    pub fn detached(&self) -> Self {
        Self::new(self.groups.clone())
    }

    /// Discards the cache, after a change to a user, a volume or the set of buckets. It discards all entries, because
    /// any link may lead through a changed bucket, and each entry takes only a few reads to load again.
    pub fn invalidate(&self) {
        self.tenants.invalidate();
        self.principals.invalidate();
    }

    /// Returns the tenancy of a request by `caller` that needs `required`, or `None` outside tenants.
    pub fn resolve<V: Deref<Target: Read + Sized>>(
        &self,
        view: impl Fn() -> V,
        Subject { principal: caller, is_admin, .. }: &Subject,
        required: &[RequiredAccess],
        now: Duration,
    ) -> Result<Option<Tenancy>, CoreError> {
        let Some(required) = required.first() else { return Ok(None) };
        let (volume, bucket) = match &required.target {
            AclTarget::Volume(volume) => (volume.as_str(), None),
            AclTarget::Bucket(address) | AclTarget::Key(address, ..) | AclTarget::Prefix(address, _) => {
                (address.volume.as_str(), required.follows_links().then_some(address))
            }
        };
        // A joined key costs one small allocation. A pair of strings would cost two for each lookup.
        let key = [volume, bucket.map_or("", |address| address.bucket.as_str())].join("/");
        let tenant = self.tenants.get_or_load(&key, now, || {
            let view = view();
            let source = match bucket.map(|address| link::follow(&*view, address)) {
                Some(Ok((source, _))) => source,
                // The operation itself reports a missing bucket.
                None | Some(Err(CoreError::Rejected(_))) => None,
                Some(Err(stop)) => return Err(stop),
            };
            let volume = source.as_ref().map_or(volume, |source| source.volume.as_str());
            Ok(tenant::joins_names(&NamespaceView::uncached(&*view), volume)?.then(|| Arc::from(volume)))
        })?;
        let Some(tenant) = tenant else { return Ok(None) };
        let principal = match tenant::qualified_name(&caller.user, *is_admin, &tenant) {
            Some(name) => self.principals.get_or_load(&name, now, || {
                Principal::read(&*view(), &name, groups_in(&self.groups, &name)).map(Arc::new)
            })?,
            None => caller.clone(),
        };
        // The revocation of a user who had policies must not leave the plain name in the tenant without them.
        let is_revoked = principal.is_unassigned && principal.is_restricted;
        let principal = Some(principal)
            .filter(|it| is_revoked || it.member.as_ref().is_some_and(|member| *member.tenant == *tenant));
        Ok(Some(Tenancy { is_behind_link: *tenant != *volume, tenant, principal }))
    }
}
