//! The checks of Ranger's Ozone plugin: `read` on the volume, and then one access type on the bucket or the key.
//! Policies decide alone, so native ACLs, modes and ownership give nothing.

use ozone_common::acl::Right;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_ranger::{Access, Outcome};

use super::call::Subject;
use super::{Answer, Ranger};
use crate::core::command::{AclTarget, Operation, RequiredAccess};
use crate::core::identity::acl::find_row;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;
use crate::tables::{usage, volume};

const fn access_of(right: Right) -> Access {
    match right {
        Right::Read => Access::Read,
        Right::Write => Access::Write,
        Right::Create => Access::Create,
        Right::List => Access::List,
        Right::Delete => Access::Delete,
        Right::ReadAcl => Access::ReadAcl,
        Right::WriteAcl => Access::WriteAcl,
    }
}

impl Ranger<'_> {
    fn refusal(&self, resource: impl std::fmt::Display, answer: &Answer<'_>) -> CoreError {
        let text = format!("user `{}` may not use {resource}: {}", self.user(), self.reason(answer));
        Error::new(ErrorCode::PermissionDenied, text).into()
    }

    /// Checks the volume, and returns the name that `{OWNER}` stands for in the bucket.
    pub fn enter(&self, view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<String, CoreError> {
        let name = &self.address().volume;
        let owner = volume::get(view, name.as_str())?.unwrap_or_default().owner;
        if owner == self.user() {
            return Ok(owner);
        }
        let answer = self.ask_volume(&owner);
        if answer.outcome != Outcome::Allowed {
            self.record_subject(Subject::Volume(name.to_string()), &owner, &answer, false);
            return Err(self.refusal(AclTarget::Volume(name.clone()), &answer));
        }
        Ok(bucket.owner.clone())
    }

    /// Checks the access that an operation requires in `bucket`.
    pub fn check_ozone(
        &self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        required: &RequiredAccess,
    ) -> Result<(), CoreError> {
        let owner = self.enter(view, bucket)?;
        let require = |path: &[u8], access| {
            let answer = self.ask(path, &owner, access);
            let is_allowed = answer.outcome == Outcome::Allowed;
            self.record(path, &owner, &answer, is_allowed);
            if is_allowed { Ok(()) } else { Err(self.refusal(&required.target, &answer)) }
        };
        let operations = required.posix.as_ref().map_or(&[][..], |(_, operations)| operations);
        // Owners and modes decide again once the bucket is unbound, so they are protected as ACLs are.
        let changes_access = operations.iter().any(|operation| match operation {
            Operation::ChangeAttribute(name) => !name.starts_with("user."),
            other => *other == Operation::Own && required.right == Right::Write,
        });
        let AclTarget::Key(_, key, version) = &required.target else {
            if changes_access {
                require(b"", Access::WriteAcl)?;
            }
            return match (required.right, operations) {
                // The command checks the open file, once its lease has identified it.
                (Right::Write, [Operation::Stat]) => Ok(()),
                _ if required.admits_writers && self.ask(b"", &owner, Access::Write).outcome == Outcome::Allowed => {
                    Ok(())
                }
                (right, _) => require(b"", access_of(right)),
            };
        };
        let mut path = key.as_bytes().to_vec();
        if bucket.layout() == Layout::FileSystemOptimized {
            let is_directory = match find_row(view, bucket, key, version.as_ref())? {
                Some(row) => row.is_directory(),
                // A client asks for the status of a directory before it creates it.
                None if operations == [Operation::Stat] => {
                    self.ask(&path, &owner, Access::Read).outcome == Outcome::Undetermined
                }
                None => required.makes_directory() || path.ends_with(b"/"),
            };
            path.truncate(path.len() - usize::from(path.ends_with(b"/")));
            path.extend(is_directory.then_some(b'/'));
        }
        require(&path, access_of(required.right))?;
        match (required.right, operations.first()) {
            _ if changes_access => require(&path, Access::WriteAcl),
            // Ozone asks for one when a key is opened, and for the other when it is committed.
            (Right::Create, Some(Operation::Create { .. })) => require(&path, Access::Write),
            // Without directories, a marker is an ordinary key.
            (_, Some(Operation::MakeDirectory)) if bucket.layout() == Layout::ObjectStore => {
                require(&path, Access::Write)
            }
            (Right::Write, Some(Operation::RenameTo { .. })) => require(&path, Access::Create),
            _ => Ok(()),
        }
    }

    /// Checks the entries that a delete of the directory `top`, or its rename, takes along. Ozone asks only about the
    /// directory's name, which would lead around every policy below it. Returns the reason for a refusal.
    pub fn check_ozone_contents(
        &self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        top: &KeyRow,
        (from, to): (&[u8], Option<&[u8]>),
        keeps_name: bool,
    ) -> Result<Option<String>, CoreError> {
        let owner = self.enter(view, bucket)?;
        let mut needs = vec![(from, Access::Delete)];
        needs.extend(to.into_iter().flat_map(|to| [(from, Access::Read), (to, Access::Create)]));
        let check = |needs: &[(&[u8], Access)], rest: &[u8]| {
            needs.iter().find_map(|(directory, access)| {
                let path = [directory, rest].concat();
                let answer = self.ask(&path, &owner, *access);
                (answer.outcome != Outcome::Allowed).then(|| {
                    self.record(&path, &owner, &answer, false);
                    format!("for an entry in it, {}", self.reason(&answer))
                })
            })
        };
        // The new name was checked before it was known to be a directory's.
        if let Some(reason) = check(&needs, b"") {
            return Ok(Some(reason));
        }
        needs.retain(|(directory, access)| !self.allows_all_below(directory, *access));
        // The entries of a trash were checked when they were deleted.
        if needs.is_empty() || self.is_in_own_trash(from) && (to.is_none() || keeps_name) {
            return Ok(None);
        }
        let has_snapshots = usage::get(view, BucketId(bucket.id), DirectoryId(top.identity.directory))?.snapshots != 0;
        if has_snapshots && needs.iter().any(|(_, access)| *access == Access::Read) {
            return Ok(Some("Ranger's policies differ within it, and it has snapshots".to_owned()));
        }
        self.check_entries((view, bucket), from, |_, rest| check(&needs, rest))
    }
}
