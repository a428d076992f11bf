//! `ozone fs -mv`. Within a bucket, the OM renames an entry atomically. Between buckets, [`tree`] copies each file and
//! then deletes it, and [`attributes`] gives the copy the permissions and attributes of its source.

mod attributes;
mod file;
mod tree;
mod way;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use bytes::Bytes;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_common::Error;

use super::warnings::Warnings;
use super::{FsShell, globs, split_last, visit};

/// Runs the command.
pub async fn run(shell: &FsShell, paths: &[String]) -> Result<ExitCode> {
    let (from, to) = split_last(paths);
    let from = globs::expand(shell, from).await?;
    let destination = shell.resolve(to)?;
    let leaves_bucket = |path: &String| match (shell.resolve(path), &destination) {
        (Ok(ResolvedPath::In(source, _)), ResolvedPath::In(target, _)) => source != *target,
        _ => false,
    };
    if from.iter().any(leaves_bucket) {
        return tree::move_all(shell, &from, to).await;
    }
    visit::paths(&from, async |path| {
        let source = shell.resolve(path)?;
        let target = shell.resolve_destination(to, source.name(), from.len() > 1).await?;
        let renamed = shell.fs.rename(&shell.context(), &source, &target, false, 0).await;
        visit::blame_destination(to, renamed.map_err(Into::into))
    })
    .await
}

/// A path in a bucket.
#[derive(Clone)]
struct Location {
    bucket: BucketAddress,
    path: Bytes,
}

impl Location {
    /// Returns `None` for a volume or a bucket's root.
    fn new(location: &ResolvedPath) -> Option<Self> {
        match location {
            ResolvedPath::In(bucket, path) if !path.is_empty() => {
                Some(Self { bucket: bucket.clone(), path: path.clone() })
            }
            _ => None,
        }
    }

    fn join(&self, name: &[u8]) -> Self {
        Self { bucket: self.bucket.clone(), path: [&self.path, &b"/"[..], name].concat().into() }
    }

    fn resolved(&self) -> ResolvedPath {
        ResolvedPath::In(self.bucket.clone(), self.path.clone())
    }

    /// Returns the status as the OM reports it, which shows whether an entry has a mode of its own.
    async fn info(&self, shell: &FsShell) -> Result<om::KeyInfo, Error> {
        let request = om::GetStatus { bucket: Some(self.bucket.clone()), path: self.path.clone() };
        let found = shell.connection.client.get_status(&shell.context(), request).await?;
        found.info.ok_or_else(|| Error::internal("the OM's response to GetStatus has no key info"))
    }

    /// Deletes an empty directory or a closed file, if it still has `revision`. The trash is bypassed.
    async fn delete(&self, shell: &FsShell, revision: u64) -> Result<(), Error> {
        let (bucket, path) = (Some(self.bucket.clone()), self.path.clone());
        let request = om::DeletePath { bucket, path, if_revision: revision, ..om::DeletePath::default() };
        shell.connection.client.delete_path(&shell.context(), request).await.map(drop)
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "/{}/{}/{}", self.bucket.volume, self.bucket.bucket, String::from_utf8_lossy(&self.path))
    }
}

/// The buckets between which entries move.
struct Route {
    source: om::BucketInfo,
    target: om::BucketInfo,
}

/// A file or directory that moves to another bucket.
struct Move<'a> {
    shell: &'a FsShell,
    route: &'a Route,
    warnings: &'a Warnings,
    from: Location,
    to: Location,
    /// The status of `from` before the move.
    info: om::KeyInfo,
    /// See [`way::lost_bits`]. It is 0 below a directory that moves too.
    lost_bits: u32,
}

const CHANGED: &str = "it was changed or opened during the move";

impl Move<'_> {
    /// Returns the source's current revision, if it still has the data and attributes of `info`. A conversion, or the
    /// move of a directory's entries, may have changed the revision alone.
    ///
    /// ORDER: call this before reading the native ACL, which `info` lacks, so that the revision covers that too.
    async fn unchanged_revision(&self) -> Result<u64> {
        let (old, new) = (&self.info, self.from.info(self.shell).await?);
        let has_same_time = old.is_directory || new.modified_ms == old.modified_ms;
        let is_same = (new.inode, new.generation, &new.owner) == (old.inode, old.generation, &old.owner)
            && (&new.meta, &new.attributes) == (&old.meta, &old.attributes);
        ensure!(is_same && has_same_time, CHANGED);
        ensure!(new.revision != 0, "the OM is too old for a move between buckets; finish the upgrade");
        Ok(new.revision)
    }
}
