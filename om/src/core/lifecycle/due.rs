//! Computes the day on which a key, a version or an upload expires, or moves to another storage class.

use std::collections::BTreeMap;
use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read};
use ozone_proto::lifecycle::transition_rank;
use ozone_proto::om::v1::lifecycle::{Rule, Transition};

use super::{DAY_MS, day_of, rules};
use crate::core::snapshots::history::directory_path;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::expiry::{Item, ItemRow};
use crate::tables::key::{self, KeyRow, MetaRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::{past, split_u64, upload};

/// LIMIT: newer versions of a key that are counted. No rule can retain this many.
pub(super) const NEWER_MAX: usize = 1_000;

/// Evaluates the rules of one bucket in one view.
pub(super) struct Evaluator<'a> {
    view: &'a dyn Read,
    bucket: &'a BucketRow,
    rules: &'a [Rule],
    /// The paths of the directories that were resolved so far; `None` if the directory was deleted.
    directories: BTreeMap<u64, Option<Vec<u8>>>,
}

impl<'a> Evaluator<'a> {
    pub fn new(view: &'a dyn Read, bucket: &'a BucketRow, rules: &'a [Rule]) -> Self {
        Self { view, bucket, rules, directories: BTreeMap::new() }
    }

    /// Returns the first day on which a rule may act on an item, or `None` if none does until the item or its key
    /// changes. The day is never 0.
    pub fn due_day(&mut self, item: &Item, row: &ItemRow) -> Result<Option<u32>, CoreError> {
        let transitions = self.transitions(item, row)?.into_iter().map(|(day, _)| day);
        Ok(transitions.chain(self.expiry_day(item, row)?).min())
    }

    /// Returns the transition of an item that is due `today`. An expiry takes precedence, then the coldest class.
    pub fn transition(&mut self, item: &Item, row: &ItemRow, today: u32) -> Result<Option<&'a Transition>, CoreError> {
        let due = self.transitions(item, row)?.into_iter().filter(|(day, _)| *day <= today);
        let coldest = due.map(|(_, transition)| transition).max_by_key(|due| transition_rank(&due.storage_class));
        Ok(if coldest.is_some() && self.expiry_day(item, row)?.is_some_and(|day| day <= today) {
            None
        } else {
            coldest
        })
    }

    /// Returns the transitions that would move an item to a colder class than its own, each with its day.
    fn transitions(&mut self, item: &Item, row: &ItemRow) -> Result<Vec<(u32, &'a Transition)>, CoreError> {
        let rules = self.rules;
        let mut found = Vec::new();
        if !rules.iter().any(Rule::has_transitions) {
            return Ok(found);
        }
        let (row, path, (start_ms, newer)) = match row {
            ItemRow::Key(row) if !row.is_directory() && !row.is_open() => {
                let Some(path) = self.path(key::split(&item.row_key)?.1)? else { return Ok(found) };
                (row, path, (row.age_start_ms(), None))
            }
            ItemRow::Version(version @ VersionRow { row: Some(row), .. }) if !version.is_marker() => {
                let name = past::split(&item.row_key)?.0;
                let keep = rules.iter().flat_map(rules::kept_versions).max().unwrap_or(0);
                let Some((start_ms, newer)) = self.noncurrent_age(&item.row_key, row, keep)? else {
                    return Ok(found);
                };
                (row, name.to_vec(), (start_ms, Some(newer)))
            }
            _ => return Ok(found),
        };
        let rank = row.metadata.meta.as_ref().and_then(MetaRow::storage_class).map_or(0, transition_rank);
        for rule in rules.iter().filter(|rule| covers(rule, &path, row)) {
            for transition in if newer.is_some() { &rule.noncurrent_transitions } else { &rule.transitions } {
                if transition_rank(&transition.storage_class) > rank
                    && newer.is_none_or(|newer| newer >= transition.keep)
                    && let Some(due_ms) = rule.transition_ms(transition, row.object_length(), start_ms)
                {
                    found.push((first_day_from(due_ms), transition));
                }
            }
        }
        Ok(found)
    }

    /// Returns the first day on which an item may be removed, or `None` if it stays until it or its key changes.
    pub fn expiry_day(&mut self, item: &Item, row: &ItemRow) -> Result<Option<u32>, CoreError> {
        let due_ms = match row {
            ItemRow::Key(row) => self.key_due_ms(key::split(&item.row_key)?.1, row)?,
            ItemRow::Version(version) => self.version_due_ms(&item.row_key, version)?,
            ItemRow::Upload(row) => {
                let name = upload::split(&item.row_key)?.1;
                self.rules.iter().filter_map(|rule| rule.abort_ms(&name, row.initiated_ms)).min()
            }
        };
        Ok(due_ms.map(first_day_from))
    }

    /// Returns the path of the row of `key` that is stored under `name`, or `None` if an ancestor was deleted.
    pub fn path(&mut self, name: &[u8]) -> Result<Option<Vec<u8>>, CoreError> {
        if self.bucket.layout() == Layout::ObjectStore {
            return Ok(Some(name.to_vec()));
        }
        let (parent, part) = split_u64(key::TABLE, name)?;
        Ok(self.directory_path(DirectoryId(parent))?.map(|parent| [parent, part].concat()))
    }

    /// Returns the path of a directory with its trailing slash, or `None` if it was deleted.
    pub fn directory_path(&mut self, directory: DirectoryId) -> Result<Option<&[u8]>, CoreError> {
        if !self.directories.contains_key(&directory.get()) {
            let path = directory_path(self.view, BucketId(self.bucket.id), directory, u64::MAX)?;
            self.directories.insert(directory.get(), path);
        }
        Ok(self.directories.get(&directory.get()).and_then(Option::as_deref))
    }

    fn key_due_ms(&mut self, name: &[u8], row: &KeyRow) -> Result<Option<u64>, CoreError> {
        if row.identity.implicit || row.is_open() {
            return Ok(None);
        }
        let rules = self.rules;
        // A path costs one read per ancestor, and only prefixes need it.
        let needs_path = rules.iter().any(|rule| !rule.prefix.is_empty() && rule.expiry_ms(0).is_some());
        let Some(path) = (if needs_path { self.path(name)? } else { Some(Vec::new()) }) else { return Ok(None) };
        Ok(rules
            .iter()
            .filter(|rule| covers(rule, &path, row))
            .filter_map(|rule| rule.expiry_ms(row.age_start_ms()))
            .min())
    }

    fn version_due_ms(&self, row_key: &[u8], version: &VersionRow) -> Result<Option<u64>, CoreError> {
        let id = BucketId(self.bucket.id);
        let name = past::split(row_key)?.0;
        let Some(row) = &version.row else { return Ok(None) };
        let applies = |rule: &&Rule| (rule.noncurrent_days != 0 || version.is_marker()) && covers(rule, &name, row);
        let rules: Vec<&Rule> = self.rules.iter().filter(applies).collect();
        let lock = row.metadata.meta.as_ref().and_then(|meta| meta.lock).unwrap_or_default();
        if rules.is_empty() || lock.legal_hold == Some(true) {
            return Ok(None);
        }
        let keep = rules.iter().map(|rule| rule.noncurrent_keep as usize).max().unwrap_or(0).min(NEWER_MAX);
        let Some((noncurrent_ms, newer)) = self.noncurrent_age(row_key, row, keep)? else {
            if !version.is_marker() || has_older_version(self.view, id, &name, row.identity.generation)? {
                return Ok(None);
            }
            return Ok(rules.iter().filter_map(|rule| rule.marker_expiry_ms(row.age_start_ms())).min());
        };
        let due_ms = rules.iter().filter_map(|rule| rule.noncurrent_expiry_ms(noncurrent_ms, newer)).min();
        Ok(due_ms.map(|ms| ms.max(lock.until_ms)))
    }

    /// Returns when a row of `version` became noncurrent, and the number of newer noncurrent versions, of which at
    /// least `keep` are counted. Returns `None` if the row is its key's latest version.
    fn noncurrent_age(&self, row_key: &[u8], row: &KeyRow, keep: usize) -> Result<Option<(u64, u32)>, CoreError> {
        let id = BucketId(self.bucket.id);
        let name = past::split(row_key)?.0;
        let first = past::prefix(id, &name);
        let rows =
            self.view.scan(version::TABLE, Bound::Included(&first), Bound::Excluded(row_key), Direction::Reverse)?;
        let current = key::get(self.view, id, &name)?;
        // Without a current row, the newest row is the latest delete marker, which is not noncurrent.
        let noncurrent = |newer: usize| newer.saturating_sub(usize::from(current.is_none())) as u32;
        if row.is_hidden() {
            let newer = rows.take(keep + 1).collect::<Result<Vec<_>, _>>()?;
            return Ok(Some((row.origin.hidden_ms, noncurrent(newer.len()))));
        }
        // Hidden versions do not count for the others, which must expire as they do in the source.
        let newer = version::visible(rows).take(keep + 1).collect::<Result<Vec<_>, _>>()?;
        // A version became noncurrent when its successor was written.
        let successor = newer.first().map_or(current.as_ref(), |successor| successor.row.as_ref());
        Ok(successor.map(|successor| (successor.succession_ms(), noncurrent(newer.len()))))
    }
}

/// Returns the first day that starts at or after a time. It is never 0.
fn first_day_from(ms: u64) -> u32 {
    day_of(ms.saturating_add(DAY_MS - 1)).max(1)
}

/// Returns the transition of an item that is due at `now_ms`, in a bucket that has an expiry index.
pub(crate) fn due_transition(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    item: &Item,
    row: &ItemRow,
    now_ms: u64,
) -> Result<Option<Transition>, CoreError> {
    let rules = rules::cached(view, bucket)?;
    Ok(Evaluator::new(view, bucket, &rules).transition(item, row, day_of(now_ms))?.cloned())
}

/// Returns whether a rule's filter matches a version of the key at `path`.
pub(super) fn covers(rule: &Rule, path: &[u8], row: &KeyRow) -> bool {
    let tags = row.metadata.meta.as_ref().map_or(&[][..], |meta| &meta.tags);
    rule.covers(path, row.object_length(), |name| tags.iter().find(|tag| tag.name == name).map(|tag| &*tag.value))
}

/// Returns whether the key has a version older than the delete marker with generation `marker`.
pub(super) fn has_older_version(
    view: &dyn Read,
    bucket: BucketId,
    name: &[u8],
    marker: u64,
) -> Result<bool, CoreError> {
    let from = past::key(bucket, name, marker);
    let earlier = view.scan_prefix(version::TABLE, &past::prefix(bucket, name), Bound::Excluded(&from))?.next();
    Ok(earlier.transpose()?.is_some())
}
