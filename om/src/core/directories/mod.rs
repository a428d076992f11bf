//! Directories: path resolution and its cache, renames, recursive deletes, inherited attributes, modification times,
//! inode IDs, file status, listings and the trash.

pub(super) mod ancestry;
pub(super) mod cache;
pub(super) mod children;
mod chosen;
pub(crate) mod entries;
pub(super) mod inherit;
pub(crate) mod inodes;
pub(crate) mod original;
pub(crate) mod path;
pub(crate) mod stat;
pub(super) mod times;
pub(crate) mod trash;
pub(crate) mod tree;

#[cfg(test)]
mod chosen_test;
#[cfg(test)]
mod metadata_test;
#[cfg(test)]
mod original_test;
#[cfg(test)]
mod properties_test;
#[cfg(test)]
mod purge_test;
#[cfg(test)]
mod tree_test;
