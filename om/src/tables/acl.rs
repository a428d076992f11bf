//! Native ACL entries, which are stored in the rows of volumes, buckets, directories and keys, and the table of prefix
//! ACLs.
//!
//! `prefix`: bucket id ‖ key prefix ending in `/` → [`PrefixRow`].

use bytes::Bytes;
use ozone_common::acl::{Entry, Right, Rights, Scope, Subject};
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

use super::key;

/// The table of prefix ACLs.
pub const TABLE: Table = Table("prefix");

/// One entry of a native ACL. Tags 1–4 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct AclRow {
    /// The kind of subject: 0 = USER, 1 = GROUP, 2 = WORLD, 3 = ANONYMOUS.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The name of the user or group.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The permissions as a bit set. From bit 0: READ, WRITE, CREATE, LIST, DELETE, READ_ACL, WRITE_ACL.
    #[prost(uint32, tag = "3")]
    pub rights: u32,
    /// Whether the entry has DEFAULT scope: new children inherit it, and it grants nothing on the resource itself.
    #[prost(bool, tag = "4")]
    pub default: bool,
}

/// The ACL of a key prefix. Tags 1–2 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PrefixRow {
    /// The user that created the prefix ACL.
    #[prost(string, tag = "1")]
    pub owner: String,
    /// The permissions of users other than the owner.
    #[prost(message, repeated, tag = "2")]
    pub acl: Vec<AclRow>,
}

impl AclRow {
    /// Returns whether the entry is for a group.
    pub const fn is_group(&self) -> bool {
        self.kind == 1
    }

    /// Returns whether the entry is for `world` or `anonymous`.
    pub const fn is_public(&self) -> bool {
        self.kind >= 2
    }

    /// Returns whether the entry's subject is `world`.
    pub const fn is_world(&self) -> bool {
        self.kind == 2
    }

    /// Returns whether this entry grants `right` to a user with these groups.
    pub fn allows(&self, user: &str, groups: &[String], right: Right) -> bool {
        let matches_subject = match self.kind {
            0 => self.name == user,
            1 => groups.contains(&self.name),
            2 => !user.is_empty(),
            _ => true,
        };
        matches_subject && self.gives(right)
    }

    /// Returns whether this entry grants `right` to its subject.
    pub fn gives(&self, right: Right) -> bool {
        !self.default && Rights::from_bits(self.rights).has(right)
    }
}

impl From<&Entry> for AclRow {
    fn from(entry: &Entry) -> Self {
        let kind = match entry.subject {
            Subject::User(_) => 0,
            Subject::Group(_) => 1,
            Subject::World => 2,
            Subject::Anonymous => 3,
        };
        let name = entry.subject.name().to_owned();
        Self { kind, name, rights: entry.rights.bits(), default: entry.scope == Scope::Default }
    }
}

impl From<&AclRow> for Entry {
    fn from(row: &AclRow) -> Self {
        let subject = match row.kind {
            0 => Subject::User(row.name.clone()),
            1 => Subject::Group(row.name.clone()),
            2 => Subject::World,
            _ => Subject::Anonymous,
        };
        let scope = if row.default { Scope::Default } else { Scope::Access };
        Self { subject, rights: Rights::from_bits(row.rights), scope }
    }
}

/// Returns the row key of a prefix ACL.
pub fn key(bucket: BucketId, prefix: &[u8]) -> Bytes {
    key::key(bucket, prefix)
}

/// Reads the row of a prefix ACL.
pub fn get(view: &dyn Read, bucket: BucketId, prefix: &[u8]) -> Result<Option<PrefixRow>> {
    super::get(view, TABLE, &key(bucket, prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example_and_subjects() {
        let entries = ["user:bob:rl", "group:dev:w", "world::d", "anonymous::x", "user:bob:y[DEFAULT]"];
        let entries = entries.map(|text| text.parse::<Entry>().unwrap());
        let rows: Vec<AclRow> = entries.iter().map(AclRow::from).collect();
        assert_eq!(rows.iter().map(Entry::from).collect::<Vec<_>>(), entries);
        crate::tables::test_support::check_example(
            &PrefixRow { owner: "alice".into(), acl: rows[..2].to_vec() },
            "prefix",
        );
        let allows = |user: &str, groups: &[&str], right| {
            let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
            rows.iter().any(|row| row.allows(user, &groups, right))
        };
        for (user, groups, right, expected) in [
            ("bob", &[][..], Right::Read, true),
            ("carol", &[], Right::Read, false),
            ("carol", &["dev"], Right::Write, true),
            ("bob", &[], Right::Write, false),
            ("carol", &[], Right::Delete, true),
            ("", &[], Right::Delete, false),
            ("", &[], Right::ReadAcl, true),
            ("bob", &[], Right::WriteAcl, false),
        ] {
            assert_eq!(allows(user, groups, right), expected, "{user} {groups:?} {right}");
        }
    }
}
