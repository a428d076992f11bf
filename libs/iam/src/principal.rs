//! Whom a statement speaks of (IAM User Guide, "AWS JSON policy elements: Principal").

use crate::policy::Malformed;

/// Some users, or everybody. Services, roles and identity providers can be named, and are nobody here.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Principals {
    /// Also who does not say who they are.
    pub everybody: bool,
    users: Vec<String>,
}

impl Principals {
    /// Adds one of a kind: `AWS`, `CanonicalUser`, `Service` or `Federated`.
    ///
    /// # Errors
    /// What is none of that kind.
    pub fn add(&mut self, kind: &str, name: &str) -> Result<(), Malformed> {
        match (kind, name) {
            (_, "") => return Err(Malformed::new(format!("an empty principal of kind `{kind}`"))),
            ("AWS", "*") => self.everybody = true,
            ("AWS", name) if name.contains(['*', '?']) => {
                return Err(Malformed::new(format!("the principal `{name}`: `*` stands for everybody or not at all")));
            }
            ("AWS", name) if name.starts_with("arn:") => self.users.extend(of_arn(name)?),
            ("AWS" | "CanonicalUser", name) => self.users.push(name.to_owned()),
            ("Service" | "Federated", _) => {}
            _ => {
                return Err(Malformed::new(format!(
                    "a principal is AWS, CanonicalUser, Service or Federated, not `{kind}`"
                )));
            }
        }
        Ok(())
    }

    /// Whether a user is meant; the empty name is nobody's.
    pub fn has(&self, user: &str) -> bool {
        self.everybody || !user.is_empty() && self.users.iter().any(|name| name == user)
    }
}

/// The user of an ARN. Each is an account of its own, `arn:aws:iam::alice:root`; `arn:aws:iam:::user/alice` is the same one, and `arn:aws:iam::acme:user/alice` the
/// user `acme$alice` of a tenant.
fn of_arn(arn: &str) -> Result<Option<String>, Malformed> {
    let malformed = || Malformed::new(format!("the principal `{arn}` is none"));
    let fields: Vec<&str> = arn.splitn(6, ':').collect();
    let [_, _, service @ ("iam" | "sts"), "", account, name] = fields[..] else { return Err(malformed()) };
    let user = match name.rsplit_once('/') {
        None if name == "root" && !account.is_empty() => account.to_owned(),
        Some((kind, user)) if !user.is_empty() && (kind == "user" || kind.starts_with("user/")) => match account {
            "" => user.to_owned(),
            account => format!("{account}${user}"),
        },
        // There are none here.
        Some((kind, _)) if ["role", "assumed-role", "federated-user"].iter().any(|known| kind.starts_with(known)) => {
            return Ok(None);
        }
        _ => return Err(malformed()),
    };
    Ok(Some(user).filter(|_| service == "iam"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_meant() {
        for (kind, name, user, meant) in [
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
            ("AWS", "arn:aws:iam::acme:role/bob", "bob", false),
            ("AWS", "arn:aws:sts::acme:assumed-role/r/bob", "bob", false),
            ("Service", "logging.s3.amazonaws.com", "logging.s3.amazonaws.com", false),
            ("Federated", "accounts.google.com", "", false),
        ] {
            let mut principals = Principals::default();
            principals.add(kind, name).unwrap();
            assert_eq!(principals.has(user), meant, "{kind} {name} {user}");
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
