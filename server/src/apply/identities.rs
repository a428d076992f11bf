//! Plans the changes to policies, users and groups.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::om::v1::{self as om, IdentityChange, UserChange};
use ozone_common::Result;
use ozone_iam::built_in_policy;

use super::Declarations;
use super::file::normalize;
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
                Some(current) if normalize(&current) != *document => {
                    self.update(("policy", name), "new document".into(), request)
                }
                Some(_) => {}
            }
        }
        self.built_in_policies(declarations).await?;
        for (name, user) in &declarations.users {
            let current = self.identity(name, false).await?;
            self.policies(("user", name), &current.policies, user.policies.as_deref(), &declarations.policies).await?;
            self.suspension(name, user.suspended).await?;
        }
        for (name, group) in &declarations.groups {
            let identity = ("group", name.as_str());
            let current = self.identity(name, true).await?;
            self.policies(identity, &current.policies, group.policies.as_deref(), &declarations.policies).await?;
            if let Some(users) = &group.users {
                let add = (IdentityChange::AddUser, "add user");
                let remove = (IdentityChange::RemoveUser, "remove user");
                self.list(&List { identity, add, remove }, &current.others, users);
            }
        }
        // ORDER: removals come last, because a user without a policy is unrestricted, also between two groups.
        self.defer_removals();
        Ok(())
    }

    async fn suspension(&mut self, name: &str, declared: Option<bool>) -> Result<()> {
        let Some(is_suspended) = declared else { return Ok(()) };
        let current = self.target.client.get_user(&self.context(), om::GetUser { user: name.to_owned() }).await?;
        if current.is_suspended != is_suspended {
            let (change, verb) =
                if is_suspended { (UserChange::SuspendUser, "suspend") } else { (UserChange::ResumeUser, "resume") };
            let request = om::ChangeUser { user: name.to_owned(), change: change as i32 };
            self.update(("user", name), verb.to_owned(), Request::ChangeUser(request));
        }
        Ok(())
    }

    /// Plans to create the built-in policies that are attached but missing. The OM would do so unasked, but the plan
    /// should show it.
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
                let name = name.to_owned();
                let group = kind == "group";
                let request = om::ChangeIdentity { name, group, change: change as i32, what: what.clone() };
                self.update(list.identity, format!("{verb} {what}"), Request::ChangeIdentity(request));
            }
        }
    }

    /// Returns the document of a policy, if the policy exists.
    async fn policy(&self, name: &str) -> Result<Option<String>> {
        let request = om::ListPolicies { prefix: name.to_owned(), start_after: String::new(), limit: 1 };
        let page = self.target.client.list_policies(&self.context(), request).await?;
        Ok(page.policies.into_iter().find(|policy| policy.name == name).map(|policy| policy.document))
    }

    /// Returns a user or a group. One that the OM does not list has no policies and no members.
    async fn identity(&self, name: &str, groups: bool) -> Result<om::Identity> {
        let request = om::ListIdentities { groups, prefix: name.to_owned(), limit: 1, ..Default::default() };
        let page = self.target.client.list_identities(&self.context(), request).await?;
        Ok(page.identities.into_iter().find(|identity| identity.name == name).unwrap_or_default())
    }
}
