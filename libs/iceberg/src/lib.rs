//! An Iceberg REST catalog whose state is a tree of keys in a bucket (docs/internals/iceberg.md).
//!
//! ```text
//!   route ──▶ namespaces, entries ──▶ Warehouse, which the S3 gateway implements for one caller
//!                           └──▶ metadata: table, view and schema edit the documents, without I/O
//! ```

#[cfg(test)]
mod catalog_test;
mod commits;
mod entries;
mod error;
mod metadata;
mod names;
mod namespaces;
mod restore;
mod route;
mod schema;
mod table;
mod view;
mod warehouse;

pub use error::{Error, ErrorKind, Result};
pub use restore::{StoredTable, TableName};
pub use route::{Call, Route, config};
pub use warehouse::{Condition, DOCUMENT_MAX, Object, Page, Properties, Warehouse};
