//! The commands that print metadata, in the formats of `hdfs dfs`: `ls` and `stat`.

use std::cmp::Reverse;
use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use futures::TryStreamExt;
use ozone_client::fs::is_broken_link;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};

use super::{FsShell, visit};
use crate::{apache, past_time, render};

// The arguments of `ls`.
#[derive(Args, Debug)]
pub struct ListArgs {
    /// List subdirectories recursively
    #[arg(short = 'R')]
    recursive: bool,
    /// List directories themselves instead of their contents
    #[arg(short = 'd')]
    directory: bool,
    /// Print sizes with units, such as 1.50 MiB (`-h` also works)
    #[arg(short = 'H', long = "human")]
    human: bool,
    /// Print only the paths
    #[arg(short = 'C')]
    only_paths: bool,
    /// Sort by modification time, newest first
    #[arg(short = 't')]
    by_time: bool,
    /// Sort by size, largest first
    #[arg(short = 'S')]
    by_size: bool,
    /// Show and sort by the access time instead of the modification time
    #[arg(short = 'u')]
    access_time: bool,
    /// Ignored, because control characters are always escaped; accepted for compatibility with Hadoop
    #[arg(id = "quote", short = 'q', hide = true)]
    _quote: bool,
    /// Reverse the order
    #[arg(short = 'r')]
    reversed: bool,
    /// Paths or globs to list, such as /VOLUME/BUCKET/DIR
    #[arg(required = true)]
    paths: Vec<String>,
}

/// Formats a timestamp in the local zone. Unlike Hadoop's, it has seconds, so that `--as-of` of it includes its file.
fn format_time(ms: u64) -> String {
    past_time::local_as(ms, if apache::is_selected() { "%F %R" } else { "%F %T" })
}

pub fn format_size(bytes: u64, human: bool) -> String {
    match human {
        true if apache::is_selected() => super::capacity::format_size(bytes),
        true => render::bytes(bytes),
        false => bytes.to_string(),
    }
}

/// Formats the type and permissions of a file, such as `drwxr-xr-x`.
fn format_mode(status: &FileStatus) -> String {
    let mut text = if status.is_directory { "d" } else { "-" }.to_owned();
    for shift in [6, 3, 0] {
        text += &ozone_client::fs::acl::format_permissions((status.mode >> shift & 7) as u8);
    }
    if status.mode & 0o1000 != 0 {
        text.pop();
        text.push(if status.mode & 1 == 0 { 'T' } else { 't' });
    }
    text
}

/// Returns the path of the entry `name` in the directory `path`.
pub fn child_path(path: &str, name: &[u8]) -> String {
    format!("{}/{}", path.trim_end_matches('/'), String::from_utf8_lossy(name))
}

impl ListArgs {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        visit::matches(shell, &self.paths, async |path| {
            let location = shell.resolve(path)?;
            let status = shell.fs.status(&shell.context(), &location).await?;
            if self.directory || !status.is_directory {
                return Ok(writeln!(io::stdout(), "{}", self.lines(&[status], |_| path.to_owned()).concat())?);
            }
            self.list_directory(shell, path, &location).await
        })
        .await
    }

    /// Keeps the whole directory in memory only if it must be sorted or counted.
    async fn list_directory(&self, shell: &FsShell, path: &str, location: &ResolvedPath) -> Result<()> {
        let print = async |entries: &[FileStatus]| {
            for (entry, line) in entries.iter().zip(self.lines(entries, |name| child_path(path, name))) {
                writeln!(io::stdout(), "{line}")?;
                if self.recursive && entry.is_directory {
                    let path = child_path(path, &entry.name);
                    let child = location.join(&entry.name)?;
                    skip_unlistable_bucket(location, Box::pin(self.list_directory(shell, &path, &child)).await)?;
                }
            }
            anyhow::Ok(())
        };
        let fs = if self.recursive { shell.fs.with_whole_listings() } else { shell.fs.clone() };
        let mut entries = fs.entries(|| shell.context(), location);
        if !(self.by_time || self.by_size || self.reversed || apache::is_selected()) {
            while let Some(entry) = entries.try_next().await? {
                print(&[entry]).await?;
            }
            return Ok(());
        }
        let mut entries: Vec<FileStatus> = entries.try_collect().await?;
        if self.by_time || self.by_size {
            entries.sort_by_key(|entry| Reverse(if self.by_time { self.time_of(entry) } else { entry.length }));
        }
        if self.reversed {
            entries.reverse();
        }
        if let Some(line) = apache::fs::found(entries.len()).filter(|_| !self.recursive && !self.only_paths) {
            writeln!(io::stdout(), "{line}")?;
        }
        print(&entries).await
    }

    fn time_of(&self, status: &FileStatus) -> u64 {
        if self.access_time { status.accessed_ms } else { status.modified_ms }
    }

    /// Formats one line for each entry. `path_of` returns an entry's path from its name.
    fn lines(&self, entries: &[FileStatus], path_of: impl Fn(&[u8]) -> String) -> Vec<String> {
        let path = |status: &FileStatus| render::name(path_of(&status.name).as_bytes());
        if self.only_paths {
            return entries.iter().map(path).collect();
        }
        let rows = entries.iter().map(|status| {
            let replication = if status.is_directory { "-".to_owned() } else { status.replication.to_string() };
            let owner = status.owner.clone();
            let group = status.group().to_owned();
            let rest = format!("{} {}", format_time(self.time_of(status)), path(status));
            [format_mode(status), replication, owner, group, format_size(status.length, self.human), rest]
        });
        if apache::is_selected() {
            return apache::fs::listing(&rows.collect::<Vec<_>>()).collect();
        }
        rows.map(|[mode, copies, owner, group, size, rest]| {
            format!("{mode}{copies:>4} {owner:<10} {group:<10} {size:>12} {rest}")
        })
        .collect()
    }
}

/// Returns the `outcome` of processing an entry of `parent`. If the entry is a bucket that cannot be listed, prints a
/// warning instead of failing, so that the rest of the volume is still processed.
pub fn skip_unlistable_bucket(parent: &ResolvedPath, outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if matches!(parent, ResolvedPath::Volume(_)) && is_unlistable(&error) => {
            writeln!(io::stderr(), "skipped: {error}")?;
            Ok(())
        }
        outcome => outcome,
    }
}

/// Returns whether `error` means that a bucket's layout has no directories, or that the bucket is a broken link.
pub fn is_unlistable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.code == ErrorCode::NotSupported || is_broken_link(error))
}

/// Calls `visit` for each entry of a directory, or fails if the user may not see them all.
pub async fn for_each_entry(
    shell: &FsShell,
    location: &ResolvedPath,
    mut visit: impl AsyncFnMut(FileStatus) -> Result<()>,
) -> Result<()> {
    let fs = shell.fs.with_whole_listings();
    let mut entries = fs.entries(|| shell.context(), location);
    while let Some(entry) = entries.try_next().await? {
        visit(entry).await?;
    }
    Ok(())
}

pub async fn stat(shell: &FsShell, format: &str, path: &str) -> Result<()> {
    let location = shell.resolve(path)?;
    let status = shell.fs.status(&shell.context(), &location).await?;
    let mut text = String::new();
    let mut characters = format.chars();
    while let Some(character) = characters.next() {
        if character != '%' {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('b') => text += &status.length.to_string(),
            Some('n') => text += &render::name(location.name()),
            Some('F') => text += if status.is_directory { "directory" } else { "regular file" },
            Some('o') => text += &status.block_size.to_string(),
            Some('r') => text += &status.replication.to_string(),
            Some('u') => text += &status.owner,
            Some('g') => text += status.group(),
            Some('a') => text += &format!("{:o}", status.mode),
            Some('y') if apache::is_selected() => text += &apache::fs::stat_time(status.modified_ms),
            Some('y') => text += &Utc::from_ms(status.modified_ms).format("%F %R").to_string(),
            Some('Y') => text += &status.modified_ms.to_string(),
            Some(other) => text.push(other),
            None => text.push('%'),
        }
    }
    writeln!(io::stdout(), "{text}")?;
    Ok(())
}
