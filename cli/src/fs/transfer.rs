//! The commands that read or write file data: `touchz`, `put`, `moveFromLocal`, `get`, `cat`, `tail` and `checksum`.

use std::fs::{File, FileTimes, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use ozone_client::fs::Creation;
use ozone_client::fs::checksum::FileChecksum;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{ObjectMeta, SetAttributes};

use super::list::for_each_entry;
use super::threads::{Queue, Tuning};
use super::visit::{self, Failures};
use super::{FsShell, address, globs, split_last};
use crate::exit::Usage;
use crate::render;
use crate::sh::file::{BackgroundWriter, DownloadTarget, check_named_directory, write_hashed};

// The arguments of `put` and `moveFromLocal`.
#[derive(Args, Debug)]
pub struct PutArgs {
    /// Overwrite existing files
    #[arg(short)]
    pub force: bool,
    /// Keep the permissions and the access and modification times
    #[arg(short)]
    pub preserve: bool,
    #[command(flatten)]
    pub tuning: Tuning,
    /// Local sources (for `put`, `-` reads stdin), then the destination, such as /VOLUME/BUCKET/DIR
    #[arg(required = true, num_args = 2..)]
    pub paths: Vec<String>,
}

// The arguments of `get`.
#[derive(Args, Debug)]
pub struct GetArgs {
    /// Overwrite existing local files
    #[arg(short)]
    pub force: bool,
    /// Keep the permissions and the access and modification times
    #[arg(short)]
    pub preserve: bool,
    #[command(flatten)]
    pub tuning: Tuning,
    /// Source paths or globs, then the local destination; with one argument, download to the current directory
    #[arg(required = true, num_args = 1..)]
    pub paths: Vec<String>,
}

/// Returns the path of a local argument, which may be a `file:` URI.
fn local(argument: &str) -> &Path {
    address::local(argument).unwrap_or(argument).as_ref()
}

/// Returns the options with which these commands create files.
pub const fn create_options(overwrite: bool) -> Creation {
    Creation { overwrite, mode: 0o666, block_size: 0, only_last: true }
}

pub async fn touch(shell: &FsShell, path: &str) -> Result<()> {
    let location = shell.resolve_checked(path).await?;
    if shell
        .fs
        .try_status(&shell.context(), &location)
        .await?
        .is_some_and(|status| status.is_directory || status.length != 0)
    {
        bail!("`{path}`: Not a zero-length file");
    }
    address::require_file_name(path)?;
    create_empty(shell, &location, true).await
}

/// Creates an empty file in an existing directory.
pub async fn create_empty(shell: &FsShell, location: &ResolvedPath, overwrite: bool) -> Result<()> {
    upload(shell, io::empty(), Path::new("/dev/null"), location, create_options(overwrite)).await
}

/// Uploads everything that `from`, the local file `name`, yields as one file.
async fn upload(
    shell: &FsShell,
    from: impl io::Read + Send + 'static,
    name: &Path,
    to: &ResolvedPath,
    options: Creation,
) -> Result<()> {
    let mut writer = shell.fs.begin(&shell.context(), to, options).await?;
    let mut upload = shell.fs.admit(&shell.context(), to, options, None).await?;
    let write = async |chunk| Ok(upload.write(&mut writer, chunk).await?);
    let mut meta = ObjectMeta::default();
    write_hashed(from, name, &shell.md5_pool, write).await?.describe(&mut meta);
    writer.renew(&shell.context());
    let written = writer.finish().await?;
    let committed = shell.fs.finish_with_meta(&shell.context(), to, options, written, meta).await;
    upload.finish(committed.as_ref().err());
    Ok(committed?)
}

pub async fn put(shell: &FsShell, args: &PutArgs) -> Result<ExitCode> {
    let (from, to) = split_last(&args.paths);
    args.tuning
        .sources(from, async |path| {
            let stored = match path {
                "-" => {
                    address::require_file_name(to)?;
                    let to = shell.resolve_checked(to).await?;
                    upload(shell, io::stdin(), path.as_ref(), &to, create_options(args.force)).await
                }
                _ => put_one(shell, local(path), &destination(shell, local(path), args).await?, args, false).await,
            };
            visit::blame_destination(to, stored)
        })
        .await
}

/// Uploads like [`put`], and deletes each local file once its upload is committed.
pub async fn move_from_local(shell: &FsShell, args: &PutArgs) -> Result<ExitCode> {
    let (from, _) = split_last(&args.paths);
    if from.iter().any(|path| path == "-") {
        return Err(Usage("stdin (`-`) cannot be moved; use -put".into()).into());
    }
    let mut failures = Failures::default();
    // Even with -t, sources move in turn. Two directories of one name could otherwise overwrite each other's files.
    for path in from {
        // Without a trailing slash, a symbolic link is recognized as one.
        let source: std::path::PathBuf = local(path).components().collect();
        let moved = async {
            let to = destination(shell, &source, args).await?;
            let existing = shell.fs.try_status(&shell.context(), &to).await?;
            ensure!(!existing.is_some_and(|status| status.is_directory), "`{path}`: the destination directory exists");
            put_one(shell, &source, &to, args, true).await
        };
        failures.record(moved.await)?;
    }
    Ok(failures.exit_code())
}

/// Returns the path in the cluster to which a local source is uploaded.
async fn destination(shell: &FsShell, source: &Path, args: &PutArgs) -> Result<ResolvedPath> {
    let (from, to) = split_last(&args.paths);
    let name = local_name(source).with_context(|| format!("`{}`", source.display()))?;
    shell.resolve_destination(to, &name, from.len() > 1).await
}

/// Returns the last component of a local path, without following a symbolic link. Only a path that has no such
/// component, such as `.`, is canonicalized first.
fn local_name(path: &Path) -> io::Result<Vec<u8>> {
    let named = if path.file_name().is_some() { path.to_owned() } else { path.canonicalize()? };
    Ok(named.file_name().unwrap_or_default().as_encoded_bytes().to_vec())
}

/// Uploads a file or directory tree. With `is_move`, deletes what was uploaded, but never follows a symbolic link to do
/// so.
#[expect(clippy::disallowed_methods, reason = "the files are the user's, not the cluster's")]
async fn put_one(shell: &FsShell, from: &Path, to: &ResolvedPath, args: &PutArgs, is_move: bool) -> Result<()> {
    let error_context = || format!("`{}`", from.display());
    let before = from.metadata().with_context(error_context)?;
    ensure!(!is_move || before.is_file() || before.is_dir(), "`{}` is not a regular file", from.display());
    let is_real_directory = before.is_dir() && !from.is_symlink();
    if before.is_dir() {
        shell.fs.make_directory(&shell.context(), to, 0o777, true).await?;
        let mut entries =
            from.read_dir().with_context(error_context)?.collect::<io::Result<Vec<_>>>().with_context(error_context)?;
        entries.sort_by_key(std::fs::DirEntry::file_name);
        let mut queue = Queue::new(&args.tuning);
        for entry in entries {
            let from = entry.path();
            let to = to.join(entry.file_name().as_encoded_bytes())?;
            let is_directory = from.is_dir();
            let copy = async move { Box::pin(put_one(shell, &from, &to, args, is_move && is_real_directory)).await };
            queue.add(is_directory, copy).await?;
        }
        queue.run().await?;
    } else {
        let _turn = args.tuning.turn().await?;
        let file = File::open(from).with_context(error_context)?;
        Box::pin(upload(shell, file, from, to, create_options(args.force))).await.with_context(error_context)?;
    }
    if args.preserve {
        let to_ms = |seconds: i64, nanoseconds: i64| u64::try_from(seconds * 1000 + nanoseconds / 1_000_000).ok();
        let change = SetAttributes {
            mode: Some(before.mode() & 0o1777),
            modified_ms: to_ms(before.mtime(), before.mtime_nsec()),
            accessed_ms: to_ms(before.atime(), before.atime_nsec()),
            ..SetAttributes::default()
        };
        shell.preserve(false, to, change).await.with_context(error_context)?;
    }
    if !is_move {
        return Ok(());
    }
    let after = from.metadata().with_context(error_context)?;
    let state = |file: &std::fs::Metadata| (file.ino(), file.len(), file.mtime(), file.mtime_nsec());
    if !before.is_dir() && state(&before) != state(&after) {
        bail!("`{}` changed during the upload, so it was not deleted", from.display());
    }
    let removed = if is_real_directory { std::fs::remove_dir(from) } else { std::fs::remove_file(from) };
    removed.with_context(|| format!("`{}` was uploaded, but cannot be deleted", from.display()))
}

pub async fn get(shell: &FsShell, args: &GetArgs) -> Result<ExitCode> {
    let (from, to) = if args.paths.len() == 1 { (&args.paths[..], ".") } else { split_last(&args.paths) };
    let (from, to) = (&globs::expand(shell, from).await?, local(to));
    check_named_directory(to)?;
    if from.len() > 1 && !to.is_dir() {
        bail!("`{}` must be a directory for multiple sources", to.display());
    }
    args.tuning
        .sources(from, async |path| {
            let location = shell.resolve(path)?;
            let to =
                if to.is_dir() { to.join(String::from_utf8_lossy(location.name()).as_ref()) } else { to.to_owned() };
            get_one(shell, &location, &to, args).await.with_context(|| format!("`{path}`"))
        })
        .await
}

#[expect(clippy::disallowed_methods, reason = "the directory is the user's, not the cluster's")]
async fn get_one(shell: &FsShell, from: &ResolvedPath, to: &Path, args: &GetArgs) -> Result<()> {
    let status = shell.fs.status(&shell.context(), from).await?;
    let preserve = |file: &File| {
        let time = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        file.set_times(FileTimes::new().set_accessed(time(status.accessed_ms)).set_modified(time(status.modified_ms)))?;
        file.set_permissions(Permissions::from_mode(status.mode & 0o1777))
    };
    if status.is_directory {
        std::fs::create_dir_all(to).with_context(|| format!("`{}`", to.display()))?;
        let mut queue = Queue::new(&args.tuning);
        for_each_entry(shell, from, async |entry| {
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            if name.contains('/') || name == ".." {
                bail!("`{name}` is not a valid local file name");
            }
            let from = from.join(&entry.name)?;
            let to = to.join(name);
            queue.add(entry.is_directory, async move { Box::pin(get_one(shell, &from, &to, args)).await }).await
        })
        .await?;
        queue.run().await?;
        if args.preserve {
            preserve(&File::open(to)?)?;
        }
        return Ok(());
    }
    let _turn = args.tuning.turn().await?;
    let target = DownloadTarget::new(to, from.name(), args.force)?;
    let (partial, file) = target.create_partial()?;
    let file = download(shell, from, 0, None, file).await?;
    if args.preserve {
        preserve(&file)?;
    }
    tokio::task::spawn_blocking(move || target.publish(partial, &file)).await??;
    Ok(())
}

/// Downloads a file into the writer `to`, from offset `skip` and up to `length` bytes.
pub async fn download<W: Write + Send + 'static>(
    shell: &FsShell,
    from: &ResolvedPath,
    skip: u64,
    length: Option<u64>,
    to: W,
) -> Result<W> {
    let (_, mut reader) = shell.fs.open(&shell.context(), from, skip, length).await?;
    let sink = BackgroundWriter::new(to);
    while let Some(reader) = &mut reader
        && let Some(bytes) = reader.next().await?
        && sink.send(bytes).await
    {}
    Ok(sink.finish().await?)
}

/// Writes a file to stdout, or only its `last` bytes.
pub async fn cat(shell: &FsShell, path: &str, last: Option<u64>) -> Result<()> {
    let location = shell.resolve(path)?;
    let length = shell.fs.status(&shell.context(), &location).await?.length;
    let skip = last.map_or(0, |last| length.saturating_sub(last));
    download(shell, &location, skip, None, io::stdout()).await.with_context(|| format!("`{path}`"))?;
    Ok(())
}

/// Prints a file's path, checksum algorithm and checksum.
pub async fn checksum(shell: &FsShell, path: &str) -> Result<()> {
    let error_context = || format!("`{path}`");
    let (status, reader) =
        shell.fs.open(&shell.context(), &shell.resolve(path)?, 0, None).await.with_context(error_context)?;
    let sum = FileChecksum::read(&status, reader).await.with_context(error_context)?;
    writeln!(io::stdout(), "{}\t{}\t{}", render::name(path.as_bytes()), sum.algorithm, hex::encode(&sum.bytes))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_is_uploaded_under_its_own_name() {
        let dir = tempfile::tempdir().unwrap();
        let target = tempfile::tempdir_in(dir.path()).unwrap();
        let link = dir.path().join("latest");
        std::os::unix::fs::symlink(target.path(), &link).unwrap();
        assert_eq!(local_name(&link).unwrap(), b"latest");
        assert_eq!(local_name(&link.join("..")).unwrap(), dir.path().file_name().unwrap().as_encoded_bytes());
    }
}
