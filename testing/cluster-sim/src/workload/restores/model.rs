//! The reference model of the buckets in which snapshots are restored.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::workload::content::Content;

/// The keys of a bucket with their data. Directories are left out.
pub type Tree = BTreeMap<String, Content>;

/// One path of a restore. Each name is a key, a prefix that ends in `/`, or empty for the whole bucket.
#[derive(Clone, Debug)]
pub struct Path {
    pub from: String,
    pub to: String,
}

/// Returns the rest of `key` if `path` contains it.
fn rest_of<'a>(key: &'a str, path: &str) -> Option<&'a str> {
    key.strip_prefix(path).filter(|rest| rest.is_empty() || path.is_empty() || path.ends_with('/'))
}

/// Returns `tree` without the keys in `path`.
pub fn without(tree: &Tree, path: &str) -> Tree {
    tree.iter().filter(|(key, _)| rest_of(key, path).is_none()).map(|(key, data)| (key.clone(), *data)).collect()
}

/// Returns `tree` after `path` was restored from `source`.
pub fn restored(tree: &Tree, source: &Tree, path: &Path) -> Tree {
    let moved = |(key, data): (&String, &Content)| Some((format!("{}{}", path.to, rest_of(key, &path.from)?), *data));
    without(tree, &path.to).into_iter().chain(source.iter().filter_map(moved)).collect()
}

/// A bucket and all states that it has had.
pub struct Bucket {
    pub name: String,
    /// The state after each change. `None` stands for what a cancelled restore has left, until it is listed.
    pub states: Vec<Option<Tree>>,
    /// The index of the last state that the bucket has certainly reached. Later ones have an unknown outcome.
    pub certain: usize,
    /// All snapshots that the client has tried to create.
    pub snapshots: BTreeMap<String, Tree>,
    /// The snapshots that must exist.
    pub existing: Vec<String>,
}

impl Bucket {
    /// Creates the model of an empty bucket.
    pub fn new(name: String) -> Self {
        Self { name, states: vec![Some(Tree::new())], certain: 0, snapshots: BTreeMap::new(), existing: Vec::new() }
    }

    /// Returns the states that the bucket may have once its restores have ended.
    pub fn possible(&self) -> &[Option<Tree>] {
        &self.states[self.certain..]
    }
}

/// For each bucket that existed when a backup began, the indexes of the states that the backup may contain.
pub type Period = Vec<Range<usize>>;

/// What the client knows.
#[derive(Default)]
pub struct Model {
    /// The client changes only the last bucket.
    pub buckets: Vec<Bucket>,
    /// All data that the client has tried to commit, by ETag.
    pub contents: BTreeMap<Bytes, Content>,
}

impl Model {
    /// Records the start of a backup.
    pub fn begin_period(&self) -> Period {
        self.buckets.iter().map(|bucket| bucket.certain..bucket.certain).collect()
    }

    /// Records its end.
    pub fn end_period(&self, period: &mut Period) {
        period.iter_mut().zip(&self.buckets).for_each(|(states, bucket)| states.end = bucket.states.len());
    }

    /// Expects the buckets to be as they were during a backup. A restore that was running then must run to its end.
    pub fn rewind(&mut self, period: &Period) {
        self.buckets.truncate(period.len());
        for (bucket, states) in self.buckets.iter_mut().zip(period) {
            bucket.states.truncate(states.end);
            bucket.certain = states.start;
            bucket.existing.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(keys: &[(&str, u64)]) -> Tree {
        keys.iter().map(|(key, seed)| ((*key).to_owned(), Content { seed: *seed, length: 1 })).collect()
    }

    #[test]
    fn a_restore_replaces_exactly_its_target() {
        let (now, source) = (tree(&[("a/1", 1), ("a/12", 2), ("b/1", 3)]), tree(&[("a/1", 4), ("a/2", 5)]));
        for (from, to, expected) in [
            ("", "", source.clone()),
            ("a/", "a/", tree(&[("a/1", 4), ("a/2", 5), ("b/1", 3)])),
            ("a/", "b/", tree(&[("a/1", 1), ("a/12", 2), ("b/1", 4), ("b/2", 5)])),
            ("a/2", "a/1", tree(&[("a/1", 5), ("a/12", 2), ("b/1", 3)])),
        ] {
            assert_eq!(restored(&now, &source, &Path { from: from.into(), to: to.into() }), expected, "{from} to {to}");
        }
    }
}
