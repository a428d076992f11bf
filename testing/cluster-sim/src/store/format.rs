//! The files of a store: immutable table files, each a list of changes, and a manifest that names them in order.
//!
//! The names follow RocksDB's, because the product treats `*.sst` files as immutable when it copies snapshots.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use ozone_kvstore::{Batch, Error, Op, Result, Table};
use prost::Message;
use rustix::io::Errno;

/// The name of the manifest's file.
pub(super) const MANIFEST: &str = "CURRENT";

/// A put if `value` is set, a range delete if `end` is set, and otherwise a delete.
#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(string, tag = "1")]
    table: String,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "3")]
    value: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    end: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Changes {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<Change>,
}

/// The manifest's entry for a table file.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct TableFile {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(fixed64, tag = "2")]
    pub checksum: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Manifest {
    /// The oldest file is first.
    #[prost(message, repeated, tag = "1")]
    pub files: Vec<TableFile>,
}

/// Reads a whole file.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes)
}

fn corrupt(path: &Path, detail: impl ToString) -> Error {
    Error::Corrupt { attempted: format!("read `{}`", path.display()), detail: detail.to_string() }
}

/// Reads a file that must exist. As with RocksDB, an unreadable sector counts as corruption.
fn read(read_file: ReadFile<'_>, path: &Path) -> Result<Vec<u8>> {
    read_file(path).map_err(|source| match Errno::from_io_error(&source) {
        Some(Errno::IO | Errno::NOENT) => corrupt(path, source),
        _ => Error::Io { attempted: format!("read `{}`", path.display()), source },
    })
}

impl Manifest {
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        [&checksum(&body).to_be_bytes()[..], &body].concat()
    }

    pub fn read(read_file: ReadFile<'_>, directory: &Path) -> Result<Self> {
        let path = directory.join(MANIFEST);
        match read(read_file, &path)?.split_first_chunk() {
            Some((stored, body)) if u64::from_be_bytes(*stored) == checksum(body) && !body.is_empty() => {
                Self::decode(body).map_err(|error| corrupt(&path, error))
            }
            _ => Err(corrupt(&path, "checksum mismatch")),
        }
    }
}

impl TableFile {
    pub fn path(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{:06}.sst", self.number))
    }

    /// Returns the file's bytes if its checksum is correct.
    pub fn read(&self, read_file: ReadFile<'_>, directory: &Path) -> Result<Vec<u8>> {
        let path = self.path(directory);
        let bytes = read(read_file, &path)?;
        if checksum(&bytes) == self.checksum { Ok(bytes) } else { Err(corrupt(&path, "checksum mismatch")) }
    }

    /// Returns the changes in the file.
    pub fn load(&self, read_file: ReadFile<'_>, directory: &Path, tables: &[Table]) -> Result<Batch> {
        let bytes = Bytes::from(self.read(read_file, directory)?);
        let decoded = Changes::decode(bytes).map_err(|error| corrupt(&self.path(directory), error))?;
        let convert = |Change { table: name, key, value, end }| {
            let Some(&table) = tables.iter().find(|table| table.0 == name) else {
                return Err(Error::UnknownTable { attempted: format!("open `{}`", directory.display()), table: name });
            };
            Ok(match (value, end) {
                (Some(value), _) => Op::Put { table, key, value },
                (None, Some(end)) => Op::DeleteRange { table, start: key, end },
                (None, None) => Op::Delete { table, key },
            })
        };
        Ok(Batch { ops: decoded.changes.into_iter().map(convert).collect::<Result<_>>()? })
    }
}

/// Returns the contents of a table file.
pub(super) fn encode(ops: &[Op]) -> Vec<u8> {
    let convert = |op: &Op| {
        let (key, value, end) = match op.clone() {
            Op::Put { key, value, .. } => (key, Some(value), None),
            Op::Delete { key, .. } => (key, None, None),
            Op::DeleteRange { start, end, .. } => (start, None, Some(end)),
        };
        Change { table: op.table().0.to_owned(), key, value, end }
    };
    Changes { changes: ops.iter().map(convert).collect() }.encode_to_vec()
}
