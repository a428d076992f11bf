//! Evaluates the owner, group, mode and POSIX ACL of one file or directory.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use ozone_common::name::POSIX_ACL;
use ozone_proto::inode::{DIRECTORY_MODE, FILE_MODE};

use crate::core::command::Caller;
use crate::tables::key::KeyRow;

/// Permission to read a file or to list a directory.
pub(crate) const READ: u32 = 4;
/// Permission to write a file or to change a directory's entries.
pub(crate) const WRITE: u32 = 2;
/// Permission to look up names in a directory.
pub(crate) const EXECUTE: u32 = 1;
/// In a directory with this mode bit, only the owners of the directory and of an entry may remove that entry.
const STICKY: u32 = 0o1000;
/// The group of an entry that has none, as clients show it.
const DEFAULT_GROUP: &str = "supergroup";

/// The attributes that decide who may access an entry.
pub(crate) struct Inode<'a> {
    owner: &'a str,
    group: &'a str,
    mode: u32,
    is_directory: bool,
    /// The stored ACL: all entries except the ones that the mode represents.
    acl: &'a [u8],
}

impl<'a> Inode<'a> {
    pub fn new(owner: &'a str, row: &'a KeyRow) -> Self {
        let attributes = row.metadata.attributes.as_ref();
        let is_directory = row.is_directory();
        let acl = attributes.and_then(|row| row.extended.iter().find(|attribute| attribute.name == POSIX_ACL));
        let default_mode = if is_directory { DIRECTORY_MODE } else { FILE_MODE };
        Self {
            owner,
            group: attributes.map(|row| row.group.as_str()).filter(|name| !name.is_empty()).unwrap_or(DEFAULT_GROUP),
            mode: attributes.and_then(|row| row.mode.checked_sub(1)).unwrap_or(default_mode),
            is_directory,
            acl: acl.map_or(&[], |acl| &acl.value[..]),
        }
    }

    pub fn is_owned_by(&self, caller: &Caller) -> bool {
        caller.is(self.owner)
    }

    /// Returns the owning group and the names in the ACL, each with whether it is a group's.
    pub fn named(&self) -> impl Iterator<Item = (bool, Cow<'a, str>)> {
        let named = access_entries(self.acl).filter(|(_, name, _)| !name.is_empty());
        named
            .map(|(kind, name, _)| (kind == b"group", String::from_utf8_lossy(name)))
            .chain([(true, self.group.into())])
    }

    pub fn is_sticky(&self) -> bool {
        self.is_directory && self.mode & STICKY != 0
    }

    /// Returns whether the caller has all permissions in `wanted`.
    ///
    /// The first class that matches the caller decides: the owner, a named user, the groups, and others, which do not
    /// include an outsider. Among the groups, one entry must have all permissions. An unconfirmed group can only take
    /// away what others have.
    pub fn allows(&self, caller: &Caller, is_outsider: bool, wanted: u32) -> bool {
        let covers = |bits: u32| bits & wanted == wanted;
        if self.is_owned_by(caller) {
            return covers(self.mode >> 6);
        }
        let is_member = |group: &[u8]| str::from_utf8(group).is_ok_and(|group| caller.is_in(group));
        // With access entries, these bits are the mask, and the owning group has its own entry.
        let group_bits = self.mode >> 3;
        let mut has_entries = false;
        let mut groups_allow = None;
        for (kind, name, bits) in access_entries(self.acl) {
            has_entries = true;
            match kind {
                b"user" if str::from_utf8(name).is_ok_and(|name| caller.is(name)) => return covers(bits & group_bits),
                b"group" if is_member(if name.is_empty() { self.group.as_bytes() } else { name }) => {
                    groups_allow = Some(groups_allow == Some(true) || covers(bits & group_bits));
                }
                _ => {}
            }
        }
        if !has_entries && is_member(self.group.as_bytes()) {
            return covers(group_bits);
        }
        groups_allow.unwrap_or_else(|| {
            let member_of = |group: &String| Caller { groups: vec![group.clone()], ..Caller::default() };
            covers(if is_outsider { 0 } else { self.mode })
                && caller.unconfirmed_groups.iter().all(|group| self.allows(&member_of(group), false, wanted))
        })
    }

    /// Returns whether the group, others and each entry of the ACL have all permissions in `wanted`.
    pub fn allows_others(&self, wanted: u32) -> bool {
        let named = access_entries(self.acl).map(|(_, _, bits)| bits);
        named.chain([self.mode >> 3, self.mode]).all(|bits| bits & wanted == wanted)
    }

    /// Returns the attributes with another mode.
    pub const fn with_mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    /// Returns the mode without the bits that would give anybody but an owner more than `limit` does.
    pub fn mode_within(&self, limit: &Self) -> u32 {
        let ([users, groups], [limit_users, limit_groups]) = (self.classes(), limit.classes());
        // The permissions of others do not stand in for a missing entry, because an outsider lacks them.
        let excess = |own: &Class<'_>, limits: &Class<'_>| {
            own.iter().fold(0, |excess, (name, bits)| excess | bits & !limits.get(name).unwrap_or(&0))
        };
        let withheld = |own: &Class<'_>, limits: &Class<'_>| {
            limits.iter().filter(|(name, _)| !own.contains_key(*name)).fold(0, |withheld, (_, bits)| withheld | !bits)
        };
        // A user whom only `limit` names gets the permissions of her groups here, or those of others.
        let from_users = withheld(&users, &limit_users);
        let of_groups = groups.values().fold(0, |all, bits| all | bits);
        let group = excess(&users, &limit_users) | excess(&groups, &limit_groups) | of_groups & from_users;
        let others = !limit.mode | from_users | withheld(&groups, &limit_groups);
        self.mode & !((group & 0o7) << 3 | others & 0o7)
    }

    /// Returns the effective permissions of the named users, and those of the groups.
    fn classes(&self) -> [Class<'a>; 2] {
        let (mut users, mut groups, mask) = (Class::new(), Class::new(), self.mode >> 3 & 0o7);
        for (kind, name, bits) in access_entries(self.acl) {
            let class = if kind == b"user" { &mut users } else { &mut groups };
            *class.entry(if name.is_empty() { self.group.as_bytes() } else { name }).or_default() |= bits & mask;
        }
        if users.is_empty() && groups.is_empty() {
            groups.insert(self.group.as_bytes(), mask);
        }
        [users, groups]
    }
}

/// Permission bits by the name of a user or group.
type Class<'a> = BTreeMap<&'a [u8], u32>;

/// Returns the kind, name and permission bits of each access entry in a stored ACL.
fn access_entries(acl: &[u8]) -> impl Iterator<Item = (&[u8], &[u8], u32)> {
    acl.split(|byte| *byte == b',').filter_map(|entry| {
        let mut fields = entry.split(|byte| *byte == b':');
        let kind = fields.next()?;
        let name = fields.next()?;
        let letters = fields.next()?;
        let bits = [(b'r', READ), (b'w', WRITE), (b'x', EXECUTE)].into_iter();
        let bits = bits.filter(|(letter, _)| letters.contains(letter)).map(|(_, bit)| bit).sum::<u32>();
        (kind != b"default").then_some((kind, name, bits))
    })
}

/// Formats the attributes as HDFS does in a denial, such as `alice:staff:drwxr-x---`.
impl fmt::Display for Inode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.owner, self.group, if self.is_directory { 'd' } else { '-' })?;
        for (index, letter) in "rwxrwxrwx".chars().enumerate() {
            let letter = match (self.mode & (0o400 >> index) != 0, index == 8 && self.mode & STICKY != 0) {
                (true, true) => 't',
                (false, true) => 'T',
                (true, false) => letter,
                (false, false) => '-',
            };
            write!(f, "{letter}")?;
        }
        Ok(())
    }
}

/// Returns HDFS's name for a set of permissions.
pub(super) fn access_name(bits: u32) -> &'static str {
    ["NONE", "EXECUTE", "WRITE", "WRITE_EXECUTE", "READ", "READ_EXECUTE", "READ_WRITE", "ALL"][(bits & 7) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrowed_mode_allows_nobody_more_than_its_limit() {
        let acls = ["", "user:bob:r--,group::---", "user:bob:---,group::r--", "group::r--,group:b:---", "group:b:r--"];
        let inodes = || {
            let pairs = acls.into_iter().flat_map(|acl| ["a", "b"].map(|group| (acl.as_bytes(), group)));
            pairs.flat_map(|(acl, group)| {
                [0, 0o4, 0o40, 0o44].map(|mode| Inode { owner: "ann", group, mode, is_directory: false, acl })
            })
        };
        let callers = ["bob", "eve"].into_iter().flat_map(|user| {
            ["", "a", "b", "a b"].map(|groups| Caller {
                user: user.into(),
                groups: groups.split_whitespace().map(str::to_owned).collect(),
                ..Caller::default()
            })
        });
        for (caller, is_outsider) in callers.flat_map(|caller| [(caller.clone(), false), (caller, true)]) {
            for limit in inodes().filter(|limit| !limit.allows(&caller, is_outsider, READ)) {
                assert_eq!(limit.mode_within(&limit), limit.mode);
                for inode in inodes() {
                    let narrowed = Inode { mode: inode.mode_within(&limit), ..inode };
                    assert!(!narrowed.allows(&caller, is_outsider, READ), "{narrowed} within {limit}: {caller:?}");
                }
            }
        }
    }

    #[test]
    fn an_unconfirmed_group_allows_nothing_and_still_denies() {
        let in_groups = |groups: &[&str], unconfirmed: &[&str]| Caller {
            user: "bob".into(),
            groups: groups.iter().map(|name| (*name).to_owned()).collect(),
            unconfirmed_groups: unconfirmed.iter().map(|name| (*name).to_owned()).collect(),
            ..Caller::default()
        };
        let callers = [in_groups(&["ok"], &[]), in_groups(&["ok", "new"], &[]), in_groups(&["ok"], &["new"])];
        let acls =
            ["", "group::---", "group::r--,group:new:---", "group::---,group:new:r--", "group:ok:r--,group:new:---"];
        for acl in acls.map(str::as_bytes) {
            for (group, mode) in
                ["new", "ok", "other"].into_iter().flat_map(|it| [0, 0o4, 0o40, 0o44].map(|mode| (it, mode)))
            {
                let inode = Inode { owner: "ann", group, mode, is_directory: false, acl };
                let [without, with, unconfirmed] = callers.each_ref().map(|caller| inode.allows(caller, false, READ));
                assert_eq!(unconfirmed, without && with, "{inode} {}", acl.escape_ascii());
            }
        }
    }
}
