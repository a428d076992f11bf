//! Arguments of the filesystem commands: renames, attributes and open files.

use bytes::Bytes;
use ozone_common::id::ClientId;
use ozone_common::name::KeyName;

use super::{Address, Conditions, Data, Facts};

/// See [`Command::Rename`](super::Command::Rename).
#[derive(Clone, Debug)]
pub struct Rename {
    /// The bucket.
    pub address: Address,
    /// What is there.
    pub from: KeyName,
    /// Where it is to be. The directory of that is there.
    pub to: KeyName,
    /// In the place of a file, or of an empty directory, that is there.
    pub replace: bool,
    /// Whether a directory is no answer to `from`.
    pub key_only: bool,
    /// Judged now, of what is at `from`.
    pub if_from: Conditions,
    /// And of what is at `to`.
    pub if_to: Conditions,
    /// Names it across sessions; 0 = nothing does.
    pub call: u64,
}

impl Rename {
    /// One that depends on nothing but what is there.
    pub fn plain(address: Address, from: KeyName, to: KeyName, replace: bool) -> Self {
        let (if_from, if_to) = Default::default();
        Self { address, from, to, replace, key_only: false, if_from, if_to, call: 0 }
    }
}

/// See [`Command::SetAttributes`](super::Command::SetAttributes). What is `None` stays.
#[derive(Clone, Debug)]
pub struct SetAttributes {
    /// Its bucket.
    pub address: Address,
    /// The key or directory.
    pub path: KeyName,
    /// Permission bits.
    pub mode: Option<u32>,
    /// User.
    pub owner: Option<String>,
    /// Group.
    pub group: Option<String>,
    /// UTC.
    pub modified_ms: Option<u64>,
    /// UTC.
    pub accessed_ms: Option<u64>,
    /// Extended attributes to add or replace.
    pub extended: Vec<(String, Bytes)>,
    /// Those to remove.
    pub removed: Vec<String>,
}

/// What a file is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// To be made.
    Create,
    /// To be made, in the place of what is there.
    Overwrite,
    /// To be appended to.
    Append,
}

/// See [`Command::OpenFile`](super::Command::OpenFile).
#[derive(Clone, Debug)]
pub struct OpenFile {
    /// The bucket.
    pub address: Address,
    /// The file.
    pub path: KeyName,
    /// Who writes.
    pub holder: String,
    /// What for.
    pub mode: OpenMode,
    /// What else belongs to a new one; no etag.
    pub facts: Facts,
    /// The directory of a new one has to be there.
    pub only_last: bool,
    /// Names it across sessions; 0 = nothing does.
    pub call: u64,
}

/// See [`Command::SyncFile`](super::Command::SyncFile).
#[derive(Clone, Debug)]
pub struct SyncFile {
    /// The writer: holder of the grants.
    pub holder: ClientId,
    /// The bucket.
    pub address: Address,
    /// The file's.
    pub lease: u64,
    /// Where the bytes go.
    pub offset: u64,
    /// Bytes.
    pub length: u64,
    /// The bytes.
    pub data: Data,
    /// The lease ends.
    pub close: bool,
    /// They take the place of what the file has.
    pub anew: bool,
    /// Or of so many of its last blocks.
    pub replaces: usize,
    /// Refused once the file was resumed in a later one; 0 = never.
    pub epoch: u64,
    /// Names the concat that ends with this close, so that a repeat is refused; 0 = none.
    pub concat: u64,
    /// Members of the group now.
    pub members: u32,
}
