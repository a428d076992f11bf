//! The rows of the usage statistics: the usage of key prefixes, and the rankings of directories.
//!
//! They share the table `usage` with the counters of buckets and directories. Their keys continue with the directory
//! ID 0, which those rows omit:
//!
//! - bucket id ‖ 0 ‖ `p` ‖ prefix → [`UsageRow`], for each prefix of an OBS bucket that ends in `/` and has keys.
//! - bucket id ‖ 0 ‖ `k` or `b` ‖ parent's length (u16) ‖ parent ‖ ~class ‖ child → empty.
//! - bucket id ‖ 0 ‖ `s` ‖ 0 (u16) ‖ ~class ‖ directory → empty.
//!
//! A ranking orders directories by a *class*, which is the logarithm of a counter. A row of a ranking therefore moves
//! only when the counter doubles or halves.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Batch, Read, Result};

use super::bucket::Layout;
use super::usage::{self, TABLE, UsageRow};

/// LIMIT: the maximum number of `/` in a prefix that has a row. Each level adds a row to the write of a key.
pub const PREFIX_DEPTH_MAX: usize = 6;

/// The tag of a prefix's row.
const PREFIX: u8 = b'p';
/// Counts below 2 to this power share the lowest class, so that the first keys of a directory move no row.
const COUNT_SHIFT: u32 = 4;
/// Directories with fewer bytes than 2 to this power are not in [`Ranking::Bytes`].
const BYTES_SHIFT: u32 = 20;

/// Something that has a [`UsageRow`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Node {
    /// The root of any bucket, or a directory of an FSO bucket.
    Directory(DirectoryId),
    /// A key prefix of an OBS bucket, which ends in `/`.
    Prefix(Bytes),
}

impl Node {
    /// The root of a bucket.
    pub const ROOT: Self = Self::Directory(DirectoryId::ROOT);

    /// Returns the key of the node's row.
    pub fn key(&self, bucket: BucketId) -> Bytes {
        match self {
            Self::Directory(directory) => usage::key(bucket, *directory),
            Self::Prefix(prefix) => [&head(bucket, PREFIX)[..], prefix].concat().into(),
        }
    }

    /// Reads the node's row. A missing row reads as all zeros.
    pub fn get(&self, view: &dyn Read, bucket: BucketId) -> Result<UsageRow> {
        Ok(super::get(view, TABLE, &self.key(bucket))?.unwrap_or_default())
    }

    /// Returns the form in which rankings name the node.
    fn name(&self) -> Vec<u8> {
        match self {
            Self::Directory(directory) if *directory == DirectoryId::ROOT => Vec::new(),
            Self::Directory(directory) => directory.get().to_be_bytes().to_vec(),
            Self::Prefix(prefix) => prefix.to_vec(),
        }
    }
}

fn head(bucket: BucketId, tag: u8) -> [u8; 17] {
    let mut key = [0; 17];
    key[..8].copy_from_slice(&bucket.get().to_be_bytes());
    key[16] = tag;
    key
}

/// Returns the length of the part of `name` that ends with its last `/`.
pub fn directory_length(name: &[u8]) -> usize {
    name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)
}

/// An order of directories.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Ranking {
    /// The children of one directory, by their number of keys. It contains every child that has keys.
    Keys = b'k',
    /// The children of one directory, by their bytes. It omits small children.
    Bytes = b'b',
    /// All directories of a bucket, by the number of small files directly in them.
    SmallFiles = b's',
}

impl Ranking {
    /// All rankings.
    pub const ALL: [Self; 3] = [Self::Keys, Self::Bytes, Self::SmallFiles];

    /// Returns the counter that the ranking orders by.
    pub const fn value(self, row: &UsageRow) -> u64 {
        match self {
            Self::Keys => row.keys,
            Self::Bytes => row.bytes,
            Self::SmallFiles => row.small_files,
        }
    }

    /// Returns the class of a row, or `None` if the ranking omits the row.
    pub fn class(self, row: &UsageRow) -> Option<u8> {
        let bits = |number: u64| (u64::BITS - number.leading_zeros()) as u8;
        let value = self.value(row);
        match self {
            Self::Keys | Self::SmallFiles => (value != 0).then(|| bits(value >> COUNT_SHIFT)),
            Self::Bytes => Some(bits(value >> BYTES_SHIFT)).filter(|class| *class != 0),
        }
    }

    /// Returns the start of the keys that rank the children of `parent`. For [`Self::SmallFiles`], that is the root.
    pub fn prefix(self, bucket: BucketId, parent: &Node) -> Vec<u8> {
        let parent = parent.name();
        // The length fits, because a prefix is part of a key name.
        [&head(bucket, self as u8)[..], &(parent.len() as u16).to_be_bytes(), &parent].concat()
    }

    /// Returns the key that ranks `node` while its counters are `row`, or `None` if the ranking omits the node.
    pub fn key(self, bucket: BucketId, node: &Node, row: &UsageRow) -> Option<Vec<u8>> {
        let class = self.class(row)?;
        let (parent, child) = match (self, node) {
            (Self::SmallFiles, _) => (Node::ROOT, node.name()),
            (_, Node::Directory(_)) => (Node::Directory(DirectoryId(row.parent?)), node.name()),
            (_, Node::Prefix(prefix)) => {
                let length = directory_length(prefix.strip_suffix(b"/")?);
                (Node::Prefix(prefix.slice(..length)), prefix[length..].to_vec())
            }
        };
        Some([&self.prefix(bucket, &parent)[..], &[!class], &child].concat())
    }
}

/// Splits the part of a ranking's key that follows [`Ranking::prefix`] into the class and the ranked node.
pub fn split_rank(layout: Layout, parent: &Node, rest: &[u8]) -> Result<(u8, Node)> {
    let malformed = || super::corrupt(TABLE, "malformed key in a ranking of directories");
    let (class, child) = rest.split_first().ok_or_else(malformed)?;
    let node = match layout {
        _ if child.is_empty() => Node::ROOT,
        Layout::ObjectStore => Node::Prefix([&parent.name()[..], child].concat().into()),
        Layout::FileSystemOptimized => {
            Node::Directory(DirectoryId(u64::from_be_bytes(child.try_into().map_err(|_| malformed())?)))
        }
    };
    Ok((!class, node))
}

/// Updates the rankings for a change of a node's counters.
pub fn update_ranks(batch: &mut Batch, bucket: BucketId, node: &Node, before: &UsageRow, after: &UsageRow) {
    for ranking in Ranking::ALL {
        let has_moved = ranking != Ranking::SmallFiles && before.parent != after.parent;
        if !has_moved && ranking.class(before) == ranking.class(after) {
            continue;
        }
        if let Some(key) = ranking.key(bucket, node, before) {
            batch.delete(TABLE, key);
        }
        if let Some(key) = ranking.key(bucket, node, after) {
            batch.put(TABLE, key, Bytes::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::{check_example, hex};

    #[test]
    fn matches_documented_examples() {
        let mut row = UsageRow { keys: 40, bytes: 163_840, replicated_bytes: 491_520, ..UsageRow::default() };
        (row.small_files, row.under_16_kib) = (40, 40);
        check_example(&row, "usage_prefix");
        let key = Ranking::Keys.key(BucketId(7), &Node::Prefix("a/b/".into()), &row).unwrap();
        let expected = format!("<!-- rank -->\n`{}`", hex(&key));
        assert!(include_str!("../../../docs/internals/formats/om-rows.md").contains(&expected), "{expected}");
    }

    #[test]
    fn larger_classes_sort_first_and_keys_round_trip() {
        let cases = [
            (Layout::ObjectStore, Node::ROOT, Node::Prefix("/".into()), None),
            (Layout::ObjectStore, Node::Prefix("a/".into()), Node::Prefix("a//".into()), None),
            (Layout::FileSystemOptimized, Node::ROOT, Node::Directory(DirectoryId(9)), Some(0)),
            (Layout::FileSystemOptimized, Node::Directory(DirectoryId(9)), Node::Directory(DirectoryId(5)), Some(9)),
        ];
        for (layout, parent, node, parent_id) in cases {
            let prefix = Ranking::Keys.prefix(BucketId(7), &parent);
            let keys = [(u64::MAX, 60), (32, 2), (31, 1), (16, 1), (15, 0), (1, 0)].map(|(keys, class)| {
                let row = UsageRow { keys, parent: parent_id, ..UsageRow::default() };
                let key = Ranking::Keys.key(BucketId(7), &node, &row).unwrap();
                let rest = key.strip_prefix(&prefix[..]).unwrap();
                assert_eq!(split_rank(layout, &parent, rest).unwrap(), (class, node.clone()));
                key
            });
            assert!(keys.is_sorted());
        }
    }
}
