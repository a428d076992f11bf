//! What the catalog needs from a bucket with directories.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::{Error, ErrorKind, Result};

/// LIMIT: attempts of a change that is still valid after each concurrent one.
pub(crate) const ATTEMPTS_MAX: usize = 32;

/// Settings by their names.
pub type Properties = BTreeMap<String, String>;

/// The contents of a key.
pub struct Object<R> {
    /// Its data.
    pub data: Bytes,
    /// Identifies that data in a [`Condition`].
    pub etag: String,
    /// The [label](Write::label) with which it was written, or an empty string.
    pub label: String,
    /// The memory that the data takes.
    pub reservation: R,
}

/// What a write requires of the key. Otherwise it fails with `CommitFailed`.
#[derive(Clone, Copy)]
pub enum Condition<'a> {
    /// The key does not exist.
    Absent,
    /// The key has this ETag.
    Unchanged(&'a str),
}

/// The options of a write.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    /// What it requires of the key.
    pub condition: Condition<'a>,
    /// A short text that listings return with the key. It has only letters, digits and `.-_`.
    pub label: &'a str,
    /// Whether the write lets an engine delete files, and so may exceed a quota a little.
    pub is_cleanup: bool,
}

impl<'a> From<Condition<'a>> for Write<'a> {
    fn from(condition: Condition<'a>) -> Self {
        Self { condition, label: "", is_cleanup: false }
    }
}

/// A key in a listing.
pub struct Listed {
    /// The part of the key that follows the listed directory. That of a directory ends with `/`, or is empty.
    pub name: String,
    /// Its [`Write::label`], or empty if it has none.
    pub label: String,
}

/// A part of a listing.
#[derive(Default)]
pub struct Page {
    /// The keys, in no particular order.
    pub keys: Vec<Listed>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// A bucket, with the rights of one caller. The key of a directory ends with `/`.
///
/// After an error with a status of 500 or more, a write may still take effect. After any other, it never does.
pub trait Warehouse: Sync {
    /// Holds memory until it is dropped.
    type Reservation: Send + Sync;

    /// Returns the bucket's name.
    fn name(&self) -> &str;
    /// Returns the time since the Unix epoch.
    fn now_ms(&self) -> i64;
    /// Returns random bits.
    fn random(&self) -> u128;
    /// Takes memory from the server's budget. Fails with `TooManyRequests` if it stays used up.
    fn reserve(&self, bytes: usize) -> impl Future<Output = Result<Self::Reservation>> + Send;
    /// Reads a key of at most [`crate::DOCUMENT_MAX`] bytes.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Object<Self::Reservation>>>> + Send;
    /// Writes a key, and creates its missing ancestors.
    fn put(&self, key: &str, data: Bytes, write: Write<'_>) -> impl Future<Output = Result<()>> + Send;
    /// Moves a key, which must have `etag` unless that is empty. Fails with `AlreadyExists` if `to` exists, and with
    /// `NoSuchNamespace` if its directory does not.
    fn rename(&self, from: &str, etag: &str, to: &str) -> impl Future<Output = Result<()>> + Send;
    /// Deletes a key, unless it has another ETag.
    fn delete(&self, key: &str, etag: &str) -> impl Future<Output = Result<()>> + Send;
    /// Deletes a key to which nothing refers. A failure is only logged.
    fn discard(&self, key: &str) -> impl Future<Output = ()> + Send;
    /// Lists at most `limit` keys of a directory, including its own. The token of the first page is empty. A key has
    /// its label only if the caller can be seen to have the permission to read it.
    fn list(&self, directory: &str, token: &str, limit: usize) -> impl Future<Output = Result<Page>> + Send;
    /// Lists all keys below a directory with their labels, whatever the caller's rights. She must not learn them.
    fn survey(&self, directory: &str, token: &str) -> impl Future<Output = Result<Page>> + Send;
    /// Like [`Self::get`], for a key of a survey.
    fn inspect(&self, key: &str) -> impl Future<Output = Result<Option<Object<Self::Reservation>>>> + Send;
    /// Fails if the caller cannot move a directory to the trash. Changes nothing.
    fn check_removal(&self, directory: &str) -> impl Future<Output = Result<()>> + Send;
    /// Moves a directory to the trash, or else deletes an empty one and fails with `NamespaceNotEmpty` for another.
    fn remove_directory(&self, directory: &str, to_trash: bool) -> impl Future<Output = Result<()>> + Send;
    /// Returns the settings and credentials with which an engine reaches only the keys below these paths.
    fn vend(&self, paths: &[&str]) -> impl Future<Output = Result<Option<Properties>>> + Send;
}

/// Returns a version 4 UUID.
pub(crate) fn new_uuid(warehouse: &impl Warehouse) -> String {
    let hex = format!("{:032x}", warehouse.random() & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Returns false if a write's condition did not hold.
pub(crate) fn has_won(written: Result<()>) -> Result<bool> {
    match written {
        Err(error) if error.kind == ErrorKind::CommitFailed => Ok(false),
        other => other.map(|()| true),
    }
}

/// This is no conflict, because a repetition of the same request may be running elsewhere, and may still succeed.
pub(crate) fn too_contended() -> Error {
    ErrorKind::ServiceUnavailable.with(format_args!("{ATTEMPTS_MAX} other changes came first; try again"))
}
