//! The [`FileSystem`] operations that reuse stored data: copy, truncate and concat. [`crate::copy`] decides which
//! blocks they share.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::limits::DELETE_KEYS_MAX;
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_md5::md5;
use ozone_proto::om::v1 as om;

use super::path::ResolvedPath;
use super::status::FileStatus;
use super::write::{file_address, map_create_error};
use super::{Creation, FileSystem};
use crate::context::CallContext;
use crate::copy::{Inherit, Source, inherited_meta};

/// Timeout of each step of a long-running operation.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

const NOT_DISTINCT: &str = "concat: the sources must differ from each other and from the target";

impl FileSystem {
    /// Looks up a file as the source of a copy. Its present data stays readable until the result is dropped.
    ///
    /// # Errors
    /// The same as [`FileSystem::open`].
    pub async fn copy_source(&self, ctx: &CallContext, location: &ResolvedPath) -> Result<Source, Error> {
        let found = self.locate(ctx, location, 0, 0).await?;
        let (bucket, key) = self.bucket_and_path(location, "file data")?;
        Source::new(&self.client, &om::LookupKey { bucket: Some(bucket), key, ..om::LookupKey::default() }, found)
    }

    /// Atomically creates a file with the data, headers, user metadata and tags of `source`. Returns `false` if it
    /// left out the tags, because the caller may not read them or may not set them.
    ///
    /// # Errors
    /// Those of [`FileSystem::begin`] and [`FileSystem::finish`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::{Creation, FileSystem}};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let source = fs.copy_source(ctx, &fs.find("/analytics/events/wal")?).await?;
    /// let creation = Creation { overwrite: false, mode: 0o644, block_size: 0, only_last: true };
    /// fs.copy_file(ctx, &source, &fs.find("/analytics/archive/wal")?, creation).await?;
    /// # Ok(()) }
    /// ```
    pub async fn copy_file(
        &self,
        ctx: &CallContext,
        source: &Source,
        to: &ResolvedPath,
        creation: Creation,
    ) -> Result<bool, Error> {
        let bucket = self.bucket_for_create(ctx, to, creation.only_last).await?;
        let request = om::CommitKey { bucket_id: bucket.id, ..self.new_file_commit(to, creation)? };
        let copy = async |ctx: &CallContext, tags| {
            let meta = Some(inherited_meta(source.info(), Inherit { metadata: true, tags })?);
            let request = om::CommitKey { meta, ..request.clone() };
            self.client.copy_key(ctx, source, &bucket, request, drop).await.map(|_| tags).map_err(map_create_error)
        };
        let om::KeyInfo { meta, withheld, .. } = source.info();
        let has_tags =
            meta.as_ref().is_some_and(|meta| !meta.tags.is_empty()) || withheld.iter().any(|part| part == "tags");
        match copy(ctx, true).await {
            Err(error) if has_tags && error.code == ErrorCode::PermissionDenied => {
                copy(&ctx.renewed(STEP_TIMEOUT), false).await
            }
            copied => copied,
        }
    }

    /// Truncates a file to `length` bytes. Readers see either the old file or the new one.
    ///
    /// Only the block or encrypted segment that contains the new end is written again.
    ///
    /// # Errors
    /// `InvalidArgument` if the file is shorter than `length`, or any error of [`FileSystem::append`].
    pub async fn truncate(&self, ctx: &CallContext, location: &ResolvedPath, length: u64) -> Result<(), Error> {
        let (bucket, request) = self.append_request(ctx, location).await?;
        // A merge of the last blocks would rewrite data that is about to be shared or dropped.
        let (mut writer, _) = self.client.unmerged_file_writer(ctx, bucket, request).await?;
        let before = writer.length();
        if length > before {
            // Close the file now instead of on drop, because the caller may reopen it as soon as it sees the error.
            writer.close().await?;
            let text =
                format!("Cannot truncate to a larger file size. Current size: {before}, truncate size: {length}");
            return Err(Error::invalid(text));
        }
        if length < before {
            writer.replace_contents();
            // The path may refer to another file by now, so identify the file by its lease.
            let lease = writer.lease();
            let source = self.expected_source(ctx, location, length, |info| info.lease == lease).await?;
            writer.copy_from(&source, 0..length).await?;
        }
        writer.close().await
    }

    /// Appends the data of `sources` to `target`, and then deletes the sources. The append is atomic.
    ///
    /// If [the OM can join the files](om::ConcatResult), the whole call is atomic. Otherwise the target shares the
    /// blocks of the largest source if it can, and the other data is copied.
    ///
    /// # Errors
    /// - `InvalidArgument` if there are no sources, or a source is repeated, is the target or is in a snapshot.
    /// - `LeaseHeld` if a source is open for writing.
    /// - `KeyChanged` if a source was modified concurrently. If this is detected after the append, the target has all
    ///   the data, and that source and the following ones are not deleted.
    /// - `PreconditionFailed` if the call repeats the target's latest concat.
    /// - Any error of [`FileSystem::append`].
    ///
    /// Do not retry an error that occurs while or after the target is closed. Its message describes the state of the
    /// files.
    pub async fn concat(
        &self,
        ctx: &CallContext,
        target: &ResolvedPath,
        sources: &[ResolvedPath],
    ) -> Result<(), Error> {
        if sources.is_empty() {
            return Err(Error::invalid("concat: no source files"));
        }
        if !are_distinct(target, sources) {
            return Err(Error::invalid(NOT_DISTINCT));
        }
        if sources.iter().any(is_in_snapshot) {
            return Err(Error::invalid("concat: a source is in a snapshot and cannot be deleted"));
        }
        let mut statuses = Vec::with_capacity(sources.len());
        for source in sources {
            // A source that cannot be deleted must fail the call before its data is appended.
            self.check_removable(ctx, source, true).await?;
            let status = self.status(ctx, source).await?;
            if status.is_directory {
                return Err(Error::new(ErrorCode::NotAFile, "concat: a source is a directory"));
            }
            if status.lease != 0 {
                return Err(Error::new(ErrorCode::LeaseHeld, "concat: a source is open for writing"));
            }
            statuses.push(status);
        }
        let id = concat_id(&self.bucket_and_path(&sources[0], "file data")?.0, statuses[0].generation);
        if Box::pin(self.join_in_om(ctx, target, sources, &statuses, id)).await? {
            return Ok(());
        }
        // Links give a file several paths.
        let mut files = HashSet::from([self.status(ctx, target).await?.content]);
        if !statuses.iter().all(|status| files.insert(status.content)) {
            return Err(Error::invalid(NOT_DISTINCT));
        }
        let mut writer = self.append(ctx, target).await?;
        // One commit appends all data, and it can share the blocks of only one source.
        let largest = (0..statuses.len()).max_by_key(|index| statuses[*index].length);
        for (index, (location, status)) in sources.iter().zip(&statuses).enumerate() {
            let is_same = |info: &om::KeyInfo| info.content.max(1) == status.content;
            let source = self.expected_source(&ctx.renewed(STEP_TIMEOUT), location, status.length, is_same).await?;
            let source = if Some(index) == largest { source } else { source.without_sharing() };
            writer.copy_from(&source, 0..status.length).await?;
        }
        writer.close_concat(id).await.map_err(|error| match error.code {
            ErrorCode::PreconditionFailed => partial_concat_error(
                error,
                "an earlier concat already appended the first source to the target; nothing was added or deleted",
            ),
            _ => partial_concat_error(
                error,
                "no source was deleted; check the target's length to see whether the data was appended",
            ),
        })?;
        for (source, before) in sources.iter().zip(statuses) {
            let (bucket, path) = self.bucket_and_path(source, "file data")?;
            let bucket = Some(bucket);
            let if_closed_at = before.generation;
            let request = om::DeletePath { bucket, path: path.clone(), if_closed_at, ..Default::default() };
            self.client.delete_path(&ctx.renewed(STEP_TIMEOUT), request).await.map_err(|error| {
                let path = String::from_utf8_lossy(&path);
                partial_concat_error(
                    error,
                    &format!("the data was appended, but `{path}` and later sources may still exist"),
                )
            })?;
        }
        Ok(())
    }

    /// Has the OM perform a concat. Returns `false` if it cannot, and the contents of all files are unchanged.
    async fn join_in_om(
        &self,
        ctx: &CallContext,
        target: &ResolvedPath,
        sources: &[ResolvedPath],
        statuses: &[FileStatus],
        id: u64,
    ) -> Result<bool, Error> {
        let Some((bucket, target)) = file_address(target).filter(|_| sources.len() <= DELETE_KEYS_MAX) else {
            return Ok(false);
        };
        let mut request = om::ConcatFiles { bucket: Some(bucket.clone()), target, sources: Vec::new(), id };
        for (source, status) in sources.iter().zip(statuses) {
            let Some((_, path)) = file_address(source).filter(|(other, _)| *other == bucket) else { return Ok(false) };
            request.sources.push(om::ConcatSource { path, generation: status.generation });
        }
        let result = self.client.concat_files(ctx, request.clone()).await?;
        if result.inline_files.is_empty() {
            return Ok(result.is_done);
        }
        for path in result.inline_files {
            if let Err(error) = self.move_to_block(&ctx.renewed(STEP_TIMEOUT), &bucket, path).await {
                tracing::debug!(%error, "failed to move an inline file to a block; copying the files of the concat");
                return Ok(false);
            }
        }
        Ok(self.client.concat_files(&ctx.renewed(STEP_TIMEOUT), request).await?.is_done)
    }

    /// Rewrites a file that is still inline and unencrypted, which keeps its generation.
    async fn move_to_block(&self, ctx: &CallContext, bucket: &om::BucketAddress, key: Bytes) -> Result<(), Error> {
        let found = self.locate(ctx, &ResolvedPath::In(bucket.clone(), key.clone()), 0, 0).await?;
        let status = FileStatus::from(found.info.clone().unwrap_or_default());
        if let Some(replication) = status.kept.filter(|_| !found.inline.is_empty() && !status.is_encrypted) {
            let (request, _holds) = self.client.copy_stored(ctx, bucket, &found, replication, None).await?;
            self.client.commit_rewrite(ctx, om::RewriteKey { key, ..request }).await?;
        }
        Ok(())
    }

    /// Looks up the file that `is_expected` identifies, in order to copy its first `length` bytes.
    ///
    /// # Errors
    /// `KeyChanged` if the path now refers to another file, or the file is too short.
    async fn expected_source(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        length: u64,
        is_expected: impl FnOnce(&om::KeyInfo) -> bool,
    ) -> Result<Source, Error> {
        let source = self.copy_source(ctx, location).await?;
        if !is_expected(source.info()) || source.info().length < length {
            return Err(Error::new(ErrorCode::KeyChanged, "cannot copy the file: it was replaced concurrently"));
        }
        Ok(source)
    }
}

fn is_in_snapshot(location: &ResolvedPath) -> bool {
    matches!(location, ResolvedPath::In(_, path) if split_snapshot(path).is_some())
}

/// Derives a nonzero id for a concat from its first source, because not every client sends call ids. That source is
/// deleted first, so a retry either has the same id or does not find the source.
fn concat_id(bucket: &om::BucketAddress, generation: u64) -> u64 {
    let digest = md5(format!("{}/{}/{generation}", bucket.volume, bucket.bucket).as_bytes());
    digest.first_chunk().map_or(0, |first| u64::from_be_bytes(*first)).max(1)
}

/// Wraps the error of a concat that may have changed its target. It replaces any code that would make a client retry or
/// assume that the target is missing.
fn partial_concat_error(error: Error, state: &str) -> Error {
    use ErrorCode as E;
    let code = match error.code {
        E::KeyChanged | E::PermissionDenied | E::PreconditionFailed | E::QuotaExceeded => error.code,
        _ => E::Internal,
    };
    Error { code, retry: RetryClass::Never, ..error.context(format_args!("concat: {state}")) }
}

/// Returns whether all paths differ. This runs in linear time, because one request can list a million sources.
fn are_distinct(target: &ResolvedPath, sources: &[ResolvedPath]) -> bool {
    let mut seen = HashSet::from([target]);
    sources.iter().all(|source| seen.insert(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_duplicate_among_many_sources() {
        let mut sources: Vec<ResolvedPath> = (0..100_000).map(|n| ResolvedPath::Volume(format!("v{n}"))).collect();
        assert!(are_distinct(&ResolvedPath::Top, &sources));
        assert!(!are_distinct(&sources[7], &sources));
        sources.push(sources[7].clone());
        assert!(!are_distinct(&ResolvedPath::Top, &sources));
    }

    fn address(bucket: &str) -> om::BucketAddress {
        om::BucketAddress { volume: "vol".into(), bucket: bucket.into() }
    }

    #[test]
    fn detects_source_in_snapshot() {
        for (path, expected) in [(".snapshot/s/f", true), ("d/.snapshot/s/f", true), ("d/f.snapshot", false)] {
            assert_eq!(is_in_snapshot(&ResolvedPath::In(address("one"), path.into())), expected, "{path}");
        }
    }

    #[test]
    fn concat_ids_differ_by_source() {
        let ids =
            [("one", 1), ("one", 2), ("two", 1)].map(|(bucket, generation)| concat_id(&address(bucket), generation));
        assert_eq!(HashSet::from(ids).len(), 3);
    }

    #[test]
    fn partial_concat_is_not_retryable() {
        use ErrorCode as E;
        for (cause, code) in
            [(E::Unavailable, E::Internal), (E::KeyNotFound, E::Internal), (E::KeyChanged, E::KeyChanged)]
        {
            let error = partial_concat_error(Error::new(cause, "cause"), "state");
            assert_eq!((error.code, error.retry), (code, RetryClass::Never));
            assert_eq!(error.message, "concat: state: cause");
        }
    }
}
