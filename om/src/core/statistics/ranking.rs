//! Finds the largest directories with a bounded number of reads.
//!
//! A ranking orders directories only by class. The search therefore reads the counters of a whole class, sorts them,
//! and continues with the next class until it has enough directories.

use std::cmp::Reverse;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use super::query::Budget;
use crate::core::directories::path::resolve_directories;
use crate::core::snapshots::history::directory_path;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::statistics::{Node, Ranking, split_rank};
use crate::tables::usage::{self, UsageRow};

/// Returns the classes and nodes that `ranking` has under `parent`, highest class first.
pub(super) fn ranked<'a>(
    view: &'a dyn Read,
    bucket: &BucketRow,
    ranking: Ranking,
    parent: &Node,
) -> Result<impl Iterator<Item = ozone_kvstore::Result<(u8, Node)>> + use<'a>, CoreError> {
    let prefix = ranking.prefix(BucketId(bucket.id), parent);
    let layout = bucket.layout();
    let parent = parent.clone();
    let rows = view.scan_prefix(usage::TABLE, &prefix, Bound::Unbounded)?;
    let length = prefix.len();
    Ok(rows.map(move |row| split_rank(layout, &parent, &row?.0[length..])))
}

/// A search for the largest directories of one ranking.
pub(super) struct Search<'a> {
    pub view: &'a NamespaceView<'a>,
    pub bucket: &'a BucketRow,
    pub ranking: Ranking,
    /// The number of directories to find.
    pub limit: usize,
    /// The value that a directory must reach.
    pub minimum: u64,
}

/// The result of a [`Search`].
#[derive(Default)]
pub(super) struct Found {
    /// The paths and counters of the directories, in descending order.
    pub directories: Vec<(Bytes, UsageRow)>,
    /// Whether the ranking may have further directories.
    pub has_more: bool,
    /// Whether the budget ended the search, so that an omitted directory may be larger than one that was found.
    pub is_approximate: bool,
}

impl Search<'_> {
    /// Returns the largest directories under `parent` that the view may enter.
    pub fn run(&self, parent: &Node, budget: &mut Budget) -> Result<Found, CoreError> {
        let mut found = Found::default();
        let mut rows = ranked(self.view, self.bucket, self.ranking, parent)?.peekable();
        while let Some(class) = rows.peek().map(|row| row.as_ref().ok().map(|(class, _)| *class)) {
            // An error has no class, and is returned when its row is read.
            let members = std::iter::from_fn(|| rows.next_if(|row| row.as_ref().ok().map(|row| row.0) == class));
            if !self.add_class(members, |row| self.ranking.class(row) == class, budget, &mut found)? {
                return Ok(found);
            }
        }
        if self.ranking == Ranking::Bytes {
            // The children that are too small for this ranking form its lowest class.
            let members = ranked(self.view, self.bucket, Ranking::Keys, parent)?;
            self.add_class(members, |row| row.keys != 0 && Ranking::Bytes.class(row).is_none(), budget, &mut found)?;
        }
        Ok(found)
    }

    /// Adds the largest of the `members` that `belongs` accepts. Returns whether lower classes are still needed.
    fn add_class(
        &self,
        members: impl Iterator<Item = ozone_kvstore::Result<(u8, Node)>>,
        belongs: impl Fn(&UsageRow) -> bool,
        budget: &mut Budget,
        found: &mut Found,
    ) -> Result<bool, CoreError> {
        let id = BucketId(self.bucket.id);
        let is_full = found.directories.len() == self.limit;
        let mut candidates = Vec::new();
        for member in members {
            let (_, node) = member?;
            if budget.candidates == 0 {
                found.has_more = true;
                found.is_approximate = !is_full;
                break;
            }
            budget.candidates -= 1;
            let row = node.get(self.view, id)?;
            if belongs(&row) {
                candidates.push((node, row));
                // It only remains to find out whether there are more.
                if is_full {
                    break;
                }
            }
        }
        candidates.sort_by_key(|(_, row)| Reverse(self.ranking.value(row)));
        for (node, row) in candidates {
            if found.directories.len() == self.limit || self.ranking.value(&row) < self.minimum {
                found.has_more = true;
                break;
            }
            match self.visible_path(&node)? {
                Some(path) => found.directories.push((path, row)),
                None if budget.misses == 0 => {
                    found.has_more = true;
                    found.is_approximate = true;
                    break;
                }
                None => budget.misses -= 1,
            }
        }
        Ok(!found.has_more)
    }

    /// Returns the path of a node, unless it is in a deleted directory or in one that the view may not enter.
    fn visible_path(&self, node: &Node) -> Result<Option<Bytes>, CoreError> {
        let path = match node {
            Node::Prefix(prefix) => return Ok(Some(prefix.clone())),
            Node::Directory(directory) => directory_path(self.view, BucketId(self.bucket.id), *directory, u64::MAX)?,
        };
        let Some(path) = path else { return Ok(None) };
        if self.view.is_filtered() {
            let parts: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()).collect();
            let mut length = 0;
            for (part, directory) in parts.iter().zip(resolve_directories(self.view, self.bucket, &parts, None)?) {
                length += part.len() + 1;
                if !self.view.may_enter(&path[..length], &directory.row) {
                    return Ok(None);
                }
            }
        }
        Ok(Some(path.into()))
    }
}
