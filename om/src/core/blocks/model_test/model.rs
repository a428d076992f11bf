//! What the clients know: the blocks of each object that they can read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ozone_common::replication::Replication;
use ozone_proto::common::v1::Block;

use crate::core::command::Address;
use crate::tables::key::SegmentRow;
use crate::tables::upload::UploadId;

/// A block in an object. If it is encrypted, it is one segment.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Extent {
    pub block: Block,
    /// The length of the plaintext.
    pub length: u64,
    /// Identifies the write or the copy for which the bucket is charged. A restore in the bucket keeps it.
    pub charge: u64,
}

impl Extent {
    pub fn segment(&self) -> SegmentRow {
        SegmentRow { length: self.length, salt: u128::from(self.block.crc32c).to_be_bytes().to_vec().into() }
    }
}

/// How blocks are stored.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Format {
    pub replication: Replication,
    pub is_encrypted: bool,
}

/// The data of an object.
#[derive(Clone, PartialEq, Debug)]
pub struct Object {
    pub format: Format,
    pub extents: Vec<Extent>,
}

impl Object {
    pub fn blocks(&self) -> Vec<Block> {
        self.extents.iter().map(|extent| extent.block).collect()
    }

    pub fn segments(&self) -> Vec<SegmentRow> {
        self.extents.iter().filter(|_| self.format.is_encrypted).map(Extent::segment).collect()
    }

    /// Returns the offset at which the extent `index` begins.
    pub fn offset(&self, index: usize) -> u64 {
        self.extents[..index].iter().map(|extent| extent.length).sum()
    }

    pub fn length(&self) -> u64 {
        self.offset(self.extents.len())
    }

    pub fn stored_length(&self) -> u64 {
        self.extents.iter().map(|extent| extent.block.length).sum()
    }

    /// Returns whether two objects have the same bytes. Each write has another checksum, which a conversion keeps.
    pub fn has_same_bytes(&self, other: &Self) -> bool {
        let checksums = |object: &Self| Vec::from_iter(object.extents.iter().map(|extent| extent.block.crc32c));
        checksums(self) == checksums(other)
    }
}

/// Objects by their keys.
pub type Tree = BTreeMap<String, Object>;

/// A key with the ID of a version, which is empty for the latest one.
#[derive(Clone, PartialEq, Debug)]
pub struct Name {
    pub key: String,
    pub version: String,
}

impl Name {
    pub fn latest(key: &str) -> Self {
        Self { key: key.into(), version: String::new() }
    }
}

/// The extents that a copy takes from the result of a lookup.
#[derive(Clone, Debug)]
pub struct Source {
    pub bucket: usize,
    pub name: Name,
    pub object: Object,
    pub range: Range<usize>,
}

impl Source {
    pub fn extents(&self) -> &[Extent] {
        &self.object.extents[self.range.clone()]
    }
}

/// The kinds of buckets, which retain and delete objects differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Directories,
    Flat,
    Versioned,
}

/// A version of a key. A delete marker has no object.
pub struct Version {
    pub id: String,
    pub object: Option<Object>,
}

pub struct Snapshot {
    /// The directory's path, or empty for the bucket.
    pub directory: String,
    pub name: String,
    pub tree: Tree,
    /// If a restore took the snapshot, its ID and the path that it changed.
    pub undo: Option<(u64, String)>,
}

impl Snapshot {
    pub fn full_name(&self) -> String {
        format!("{}{}", self.directory, self.name)
    }
}

pub struct Upload {
    pub key: String,
    pub id: UploadId,
    pub format: Format,
    pub parts: BTreeMap<u16, Vec<Extent>>,
}

pub struct Bucket {
    pub address: Address,
    pub kind: Kind,
    pub has_memory_durability: bool,
    pub replication: Replication,
    /// The versions of each key, oldest first. Without versioning, there is at most one.
    pub versions: BTreeMap<String, Vec<Version>>,
    pub snapshots: Vec<Snapshot>,
    pub uploads: Vec<Upload>,
}

impl Bucket {
    pub fn get(&self, key: &str) -> Option<&Object> {
        self.versions.get(key)?.last()?.object.as_ref()
    }

    /// Records a write, or with `None` a delete.
    pub fn set(&mut self, key: &str, id: String, object: Option<Object>) {
        let versions = self.versions.entry(key.into()).or_default();
        versions.retain(|version| self.kind == Kind::Versioned && version.id != id);
        versions.extend((self.kind == Kind::Versioned || object.is_some()).then_some(Version { id, object }));
    }

    /// Returns the current objects in `path`.
    pub fn tree(&self, path: &str) -> Tree {
        let keys = self.versions.keys().filter(|key| is_in(key, path));
        keys.filter_map(|key| Some((key.clone(), self.get(key)?.clone()))).collect()
    }

    /// Returns every name under which an object can be read.
    pub fn readable(&self) -> Vec<(Name, &Object)> {
        let mut found = Vec::new();
        for (key, versions) in &self.versions {
            found.extend(self.get(key).map(|object| (Name::latest(key), object)));
            for Version { id, object } in versions.iter().filter(|_| self.kind == Kind::Versioned) {
                found.extend(object.as_ref().map(|object| (Name { key: key.clone(), version: id.clone() }, object)));
            }
        }
        for Snapshot { directory, name, tree, .. } in &self.snapshots {
            let path = |key: &str| format!("{directory}.snapshot/{name}/{}", &key[directory.len()..]);
            found.extend(tree.iter().map(|(key, object)| (Name::latest(&path(key)), object)));
        }
        found
    }

    /// Returns the extents of all objects and uploads, each with its replication.
    pub fn extents(&self) -> Vec<(Extent, Replication)> {
        let objects = self.readable().into_iter().map(|(_, object)| (&object.extents, object.format));
        let parts = self.uploads.iter().flat_map(|upload| upload.parts.values().map(|part| (part, upload.format)));
        let all = objects.chain(parts);
        all.flat_map(|(extents, format)| extents.iter().map(move |extent| (*extent, format.replication))).collect()
    }
}

/// Returns whether `path`, which is a key, a directory or empty, contains `key`.
pub fn is_in(key: &str, path: &str) -> bool {
    key == path || (path.is_empty() || path.ends_with('/')) && key.starts_with(path)
}

/// The pin of a backup, whose checkpoint can be of any moment until the pin is narrowed.
pub struct Pin {
    pub backup: String,
    /// The blocks that objects and uploads had at those moments.
    pub blocks: BTreeSet<u64>,
    /// Once the pin is narrowed, the last block that had been granted by then.
    pub last_block: Option<u64>,
}
