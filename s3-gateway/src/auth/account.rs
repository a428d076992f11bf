//! A user's account as the OM reports it: the volume that holds their buckets, and their permissions.

use std::sync::Arc;

use ozone_client::proto::om::v1::{Secret, TenantRole};
use ozone_common::name::S3_VOLUME;
use ozone_iam::Policy;

/// A policy that denies everything. It stands in for an identity policy that cannot be parsed, and is simple enough
/// that no later version can misread it.
const CLOSED: &str = r#"{"Statement": {"Effect": "Deny", "Action": "*", "Resource": "*"}}"#;

/// A user's name, volume, roles and identity policies.
#[derive(Debug)]
pub(crate) struct Account {
    /// The user's name in the OM. Empty for the anonymous user.
    pub user: Arc<str>,
    /// Whether the user is a cluster admin.
    pub is_admin: bool,
    /// The volume of the user's buckets: their tenant's volume, or the default S3 volume.
    pub volume: Arc<str>,
    /// Whether the user has owner permissions throughout that volume.
    pub is_tenant_admin: bool,
    /// The policies attached to the user and their groups. `None` means the default permissions of an account.
    pub policies: Option<Vec<Policy>>,
    /// The source text of `policies`, kept to detect changes without parsing again.
    documents: Vec<String>,
}

impl Account {
    /// Returns the account of the anonymous user.
    pub fn nobody() -> Self {
        Self::new("", false)
    }

    /// Creates an account without a tenant or policies.
    pub fn new(user: &str, is_admin: bool) -> Self {
        Self {
            user: user.into(),
            is_admin,
            volume: S3_VOLUME.into(),
            is_tenant_admin: false,
            policies: None,
            documents: Vec::new(),
        }
    }

    /// Returns the user's name without the tenant prefix.
    pub fn name(&self) -> &str {
        self.user.strip_prefix(&*self.volume).and_then(|name| name.strip_prefix('$')).unwrap_or(&self.user)
    }

    /// Returns the account ID used in ARNs. The users of a tenant share one ID; every other user has their own.
    pub fn id(&self) -> &str {
        if self.name().len() < self.user.len() { &self.volume } else { &self.user }
    }

    /// Returns the ARN that identifies the user in policies.
    pub fn arn(&self) -> String {
        match self.name() {
            name if name.len() < self.user.len() => format!("arn:aws:iam::{}:user/{name}", self.id()),
            name => format!("arn:aws:iam::{name}:root"),
        }
    }

    /// Builds an account from the OM's response. Reuses `previous` if nothing has changed.
    pub fn read(found: &Secret, before: Option<&Arc<Self>>) -> Arc<Self> {
        let volume = if found.tenant.is_empty() { S3_VOLUME } else { &found.tenant };
        let is_tenant_admin = matches!(found.role(), TenantRole::TenantAdmin | TenantRole::TenantDelegatedAdmin);
        if let Some(before) = before
            && before.documents == found.policies
            && (&*before.user, before.is_admin, &*before.volume, before.is_tenant_admin)
                == (found.user.as_str(), found.admin, volume, is_tenant_admin)
        {
            return before.clone();
        }
        let read = |document: &String| {
            Policy::of_identity(document).unwrap_or_else(|error| {
                tracing::error!(user = found.user, %error, "failed to parse identity policy; denying all access");
                Policy::of_identity(CLOSED).expect("the deny-all policy is valid")
            })
        };
        // A federated user has no secret key and no default permissions, so without policies they have no access.
        let is_account = found.policies.is_empty() && !found.secret_key.is_empty();
        Arc::new(Self {
            user: found.user.as_str().into(),
            is_admin: found.admin,
            volume: volume.into(),
            is_tenant_admin,
            policies: (!is_account).then(|| found.policies.iter().map(read).collect()),
            documents: found.policies.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_om_says_is_read_once() {
        let policy = CLOSED.replace("Deny", "Allow");
        let found = Secret { user: "bob".into(), secret_key: "s".into(), ..Secret::default() };
        let given = Secret { policies: vec![policy.clone(), "{}".into()], ..found.clone() };
        let plain = Account::read(&found, None);
        assert!(plain.policies.is_none() && *plain.volume == *S3_VOLUME);
        assert!(Arc::ptr_eq(&plain, &Account::read(&found, Some(&plain))));
        let account = Account::read(&given, Some(&plain));
        let expected = [&policy, CLOSED].map(|text| Policy::of_identity(text).unwrap());
        assert_eq!(account.policies.as_deref(), Some(&expected[..]), "an unparsable policy denies everything");
        let of_tenant = Secret { tenant: "acme".into(), role: TenantRole::TenantAdmin as i32, ..found.clone() };
        let account = Account::read(&of_tenant, Some(&plain));
        assert!(*account.volume == *"acme" && account.is_tenant_admin && !account.is_admin);
        assert_eq!((plain.name(), plain.arn().as_str()), ("bob", "arn:aws:iam::bob:root"));
        let of_acme = Account { user: "acme$bob".into(), ..Account::new("", false) };
        let of_acme = Account { volume: "acme".into(), ..of_acme };
        assert_eq!((of_acme.name(), of_acme.arn().as_str()), ("bob", "arn:aws:iam::acme:user/bob"));
        assert_eq!((plain.id(), of_acme.id()), ("bob", "acme"));
        let federated = Secret { secret_key: String::new(), ..found };
        assert_eq!(Account::read(&federated, None).policies, Some(Vec::new()));
    }
}
