//! The pure parts of the consistency check: its scans of the rows, its verdict on a container, and its repairs.
//!
//! No scan needs memory in proportion to the number of keys. `crate::fsck` runs them, and docs/internals/fsck.md
//! explains why the findings hold while the namespace changes.

pub(crate) mod keys;
pub(crate) mod local_set;
pub(crate) mod owners;
pub(crate) mod references;
pub(crate) mod repair;
pub(crate) mod replicas;
mod screen;
pub(crate) mod tallies;
pub(crate) mod usage;
mod walk;

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Read, Result, Table};
use prost::Message;

use crate::core::directories::ancestry::Ancestry;
use crate::tables::decode;

/// Returns the keys and decoded values of the rows under `prefix`.
fn rows<'a, M: Message + Default>(
    view: &'a dyn Read,
    table: Table,
    prefix: &[u8],
) -> Result<impl Iterator<Item = Result<(Bytes, M)>> + use<'a, M>> {
    let rows = view.scan_prefix(table, prefix, Bound::Unbounded)?;
    Ok(rows.map(move |row| row.and_then(|(key, value)| Ok((key, decode(table, value)?)))))
}

/// Counts the rows under `prefix`.
fn count_rows(view: &dyn Read, table: Table, prefix: &[u8]) -> Result<u64> {
    view.scan_prefix(table, prefix, Bound::Unbounded)?.try_fold(0, |count, row| row.map(|_| count + 1))
}
