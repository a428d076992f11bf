//! Access control lists, in the text form of Apache Ozone: `user:alice:rw`, `group:dev:l[DEFAULT]`, `world::r`.
//!
//! An entry gives a subject rights on the object that has it; one of scope DEFAULT gives them on what is made in the object later. What no entry gives is denied.

use std::fmt;
use std::str::FromStr;

use crate::Error;

/// LIMIT: entries of one list.
pub const ACL_LENGTH_MAX: usize = 256;
/// LIMIT: bytes of a subject's name.
const NAME_LENGTH_MAX: usize = 255;

/// What may be done with an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u32)]
pub enum Right {
    /// Describe it; of a key, read its bytes too.
    Read = 1 << 0,
    /// Change it; of a bucket, make keys in it.
    Write = 1 << 1,
    /// Make it; what that needs is `Write` on what it is made in.
    Create = 1 << 2,
    /// See what is in it.
    List = 1 << 3,
    /// Delete it.
    Delete = 1 << 4,
    /// Read this list.
    ReadAcl = 1 << 5,
    /// Change this list.
    WriteAcl = 1 << 6,
}

/// The letters of rights in the order in which they are written, with their names; then `a`, all of them.
const LETTERS: [(char, Right, &str); 7] = [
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
        f.write_str(LETTERS.iter().find(|(_, right, _)| right == self).map_or("", |(.., name)| name))
    }
}

/// A set of rights.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rights(u32);

impl Rights {
    /// Every right.
    pub const ALL: Self = Self((1 << LETTERS.len()) - 1);

    /// From the bits of [`Rights::bits`]; unknown ones are dropped.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits & Self::ALL.0)
    }
    /// One bit a right, as [`Right`] numbers them.
    pub const fn bits(self) -> u32 {
        self.0
    }
    /// Whether there are none.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
    /// Whether one is among them.
    pub const fn has(self, right: Right) -> bool {
        self.0 & right as u32 != 0
    }
    /// With those of another set.
    #[must_use]
    pub const fn with(self, more: Self) -> Self {
        Self(self.0 | more.0)
    }
    /// Without those of another set.
    #[must_use]
    pub const fn without(self, less: Self) -> Self {
        Self(self.0 & !less.0)
    }
    /// Their names; `ALL` where all are there.
    pub fn names(self) -> Vec<&'static str> {
        if self == Self::ALL {
            return vec!["ALL"];
        }
        LETTERS.iter().filter(|(_, right, _)| self.has(*right)).map(|(.., name)| *name).collect()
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
        LETTERS.iter().filter(|(_, right, _)| self.has(*right)).try_for_each(|(letter, ..)| write!(f, "{letter}"))
    }
}

/// Whom an entry is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// One user.
    User(String),
    /// The users of a group.
    Group(String),
    /// Every user.
    World,
    /// Those who do not say who they are, and so everybody.
    Anonymous,
}

impl Subject {
    /// Ozone's name of the kind.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "USER",
            Self::Group(_) => "GROUP",
            Self::World => "WORLD",
            Self::Anonymous => "ANONYMOUS",
        }
    }
    /// The user's or group's name.
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) | Self::Group(name) => name,
            Self::World | Self::Anonymous => "",
        }
    }
}

/// What an entry counts for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Scope {
    /// The object that has it.
    #[default]
    Access,
    /// What is made in that object later.
    Default,
}

/// An entry of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// To whom
    pub subject: Subject,
    /// it gives what.
    pub rights: Rights,
    /// Where.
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
        let wrong = |why: &str| Error::invalid(format!("ACL entry `{text}`: {why}; one is such as user:alice:rw"));
        let (entry, scope) = match text.strip_suffix(']').and_then(|text| text.rsplit_once('[')) {
            None => (text, Scope::Access),
            Some((entry, "ACCESS")) => (entry, Scope::Access),
            Some((entry, "DEFAULT")) => (entry, Scope::Default),
            Some(_) => return Err(wrong("its scope is neither ACCESS nor DEFAULT")),
        };
        let parts: Vec<&str> = entry.split(':').collect();
        let [kind, name, letters] = parts[..] else { return Err(wrong("three parts are wanted")) };
        if name.len() > NAME_LENGTH_MAX {
            return Err(wrong("the name is too long"));
        }
        let named = |subject: fn(String) -> Subject| match name {
            "" => Err(wrong("a name is wanted")),
            name => Ok(subject(name.to_owned())),
        };
        let unnamed = |subject| match name {
            "" | "WORLD" | "ANONYMOUS" => Ok(subject),
            _ => Err(wrong("this kind has no name")),
        };
        let subject = match kind.to_ascii_lowercase().as_str() {
            "user" => named(Subject::User)?,
            "group" => named(Subject::Group)?,
            "world" => unnamed(Subject::World)?,
            "anonymous" => unnamed(Subject::Anonymous)?,
            "ip" | "client_ip" => return Err(wrong("an address proves nothing behind a gateway, so none is judged")),
            _ => return Err(wrong("its kind is none of user, group, world and anonymous")),
        };
        let mut rights = Rights::default();
        for letter in letters.chars() {
            rights = match letter {
                'a' => Rights::ALL,
                _ => match LETTERS.iter().find(|(known, ..)| *known == letter) {
                    Some((_, right, _)) => rights.with((*right).into()),
                    None => return Err(wrong("rights are letters of rwcldxy, or a for all")),
                },
            };
        }
        if rights.is_empty() {
            return Err(wrong("rights are wanted"));
        }
        Ok(Self { subject, rights, scope })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_ozones_text() {
        for (text, shown) in [
            ("user:alice:rw", "user:alice:rw[ACCESS]"),
            ("USER:alice:wr[ACCESS]", "user:alice:rw[ACCESS]"),
            ("group:dev:rwcldxy[DEFAULT]", "group:dev:a[DEFAULT]"),
            ("world::l", "world::l[ACCESS]"),
            ("world:WORLD:yd", "world::dy[ACCESS]"),
            ("anonymous::r", "anonymous::r[ACCESS]"),
        ] {
            let entry: Entry = text.parse().unwrap();
            assert_eq!(entry.to_string(), shown);
            assert_eq!(shown.parse::<Entry>().unwrap(), entry);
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
