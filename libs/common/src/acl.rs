//! Access control lists in Apache Ozone's text format: `user:alice:rw`, `group:dev:l[DEFAULT]`, `world::r`.
//!
//! An entry grants a subject permissions on the object that the entry is attached to. An entry with the scope `DEFAULT`
//! instead applies to the children that are created in the object later. Access is denied unless an entry grants it.

use std::fmt;
use std::str::FromStr;

use crate::Error;

/// LIMIT: maximum number of entries in one ACL.
pub const ACL_LENGTH_MAX: usize = 256;
/// LIMIT: maximum length of a user or group name, in bytes.
const NAME_LENGTH_MAX: usize = 255;

/// A permission on a volume, bucket, prefix or key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u32)]
pub enum Right {
    /// Read the object's metadata and, for a key, its data.
    Read = 1 << 0,
    /// Modify the object and, for a bucket, create keys in it.
    Write = 1 << 1,
    /// Create the object. In practice, creating an object requires `Write` on its parent.
    Create = 1 << 2,
    /// List the object's children.
    List = 1 << 3,
    /// Delete the object.
    Delete = 1 << 4,
    /// Read the object's ACL.
    ReadAcl = 1 << 5,
    /// Modify the object's ACL.
    WriteAcl = 1 << 6,
}

/// The letter and name of each permission, in display order. The letter `a` stands for all of them.
const RIGHT_LETTERS: [(char, Right, &str); 7] = [
    ('r', Right::Read, "READ"),
    ('w', Right::Write, "WRITE"),
    ('c', Right::Create, "CREATE"),
    ('l', Right::List, "LIST"),
    ('d', Right::Delete, "DELETE"),
    ('x', Right::ReadAcl, "READ_ACL"),
    ('y', Right::WriteAcl, "WRITE_ACL"),
];

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(RIGHT_LETTERS.iter().find(|(_, right, _)| right == self).map_or("", |(.., name)| name))
    }
}

/// A set of permissions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rights(u32);

impl Rights {
    /// The set of all permissions.
    pub const ALL: Self = Self((1 << RIGHT_LETTERS.len()) - 1);

    /// Creates a set from the value of [`Rights::bits`], ignoring unknown bits.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits & Self::ALL.0)
    }
    /// Returns the set as a bit mask of [`Right`] values.
    pub const fn bits(self) -> u32 {
        self.0
    }
    /// Returns whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
    /// Returns whether the set contains `right`.
    pub const fn has(self, right: Right) -> bool {
        self.0 & right as u32 != 0
    }
    /// Returns the union of both sets.
    #[must_use]
    pub const fn with(self, added: Self) -> Self {
        Self(self.0 | added.0)
    }
    /// Returns this set without the permissions in `removed`.
    #[must_use]
    pub const fn without(self, removed: Self) -> Self {
        Self(self.0 & !removed.0)
    }
    /// Returns the names of the permissions, or only `ALL` if the set is complete.
    pub fn names(self) -> Vec<&'static str> {
        if self == Self::ALL {
            return vec!["ALL"];
        }
        RIGHT_LETTERS.iter().filter(|(_, right, _)| self.has(*right)).map(|(.., name)| *name).collect()
    }
}

impl From<Right> for Rights {
    fn from(right: Right) -> Self {
        Self(right as u32)
    }
}

impl FromIterator<Right> for Rights {
    fn from_iter<T: IntoIterator<Item = Right>>(rights: T) -> Self {
        Self(rights.into_iter().fold(0, |bits, right| bits | right as u32))
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.write_str("a");
        }
        RIGHT_LETTERS.iter().filter(|(_, right, _)| self.has(*right)).try_for_each(|(letter, ..)| write!(f, "{letter}"))
    }
}

/// The principal that an ACL entry applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// One user.
    User(String),
    /// All members of a group.
    Group(String),
    /// Every identified user.
    World,
    /// Unidentified callers, and therefore everyone.
    Anonymous,
}

impl Subject {
    /// Returns Apache Ozone's name for this kind of subject.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "USER",
            Self::Group(_) => "GROUP",
            Self::World => "WORLD",
            Self::Anonymous => "ANONYMOUS",
        }
    }
    /// Returns the user or group name, or an empty string for the other kinds.
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) | Self::Group(name) => name,
            Self::World | Self::Anonymous => "",
        }
    }
}

/// The objects that an ACL entry applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Scope {
    /// The object that the entry is attached to.
    #[default]
    Access,
    /// The children that are created in that object later.
    Default,
}

/// An ACL entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The principal that receives the permissions.
    pub subject: Subject,
    /// The granted permissions.
    pub rights: Rights,
    /// Whether the entry applies to the object itself or to its future children.
    pub scope: Scope,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = if self.scope == Scope::Default { "DEFAULT" } else { "ACCESS" };
        write!(f, "{}:{}:{}[{scope}]", self.subject.kind().to_ascii_lowercase(), self.subject.name(), self.rights)
    }
}

impl FromStr for Entry {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid =
            |reason: &str| Error::invalid(format!("invalid ACL entry `{text}`: {reason}; example: user:alice:rw"));
        let (entry, scope) = match text.strip_suffix(']').and_then(|text| text.rsplit_once('[')) {
            None => (text, Scope::Access),
            Some((entry, "ACCESS")) => (entry, Scope::Access),
            Some((entry, "DEFAULT")) => (entry, Scope::Default),
            Some(_) => return Err(invalid("the scope must be ACCESS or DEFAULT")),
        };
        let parts: Vec<&str> = entry.split(':').collect();
        let [kind, name, letters] = parts[..] else { return Err(invalid("expected TYPE:NAME:RIGHTS")) };
        if name.len() > NAME_LENGTH_MAX {
            return Err(invalid("the name is too long"));
        }
        let named = |subject: fn(String) -> Subject| match name {
            "" => Err(invalid("the user or group name is missing")),
            name => Ok(subject(name.to_owned())),
        };
        let unnamed = |subject| match name {
            "" | "WORLD" | "ANONYMOUS" => Ok(subject),
            _ => Err(invalid("world and anonymous entries must not have a name")),
        };
        let subject = match kind.to_ascii_lowercase().as_str() {
            "user" => named(Subject::User)?,
            "group" => named(Subject::Group)?,
            "world" => unnamed(Subject::World)?,
            "anonymous" => unnamed(Subject::Anonymous)?,
            "ip" | "client_ip" => {
                return Err(invalid("IP entries are not supported, because gateways hide client addresses"));
            }
            _ => return Err(invalid("the type must be user, group, world or anonymous")),
        };
        let mut rights = Rights::default();
        for letter in letters.chars() {
            rights = match letter {
                'a' => Rights::ALL,
                _ => match RIGHT_LETTERS.iter().find(|(candidate, ..)| *candidate == letter) {
                    Some((_, right, _)) => rights.with((*right).into()),
                    None => return Err(invalid("rights must be letters from `rwcldxy`, or `a` for all")),
                },
            };
        }
        if rights.is_empty() {
            return Err(invalid("the rights are missing"));
        }
        Ok(Self { subject, rights, scope })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays_ozone_text_format() {
        for (text, displayed) in [
            ("user:alice:rw", "user:alice:rw[ACCESS]"),
            ("USER:alice:wr[ACCESS]", "user:alice:rw[ACCESS]"),
            ("group:dev:rwcldxy[DEFAULT]", "group:dev:a[DEFAULT]"),
            ("world::l", "world::l[ACCESS]"),
            ("world:WORLD:yd", "world::dy[ACCESS]"),
            ("anonymous::r", "anonymous::r[ACCESS]"),
        ] {
            let entry: Entry = text.parse().unwrap();
            assert_eq!(entry.to_string(), displayed);
            assert_eq!(displayed.parse::<Entry>().unwrap(), entry);
        }
        let long = format!("user:{}:r", "x".repeat(NAME_LENGTH_MAX + 1));
        for bad in [
            "",
            "user:alice",
            "user::r",
            "user:alice:",
            "user:alice:q",
            "user:alice:n",
            "user:a:b:r",
            "user:alice:r[OTHER]",
            "world:all:r",
            "ip:127.0.0.1:r",
            "root:alice:r",
            &long,
        ] {
            let error = bad.parse::<Entry>().unwrap_err();
            assert!(error.message.contains("user:alice:rw"), "{error}");
        }
        assert_eq!("user:a:rl".parse::<Entry>().unwrap().rights.names(), ["READ", "LIST"]);
        assert_eq!(Rights::ALL.names(), ["ALL"]);
    }
}
