//! What the catalog needs from a bucket with directories.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::{Error, ErrorKind, Result, ensure};

/// LIMIT: bytes in a request or a metadata file.
pub const DOCUMENT_MAX: usize = 16 << 20;
/// LIMIT: the memory that a parsed document takes.
const PARSED_MAX: usize = 192 << 20;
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

/// A part of a directory's listing.
#[derive(Default)]
pub struct Page {
    /// The names in the directory. Those of directories end with `/`.
    pub names: Vec<String>,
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
    /// Takes memory from the server's budget.
    ///
    /// # Errors
    /// `TooManyRequests` if it is used up.
    fn reserve(&self, bytes: usize) -> Result<Self::Reservation>;
    /// Reads a key of at most [`DOCUMENT_MAX`] bytes.
    fn get(&self, key: &str) -> impl Future<Output = Result<Option<Object<Self::Reservation>>>> + Send;
    /// Writes a key, and creates its missing ancestors.
    fn put(&self, key: &str, data: Bytes, condition: Condition<'_>) -> impl Future<Output = Result<()>> + Send;
    /// Moves a key, which must have `etag` unless that is empty. Fails with `AlreadyExists` if `to` exists, and with
    /// `NoSuchNamespace` if its directory does not.
    fn rename(&self, from: &str, etag: &str, to: &str) -> impl Future<Output = Result<()>> + Send;
    /// Deletes a key, unless it has another ETag.
    fn delete(&self, key: &str, etag: &str) -> impl Future<Output = Result<()>> + Send;
    /// Deletes a key to which nothing refers. A failure is only logged.
    fn discard(&self, key: &str) -> impl Future<Output = ()> + Send;
    /// Lists at most `limit` names. The token of the first page is empty.
    fn list(&self, directory: &str, token: &str, limit: usize) -> impl Future<Output = Result<Page>> + Send;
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

/// Estimates the memory for parsing a document and writing it again, which depends mostly on its number of values.
pub(crate) fn parsed_size(document: &[u8]) -> Result<usize> {
    let cost = |byte: &u8| match byte {
        b'{' => 700,
        b'[' | b',' => 130,
        _ => 3,
    };
    let size = document.iter().map(cost).sum();
    ensure!(
        document.len() <= DOCUMENT_MAX && size <= PARSED_MAX,
        "the document exceeds {} MiB or has too many values; expire old snapshots",
        DOCUMENT_MAX >> 20
    );
    Ok(size)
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
