//! Proxy users: services such as Hive, Hue and Knox that authenticate as themselves and act for other users.

use std::net::IpAddr;

use ozone_rpc::address_range::AddressRange;

use super::{AuthMethod, Caller, checked_name, describe_user};
use crate::config::{ProxyUser, is_host_name};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::Gateway;

impl Caller {
    /// Returns the caller that acts as `user`, if `fs.proxy_users` allows that. Returns this caller unchanged if `user`
    /// is empty or is the caller's own name.
    pub async fn act_as(self, gateway: &Gateway, user: &str) -> HdfsResult<Self> {
        if user.is_empty() || user == &*self.user {
            return Ok(self);
        }
        let user = checked_name(user)?;
        let refuse = |reason: &str| {
            let text = format!("User: {} is not allowed to impersonate {user}: {reason}", self.user);
            HdfsError::new(Exception::AccessControl, text)
        };
        if self.method == AuthMethod::Token {
            return Err(refuse("a delegation token acts only as its owner"));
        }
        // Without security the client could claim the other name itself, so only configured rules restrict it.
        if !gateway.config.security_enabled && gateway.config.proxy_users.is_empty() {
            return Ok(Self { real_user: Some(self.user), user, ..self });
        }
        let rule = gateway.config.proxy_users.get(&*self.user).ok_or_else(|| refuse("not in fs.proxy_users"))?;
        if !matches_host(&rule.hosts, self.origin.address).await {
            return Err(refuse(&format!("{} is not one of the proxy user's hosts", self.origin.address)));
        }
        if !matches_user(gateway, rule, &user).await? {
            return Err(refuse("the user is not in the proxy user's users or groups"));
        }
        Ok(Self { real_user: Some(self.user), user, ..self })
    }
}

/// Returns whether a proxy user's rule names `user` or one of the user's groups.
async fn matches_user(gateway: &Gateway, rule: &ProxyUser, user: &str) -> HdfsResult<bool> {
    if rule.users.iter().any(|name| name == user) || rule.users.iter().chain(&rule.groups).any(|name| name == "*") {
        return Ok(true);
    }
    if rule.groups.is_empty() {
        return Ok(false);
    }
    Ok(describe_user(gateway, user).await?.groups.iter().any(|group| rule.groups.contains(group)))
}

/// Returns whether `address` is one of `hosts`. A name that cannot be resolved matches nothing.
async fn matches_host(hosts: &[String], address: IpAddr) -> bool {
    let in_range = |host: &String| AddressRange::try_from(host.clone()).is_ok_and(|range| range.contains(address));
    if hosts.iter().any(|host| host == "*" || in_range(host)) {
        return true;
    }
    for host in hosts.iter().filter(|host| is_host_name(host)) {
        match tokio::net::lookup_host((host.as_str(), 0)).await {
            Ok(mut found) => {
                if found.any(|candidate| candidate.ip().to_canonical() == address.to_canonical()) {
                    return true;
                }
            }
            Err(error) => tracing::warn!(%error, host, "failed to resolve a host in fs.proxy_users"),
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hosts_match_by_wildcard_range_or_name() {
        for (host, address, expected) in [
            ("*", "192.0.2.1", true),
            ("192.0.2.0/24", "::ffff:192.0.2.1", true),
            ("192.0.2.2", "192.0.2.1", false),
            ("localhost", "127.0.0.1", true),
            ("localhost", "192.0.2.1", false),
        ] {
            assert_eq!(matches_host(&[host.to_owned()], address.parse().unwrap()).await, expected, "{host} {address}");
        }
    }
}
