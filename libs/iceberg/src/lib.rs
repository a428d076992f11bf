//! An Iceberg REST catalog whose state is a tree of keys in a bucket (docs/internals/iceberg.md).
//!
//! ```text
//!   route ──▶ namespaces, entries ──▶ Warehouse, which the S3 gateway implements for one caller
//!                           └──▶ metadata: table, view and schema edit the documents, without I/O
//! ```

#[cfg(test)]
mod catalog_test;
mod commits;
mod credentials;
pub mod discovery;
mod document;
mod entries;
mod error;
mod locations;
mod metadata;
mod names;
mod namespaces;
mod pointer;
#[cfg(test)]
mod purge_test;
mod restore;
mod route;
mod schema;
mod table;
#[cfg(test)]
mod test_support;
mod view;
mod warehouse;

pub use document::DOCUMENT_MAX;
pub use error::{Error, ErrorKind, Result};
pub use pointer::LABELLED;
pub use restore::{StoredTable, TableName};
pub use route::{Call, Route, config};
pub use warehouse::{Condition, Listed, Object, Page, Properties, Warehouse, Write};
