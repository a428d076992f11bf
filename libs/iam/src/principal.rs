//! The principals to which a statement applies (IAM User Guide, "AWS JSON policy elements: Principal").

use ozone_common::name::S3_VOLUME;

use crate::authorize::Requester;
use crate::policy::PolicyError;

/// Returns the prefix of the users and groups of an OpenID Connect provider: `oidc:` for the unnamed provider, and
/// `oidc.NAME:` for the others. A provider's name has no colon, so no provider can issue another provider's names.
pub fn federated_prefix(provider: Option<&str>) -> String {
    provider.map_or_else(|| "oidc:".to_owned(), |name| format!("oidc.{name}:"))
}

/// Returns whether `name` starts with a [`federated_prefix`].
pub fn is_federated_name(name: &str) -> bool {
    name.split_once(':').is_some_and(|(prefix, _)| prefix == "oidc" || prefix.starts_with("oidc."))
}

/// Returns the account of a user: the tenant of `acme$bob`, and the name itself of any other user.
pub fn account_of(user: &str) -> &str {
    let tenant = user.split_once('$').filter(|(tenant, name)| !tenant.is_empty() && !name.is_empty());
    tenant.filter(|_| !is_federated_name(user)).map_or(user, |(tenant, _)| tenant)
}

/// Returns the name without the tenant of a user whose S3 buckets are in `volume`.
pub fn short_name<'a>(user: &'a str, volume: &str) -> &'a str {
    let name = user.strip_prefix(volume).and_then(|rest| rest.strip_prefix('$'));
    name.filter(|_| volume != S3_VOLUME).unwrap_or(user)
}

/// Returns whether `name` can be one user with `TENANT$name`. A name that is qualified by a tenant or by an identity
/// provider cannot.
pub fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && !name.contains('$') && !is_federated_name(name)
}

/// Returns the name `bob` with which `acme$bob` is one user in `tenant`, if the tenant joins names.
pub fn plain_name<'a>(user: &'a str, tenant: &str) -> Option<&'a str> {
    let name = short_name(user, tenant);
    (!tenant.is_empty() && name.len() < user.len() && is_plain_name(name) && !is_federated_name(user)).then_some(name)
}

/// Returns the ARN by which policies know a user whose S3 buckets are in `volume`.
pub fn arn_of(user: &str, volume: &str) -> String {
    match short_name(user, volume) {
        name if name.len() < user.len() => format!("arn:aws:iam::{volume}:user/{name}"),
        name => format!("arn:aws:iam::{name}:root"),
    }
}

/// Returns whether `arn` names a role, a role's session or a user of `GetFederationToken`. O3 has none of them.
pub(crate) fn is_role_arn(arn: &str) -> bool {
    let name = arn.splitn(6, ':').nth(5).unwrap_or_default();
    ["role/", "assumed-role/", "federated-user/"].iter().any(|kind| name.starts_with(kind))
}

/// Returns the user outside any tenant that `arn:aws:iam:::user/NAME` names.
///
/// An AWS account number in the ARN is read as a tenant's name, but its author may have meant this cluster. The ARN
/// therefore names `NAME` too if a match `restricts` access.
pub(crate) fn plain_user(arn: &str, restricts: bool) -> Option<&str> {
    let (account, path) = arn.strip_prefix("arn:aws:iam::")?.split_once(":user/")?;
    let is_number = account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
    let name = if is_federated_name(path) { path } else { path.rsplit('/').next()? };
    // O3's users have no IAM path, so `user/dev/*` must not become a pattern for all of them.
    let is_path_pattern = name != path && path.contains(['*', '?', '$']);
    ((account.is_empty() || is_number && restricts) && !name.is_empty() && !is_path_pattern).then_some(name)
}

/// A set of users, or everyone. A policy may also name services, roles and identity providers, but these match no
/// requester.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Principals {
    /// Whether the set contains all requesters, including anonymous ones.
    pub everyone: bool,
    pub users: Vec<String>,
}

impl Principals {
    /// Adds a principal of type `kind`: `AWS`, `CanonicalUser`, `Service` or `Federated`.
    ///
    /// # Errors
    /// Fails if the type is unknown or the name is invalid for that type.
    pub fn add(&mut self, kind: &str, name: &str) -> Result<(), PolicyError> {
        match (kind, name) {
            (_, "") => return Err(PolicyError::new(format!("a principal of type `{kind}` is empty"))),
            ("AWS", "*") => self.everyone = true,
            ("AWS", name) if name.contains(['*', '?']) => {
                return Err(PolicyError::new(format!("invalid principal `{name}`: a wildcard must be a single `*`")));
            }
            ("AWS", name) if name.starts_with("arn:") => self.users.extend(user_from_arn(name)?),
            ("AWS" | "CanonicalUser", name) => self.users.push(name.to_owned()),
            ("Service" | "Federated", _) => {}
            _ => {
                return Err(PolicyError::new(format!(
                    "unknown principal type `{kind}`; expected AWS, CanonicalUser, Service or Federated"
                )));
            }
        }
        Ok(())
    }

    /// Returns whether the set contains `requester`. Only `*` matches an anonymous one.
    pub fn contains(&self, requester: Requester<'_>) -> bool {
        self.everyone || self.users.iter().any(|name| requester.is(name))
    }
}

/// Returns the user that an ARN identifies, or `None` if the ARN is valid but cannot match a user.
///
/// Each user is its own account, so `arn:aws:iam::alice:root` and `arn:aws:iam:::user/alice` both identify `alice`.
/// `arn:aws:iam::acme:user/alice` identifies the tenant user `acme$alice`.
fn user_from_arn(arn: &str) -> Result<Option<String>, PolicyError> {
    let malformed = || PolicyError::new(format!("invalid principal ARN `{arn}`"));
    let fields: Vec<&str> = arn.splitn(6, ':').collect();
    let [_, _, service @ ("iam" | "sts"), "", account, name] = fields[..] else { return Err(malformed()) };
    // A slash in a federated user's name does not separate an IAM path from the name.
    let federated = name.strip_prefix("user/").filter(|user| is_federated_name(user));
    let user = match federated.map(|user| ("user", user)).or_else(|| name.rsplit_once('/')) {
        None if name == "root" && !account.is_empty() => account.to_owned(),
        Some((kind, user)) if !user.is_empty() && (kind == "user" || kind.starts_with("user/")) => match account {
            "" => user.to_owned(),
            account => format!("{account}${user}"),
        },
        // O3 has no roles or federated users.
        Some((kind, _)) if ["role", "assumed-role", "federated-user"].iter().any(|prefix| kind.starts_with(prefix)) => {
            return Ok(None);
        }
        _ => return Err(malformed()),
    };
    Ok((service == "iam").then_some(user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_is_one_user_with_a_tenants_user() {
        assert_eq!(plain_name("acme$bob", "acme"), Some("bob"));
        for (user, tenant) in [
            ("bob", "acme"),
            ("acme$", "acme"),
            ("rival$bob", "acme"),
            ("acme2$bob", "acme"),
            ("acme$other$eve", "acme"),
            ("acme$oidc:eve", "acme"),
            ("oidc.ci$a:b", "oidc.ci"),
            ("s3v$bob", "s3v"),
            ("$bob", ""),
        ] {
            assert_eq!(plain_name(user, tenant), None, "{user} in {tenant}");
        }
    }

    #[test]
    fn matches_users_and_rejects_invalid_principals() {
        for (kind, name, user, expected) in [
            ("AWS", "*", "", true),
            ("AWS", "*", "bob", true),
            ("AWS", "bob", "bob", true),
            ("AWS", "bob", "alice", false),
            ("AWS", "bob", "", false),
            ("CanonicalUser", "bob", "bob", true),
            ("CanonicalUser", "*", "bob", false),
            ("AWS", "arn:aws:iam::bob:root", "bob", true),
            ("AWS", "arn:aws:iam:::user/bob", "bob", true),
            ("AWS", "arn:aws:iam:::user/dev/bob", "bob", true),
            ("AWS", "arn:aws:iam::acme:user/bob", "acme$bob", true),
            ("AWS", "arn:aws:iam::acme:user/bob", "bob", false),
            ("AWS", "arn:aws:iam:::user/oidc.ci:repo:acme/bob", "oidc.ci:repo:acme/bob", true),
            ("AWS", "arn:aws:iam:::user/oidc.ci:repo:acme/bob", "bob", false),
            ("AWS", "arn:aws:iam::acme:role/bob", "bob", false),
            ("AWS", "arn:aws:sts::acme:assumed-role/r/bob", "bob", false),
            ("Service", "logging.s3.amazonaws.com", "logging.s3.amazonaws.com", false),
            ("Federated", "accounts.google.com", "", false),
        ] {
            let mut principals = Principals::default();
            principals.add(kind, name).unwrap();
            assert_eq!(principals.contains(Requester::new(user)), expected, "{kind} {name} {user}");
        }
        for (kind, name) in [
            ("AWS", ""),
            ("AWS", "bob*"),
            ("AWS", "arn:aws:iam:::root"),
            ("AWS", "arn:aws:iam::bob"),
            ("AWS", "arn:aws:s3:::bob"),
            ("AWS", "arn:aws:iam:::user/"),
            ("AWS", "arn:aws:iam::bob:group/x"),
            ("User", "bob"),
        ] {
            assert!(Principals::default().add(kind, name).is_err(), "{kind} {name}");
        }
    }
}
