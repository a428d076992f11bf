//! Moves files and directory trees to another bucket, several entries at a time.
//!
//! A directory is deleted only once it is empty, so an entry that was not moved stays at its path. The destination of
//! an unfinished tree has the extended attribute [`UNFINISHED`], by which the next command recognizes it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::select;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1 as om;
use ozone_common::name::split_snapshot;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use tokio::sync::Semaphore;

use super::attributes::{Modes, Warnings};
use super::file::has_same_metadata;
use super::{Location, Move, Route};
use crate::fs::FsShell;
use crate::fs::list::for_each_entry;
use crate::fs::visit::Failures;
use crate::render;

/// LIMIT: the number of files that move at once, and of the directories that move beside another one of their parent.
const CONCURRENCY: usize = 16;
/// The extended attribute of a directory into which a tree is moving. Its value is the inode ID of the source.
pub const UNFINISHED: &str = "user.ozone.moving-from";

/// Moves all `sources` to `to`. A failure is reported, and does not stop the other entries.
pub async fn move_all(shell: &FsShell, sources: &[String], to: &str) -> Result<ExitCode> {
    let mover = Mover {
        shell,
        failures: RefCell::default(),
        warnings: Warnings::default(),
        files: Semaphore::new(CONCURRENCY),
        directories: Semaphore::new(CONCURRENCY),
    };
    let pending = Pending(RefCell::new(sources.iter().map(String::as_str).collect()));
    let move_source = async |path: &String| {
        mover.record(path, mover.move_source(path, to, sources.len() > 1).await)?;
        pending.0.borrow_mut().remove(path.as_str());
        anyhow::Ok(())
    };
    stream::iter(sources).map(move_source).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok(mover.failures.borrow().exit_code())
}

/// The sources that have no outcome yet. They are named if the command is interrupted or loses its cluster.
struct Pending<'a>(RefCell<BTreeSet<&'a str>>);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        for path in self.0.get_mut().iter().map(|path| render::name(path.as_bytes())) {
            print_stderr(format_args!("ozone: the move of `{path}` is unfinished; run the command again"));
        }
    }
}

struct Mover<'a> {
    shell: &'a FsShell,
    failures: RefCell<Failures>,
    warnings: Warnings,
    files: Semaphore,
    directories: Semaphore,
}

/// The methods that move an entry return whether all of it has moved. If not, the failures have been reported.
impl Mover<'_> {
    /// Reports an entry's failure, or returns it if it ends the command.
    fn record(&self, path: &dyn std::fmt::Display, outcome: Result<bool>) -> Result<bool> {
        let outcome = outcome.with_context(|| format!("cannot move `{path}`"));
        Ok(self.failures.borrow_mut().record(outcome)?.unwrap_or(false))
    }

    async fn move_source(&self, path: &str, to: &str, has_several_sources: bool) -> Result<bool> {
        let shell = self.shell;
        let source = shell.resolve(path)?;
        let from = Location::new(&source).context("volumes and buckets cannot be moved")?;
        ensure!(split_snapshot(&from.path).is_none(), "it is in a snapshot; use -cp or `ozone sh snapshot restore`");
        let info = from.info(shell).await?;
        let target = match shell.resolve(to)? {
            target if info.is_directory && self.is_unfinished(&target, &info).await? => target,
            _ => shell.resolve_destination(to, source.name(), has_several_sources).await?,
        };
        let to = Location::new(&target).context("the root of a bucket cannot be replaced")?;
        let source_bucket = shell.fs.bucket(&shell.context(), &from.bucket).await?;
        let target_bucket = shell.fs.bucket_for_create(&shell.context(), &target, true).await?;
        // Links give one bucket several addresses.
        if source_bucket.id == target_bucket.id {
            shell.fs.rename(&shell.context(), &source, &ResolvedPath::In(from.bucket, to.path), false, 0).await?;
            return Ok(true);
        }
        let route = Route {
            source_modes: Modes::of(shell, &from.bucket, &source_bucket).await?,
            target_modes: Modes::of(shell, &to.bucket, &target_bucket).await?,
            source: source_bucket,
            target: target_bucket,
        };
        let entry = Move { shell, route: &route, warnings: &self.warnings, from, to, info };
        if entry.info.is_directory { self.move_tree(&entry).await } else { self.move_file(&entry).await }
    }

    /// Returns whether an earlier command began to move the directory `source` to `target`.
    async fn is_unfinished(&self, target: &ResolvedPath, source: &om::KeyInfo) -> Result<bool> {
        let status = self.shell.fs.try_status(&self.shell.context(), target).await?;
        Ok(status.is_some_and(|status| status.is_directory && status.extended.contains(&unfinished_mark(source))))
    }

    async fn move_file(&self, entry: &Move<'_>) -> Result<bool> {
        let _turn = self.files.acquire().await?;
        Box::pin(entry.move_file()).await.map(|()| true)
    }

    /// Moves a directory that the user has named.
    async fn move_tree(&self, entry: &Move<'_>) -> Result<bool> {
        let Move { shell, from, to, info, .. } = entry;
        let snapshots = shell.fs.summary(&shell.context(), &from.resolved()).await?.used.snapshots;
        ensure!(snapshots == 0, "it has snapshots, which cannot move to another bucket; delete them first");
        if entry.has_flat_target() {
            return self.move_directory(entry, false).await;
        }
        let is_vacant = shell.fs.try_status(&shell.context(), &to.resolved()).await?.is_none();
        let exists = Error::new(ErrorCode::KeyAlreadyExists, format!("`{to}` exists"));
        ensure!(is_vacant || self.is_unfinished(&to.resolved(), info).await?, exists);
        let is_moved = self.move_directory(entry, is_vacant).await?;
        if is_moved {
            let change = om::SetAttributes { removed: vec![UNFINISHED.to_owned()], ..om::SetAttributes::default() };
            if let Err(error) = entry.set(change).await {
                self.warnings.add(to, format!("cannot remove the extended attribute `{UNFINISHED}`: {error}"));
            }
        }
        Ok(is_moved)
    }

    /// Moves a directory and its entries. With `marks`, the new directory is marked as unfinished.
    async fn move_directory(&self, entry: &Move<'_>, marks: bool) -> Result<bool> {
        let Move { shell, from, to, .. } = entry;
        let mode = entry.mode()?;
        shell.fs.check_removable(&shell.context(), &from.resolved(), true).await?;
        entry.create_directory(mode, marks).await?;
        let (count, is_emptied) = self.move_entries(entry).await?;
        if !entry.has_flat_target() {
            entry.keep_attributes(to.info(shell).await?, mode).await?;
        } else if count == 0 {
            entry.put_marker().await?;
        }
        if !is_emptied {
            return Ok(false);
        }
        match from.delete(shell, 0).await {
            Err(error) if error.code == ErrorCode::DirectoryNotEmpty => {
                let report = async |added: FileStatus| {
                    let reason = anyhow::anyhow!("it was created during the move; run the command again");
                    self.record(&from.join(&added.name), Err(reason)).map(drop)
                };
                for_each_entry(shell, &from.resolved(), report).await?;
                Err(error.into())
            }
            deleted => Ok(deleted.map(|()| true)?),
        }
    }

    /// Returns the number of a directory's entries, and whether all have moved.
    async fn move_entries(&self, parent: &Move<'_>) -> Result<(u64, bool)> {
        // One subdirectory can always proceed, even if the ancestors hold all permits of `directories`.
        let own_turn = Semaphore::new(1);
        let move_entry = async |listed: FileStatus| {
            let (from, to) = (parent.from.join(&listed.name), parent.to.join(&listed.name));
            let moved = async {
                let entry = Move { info: from.info(self.shell).await?, from: from.clone(), to, ..*parent };
                if !entry.info.is_directory {
                    return self.move_file(&entry).await;
                }
                let _turn = select(pin!(own_turn.acquire()), pin!(self.directories.acquire())).await.factor_first().0?;
                Box::pin(self.move_directory(&entry, false)).await
            };
            self.record(&from, moved.await)
        };
        let (fs, directory) = (self.shell.fs.with_whole_listings(), parent.from.resolved());
        let listing = fs.entries(|| self.shell.context(), &directory).map_err(anyhow::Error::from);
        let moves = listing.map_ok(move_entry).try_buffer_unordered(CONCURRENCY);
        moves.try_fold((0, true), async |(count, all), is_moved| Ok((count + 1, all && is_moved))).await
    }
}

fn unfinished_mark(source: &om::KeyInfo) -> (String, Bytes) {
    (UNFINISHED.to_owned(), source.inode.to_string().into())
}

impl Move<'_> {
    /// Returns whether the destination has no directories.
    fn has_flat_target(&self) -> bool {
        self.route.target.layout == "OBJECT_STORE"
    }

    /// Creates the destination of a directory, unless it exists or the bucket needs none.
    async fn create_directory(&self, mode: Option<u32>, marks: bool) -> Result<()> {
        let Self { shell, to, info, .. } = self;
        if self.has_flat_target() {
            let has_attributes = FileStatus::from(info.clone()).attributes().any(|(name, _)| name != UNFINISHED);
            ensure!(!has_attributes, "it has extended attributes, and the destination has no directories");
        } else {
            let (bucket, path, attributes) = (Some(to.bucket.clone()), to.path.clone(), self.initial_attributes(mode));
            let request = om::CreateDirectory { bucket, path, attributes, only_last: true };
            shell.connection.client.create_directory(&shell.context(), request).await?;
        }
        if marks {
            self.set(om::SetAttributes { extended: [unfinished_mark(info)].into(), ..Default::default() }).await?;
        }
        if !has_same_metadata(info, &om::KeyInfo::default())? {
            self.put_marker().await?;
        }
        Ok(())
    }

    /// Stores a directory with its headers, user metadata and tags, as S3 clients do.
    async fn put_marker(&self) -> Result<()> {
        let Self { shell, route, to, info, .. } = self;
        let (client, bucket, key) = (&shell.connection.client, Some(to.bucket.clone()), to.join(b"").path);
        let request = om::CommitKey {
            bucket: bucket.clone(),
            key: key.clone(),
            meta: Some(inherited_meta(info, Inherit::ALL)?),
            conditions: Some(om::Conditions { if_absent: self.has_flat_target(), ..om::Conditions::default() }),
            bucket_id: route.target.id,
            ..om::CommitKey::default()
        };
        match client.commit_key(&shell.context(), request).await {
            Err(error) if error.code == ErrorCode::KeyAlreadyExists => {
                let found =
                    client.lookup_key(&shell.context(), om::LookupKey { bucket, key, ..Default::default() }).await?;
                let is_kept = has_same_metadata(info, &om::KeyInfo::default())?
                    || has_same_metadata(info, &found.info.unwrap_or_default())?;
                ensure!(is_kept, error);
                Ok(())
            }
            committed => Ok(committed.map(drop)?),
        }
    }
}
