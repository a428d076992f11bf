//! A user's account as the OM reports it: the volume that holds their buckets, and their permissions.

use std::sync::Arc;

use ozone_client::proto::om::v1::{Secret, TenantRole};
use ozone_common::name::S3_VOLUME;
use ozone_iam::Policy;

/// A user's name, volume, roles and identity policies.
#[derive(Debug)]
pub(crate) struct Account {
    /// The user's name in the OM. Empty for the anonymous user.
    pub user: Arc<str>,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Whether the user is a cluster admin.
    pub is_admin: bool,
    /// The volume of the user's buckets: their tenant's volume, or the default S3 volume.
    pub volume: Arc<str>,
    /// Whether the user has owner permissions throughout that volume.
    pub is_tenant_admin: bool,
    /// The policies attached to the user and their groups. `None` means the default permissions of an account.
    pub policies: Option<Vec<Policy>>,
    /// Whether `TENANT$USER` is also `USER` in a tenant's volume.
    pub joins_names: bool,
    /// Whether ListBuckets shows all buckets because the user is a cluster admin.
    pub lists_all_buckets: bool,
    /// The source text of `policies`, kept to detect changes without parsing again.
    documents: Vec<String>,
}

impl Account {
    /// Returns the account of the anonymous user.
    pub fn anonymous() -> Self {
        Self::new("", false)
    }

    /// Creates an account without a tenant or policies.
    pub fn new(user: &str, is_admin: bool) -> Self {
        Self {
            user: user.into(),
            groups: Vec::new(),
            is_admin,
            volume: S3_VOLUME.into(),
            is_tenant_admin: false,
            policies: None,
            joins_names: false,
            lists_all_buckets: false,
            documents: Vec::new(),
        }
    }

    /// Returns the user's name without the tenant prefix.
    pub fn name(&self) -> &str {
        ozone_iam::short_name(&self.user, &self.volume)
    }

    /// Returns the name under which the user owns buckets and objects in the user's volume.
    pub fn owner_name(&self) -> &str {
        ozone_iam::plain_name(&self.user, &self.volume).filter(|_| self.joins_names).unwrap_or(&self.user)
    }

    /// Returns whether the user is `TENANT$USER`, and also `USER` in that tenant.
    pub fn has_two_names(&self) -> bool {
        self.owner_name().len() < self.user.len()
    }

    /// Returns the account ID used in ARNs. The users of a tenant share one ID; every other user has their own.
    pub fn id(&self) -> &str {
        if self.name().len() < self.user.len() { &self.volume } else { &self.user }
    }

    /// Returns the ARN that identifies the user in policies.
    pub fn arn(&self) -> String {
        ozone_iam::arn_of(&self.user, &self.volume)
    }

    /// Builds an account from the OM's response. Reuses `previous` if nothing has changed.
    pub fn from_om(response: &Secret, previous: Option<&Arc<Self>>) -> Arc<Self> {
        let volume = if response.tenant.is_empty() { S3_VOLUME } else { &response.tenant };
        let is_tenant_admin = matches!(response.role(), TenantRole::TenantAdmin | TenantRole::TenantDelegatedAdmin);
        if let Some(previous) = previous
            && previous.documents == response.policies
            && previous.groups == response.groups
            && previous.joins_names == response.strict_access
            && previous.lists_all_buckets == response.lists_all_buckets
            && (&*previous.user, previous.is_admin, &*previous.volume, previous.is_tenant_admin)
                == (response.user.as_str(), response.admin, volume, is_tenant_admin)
        {
            return previous.clone();
        }
        let parse_policy = |document: &String| ozone_iam::stored_identity_policy(&response.user, document);
        // A federated user has no default permissions, so without policies they have no access.
        let has_default_permissions = response.policies.is_empty() && !ozone_iam::is_federated_name(&response.user);
        Arc::new(Self {
            user: response.user.as_str().into(),
            groups: response.groups.clone(),
            is_admin: response.admin,
            volume: volume.into(),
            is_tenant_admin,
            policies: (!has_default_permissions).then(|| response.policies.iter().map(parse_policy).collect()),
            joins_names: response.strict_access,
            lists_all_buckets: response.lists_all_buckets,
            documents: response.policies.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DENY_ALL_POLICY: &str = r#"{"Statement": {"Effect": "Deny", "Action": "*", "Resource": "*"}}"#;

    #[test]
    fn builds_account_from_om_response_and_reuses_unchanged() {
        let policy = DENY_ALL_POLICY.replace("Deny", "Allow");
        let response = Secret { user: "bob".into(), secret_key: "s".into(), ..Secret::default() };
        let with_policies = Secret { policies: vec![policy.clone(), "{}".into()], ..response.clone() };
        let plain = Account::from_om(&response, None);
        assert!(plain.policies.is_none() && *plain.volume == *S3_VOLUME);
        assert!(Arc::ptr_eq(&plain, &Account::from_om(&response, Some(&plain))));
        let account = Account::from_om(&with_policies, Some(&plain));
        let expected = [&policy, DENY_ALL_POLICY].map(|text| Policy::parse_identity_policy(text).unwrap());
        assert_eq!(account.policies.as_deref(), Some(&expected[..]), "an unparsable policy denies everything");
        let tenant_admin = Secret { tenant: "acme".into(), role: TenantRole::TenantAdmin as i32, ..response.clone() };
        let account = Account::from_om(&tenant_admin, Some(&plain));
        assert!(*account.volume == *"acme" && account.is_tenant_admin && !account.is_admin);
        assert_eq!((plain.name(), plain.arn().as_str()), ("bob", "arn:aws:iam::bob:root"));
        let acme_user = Account { user: "acme$bob".into(), ..Account::new("", false) };
        let acme_user = Account { volume: "acme".into(), ..acme_user };
        assert_eq!((acme_user.name(), acme_user.arn().as_str()), ("bob", "arn:aws:iam::acme:user/bob"));
        assert_eq!((plain.id(), acme_user.id()), ("bob", "acme"));
        let logged_in = Secret { secret_key: String::new(), ..response };
        assert_eq!(Account::from_om(&logged_in, None).policies, None);
        let federated = Secret { user: "oidc:bob".into(), ..logged_in };
        assert_eq!(Account::from_om(&federated, None).policies, Some(Vec::new()));
    }
}
