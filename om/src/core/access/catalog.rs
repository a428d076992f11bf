//! Protects an Iceberg table's *pointer*, its entry in the catalog, with the rules on the table's files.
//!
//! ```text
//!   change of a pointer, or of a directory above it     permission in each of the table's locations
//!   delete                                              delete the directory
//!   rename                                              delete the directory, and add a metadata file
//!   overwrite with a label that lacks a location        the same
//!   any other                                           add a metadata file
//! ```
//! If the OM cannot tell the locations, or there are too many to check, the permission must cover the whole warehouse.
//! The catalog labels a pointer before it changes it, so that concerns only direct changes.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::Stamp;
use ozone_iam::Action;
use ozone_iceberg::{StoredTable, TableName};

use super::policy::{Need, Outcome, Target};
use super::{
    Caller, Destination, Extent, Operation, Question, RequiredAccess, Rule, Trail, TreeScan, check_as, check_work,
};
use crate::core::buckets::link;
use crate::core::command::{AclTarget, Address};
use crate::core::directories::path::entry_path;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::queries::walk::Walk;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;
use crate::tables::{usage, value};

/// The cost of one check in a location, in examined entries.
const CHECK_COST: usize = 100;
/// A file that stands for the next commit.
const NEXT_FILE: &str = "metadata/next.metadata.json";

/// Returns whether `path` is the catalog's directory or is below it.
pub(crate) fn contains(path: &[u8]) -> bool {
    let catalog = TableName::CATALOG.as_bytes();
    path.starts_with(catalog) || path == &catalog[..catalog.len() - 1]
}

/// Returns the bucket and the path of an access that changes something in the catalog.
pub(crate) fn changed_path(required: &RequiredAccess) -> Option<(&Address, &KeyName)> {
    let (AclTarget::Key(address, path, _) | AclTarget::Prefix(address, path)) = &required.target else { return None };
    let is_change = !matches!(required.right, Right::Read | Right::List | Right::ReadAcl);
    (is_change && contains(path.as_bytes())).then_some((address, path))
}

/// Returns whether an access deletes or moves something in the catalog, which concerns all directories of its tables.
pub(crate) fn is_removal(required: &RequiredAccess) -> bool {
    required.right == Right::Delete && changed_path(required).is_some()
}

/// Checks the tables that an otherwise allowed request changes. A refusal sets `rule`.
pub(super) fn check(
    view: &NamespaceView<'_>,
    settings: &Settings,
    caller: &Caller,
    question: Question<'_>,
    rule: &mut Rule,
) -> Result<(), CoreError> {
    let changes = || question.required.iter().filter_map(|required| Some((required, changed_path(required)?)));
    let Some((_, (address, _))) = changes().next().filter(|_| !caller.admin || !caller.policies.is_empty()) else {
        return Ok(());
    };
    let (source, bucket) = match link::follow(view, address) {
        // The operation itself reports a missing bucket.
        Err(CoreError::Rejected(_)) => return Ok(()),
        found => found?,
    };
    // The primary has authorized the changes that it sends.
    let is_copy = caller.is_other_site && bucket.site.is_some_and(|role| role.is_replica);
    if is_copy || bucket.layout() != Layout::FileSystemOptimized {
        return Ok(());
    }
    let tree_scan = if question.extent == Extent::Whole { TreeScan::Whole } else { TreeScan::Limited };
    let mut warehouse = Warehouse {
        view,
        settings,
        caller: Caller { ranger: caller.ranger.aside(), tree_scan, ..caller.clone() },
        question,
        address,
        name: source.as_ref().unwrap_or(address).bucket.as_str(),
        bucket: &bucket,
        // LIMIT: entries that one request examines for its tables, which is enough for any single table.
        budget: (StoredTable::LOCATIONS_MAX + 1) * (view.limits.tree_paths + 2 * CHECK_COST)
            / caller.policies.items_with(contains).max(1),
        trail: Trail::default(),
    };
    let checked = changes().try_for_each(|(required, (_, path))| warehouse.check_change(required, path));
    warehouse.caller.ranger.require_complete()?;
    if checked.is_err() {
        *rule = warehouse.trail.rule;
        caller.ranger.adopt_refusals(&warehouse.caller.ranger);
    }
    checked
}

/// What a change of a pointer needs in the table's locations.
#[derive(Clone, Copy)]
struct Effect {
    writes: bool,
    deletes: bool,
}

/// The checks of one request in one warehouse.
struct Warehouse<'a> {
    view: &'a NamespaceView<'a>,
    settings: &'a Settings,
    caller: Caller,
    question: Question<'a>,
    /// The bucket as the request names it.
    address: &'a Address,
    /// The bucket's name in locations.
    name: &'a str,
    bucket: &'a BucketRow,
    /// The entries that the request may still examine.
    budget: usize,
    /// Has the rule of the latest check.
    trail: Trail,
}

impl Warehouse<'_> {
    fn check_change(&mut self, required: &RequiredAccess, path: &KeyName) -> Result<(), CoreError> {
        let entry = match find_file_or_directory(self.view, self.bucket, path.as_bytes(), None) {
            Ok(Some(entry)) => entry,
            Ok(None) | Err(CoreError::Rejected(_)) => return Ok(()),
            Err(stop) => return Err(stop),
        };
        let Some(effect) = self.effect(required, &entry.row) else { return Ok(()) };
        let top = entry_path(&entry.location.ancestors, &entry.location.name);
        let checked = match entry.row.is_subdirectory() {
            true => self.check_directory(&top, effect),
            false => self.check_file(&top, &entry.row, effect),
        };
        checked.map_err(|error| match error {
            CoreError::Rejected(Error { code: code @ ErrorCode::PermissionDenied, message, .. }) => {
                let (user, address) = (&self.caller.user, self.address);
                let reason = "that needs the permission on the files of the Iceberg tables there";
                Error::new(code, format!("user `{user}` may not change `{address}/{path}`: {reason}, but {message}"))
                    .into()
            }
            error => error,
        })
    }

    /// Returns the effect of `required` on the existing entry `row`, or `None` if it leaves all tables as they are.
    fn effect(&self, required: &RequiredAccess, row: &KeyRow) -> Option<Effect> {
        let operations = required.posix.as_ref().map_or(&[][..], |(_, operations)| operations);
        let write = Effect { writes: true, deletes: false };
        match (required.right, operations.first()) {
            (Right::Delete, _) => {
                let is_rename = self.question.required.iter().any(RequiredAccess::is_destination);
                Some(Effect { writes: is_rename, deletes: true })
            }
            // A directory's permissions and marker can hide its tables.
            (Right::WriteAcl, _) | (_, Some(Operation::Own)) => Some(write),
            _ if row.is_subdirectory() => required.overwrites().then_some(write),
            (_, Some(Operation::Create { replace: true } | Operation::RenameTo { replace: true })) => {
                let (old, new) = (self.labelled_directories(row), self.new_directories());
                // Otherwise a writer could replace the label, and then drop the table.
                let keeps_locations = old.zip(new).is_some_and(|(old, new)| old.is_subset(&new));
                Some(Effect { writes: true, deletes: !keeps_locations })
            }
            (_, Some(Operation::Create { .. } | Operation::RenameTo { .. } | Operation::MakeDirectory)) => None,
            _ => Some(write),
        }
    }

    /// Returns the directories in the label that the request writes.
    fn new_directories(&self) -> Option<BTreeSet<String>> {
        StoredTable::labelled_directories(self.name, self.caller.policies.new_label()?)
    }

    /// Returns the directories in the label of `row`. The catalog takes a missing label from the row's data.
    fn labelled_directories(&self, row: &KeyRow) -> Option<BTreeSet<String>> {
        let content_type =
            row.metadata.meta.iter().flat_map(|meta| &meta.headers).find(|header| header.name == "content-type");
        let stored = content_type.and_then(|header| StoredTable::labelled_directories(self.name, &header.value));
        stored.or_else(|| self.new_directories().filter(|_| self.caller.cleans_table))
    }

    fn spend(&mut self, cost: usize) -> bool {
        self.budget = self.budget.saturating_sub(cost);
        self.budget != 0
    }

    fn check_directory(&mut self, top: &[u8], effect: Effect) -> Result<(), CoreError> {
        let mut walk = Walk::from(self.view, self.bucket, Bound::Excluded(top), None)?;
        while let Some((path, row)) = walk.next()?.filter(|(path, _)| path.starts_with(top)) {
            self.check_file(&path, &row, effect)?;
            if !self.spend(1) {
                return self.check_too_many(effect);
            }
        }
        Ok(())
    }

    /// Checks the table whose pointer is `row`, if it is one.
    fn check_file(&mut self, path: &[u8], row: &KeyRow, effect: Effect) -> Result<(), CoreError> {
        if str::from_utf8(path).ok().and_then(TableName::of_pointer).is_none() {
            return Ok(());
        }
        let directories = match self.labelled_directories(row) {
            Some(directories) => directories,
            None if row.content.length == 0 => return Ok(()),
            None => match value::get(self.view, BucketId(self.bucket.id), row)? {
                Some((data, _)) if row.encryption().is_none() => {
                    StoredTable::parse(&data).map(|table| table.directories(self.name)).unwrap_or_default()
                }
                _ => return self.check_everywhere(effect, "a table has no label with its locations"),
            },
        };
        for directory in directories {
            match self.check_location(&directory, effect) {
                Ok(true) => {}
                Ok(false) => return self.check_too_many(effect),
                // The caller may be unable to read the pointer.
                Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
                    let text = error.message.replace(&format!("/{}", directory.trim_end_matches('/')), "/LOCATION");
                    return Err(Error::new(error.code, text).into());
                }
                // No file can be at such a path.
                Err(CoreError::Rejected(_)) => {}
                Err(stop) => return Err(stop),
            }
        }
        Ok(())
    }

    /// Checks the requests that would have `effect` in a table's directory. Returns false if that would cost too much.
    fn check_location(&mut self, directory: &str, effect: Effect) -> Result<bool, CoreError> {
        if effect.deletes {
            let path = KeyName::new(directory.to_owned())?;
            let top = find_file_or_directory(self.view, self.bucket, path.as_bytes(), None)?.map(|entry| entry.row);
            let id = top.as_ref().and_then(KeyRow::directory_id);
            let contents = id.map(|id| usage::get(self.view, BucketId(self.bucket.id), id)).transpose()?;
            let entries = contents.map_or(0, |it| it.keys + it.directories) as usize;
            if entries > self.view.limits.tree_paths && self.question.extent == Extent::Limited {
                return Ok(self.caller.has_checked_tables);
            }
            if !self.spend(CHECK_COST + entries.min(self.view.limits.tree_paths)) {
                return Ok(false);
            }
            let need = (Action::DeleteObject, Target::Tree(path.to_shared()));
            let caller = self.check_request(need, &path, Right::Delete, Operation::Delete)?;
            if let Some(top) = top {
                // A permanent delete reads nothing from the stamp.
                let stamp = Stamp { now_ms: 0, previous_ms: 0, term: self.question.term, sequence: 0, layout: 0 };
                let tx = Tx::new(self.settings, self.view, stamp, caller);
                tx.check_contents((self.address, self.bucket, &path), &top, Destination::Nowhere)?;
            }
        }
        if effect.writes {
            if !self.spend(CHECK_COST) {
                return Ok(false);
            }
            let path = KeyName::new(format!("{directory}{NEXT_FILE}"))?;
            let need = (Action::PutObject, Target::Key(path.to_shared(), String::new()));
            self.check_request(need, &path, Right::Create, Operation::Create { replace: false })?;
        }
        Ok(true)
    }

    /// Decides another request of the caller, and returns her as its caller.
    fn check_request(
        &mut self,
        need: Need,
        path: &KeyName,
        right: Right,
        operation: Operation,
    ) -> Result<Caller, CoreError> {
        let caller = self.check_policies(vec![need])?;
        let required = RequiredAccess::new(AclTarget::Key(self.address.clone(), path.clone(), None), right)
            .on_path(path.to_shared(), [operation]);
        check_as(self.view, self.settings, &caller, &required, Extent::Whole, &mut self.trail)?;
        Ok(caller)
    }

    /// Applies S3's rules to `grants`, and returns the caller with their result in place of that for the pointer.
    fn check_policies(&mut self, grants: Vec<Need>) -> Result<Caller, CoreError> {
        self.trail.rule = Rule::S3;
        let own = &self.caller;
        let policies = own.policies.for_other(self.address, grants, self.question.extent == Extent::Whole);
        let allows = matches!(policies.evaluate(self.view, self.question.term, None)?, Outcome::Allowed);
        Ok(Caller {
            policies,
            policy_allows: allows,
            gateway_authorized: own.gateway_authorized && allows,
            // Over S3, nothing is allowed by default.
            always_checks_acls: own.always_checks_acls || own.gateway_authorized && !allows,
            shared_side: None,
            ..own.clone()
        })
    }

    fn check_too_many(&mut self, effect: Effect) -> Result<(), CoreError> {
        self.check_everywhere(effect, "the tables are too many to check unless they are changed one by one")
    }

    /// Checks the permission for `effect` on all keys that the warehouse can ever have.
    fn check_everywhere(&mut self, effect: Effect, cause: &str) -> Result<(), CoreError> {
        let actions = [(effect.writes, Action::PutObject), (effect.deletes, Action::DeleteObject)];
        let needed = actions.into_iter().filter(|(is_needed, _)| *is_needed);
        let grants = Vec::from_iter(needed.map(|(_, action)| (action, Target::Prefix(Bytes::new()))));
        let checked = self
            .check_policies(grants.clone())
            .and_then(|caller| check_work(self.view, &caller, self.address, &grants));
        match checked {
            Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
                let text = format!("{cause}, so only an admin may, or an owner of the warehouse who is denied no part");
                Err(Error::new(error.code, text).into())
            }
            checked => checked,
        }
    }
}
