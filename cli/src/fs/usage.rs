//! `ozone fs -du` and `ozone fs -count`.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use ozone_client::fs::Summary;
use ozone_client::fs::path::ResolvedPath;

use super::list::{child_path, for_each_entry, format_size, skip_unlistable_bucket};
use super::{FsShell, visit};
use crate::render;

// The arguments that `du` and `count` share.
#[derive(Args, Debug)]
struct Common {
    /// Print sizes with units, such as 1.50 MiB (`-h` also works)
    #[arg(short = 'H', long = "human")]
    human: bool,
    /// Print the names of the columns first
    #[arg(short = 'v')]
    header: bool,
    /// Exclude the space that only snapshots retain, except from quotas
    #[arg(short = 'x')]
    without_snapshots: bool,
    /// Paths or globs to measure, such as /VOLUME/BUCKET/DIR
    #[arg(required = true)]
    paths: Vec<String>,
}

// The arguments of `du`.
#[derive(Args, Debug)]
pub struct DiskUsageArgs {
    /// Show one total for each path instead of one line for each of its entries
    #[arg(short)]
    summary: bool,
    #[command(flatten)]
    common: Common,
}

impl DiskUsageArgs {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        if self.common.header {
            writeln!(io::stdout(), "{:<12} DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS FULL_PATH_NAME", "SIZE")?;
        }
        visit::matches(shell, &self.common.paths, async |path| {
            let location = shell.resolve(path)?;
            if self.summary || !shell.fs.status(&shell.context(), &location).await?.is_directory {
                return self.print(shell, path, &location).await;
            }
            for_each_entry(shell, &location, async |entry| {
                let printed = self.print(shell, &child_path(path, &entry.name), &location.join(&entry.name)?).await;
                skip_unlistable_bucket(&location, printed)
            })
            .await
        })
        .await
    }

    async fn print(&self, shell: &FsShell, path: &str, location: &ResolvedPath) -> Result<()> {
        let used = shell.fs.summary(&shell.context(), location).await?.used;
        let excluded = if self.common.without_snapshots { used.snapshot_space } else { 0 };
        let sizes = [used.length, used.space_consumed.saturating_sub(excluded)];
        let [length, replicated] = sizes.map(|bytes| format_size(bytes, self.common.human));
        Ok(writeln!(io::stdout(), "{length:<12} {replicated:<12} {}", render::name(path.as_bytes()))?)
    }
}

// The arguments of `count`.
#[derive(Args, Debug)]
pub struct CountArgs {
    /// Start each line with the name quota, remaining names, space quota and remaining space
    #[arg(short = 'q')]
    quotas: bool,
    /// Print only those four columns
    #[arg(short = 'u')]
    only_quotas: bool,
    #[command(flatten)]
    common: Common,
}

impl CountArgs {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        let human = self.common.human;
        if self.common.header {
            let quotas = ["QUOTA", "REM_QUOTA", "SPACE_QUOTA", "REM_SPACE_QUOTA"];
            self.print(quotas, ["DIR_COUNT", "FILE_COUNT", "CONTENT_SIZE"], "PATHNAME")?;
        }
        visit::matches(shell, &self.common.paths, async |path| {
            let Summary { used, quota_names, quota_bytes } =
                shell.fs.summary(&shell.context(), &shell.resolve(path)?).await?;
            let (names, names_left) = format_quota(quota_names, used.files + used.directories, false);
            let (space, space_left) = format_quota(quota_bytes, used.space_consumed, human);
            let counts = [used.directories.to_string(), used.files.to_string(), format_size(used.length, human)];
            self.print([names, names_left, space, space_left], counts, path)
        })
        .await
    }

    fn print<T: std::fmt::Display>(&self, quotas: [T; 4], counts: [T; 3], path: &str) -> Result<()> {
        let [names, names_left, space, space_left] = quotas;
        let [directories, files, length] = counts;
        if self.quotas || self.only_quotas {
            write!(io::stdout(), "{names:>12} {names_left:>15} {space:>15} {space_left:>15} ")?;
        }
        if !self.only_quotas {
            write!(io::stdout(), "{directories:>12} {files:>12} {length:>18} ")?;
        }
        Ok(writeln!(io::stdout(), "{}", render::name(path.as_bytes()))?)
    }
}

/// Formats a quota and its remaining amount.
fn format_quota(limit: Option<u64>, used: u64, human: bool) -> (String, String) {
    let Some(limit) = limit else { return ("none".to_owned(), "inf".to_owned()) };
    let sign = if used > limit { "-" } else { "" };
    (format_size(limit, human), format!("{sign}{}", format_size(limit.abs_diff(used), human)))
}
