//! Names of Kerberos principals.

use std::fmt;
use std::str::FromStr;

use crate::error::Error;

/// A principal's full name: `NAME@REALM` or `NAME/INSTANCE@REALM`. The instance of a service is its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    name: String,
    instance: Option<String>,
    realm: String,
}

impl Principal {
    /// Returns the first component, which names a user or a service.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the second component, if there is one.
    pub fn instance(&self) -> Option<&str> {
        self.instance.as_deref()
    }

    /// Returns the realm.
    pub fn realm(&self) -> &str {
        &self.realm
    }
}

/// Returns whether `text` can be a user name or one part of a principal. A backslash would escape a separator, so that
/// the Kerberos library and the mapping rules could split a name differently.
pub(crate) fn is_simple_name(text: &str) -> bool {
    !text.is_empty() && !text.contains(|character: char| character.is_control() || "/@\\".contains(character))
}

impl FromStr for Principal {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (components, realm) = text.split_once('@').unwrap_or((text, ""));
        let (name, instance) = match components.split_once('/') {
            Some((name, instance)) => (name, Some(instance)),
            None => (components, None),
        };
        if !(is_simple_name(name) && instance.is_none_or(is_simple_name) && is_simple_name(realm)) {
            return Err(Error::new(format!("{text:?} is not a principal of the form NAME[/INSTANCE]@REALM")));
        }
        Ok(Self { name: name.into(), instance: instance.map(Into::into), realm: realm.into() })
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.instance {
            Some(instance) => write!(f, "{}/{instance}@{}", self.name, self.realm),
            None => write!(f, "{}@{}", self.name, self.realm),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_unambiguous_full_names() {
        for text in ["alice@A.COM", "nn/host.a.com@A.COM", "Ann Lee@A.COM"] {
            assert_eq!(text.parse::<Principal>().unwrap().to_string(), text);
        }
        for text in ["", "alice", "nn/host", "@A", "a@", "a/@A", "a/b/c@A", "a@B@A", r"a\@B@A", r"a\/b@A", "a\n@A"] {
            assert!(text.parse::<Principal>().is_err(), "{text}");
        }
    }
}
