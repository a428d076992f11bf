//! Files made, appended to, cut and joined.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_md5::md5;
use ozone_proto::om::v1::{self as om, OpenMode};

use super::path::Place;
use super::status::FileStatus;
use super::{FileSystem, status};
use crate::context::CallContext;
use crate::write::{FileWriter, KeyWriter, Written};

/// Bound of one step of those that may take long.
const STEP: Duration = Duration::from_secs(60);

/// How a file is made.
#[derive(Clone, Copy, Debug)]
pub struct Creation {
    /// In the place of a file that is there; else that is `KeyAlreadyExists`.
    pub overwrite: bool,
    /// Permission bits.
    pub mode: u32,
    /// Bytes of a block, which is told to whoever asks; 0 = as usual.
    pub block_size: u64,
    /// Its directory has to be there.
    pub only_last: bool,
}

impl Creation {
    /// What the key-space manager is asked for.
    ///
    /// # Errors
    /// `KeyAlreadyExists` where the place is a directory for sure; `InvalidPath` as of [`FileSystem::make_directory`].
    pub fn request(self, place: &Place, holder: String) -> Result<om::OpenFile, Error> {
        let (bucket, path) = new_file(place)?;
        let mode = if self.overwrite { OpenMode::Overwrite } else { OpenMode::Create };
        Ok(om::OpenFile {
            bucket: Some(bucket),
            path,
            holder,
            mode: mode.into(),
            meta: None,
            attributes: status::attributes(self.mode, false, self.block_size),
            only_last: self.only_last,
            call: 0,
        })
    }
}

/// A file's bucket and path; `None` where it can only be a directory.
fn file(place: &Place) -> Option<(om::BucketAddress, Bytes)> {
    match place {
        Place::In(bucket, path) if !path.is_empty() => Some((bucket.clone(), path.clone())),
        _ => None,
    }
}

/// The same of one that is to be made.
fn new_file(place: &Place) -> Result<(om::BucketAddress, Bytes), Error> {
    place.check_new()?;
    file(place).ok_or_else(|| Error::new(ErrorCode::KeyAlreadyExists, "it exists already, as a directory"))
}

impl FileSystem {
    /// Makes a file, to which somebody writes who is called `holder` and renews the lease. `call`: as of [`FileSystem::rename`].
    ///
    /// # Errors
    /// `KeyAlreadyExists`: a directory is there, or a file that is not to be replaced; `DirectoryNotFound`; `NotADirectory`: a file is above it.
    pub async fn open_new(
        &self,
        ctx: &CallContext,
        place: &Place,
        creation: Creation,
        holder: String,
        call: u64,
    ) -> Result<om::FileOpened, Error> {
        self.client.open_file(ctx, om::OpenFile { call, ..creation.request(place, holder)? }).await.map_err(of_new)
    }

    /// The same for a writer in this process.
    ///
    /// # Errors
    /// As [`FileSystem::open_new`].
    pub async fn create(&self, ctx: &CallContext, place: &Place, creation: Creation) -> Result<FileWriter, Error> {
        let request = creation.request(place, String::new())?;
        let bucket = self.bucket(ctx, request.bucket.as_ref().unwrap_or(&om::BucketAddress::default())).await?;
        self.client.file_writer(ctx, bucket, request).await.map_err(of_new)
    }

    /// Begins to write a file that will be there with all its bytes or not at all.
    ///
    /// # Errors
    /// `DirectoryNotFound` where `only_last` and it has no directory.
    pub async fn begin(&self, ctx: &CallContext, place: &Place, creation: Creation) -> Result<KeyWriter, Error> {
        let (address, path) = new_file(place)?;
        if creation.only_last
            && let Some(end) = path.iter().rposition(|byte| *byte == b'/')
            && self.look(ctx, &Place::In(address.clone(), path.slice(..end))).await?.is_none()
        {
            return Err(Error::new(ErrorCode::DirectoryNotFound, "its directory does not exist"));
        }
        self.client.writer(ctx, &self.bucket(ctx, &address).await?, None)
    }

    /// Ends that.
    ///
    /// # Errors
    /// As [`FileSystem::open_new`].
    pub async fn finish(
        &self,
        ctx: &CallContext,
        place: &Place,
        creation: Creation,
        written: Written,
    ) -> Result<(), Error> {
        let (bucket, key) = new_file(place)?;
        let (commit, _hold) = written.into_commit(om::CommitKey {
            bucket: Some(bucket),
            key,
            conditions: Some(om::Conditions { if_absent: !creation.overwrite, ..om::Conditions::default() }),
            attributes: status::attributes(creation.mode, false, creation.block_size),
            ..om::CommitKey::default()
        });
        self.client.commit_key(ctx, commit).await.map(drop).map_err(of_new)
    }

    /// Takes a file to append to it.
    ///
    /// # Errors
    /// `KeyNotFound`; `NotAFile`: a directory; `LeaseHeld`: somebody else writes to it.
    pub async fn append(&self, ctx: &CallContext, place: &Place) -> Result<FileWriter, Error> {
        let (address, path) = file(place).ok_or_else(|| Error::new(ErrorCode::NotAFile, "it is a directory"))?;
        let bucket = self.bucket(ctx, &address).await?;
        let request = om::OpenFile { path, mode: OpenMode::Append.into(), ..om::OpenFile::default() };
        self.client.file_writer(ctx, bucket, request).await
    }

    /// Cuts a file behind its first `length` bytes, which are written anew: readers see the old file or the new one.
    ///
    /// # Errors
    /// As [`FileSystem::append`]; `InvalidArgument`: it is shorter.
    pub async fn truncate(&self, ctx: &CallContext, place: &Place, length: u64) -> Result<(), Error> {
        let mut writer = self.append(ctx, place).await?;
        let before = writer.length();
        if length > before {
            // Not left to the drop: whoever hears the refusal may take the file at once.
            writer.close().await?;
            let text =
                format!("Cannot truncate to a larger file size. Current size: {before}, truncate size: {length}");
            return Err(Error::invalid(text));
        }
        if length < before {
            writer.begin_anew();
            // The path may lead to another file by now.
            let lease = writer.lease();
            self.copy(ctx, place, |status| status.lease == lease, length, &mut writer).await?;
        }
        writer.close().await
    }

    /// Puts the bytes of `sources` behind those of `target`, and deletes them. The target gets all the bytes in one step.
    ///
    /// # Errors
    /// `InvalidArgument`: no sources, one twice, one in a snapshot, or the target among them; `LeaseHeld`: somebody writes to one; as [`FileSystem::append`]. `KeyChanged`: somebody wrote to one
    /// meanwhile. The target has all then, and that source and those after it stay. `PreconditionFailed`: it repeats the target's latest concat.
    /// An error from the target's close on is not to be retried, and says what state the files are in.
    pub async fn concat(&self, ctx: &CallContext, target: &Place, sources: &[Place]) -> Result<(), Error> {
        if sources.is_empty() {
            return Err(Error::invalid("concat: no source files"));
        }
        if !are_distinct(target, sources) {
            return Err(Error::invalid("concat: a file can be a source once, and not the target's own"));
        }
        if sources.iter().any(is_in_snapshot) {
            return Err(Error::invalid("concat: a source is in a snapshot, where it cannot be deleted"));
        }
        let mut found = Vec::with_capacity(sources.len());
        for source in sources {
            let status = self.status(ctx, source).await?;
            if status.is_directory {
                return Err(Error::new(ErrorCode::NotAFile, "concat: a source is a directory"));
            }
            if status.lease != 0 {
                return Err(Error::new(ErrorCode::LeaseHeld, "concat: a source is being written to"));
            }
            found.push(status);
        }
        let name = concat_name(&self.entry(&sources[0], "bytes")?.0, found[0].generation);
        let mut writer = self.append(ctx, target).await?;
        for (source, status) in sources.iter().zip(&found) {
            let is_same = |now: &FileStatus| now.content == status.content;
            self.copy(&ctx.renewed(STEP), source, is_same, status.length, &mut writer).await?;
        }
        writer.close_concat(name).await.map_err(|error| match error.code {
            ErrorCode::PreconditionFailed => unfinished(
                error,
                "the target has the first source from an earlier concat; nothing was added or deleted",
            ),
            _ => unfinished(error, "the target has all the bytes or none, as its length tells; all sources stay"),
        })?;
        for (source, before) in sources.iter().zip(found) {
            let (bucket, path) = self.entry(source, "bytes")?;
            let (bucket, if_closed_at) = (Some(bucket), before.generation);
            let request =
                om::DeletePath { bucket, path: path.clone(), recursive: false, to_trash: false, if_closed_at };
            self.client.delete_path(&ctx.renewed(STEP), request).await.map_err(|error| {
                let path = String::from_utf8_lossy(&path);
                unfinished(error, &format!("the target has all the bytes; sources from `{path}` on may be left"))
            })?;
        }
        Ok(())
    }

    /// Writes the first `length` bytes of the file that is meant.
    ///
    /// # Errors
    /// `KeyChanged` where the path leads to another one, or it has fewer.
    async fn copy(
        &self,
        ctx: &CallContext,
        from: &Place,
        is_meant: impl FnOnce(&FileStatus) -> bool,
        length: u64,
        to: &mut FileWriter,
    ) -> Result<(), Error> {
        let (status, mut reader) = self.open(ctx, from, 0, Some(length)).await?;
        if !is_meant(&status) || status.length < length {
            return Err(Error::new(ErrorCode::KeyChanged, "the file was replaced meanwhile"));
        }
        while let Some(reader) = &mut reader
            && let Some(bytes) = reader.next().await?
        {
            to.write(bytes).await?;
        }
        Ok(())
    }
}

/// A directory where a file is to be made is something that is there already.
fn of_new(error: Error) -> Error {
    if error.code == ErrorCode::NotAFile { Error::new(ErrorCode::KeyAlreadyExists, error.message) } else { error }
}

fn is_in_snapshot(place: &Place) -> bool {
    matches!(place, Place::In(_, path) if split_snapshot(path).is_some())
}

/// Names a concat by its first source, since not every client names its calls; never 0. That source is deleted first, so a repeat has the same name or does not find it.
fn concat_name(bucket: &om::BucketAddress, generation: u64) -> u64 {
    let digest = md5(format!("{}/{}/{generation}", bucket.volume, bucket.bucket).as_bytes());
    digest.first_chunk().map_or(0, |first| u64::from_be_bytes(*first)).max(1)
}

/// The error of a concat that may have changed its target. It keeps no code that has a client try again, or believe that the target is missing.
fn unfinished(error: Error, state: &str) -> Error {
    use ErrorCode as E;
    let code = match error.code {
        E::KeyChanged | E::PermissionDenied | E::PreconditionFailed | E::QuotaExceeded => error.code,
        _ => E::Internal,
    };
    Error { code, retry: RetryClass::Never, ..error.context(format_args!("concat: {state}")) }
}

/// In linear time: one request can name a million sources.
fn are_distinct(target: &Place, sources: &[Place]) -> bool {
    let mut seen = HashSet::from([target]);
    sources.iter().all(|source| seen.insert(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeat_is_found_among_many_sources() {
        let mut sources: Vec<Place> = (0..100_000).map(|n| Place::Volume(format!("v{n}"))).collect();
        assert!(are_distinct(&Place::Top, &sources));
        assert!(!are_distinct(&sources[7], &sources));
        sources.push(sources[7].clone());
        assert!(!are_distinct(&Place::Top, &sources));
    }

    fn address(bucket: &str) -> om::BucketAddress {
        om::BucketAddress { volume: "vol".into(), bucket: bucket.into() }
    }

    #[test]
    fn a_source_in_a_snapshot_is_recognized() {
        for (path, expected) in [(".snapshot/s/f", true), ("d/.snapshot/s/f", true), ("d/f.snapshot", false)] {
            assert_eq!(is_in_snapshot(&Place::In(address("one"), path.into())), expected, "{path}");
        }
    }

    #[test]
    fn concats_of_different_sources_have_different_names() {
        let names = [("one", 1), ("one", 2), ("two", 1)].map(|(bucket, at)| concat_name(&address(bucket), at));
        assert_eq!(HashSet::from(names).len(), 3);
    }

    #[test]
    fn an_unfinished_concat_is_not_to_be_retried() {
        use ErrorCode as E;
        for (cause, code) in
            [(E::Unavailable, E::Internal), (E::KeyNotFound, E::Internal), (E::KeyChanged, E::KeyChanged)]
        {
            let error = unfinished(Error::new(cause, "cause"), "state");
            assert_eq!((error.code, error.retry), (code, RetryClass::Never));
            assert_eq!(error.message, "concat: state: cause");
        }
    }
}
