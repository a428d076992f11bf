//! `ozone fs -cp`.

use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use ozone_client::fs::acl::{AclEntry, Kind};
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::fs::{Creation, Inode};
use ozone_client::proto::om::v1::SetAttributes;
use ozone_common::name::POSIX_ACL;
use ozone_common::{Error, ErrorCode};

use super::list::for_each_entry;
use super::threads::{Queue, Tuning};
use super::transfer::{self, GetArgs, PutArgs, create_options};
use super::warnings::Warnings;
use super::{FsShell, address, globs, is_bucket_root, split_last, visit};
use crate::exit::Usage;
use crate::sh::put::lost_encryption;

// The arguments of `cp`.
#[derive(Args, Debug)]
pub struct CopyArgs {
    /// Overwrite existing files
    #[arg(short)]
    force: bool,
    /// Keep the times (t), owner (o), permissions (p), ACL (a) or extended attributes (x), as in -ptopax; -p is -ptop
    #[arg(short, value_name = "LETTERS", num_args = 0..=1, require_equals = true, default_missing_value = "top")]
    preserve: Option<String>,
    /// Write new data instead of sharing the sources' blocks
    #[arg(long)]
    no_share: bool,
    #[command(flatten)]
    tuning: Tuning,
    /// Source paths or globs, then the destination, which must be a directory if there are several sources
    #[arg(required = true, num_args = 2..)]
    paths: Vec<String>,
}

impl CopyArgs {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        let (from, to) = split_last(&self.paths);
        let letters = self.preserve.as_deref().unwrap_or_default();
        let is_valid = letters.chars().all(|letter| "topax".contains(letter));
        ensure!(is_valid, Usage(format!("invalid option -p{letters}: expected letters of `topax`")));
        let is_download = address::local(to).is_some();
        if is_download || from.iter().all(|path| address::local(path).is_some()) {
            ensure!(letters.is_empty(), Usage("-p is not supported with file://; use -put -p or -get -p".into()));
            let Self { force, tuning, paths, .. } = self;
            let preserve = false;
            return match is_download {
                true => transfer::get(shell, &GetArgs { force, preserve, tuning, paths }).await,
                false => transfer::put(shell, &PutArgs { force, preserve, tuning, paths }).await,
            };
        }
        let from = globs::expand(shell, from).await?;
        let warnings = Warnings::default();
        self.tuning
            .sources(&from, async |path| {
                let location = shell.resolve(path)?;
                let target = shell.resolve_destination(to, location.name(), from.len() > 1).await?;
                if is_within(&target, &location) || is_within_link(shell, &target, &location).await? {
                    bail!("cannot copy `{path}` into itself");
                }
                let copied = self.copy(shell, &warnings, &location, &target).await.with_context(|| format!("`{path}`"));
                visit::blame_destination(to, copied)
            })
            .await
    }

    async fn copy(&self, shell: &FsShell, warnings: &Warnings, from: &ResolvedPath, to: &ResolvedPath) -> Result<()> {
        let Inode { mut status, base_mode, .. } = shell.fs.inode(&shell.context(), from).await?;
        // The displayed mode of a private object would admit more users to the copy than to the object.
        let base_mode = base_mode.filter(|_| self.preserve.as_ref().is_some_and(|it| it.contains(['p', 'a'])));
        status.mode = base_mode.unwrap_or(status.mode);
        if status.is_directory {
            shell.fs.make_directory(&shell.context(), to, base_mode.unwrap_or(0o777), true).await?;
            let mut queue = Queue::new(&self.tuning);
            for_each_entry(shell, from, async |entry| {
                let from = from.join(&entry.name)?;
                let to = to.join(&entry.name)?;
                queue
                    .add(entry.is_directory, async move { Box::pin(self.copy(shell, warnings, &from, &to)).await })
                    .await
            })
            .await?;
            queue.run().await?;
        } else {
            let _turn = self.tuning.turn().await?;
            let options = create_options(self.force);
            let options = Creation { mode: base_mode.unwrap_or(options.mode), ..options };
            let source = shell.fs.copy_source(&shell.context(), from).await?;
            let source = if self.no_share { source.without_sharing() } else { source };
            let has_all_tags = Box::pin(shell.fs.copy_file(&shell.context(), &source, to, options)).await?;
            if let ResolvedPath::In(bucket, path) = to {
                let path = format!("/{}/{}/{}", bucket.volume, bucket.bucket, String::from_utf8_lossy(path));
                if !has_all_tags {
                    warnings.add(&path, "the tags are left out; they need s3:GetObjectTagging and s3:PutObjectTagging");
                }
                if let Some(old) = source.info().meta.as_ref().and_then(|meta| meta.encryption.as_ref()) {
                    let bucket = shell.fs.bucket(&shell.context(), bucket).await?;
                    // Only a KMS key can be lost in an encrypted bucket, and only the OM knows the bucket's.
                    if !bucket.is_encrypted || !old.key.is_empty() {
                        let new = shell.connection.client.new_encryption(&shell.context(), &bucket).await?;
                        lost_encryption(old, new.as_ref()).into_iter().for_each(|loss| warnings.add(&path, loss));
                    }
                }
            }
        }
        let Some(letters) = &self.preserve else { return Ok(()) };
        Ok(shell.preserve(is_bucket_root(from), to, preserved(&status, letters)).await?)
    }
}

/// Returns the attributes that the letters of `-p` select.
fn preserved(status: &FileStatus, letters: &str) -> SetAttributes {
    let acl = status.extended.iter().filter(|(name, _)| name == POSIX_ACL && letters.contains('a'));
    // With an ACL, the middle bits are its mask. Without that ACL, they would be the permissions of the whole group.
    let is_group = |entry: &AclEntry| !entry.is_default && entry.kind == Kind::Group && entry.name.is_empty();
    let group = status.acl().into_iter().find(is_group).filter(|_| !letters.contains('a'));
    let withheld = group.map_or(0, |entry| u32::from(!entry.rights & 0o7) << 3);
    SetAttributes {
        if_enforced: letters.contains('a') && status.has_acl(),
        modified_ms: letters.contains('t').then_some(status.modified_ms),
        accessed_ms: letters.contains('t').then_some(status.accessed_ms),
        owner: letters.contains('o').then(|| status.owner.clone()),
        group: Some(status.group.clone()).filter(|group| letters.contains('o') && !group.is_empty()),
        // The mode is a part of the ACL.
        mode: letters.contains(['p', 'a']).then_some(status.mode & !withheld),
        extended: status.attributes().filter(|_| letters.contains('x')).chain(acl).cloned().collect(),
        ..SetAttributes::default()
    }
}

/// Like [`is_within`], for two names of one bucket.
async fn is_within_link(shell: &FsShell, location: &ResolvedPath, ancestor: &ResolvedPath) -> Result<bool> {
    let (ResolvedPath::In(bucket, path), ResolvedPath::In(other, _)) = (location, ancestor) else { return Ok(false) };
    if !is_within(&ResolvedPath::In(other.clone(), path.clone()), ancestor) {
        return Ok(false);
    }
    let ctx = shell.context();
    match futures::try_join!(shell.fs.bucket(&ctx, bucket), shell.fs.bucket(&ctx, other)) {
        Ok((first, second)) => Ok(first.id == second.id),
        // The copy creates a missing bucket, or reports it.
        Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether `location` is `ancestor` or is below it.
fn is_within(location: &ResolvedPath, ancestor: &ResolvedPath) -> bool {
    match (location, ancestor) {
        (ResolvedPath::In(bucket, path), ResolvedPath::In(ancestor_bucket, ancestor_path)) => {
            let has_prefix = bucket == ancestor_bucket && path.starts_with(ancestor_path);
            has_prefix
                && (ancestor_path.is_empty() || path.len() == ancestor_path.len() || path[ancestor_path.len()] == b'/')
        }
        (ResolvedPath::In(bucket, _), ResolvedPath::Volume(volume)) => bucket.volume == *volume,
        (_, ResolvedPath::Top) => true,
        _ => location == ancestor,
    }
}
