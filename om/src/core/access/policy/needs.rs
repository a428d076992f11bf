//! The S3 actions that have the same effect as a request.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::limits::PATH_LENGTH_MAX;
use ozone_iam::{Acl, Action};

use super::context::Change;
use crate::core::command::Address;

/// LIMIT: bytes in a path, prefix, delimiter or ID that is matched against policies. No valid one comes close.
const TEXT_LENGTH_MAX: usize = 2 * PATH_LENGTH_MAX;

/// The resource of an action.
#[derive(Clone, Debug)]
pub enum Target {
    /// The bucket itself.
    Bucket,
    /// A listing with this prefix and delimiter.
    Listing(Bytes, Bytes),
    /// The changes since a snapshot below this prefix.
    Changes(Bytes),
    /// A key, and its version or an empty string.
    Key(Bytes, String),
    /// A file or a directory. The path may lack a directory's trailing slash, or add one to a file.
    Entry(Bytes),
    /// All keys that can ever start with this text.
    Prefix(Bytes),
    /// Whichever key the rules treat best, in a request that meets their conditions.
    SomeKey,
    /// An entry and everything below it.
    Tree(Bytes),
    /// The paths that the tree at the first path has after a move to the second.
    MovedTree(Bytes, Bytes),
    /// The status of an entry or, if the path is empty, of the bucket.
    Status(Bytes),
    /// The entries of a directory, or the status of a file.
    Children(Bytes),
    /// A key and the ID of one of its multipart uploads.
    Upload(Bytes, String),
    /// The open file with this lease.
    Lease(u64),
    /// The tags of the object that the request creates at this key.
    NewTags(Bytes),
    /// The ACL of that object.
    NewAcl(Bytes, Acl),
    /// An object that this user will own at this key.
    Owned(Bytes, String),
    /// A new ACL that is public.
    PublicAcl,
    /// A new bucket policy, which may be public.
    NewPolicy(Bytes),
}

impl Target {
    /// Returns the path or prefix that the request names.
    pub fn path(&self) -> &[u8] {
        match self {
            Self::Listing(path, _)
            | Self::Key(path, _)
            | Self::Upload(path, _)
            | Self::NewTags(path)
            | Self::NewAcl(path, _)
            | Self::Owned(path, _)
            | Self::MovedTree(_, path)
            | Self::Changes(path)
            | Self::Prefix(path)
            | Self::Entry(path)
            | Self::Tree(path)
            | Self::Status(path)
            | Self::Children(path) => path,
            Self::Bucket | Self::SomeKey | Self::Lease(_) | Self::PublicAcl | Self::NewPolicy(_) => b"",
        }
    }

    /// Returns the length of the longest text in the target that a policy can match.
    fn text_length(&self) -> usize {
        let other = match self {
            Self::Listing(_, other) | Self::MovedTree(other, _) => other.len(),
            Self::Key(_, id) | Self::Upload(_, id) => id.len(),
            _ => 0,
        };
        self.path().len().max(other)
    }
}

/// An action on a resource.
pub type Need = (Action, Target);

/// The resource that contains the targets of a request.
#[derive(Debug)]
pub enum Scope {
    /// An existing bucket.
    Bucket(Address),
    /// A volume, and the name of the bucket to create in it or an empty string.
    Volume(String, String),
}

/// The actions of a request. The rules refuse the request if they refuse any of them.
#[derive(Debug)]
pub struct Needs {
    pub scope: Scope,
    /// The actions that make up the request. If the rules allow all of them, no native ACL is needed.
    pub grants: Vec<Need>,
    /// Actions that only resemble the request or a part of it. An `Allow` for them grants nothing.
    pub vetoes: Vec<Need>,
    /// For a batch, the actions of each key.
    pub items: Vec<Vec<Need>>,
    /// The tags that the request sets.
    pub tags: BTreeMap<String, String>,
    /// The other properties of the request that conditions can test.
    pub change: Change,
    /// Whether the response has only what the caller may see anyway, so that the request needs no `Allow`.
    pub is_filtered: bool,
    /// Whether a tree of any size is examined entry by entry, which a command must not do.
    pub covers_any_size: bool,
}

impl Needs {
    pub fn new(scope: Scope) -> Self {
        Self {
            scope,
            grants: Vec::new(),
            vetoes: Vec::new(),
            items: Vec::new(),
            tags: BTreeMap::new(),
            change: Change::default(),
            is_filtered: false,
            covers_any_size: false,
        }
    }

    /// Returns all actions of the request.
    pub fn all(&self) -> impl Iterator<Item = &Need> {
        self.grants.iter().chain(&self.vetoes).chain(self.items.iter().flatten())
    }

    /// Returns the source and the destination, if the request is a rename.
    pub fn rename(&self) -> Option<(&Bytes, &Bytes)> {
        match self.grants.last()? {
            (_, Target::MovedTree(from, to)) => Some((from, to)),
            _ => None,
        }
    }

    /// Fails if a path is too long to be matched against policies.
    pub fn check_lengths(&self) -> Result<(), Error> {
        match self.all().map(|(_, target)| target.text_length()).find(|length| *length > TEXT_LENGTH_MAX) {
            Some(length) => {
                Err(Error::invalid(format!("a name of {length} bytes exceeds the maximum of {TEXT_LENGTH_MAX}")))
            }
            None => Ok(()),
        }
    }

    pub fn grant(mut self, action: Action, target: Target) -> Self {
        self.grants.push((action, target));
        self
    }

    pub fn grant_if(self, condition: bool, action: Action, target: impl FnOnce() -> Target) -> Self {
        if condition { self.grant(action, target()) } else { self }
    }

    pub fn veto(mut self, action: Action, target: Target) -> Self {
        self.vetoes.push((action, target));
        self
    }

    pub fn veto_if(self, condition: bool, action: Action, target: impl FnOnce() -> Target) -> Self {
        if condition { self.veto(action, target()) } else { self }
    }
}
