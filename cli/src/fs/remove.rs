//! `ozone fs -rm` and `ozone fs -rmdir`.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::DeletePath;
use ozone_common::{Error, ErrorCode};

use super::list::for_each_entry;
use super::visit::Failures;
use super::{FsShell, globs};
use crate::apache;

// The arguments of `rm`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Delete directories and their contents recursively
    #[arg(short, short_alias = 'R')]
    recursive: bool,
    /// Do not fail if a path does not exist
    #[arg(short)]
    force: bool,
    /// Delete permanently, bypassing the trash
    #[arg(long = "skipTrash")]
    skip_trash: bool,
    /// Paths or globs to delete, such as /VOLUME/BUCKET/FILE
    #[arg(required = true)]
    paths: Vec<String>,
}

impl RemoveArgs {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        let mut failures = Failures::default();
        for glob in &self.paths {
            let matches = globs::expand_one(shell, glob, self.force).await;
            for path in failures.record_or_stop(glob, matches)?.unwrap_or_default() {
                // `BUCKET/*` also matches the trash. Skip it, because the other matches are being moved there.
                let is_trash = matches!(shell.resolve(&path)?, ResolvedPath::In(_, relative) if relative == ".Trash");
                if !is_trash || self.skip_trash || path == *glob {
                    failures.record_or_stop(&path, self.remove(shell, &path).await)?;
                }
            }
        }
        Ok(failures.exit_code())
    }

    async fn remove(&self, shell: &FsShell, path: &str) -> Result<()> {
        let location = shell.resolve(path)?;
        let recursive = self.recursive;
        let skip_trash = self.skip_trash;
        let has_existed = match &location {
            ResolvedPath::In(bucket, relative) if !relative.is_empty() => {
                let status = shell.fs.try_status(&shell.context(), &location).await?;
                if !recursive && status.is_some_and(|status| status.is_directory) {
                    let text = format!("`{path}`: Is a directory (use -r to delete it)");
                    return Err(Error::new(ErrorCode::NotAFile, text).into());
                }
                let bucket = Some(bucket.clone());
                let path = relative.clone();
                let request = DeletePath {
                    bucket,
                    path,
                    recursive,
                    to_trash: !skip_trash,
                    has_client_trash: shell.has_trash,
                    if_closed_at: 0,
                    if_revision: 0,
                };
                match shell.connection.client.delete_path(&shell.context(), request).await {
                    Ok(deleted) if !deleted.trash.is_empty() => return Ok(()),
                    Err(Error { code: ErrorCode::KeyNotFound, .. }) => false,
                    Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) if self.force => {
                        false
                    }
                    deleted => deleted.map(|_| true)?,
                }
            }
            ResolvedPath::In(bucket, _) if recursive => {
                // In Apache Ozone, `LINK/` stands for the contents of the link's source.
                let is_contents = apache::is_selected()
                    && path.ends_with('/')
                    && !shell.is_bucket(bucket).await?
                    && shell.fs.try_status(&shell.context(), &location).await?.is_some();
                if !skip_trash && (is_contents || shell.is_bucket(bucket).await?) {
                    let text =
                        format!("cannot move bucket `{path}` to the trash; use --skipTrash to delete it permanently");
                    return Err(Error::invalid(text).into());
                }
                match is_contents {
                    true => delete_contents(shell, &location).await.map(|()| true)?,
                    false => shell.fs.delete(&shell.context(), &location, true).await?,
                }
            }
            _ => shell.fs.delete(&shell.context(), &location, recursive).await?,
        };
        match has_existed {
            true => Ok(apache::fs::print_deleted(path)?),
            false if self.force => Ok(()),
            false => Err(Error::new(ErrorCode::KeyNotFound, format!("`{path}`: No such file or directory")).into()),
        }
    }
}

async fn delete_contents(shell: &FsShell, directory: &ResolvedPath) -> Result<()> {
    for_each_entry(shell, directory, async |entry| {
        Ok(shell.fs.delete(&shell.context(), &directory.join(&entry.name)?, true).await.map(drop)?)
    })
    .await
}

/// Deletes an empty directory. With `may_keep`, it is no error if the directory has entries.
pub async fn directory(shell: &FsShell, path: &str, may_keep: bool) -> Result<()> {
    let location = shell.resolve(path)?;
    if !shell.fs.status(&shell.context(), &location).await?.is_directory {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}`: Is not a directory")).into());
    }
    let not_empty = [ErrorCode::DirectoryNotEmpty, ErrorCode::BucketNotEmpty, ErrorCode::VolumeNotEmpty];
    match shell.fs.delete(&shell.context(), &location, false).await {
        Err(error) if may_keep && not_empty.contains(&error.code) => Ok(()),
        deleted => Ok(deleted.map(drop)?),
    }
}
