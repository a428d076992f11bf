//! Moves files and directory trees to another bucket, several entries at a time.
//!
//! A directory is deleted only once it is empty, so an entry that was not moved stays at its path. The destination of
//! an unfinished tree has the extended attribute [`UNFINISHED`], by which the next command recognizes it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1 as om;
use ozone_common::name::split_snapshot;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use tokio::sync::Semaphore;

use super::file::has_same_metadata;
use super::{Location, Move, Route, way};
use crate::fs::FsShell;
use crate::fs::list::for_each_entry;
use crate::fs::visit::Failures;
use crate::fs::warnings::Warnings;
use crate::render;

/// LIMIT: the number of files that move at once, and of the running steps of each tree.
const CONCURRENCY: usize = 16;
/// LIMIT: the number of entries in one listing.
const PAGE: u32 = 1000;
/// The extended attribute of a directory into which a tree is moving. Its value is the inode ID of the source.
pub const UNFINISHED: &str = "user.ozone.moving-from";

/// Moves all `sources` to `to`. A failure is reported, and does not stop the other entries.
pub async fn move_all(shell: &FsShell, sources: &[String], to: &str) -> Result<ExitCode> {
    let mover = Mover {
        shell,
        failures: RefCell::default(),
        warnings: Warnings::default(),
        files: Semaphore::new(CONCURRENCY),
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
}

/// A directory whose entries are moving. Each of its steps and subdirectories holds a reference to it.
struct Directory<'a> {
    entry: Move<'a>,
    mode: Option<u32>,
    /// `None` for the directory that the user has named.
    parent: Option<Rc<Self>>,
    has_entries: Cell<bool>,
    /// Whether an entry stays. Its failure has been reported.
    has_failure: Cell<bool>,
}

/// A part of the move of a tree. Steps wait on a stack, because a tree can be too deep for recursion.
enum Step<'a> {
    /// Lists the page of a directory that follows a name.
    List(Rc<Directory<'a>>, Bytes),
    /// Moves the file, or starts to move the subdirectory, that has a name.
    Enter(Rc<Directory<'a>>, Bytes),
    /// Ends the move of a directory that has no other steps left.
    Finish(Box<Directory<'a>>),
}

impl<'a> Directory<'a> {
    /// Drops a reference, and returns the directory's last step if it was the last one.
    fn release(this: Rc<Self>) -> Option<Step<'a>> {
        Rc::into_inner(this).map(|directory| Step::Finish(Box::new(directory)))
    }
}

impl Mover<'_> {
    /// Returns the value of a successful step. Reports a failure, or returns it if it ends the command.
    fn record<T>(&self, path: &dyn std::fmt::Display, outcome: Result<T>) -> Result<Option<T>> {
        self.failures.borrow_mut().record(outcome.with_context(|| format!("cannot move `{path}`")))
    }

    async fn move_source(&self, path: &str, to: &str, has_several_sources: bool) -> Result<()> {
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
            return Ok(());
        }
        let route = Route { source: source_bucket, target: target_bucket };
        let lost_bits = way::lost_bits(shell, &route, (&from, &to), &info).await?;
        let entry = Move { shell, route: &route, warnings: &self.warnings, from, to, info, lost_bits };
        if entry.info.is_directory { Box::pin(self.move_tree(entry)).await } else { self.move_file(&entry).await }
    }

    /// Returns whether an earlier command began to move the directory `source` to `target`.
    async fn is_unfinished(&self, target: &ResolvedPath, source: &om::KeyInfo) -> Result<bool> {
        let status = self.shell.fs.try_status(&self.shell.context(), target).await?;
        Ok(status.is_some_and(|status| status.is_directory && status.extended.contains(&unfinished_mark(source))))
    }

    async fn move_file(&self, entry: &Move<'_>) -> Result<()> {
        let _turn = self.files.acquire().await?;
        Box::pin(entry.move_file()).await
    }

    /// Moves a directory that the user has named. The failures of its entries are reported, and not returned.
    async fn move_tree(&self, entry: Move<'_>) -> Result<()> {
        let Move { shell, from, to, info, .. } = &entry;
        let snapshots = shell.fs.summary(&shell.context(), &from.resolved()).await?.used.snapshots;
        ensure!(snapshots == 0, "it has snapshots, which cannot move to another bucket; delete them first");
        let mut marks = false;
        if !entry.has_flat_target() && !self.is_unfinished(&to.resolved(), info).await? {
            marks = shell.fs.try_status(&shell.context(), &to.resolved()).await?.is_none();
            ensure!(marks, Error::new(ErrorCode::KeyAlreadyExists, format!("`{to}` exists")));
        }
        let mut waiting = vec![entry.start_directory(None, marks).await?];
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < CONCURRENCY
                && let Some(step) = waiting.pop()
            {
                running.push(self.run(step));
            }
            let Some(next) = running.next().await else { return Ok(()) };
            waiting.extend(next?);
        }
    }

    /// Runs a step, and returns those that follow from it. The last of them runs first.
    async fn run<'a>(&self, step: Step<'a>) -> Result<Vec<Step<'a>>> {
        let (directory, next) = match step {
            Step::List(directory, after) => {
                let next = self.record(&directory.entry.from, self.list(&directory, &after).await)?;
                (directory, next)
            }
            Step::Enter(directory, name) => {
                let next = self.record(&directory.entry.from.join(&name), self.enter(&directory, &name).await)?;
                (directory, next)
            }
            Step::Finish(directory) => {
                let is_moved = self.record(&directory.entry.from, self.finish(&directory).await)? == Some(true);
                let Some(parent) = directory.parent else { return Ok(Vec::new()) };
                (parent, is_moved.then(Vec::new))
            }
        };
        directory.has_failure.update(|has_failure| has_failure || next.is_none());
        Ok(next.into_iter().flatten().chain(Directory::release(directory)).collect())
    }

    async fn list<'a>(&self, directory: &Rc<Directory<'a>>, after: &[u8]) -> Result<Vec<Step<'a>>> {
        let fs = self.shell.fs.with_whole_listings();
        let page = fs.list(&self.shell.context(), &directory.entry.from.resolved(), after, PAGE).await?;
        // The listing of a file has one entry without a name.
        ensure!(page.entries.iter().all(|entry| !entry.name.is_empty()), "a file replaced it during the move");
        directory.has_entries.update(|has_entries| has_entries || !page.entries.is_empty());
        let rest =
            page.entries.last().filter(|_| page.more).map(|last| Step::List(directory.clone(), last.name.clone()));
        let entries = page.entries.into_iter().rev().map(|entry| Step::Enter(directory.clone(), entry.name));
        Ok(rest.into_iter().chain(entries).collect())
    }

    async fn enter<'a>(&self, parent: &Rc<Directory<'a>>, name: &[u8]) -> Result<Vec<Step<'a>>> {
        let (from, to) = (parent.entry.from.join(name), parent.entry.to.join(name));
        let entry = Move { info: from.info(self.shell).await?, from, to, lost_bits: 0, ..parent.entry };
        match entry.info.is_directory {
            true => Ok(vec![entry.start_directory(Some(parent.clone()), false).await?]),
            false => self.move_file(&entry).await.map(|()| Vec::new()),
        }
    }

    /// Gives the new directory its attributes, and deletes the old one if it is empty. Returns whether it was.
    async fn finish(&self, directory: &Directory<'_>) -> Result<bool> {
        let entry @ Move { shell, from, to, .. } = &directory.entry;
        let revision = entry.unchanged_revision().await?;
        if !entry.has_flat_target() {
            entry.keep_attributes(to.info(shell).await?, directory.mode).await?;
        } else if !directory.has_entries.get() && !directory.has_failure.get() {
            entry.put_marker().await?;
        }
        if directory.has_failure.get() {
            return Ok(false);
        }
        if let Err(error) = from.join(b"").delete(shell, revision).await {
            if error.code == ErrorCode::DirectoryNotEmpty {
                let report = async |added: FileStatus| {
                    let reason = anyhow::anyhow!("it was created during the move; run the command again");
                    self.record::<()>(&from.join(&added.name), Err(reason)).map(drop)
                };
                for_each_entry(shell, &from.resolved(), report).await?;
            }
            return Err(error.into());
        }
        if directory.parent.is_none() && !entry.has_flat_target() {
            let change = om::SetAttributes { removed: vec![UNFINISHED.to_owned()], ..om::SetAttributes::default() };
            if let Err(error) = entry.set(change).await {
                self.warnings.add(to, format!("cannot remove the extended attribute `{UNFINISHED}`: {error}"));
            }
        }
        Ok(true)
    }
}

fn unfinished_mark(source: &om::KeyInfo) -> (String, Bytes) {
    (UNFINISHED.to_owned(), source.inode.to_string().into())
}

impl<'a> Move<'a> {
    /// Starts to move a directory, and returns its first step. With `marks`, the new one is marked as unfinished.
    async fn start_directory(self, parent: Option<Rc<Directory<'a>>>, marks: bool) -> Result<Step<'a>> {
        let mode = self.mode()?;
        self.shell.fs.check_removable(&self.shell.context(), &self.from.resolved(), true).await?;
        self.create_directory(mode, marks).await?;
        let (has_entries, has_failure) = Default::default();
        Ok(Step::List(Rc::new(Directory { entry: self, mode, parent, has_entries, has_failure }), Bytes::new()))
    }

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
