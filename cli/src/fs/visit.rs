//! Applies a command to each of its paths. As in Hadoop, a failure on one path is reported, the command continues with
//! the others, and its exit code is 1.

use std::process::ExitCode;

use anyhow::Result;
use futures::TryStreamExt;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};

use super::list::{child_path, is_unlistable};
use super::{FsShell, globs};
use crate::{apache, exit};

/// An existing file or directory that a command applies to.
pub struct Item {
    /// The path in the form in which the user gave it.
    pub path: String,
    pub location: ResolvedPath,
    pub status: FileStatus,
}

impl Item {
    /// Looks up a path that must exist.
    pub async fn find(shell: &FsShell, path: String) -> Result<Self> {
        let location = shell.resolve(&path)?;
        match shell.fs.try_status(&shell.context(), &location).await? {
            Some(status) => Ok(Self { path, location, status }),
            None => Err(Error::new(ErrorCode::KeyNotFound, format!("`{path}`: No such file or directory")).into()),
        }
    }

    /// Fails if the item is a directory.
    pub fn require_file(&self) -> Result<()> {
        anyhow::ensure!(!self.status.is_directory, "Is a directory");
        Ok(())
    }
}

/// Records whether a command has failed on any path.
#[derive(Default)]
pub struct Failures {
    has_failed: bool,
}

impl Failures {
    /// Returns the value of a successful step. Reports a failure that concerns only one path, and returns `None`.
    ///
    /// # Errors
    /// Returns the errors that end the whole command, such as an invalid command line or an unreachable cluster.
    pub fn record<T>(&mut self, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if exit::ends_command(&error) => Err(error),
            Err(error) => {
                // The command goes on, and ends with `Self::exit_code`.
                let _ = exit::report("ozone", &error);
                self.has_failed = true;
                Ok(None)
            }
        }
    }

    /// Like [`Self::record`], for the commands that stop at the first failure unless Ozone's rendering is selected.
    pub fn record_or_stop<T>(&mut self, path: &str, outcome: Result<T>) -> Result<Option<T>> {
        if !apache::is_selected() {
            return outcome.map(Some);
        }
        let names_path = |error: &anyhow::Error| error.to_string().starts_with('`') || exit::ends_command(error);
        self.record(
            outcome.map_err(|error| if names_path(&error) { error } else { error.context(format!("`{path}`")) }),
        )
    }

    /// Returns the command's exit code.
    pub fn exit_code(&self) -> ExitCode {
        if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}

/// Returns the exit code of a command that has a single step.
pub fn once(outcome: Result<()>) -> Result<ExitCode> {
    let mut failures = Failures::default();
    failures.record(outcome)?;
    Ok(failures.exit_code())
}

/// Names the destination `to` in an error that it has caused, as Hadoop does.
pub fn blame_destination(to: &str, outcome: Result<()>) -> Result<()> {
    outcome.map_err(|error| match error.downcast_ref::<Error>().map(|cause| cause.code) {
        Some(ErrorCode::KeyAlreadyExists | ErrorCode::DirectoryNotFound) if apache::is_selected() => {
            error.context(format!("`{to}`"))
        }
        _ => error,
    })
}

/// Calls `visit` for each path. See [`Failures::record_or_stop`].
pub async fn paths(paths: &[String], mut visit: impl AsyncFnMut(&str) -> Result<()>) -> Result<ExitCode> {
    let mut failures = Failures::default();
    for path in paths {
        failures.record_or_stop(path, visit(path).await)?;
    }
    Ok(failures.exit_code())
}

/// Like [`paths`], for the matches of globs.
pub async fn matches(
    shell: &FsShell,
    globs: &[String],
    visit: impl AsyncFnMut(&str) -> Result<()>,
) -> Result<ExitCode> {
    let mut failures = Failures::default();
    let mut all = Vec::new();
    for glob in globs {
        all.extend(failures.record_or_stop(glob, globs::expand_one(shell, glob, false).await)?.unwrap_or_default());
    }
    failures.has_failed |= paths(&all, visit).await? != ExitCode::SUCCESS;
    Ok(failures.exit_code())
}

/// Calls `visit` for each match of the globs in `paths`, and if `recursive` also for everything below each match. A
/// directory comes before its entries.
pub async fn each(
    shell: &FsShell,
    paths: &[String],
    recursive: bool,
    mut visit: impl AsyncFnMut(&Item) -> Result<()>,
) -> Result<ExitCode> {
    paths.iter().try_for_each(|path| shell.resolve(path).map(drop))?;
    let mut failures = Failures::default();
    for glob in paths {
        for path in failures.record(globs::expand_one(shell, glob, false).await)?.unwrap_or_default() {
            if let Some(item) = failures.record(Item::find(shell, path).await)? {
                walk(shell, &item, recursive, &mut visit, &mut failures).await?;
            }
        }
    }
    Ok(failures.exit_code())
}

async fn walk(
    shell: &FsShell,
    item: &Item,
    recursive: bool,
    visit: &mut impl AsyncFnMut(&Item) -> Result<()>,
    failures: &mut Failures,
) -> Result<()> {
    let with_path = |error: anyhow::Error| error.context(format!("`{}`", item.path));
    failures.record(visit(item).await.map_err(with_path))?;
    if !recursive || !item.status.is_directory {
        return Ok(());
    }
    let is_bucket = matches!(&item.location, ResolvedPath::In(_, path) if path.is_empty());
    let fs = shell.fs.with_whole_listings();
    let mut entries = fs.entries(|| shell.context(), &item.location);
    loop {
        let next = entries.try_next().await.map_err(anyhow::Error::from);
        if let Err(error) = &next
            && is_bucket
            && is_unlistable(error)
        {
            print_stderr(format_args!("skipped: {error}"));
            return Ok(());
        }
        let Some(Some(status)) = failures.record(next.map_err(with_path))? else { return Ok(()) };
        let child =
            Item { path: child_path(&item.path, &status.name), location: item.location.join(&status.name)?, status };
        Box::pin(walk(shell, &child, true, visit, failures)).await?;
    }
}
