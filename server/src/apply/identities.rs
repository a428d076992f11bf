//! Plans the changes to policies, users, groups and access keys.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::om::v1::{self as om, IdentityChange};
use ozone_common::{ErrorCode, Result};
use ozone_iam::built_in_policy;

use super::Declarations;
use super::plan::{Planner, Request, Subject};

/// The list of a user's or group's policies, or of a group's users.
struct List<'a> {
    identity: Subject<'a>,
    /// The change that adds a name, and its description.
    add: (IdentityChange, &'static str),
    remove: (IdentityChange, &'static str),
}

impl Planner<'_> {
    pub(super) async fn identities(&mut self, declarations: &Declarations) -> Result<()> {
        for (name, document) in &declarations.policies {
            let request = Request::PutPolicy(om::PutPolicy { name: name.clone(), document: Some(document.clone()) });
            match self.policy(name).await? {
                None => self.create(("policy", name), String::new(), request),
                Some(current) if current != *document => self.update(("policy", name), "new document".into(), request),
                Some(_) => {}
            }
        }
        self.built_in_policies(declarations).await?;
        for (name, user) in &declarations.users {
            let current = self.identity(name, false).await?;
            self.policies(("user", name), &current.policies, user.policies.as_deref(), &declarations.policies).await?;
        }
        for (name, group) in &declarations.groups {
            let (identity, current) = (("group", name.as_str()), self.identity(name, true).await?);
            self.policies(identity, &current.policies, group.policies.as_deref(), &declarations.policies).await?;
            if let Some(users) = &group.users {
                let (add, remove) =
                    ((IdentityChange::AddUser, "add user"), (IdentityChange::RemoveUser, "remove user"));
                self.list(&List { identity, add, remove }, &current.others, users);
            }
        }
        // ORDER: removals come last, because a user without a policy is unrestricted, also between two groups.
        self.defer_removals();
        Ok(())
    }

    /// Plans to create the built-in policies that are attached but missing. The OM would do so unasked, but the plan
    /// should show it, and an OM of an earlier release does not.
    async fn built_in_policies(&mut self, declarations: &Declarations) -> Result<()> {
        let of_users = declarations.users.values().map(|user| &user.policies);
        let lists = of_users.chain(declarations.groups.values().map(|group| &group.policies));
        let attached: BTreeSet<&String> = lists.flatten().flatten().collect();
        for name in attached {
            let Some(document) = built_in_policy(name) else { continue };
            if !declarations.policies.contains_key(name) && self.policy(name).await?.is_none() {
                let request = Request::PutPolicy(om::PutPolicy { name: name.clone(), document: Some(document) });
                self.create(("policy", name), "built in".to_owned(), request);
            }
        }
        Ok(())
    }

    async fn policies(
        &mut self,
        identity: Subject<'_>,
        current: &[String],
        declared: Option<&[String]>,
        documents: &BTreeMap<String, String>,
    ) -> Result<()> {
        let Some(declared) = declared else { return Ok(()) };
        for name in declared {
            let is_known = documents.contains_key(name) || current.contains(name) || built_in_policy(name).is_some();
            if !is_known && self.policy(name).await?.is_none() {
                self.refuse(identity, format!("policy `{name}` is not declared and does not exist"));
            }
        }
        let add = (IdentityChange::AttachPolicy, "attach policy");
        self.list(&List { identity, add, remove: (IdentityChange::DetachPolicy, "detach policy") }, current, declared);
        Ok(())
    }

    fn list(&mut self, list: &List<'_>, current: &[String], declared: &[String]) {
        let (kind, name) = list.identity;
        for ((change, verb), from, except) in [(list.add, declared, current), (list.remove, current, declared)] {
            for what in from.iter().filter(|what| !except.contains(what)) {
                let (name, group) = (name.to_owned(), kind == "group");
                let request = om::ChangeIdentity { name, group, change: change as i32, what: what.clone() };
                self.update(list.identity, format!("{verb} {what}"), Request::ChangeIdentity(request));
            }
        }
    }

    pub(super) async fn access_keys(&mut self, declarations: &Declarations) -> Result<()> {
        for key in &declarations.access_keys {
            let (subject, request) = (("access key", key.access_key.as_str()), Request::PutAccessKey(key.clone()));
            let dry_run = om::PutAccessKey { dry_run: true, ..key.clone() };
            let change = match self.target.client.put_access_key(&self.context(), dry_run).await {
                Ok(change) => change,
                Err(error) if matches!(error.code, ErrorCode::SecretAlreadyExists | ErrorCode::LimitExceeded) => {
                    self.refuse(subject, error.message);
                    continue;
                }
                Err(error) => return Err(error.context(format_args!("access key {}", key.access_key))),
            };
            let revoked: String = change.revoked.iter().map(|old| format!(", revoke access key {old}")).collect();
            if change.created {
                self.create(subject, format!("user {}{revoked}", key.user), request);
            } else if change.updated || !revoked.is_empty() {
                self.update(subject, format!("new secret{revoked}"), request);
            }
        }
        Ok(())
    }

    /// Returns the document of a policy, if the policy exists.
    async fn policy(&self, name: &str) -> Result<Option<String>> {
        let request = om::ListPolicies { prefix: name.to_owned(), start_after: String::new(), limit: 1 };
        let page = self.target.client.list_policies(&self.context(), request).await?;
        Ok(page.policies.into_iter().find(|policy| policy.name == name).map(|policy| policy.document))
    }

    /// Returns a user or a group. One that the OM does not list has no policies and no members.
    async fn identity(&self, name: &str, groups: bool) -> Result<om::Identity> {
        let request = om::ListIdentities { groups, prefix: name.to_owned(), start_after: String::new(), limit: 1 };
        let page = self.target.client.list_identities(&self.context(), request).await?;
        Ok(page.identities.into_iter().find(|identity| identity.name == name).unwrap_or_default())
    }
}
