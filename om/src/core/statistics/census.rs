//! Computes the usage of a directory by a bounded walk, if its own counters cannot answer a query.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};

use super::ranking::ranked;
use crate::core::queries::walk::Walk;
use crate::core::view::Passage;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::statistics::{Node, Ranking, directory_length};
use crate::tables::usage::{self, UsageRow};
use crate::tables::{key, past, split_u64};

/// The usage of the part of a directory that the view may enter.
#[derive(Default)]
pub(super) struct Census {
    pub total: UsageRow,
    /// The usage of each child, by its name.
    pub children: BTreeMap<Bytes, UsageRow>,
    /// The number of small files directly in each directory, by its path.
    pub small_files: BTreeMap<Bytes, u64>,
    /// Whether the budget ended the walk, or it left out a directory that the caller may not list.
    pub is_partial: bool,
}

impl Census {
    /// Counts the keys below `prefix`. Each key and each directory takes one unit of `budget`.
    pub fn of_keys(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        prefix: &[u8],
        budget: &mut u64,
    ) -> Result<Self, CoreError> {
        let mut census = Self::default();
        let mut walk = Walk::from(view, bucket, Bound::Included(prefix), None)?;
        while let Some((path, row)) = walk.next()?.filter(|(path, _)| path.starts_with(prefix)) {
            if *budget == 0 {
                census.is_partial = true;
                break;
            }
            *budget -= 1;
            census.add(prefix, path.slice(..directory_length(&path)), &UsageRow::with_size(&row));
        }
        Ok(census)
    }

    /// Adds up the counters of the FSO directory `top` at `prefix`, and of the directories below it. Each directory
    /// takes one unit of `budget`.
    pub fn of_directories(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        (prefix, top): (&[u8], DirectoryId),
        budget: &mut u64,
    ) -> Result<Self, CoreError> {
        let id = BucketId(bucket.id);
        let mut census = Self::default();
        let mut remaining = vec![(Bytes::copy_from_slice(prefix), top, usage::get(view, id, top)?)];
        while let Some((path, directory, mut files)) = remaining.pop() {
            let mut is_complete = true;
            if files.directories != 0 {
                for entry in ranked(view, bucket, Ranking::Keys, &Node::Directory(directory))? {
                    let (_, Node::Directory(child)) = entry? else { continue };
                    if *budget == 0 {
                        is_complete = false;
                        break;
                    }
                    *budget -= 1;
                    let Some(name) = past::directory_at(view, id, child, u64::MAX)? else { continue };
                    let contents = usage::get(view, id, child)?;
                    files.subtract(&contents);
                    let child_path = [&path[..], split_u64(key::TABLE, &name)?.1].concat();
                    match key::get(view, id, &name)?.map(|row| view.passage(&child_path, &row)) {
                        Some(Passage::Open) => remaining.push((child_path.into(), child, contents)),
                        Some(Passage::Closed) => census.is_partial |= contents.keys != 0,
                        Some(Passage::Skipped) | None => {}
                    }
                }
            }
            // The files of a directory are known only once all its subdirectories are subtracted.
            match is_complete {
                true => census.add(prefix, path, &files),
                false => census.is_partial = true,
            }
        }
        Ok(census)
    }

    /// Adds `files`, which are directly in `directory`.
    fn add(&mut self, prefix: &[u8], directory: Bytes, files: &UsageRow) {
        if files.keys == 0 {
            return;
        }
        self.total.add(files);
        if let Some(slash) = directory[prefix.len()..].iter().position(|byte| *byte == b'/') {
            self.children.entry(directory.slice(prefix.len()..=prefix.len() + slash)).or_default().add(files);
        }
        if files.small_keys() != 0 {
            *self.small_files.entry(directory).or_default() += files.small_keys();
        }
    }
}
