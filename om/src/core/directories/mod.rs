//! Directories: path resolution and its cache, renames, recursive deletes, file status and the trash.

pub(super) mod cache;
pub(super) mod path;
pub(crate) mod stat;
pub(crate) mod trash;
pub(super) mod tree;

#[cfg(test)]
mod properties_test;
#[cfg(test)]
mod tree_test;
