//! Exports policies, users, groups, access keys and remotes.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::om::v1::{self as om, TenantRole};
use ozone_client::proto::site::PAIR_USER;
use ozone_common::Result;
use ozone_common::config::ByteSize;
use ozone_common::time::Utc;
use serde_json::json;

use super::{Exporter, if_set, list_all};
use crate::apply::Target;
use crate::apply::file::normalize;

const RESTRICTED: &str = "a restriction without a policy cannot be declared; attach a policy";
const UNREADABLE: &str = "which the OM does not reveal";

impl Exporter<'_> {
    pub(super) async fn policies(&mut self) -> Result<()> {
        let Target { client, context, .. } = self.target;
        let page = |start_after| async move {
            let page = client.list_policies(&context(), om::ListPolicies { start_after, ..Default::default() }).await?;
            Ok((page.policies, page.truncated))
        };
        for om::Policy { name, document, .. } in list_all(|it: &om::Policy| it.name.clone(), page).await? {
            match ozone_om::check_policy(&document) {
                Ok(()) => self.declare("policies", &name, json!({ "document": normalize(&document) })),
                Err(error) => self.omit(format_args!("policy {name}"), error.message),
            }
        }
        Ok(())
    }

    /// Exports the groups, and the users with their access keys. Returns the users.
    pub(super) async fn identities(&mut self) -> Result<Vec<om::UserInfo>> {
        let groups = self.groups().await?;
        let Target { client, context, .. } = self.target;
        let page = |start_after| async move {
            let page = client.list_users(&context(), om::ListUsers { start_after, ..Default::default() }).await?;
            Ok((page.users, page.truncated))
        };
        let mut users = list_all(|it: &om::UserInfo| it.name.clone(), page).await?;
        users.retain(|user| self.pair.is_none() || user.name != PAIR_USER);
        let suspended: BTreeSet<&str> = users.iter().filter(|it| it.is_suspended).map(|it| it.name.as_str()).collect();
        for user in &users {
            let plain_name = user.name.split_once('$').filter(|_| user.role() != TenantRole::NoTenant);
            let is_suspended = user.is_suspended && !plain_name.is_some_and(|(_, name)| suspended.contains(name));
            if is_suspended || !user.policies.is_empty() {
                let properties =
                    json!({ "policies": if_set(user.policies.clone()), "suspended": if_set(is_suspended) });
                self.declare("users", &user.name, properties);
            }
            let own_groups: Vec<_> = user.groups.iter().filter_map(|name| groups.get(name)).collect();
            let has_policies = !user.policies.is_empty() || own_groups.iter().any(|group| !group.policies.is_empty());
            if !has_policies && (user.is_restricted || own_groups.iter().any(|group| group.is_restricted)) {
                // In another cluster, the keys would have the permissions of an account.
                self.omit(format_args!("the restriction and the access keys of user {}", user.name), RESTRICTED);
                continue;
            }
            for key in &user.access_keys {
                self.access_key(&user.name, key).await?;
            }
        }
        Ok(users)
    }

    async fn groups(&mut self) -> Result<BTreeMap<String, om::Identity>> {
        let Target { client, context, .. } = self.target;
        let page = |start_after| async move {
            let request = om::ListIdentities { groups: true, start_after, ..Default::default() };
            let page = client.list_identities(&context(), request).await?;
            Ok((page.identities, page.truncated))
        };
        let groups = list_all(|it: &om::Identity| it.name.clone(), page).await?;
        for group in &groups {
            self.declare("groups", &group.name, json!({ "users": group.others, "policies": group.policies }));
            if group.is_restricted && group.policies.is_empty() {
                self.omit(format_args!("the restriction of group {}", group.name), RESTRICTED);
            }
        }
        Ok(groups.into_iter().map(|group| (group.name.clone(), group)).collect())
    }

    async fn access_key(&mut self, user: &str, key: &om::AccessKeyInfo) -> Result<()> {
        let name = &key.access_key;
        if key.is_root {
            self.export.notes.push(format!("access key {name} is not declared, because the root variables set it"));
            return Ok(());
        }
        let expires = if_set(key.expires_ms).map(|ms| Utc::from_ms(ms).to_string());
        let mut properties = json!({ "user": (name != user).then_some(user), "expires": expires });
        if key.is_expired {
            self.export.notes.push(format!("access key {name} has expired, so the file does not create it"));
        } else if name == user && self.has_secrets {
            let request = om::GetSecret { user: user.to_owned(), ..Default::default() };
            properties["secret"] = self.target.client.get_secret(&self.context(), request).await?.secret_key.into();
        } else {
            let remark = if name == user { "or export with --secrets" } else { UNREADABLE };
            properties["secret_env"] = self.variable("access key", name, remark).into();
        }
        self.declare("access_keys", name, properties);
        Ok(())
    }

    pub(super) async fn remotes(&mut self) -> Result<()> {
        for remote in self.target.client.list_remotes(&self.context(), om::ListRemotes {}).await?.remotes {
            if self.is_pairs_remote(&remote.name) {
                continue;
            }
            // Every field is named, so that a new one cannot be forgotten here.
            let om::Remote {
                name,
                endpoint,
                region,
                access_key,
                secret_key: _,
                ca_pem,
                allowed,
                bandwidth,
                kms_key,
                proxy,
                is_virtual_hosted,
            } = remote;
            let properties = json!({
                "endpoint": endpoint,
                "region": region,
                "access_key": access_key,
                "secret_env": self.variable("remote", &name, UNREADABLE),
                "ca": if_set(ca_pem),
                "allow": if_set(allowed),
                "bandwidth": if_set(bandwidth).map(ByteSize),
                "kms_key": if_set(kms_key),
                "proxy": if_set(proxy),
                "virtual_host": if_set(is_virtual_hosted),
            });
            self.declare("remotes", &name, properties);
        }
        Ok(())
    }

    /// Returns an unused name for the environment variable that has a secret, and notes that it must be set.
    fn variable(&mut self, kind: &str, name: &str, remark: &str) -> String {
        let mut variable = format!("{kind} {name} secret").replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        variable.make_ascii_uppercase();
        while !self.variables.insert(variable.clone()) {
            variable.push('_');
        }
        self.export.notes.push(format!("set {variable} to the secret of {kind} {name}, {remark}"));
        variable
    }
}
