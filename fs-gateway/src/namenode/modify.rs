//! Handlers that modify the namespace or a file's metadata, and `concat` and `truncate`.

use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{Attributes, CreateDirectory, SetAttributes};
use ozone_common::{Error, ErrorCode};

use super::{Call, MODE_MASK};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    Bool, ConcatRequest, DeleteRequest, MkdirsRequest, RenameRequest, SetOwnerRequest, SetPermissionRequest,
    SetTimesRequest, TruncateRequest, Void,
};
use crate::state::STREAM_MEMORY;

/// Memory in bytes that copying a file needs: one read stream and one write stream, reserved in one step.
const COPY_MEMORY: u64 = 2 * STREAM_MEMORY;

pub async fn mkdirs(call: &Call, request: MkdirsRequest) -> HdfsResult<Bool> {
    let MkdirsRequest { src, masked, create_parent, unmasked } = request;
    let location = call.resolve_for_write("create directory", &src).await?;
    let (fs, mode) = call.creation_mode(masked.perm, unmasked.map(|unmasked| unmasked.perm));
    let result = fs.make_directory(&call.ctx, &location, mode, !create_parent).await;
    match result {
        Ok(()) => Ok(Bool { result: true }),
        Err(error)
            if error.code == ErrorCode::NotADirectory && call.fs.try_status(&call.ctx, &location).await?.is_some() =>
        {
            Err(HdfsError::new(Exception::FileAlreadyExists, format!("Path is not a directory: {src}")))
        }
        Err(error) => {
            let modes = (Some(masked.perm), unmasked.map(|unmasked| unmasked.perm & MODE_MASK));
            Err(creation_failed(call, &src, &location, modes, error).await)
        }
    }
}

/// Ends the failed creation of an empty file, or of a directory with a masked and an unmasked mode. That can exceed
/// only a name quota, although the OM has one code for both quotas of a bucket.
pub(crate) async fn creation_failed(
    call: &Call,
    path: &str,
    location: &ResolvedPath,
    modes: (Option<u32>, Option<u32>),
    error: Error,
) -> HdfsError {
    let error = HdfsError::of_create(error, path).replace(Exception::QuotaExceeded, Exception::NameQuotaExceeded);
    if error.exception == Exception::NameQuotaExceeded
        && let Err(error) = Box::pin(create_parents(call, location, modes)).await
    {
        tracing::debug!(%error, "created only some parents of a path that exceeds a name quota");
    }
    error
}

/// Creates the missing parents one at a time, so that those within the quota remain, as in HDFS.
async fn create_parents(
    call: &Call,
    location: &ResolvedPath,
    (mode, unmasked_mode): (Option<u32>, Option<u32>),
) -> Result<(), Error> {
    let ResolvedPath::In(bucket, path) = location else { return Ok(()) };
    let mut missing = Vec::new();
    for parent in (0..path.len()).rev().filter(|end| *end == 0 || path[*end] == b'/').map(|end| path.slice(..end)) {
        let Some(existing) = call.fs.try_status(&call.ctx, &ResolvedPath::In(bucket.clone(), parent.clone())).await?
        else {
            missing.push(parent);
            continue;
        };
        // The owner can always add entries to a missing parent.
        let mode = Some(mode.unwrap_or(existing.mode) & 0o777 | 0o300);
        while let Some(path) = missing.pop() {
            let attributes = Some(Attributes { mode, unmasked_mode, ..Attributes::default() });
            let request = CreateDirectory { bucket: Some(bucket.clone()), path, attributes, only_last: true };
            call.fs.client().create_directory(&call.ctx, request).await?;
        }
        break;
    }
    Ok(())
}

/// Handles the legacy `rename` method, which returns `false` instead of an exception if the rename is not possible.
pub async fn rename(call: &Call, request: RenameRequest) -> HdfsResult<Bool> {
    let from = call.resolve_for_write("rename", &request.src).await?;
    let to = call.resolve_for_write("rename to", &request.dst).await?;
    let moved = call
        .fs
        .move_to(&call.ctx, &from, &to, call.id)
        .await
        .map_err(|error| HdfsError::with_path(error, &request.src))?;
    if let Some(location) = &moved {
        call.gateway.record_rename(&from, location);
    }
    Ok(Bool { result: moved.is_some() })
}

/// Handles `rename2`, which throws an exception if the rename is not possible.
pub async fn rename2(call: &Call, request: RenameRequest) -> HdfsResult<Void> {
    let RenameRequest { src, dst, overwrite_dest } = request;
    let (from, to) = (call.resolve_for_write("rename", &src).await?, call.resolve_for_write("rename to", &dst).await?);
    if from == to {
        call.status(&from, &src).await?;
        let text = format!("The source {src} and destination {dst} are the same");
        return Err(HdfsError::new(Exception::FileAlreadyExists, text));
    }
    let Err(error) = call.fs.rename(&call.ctx, &from, &to, overwrite_dest.unwrap_or(false), call.id).await else {
        call.gateway.record_rename(&from, &to);
        return Ok(Void {});
    };
    if matches!(error.code, ErrorCode::KeyAlreadyExists | ErrorCode::NotADirectory | ErrorCode::DirectoryNotFound)
        && let Some(conflict) = rename_conflict(call, &from, &to).await?
    {
        return Err(HdfsError::new(Exception::Io, format!("cannot rename {src} to {dst}: {conflict}")));
    }
    Err(match error.code {
        ErrorCode::KeyNotFound => HdfsError::new(Exception::FileNotFound, format!("rename source {src} is not found.")),
        ErrorCode::DirectoryNotFound => {
            HdfsError::new(Exception::FileNotFound, format!("rename destination parent of {dst} not found."))
        }
        ErrorCode::DirectoryNotEmpty => {
            HdfsError::new(Exception::Io, format!("rename destination directory is not empty: {dst}"))
        }
        ErrorCode::NotAFile | ErrorCode::InvalidArgument => HdfsError::new(Exception::Io, error.message),
        _ => HdfsError::with_path(error, &dst),
    })
}

/// Returns the reason for a failed rename, if it is one that HDFS reports before an existing or impossible destination.
async fn rename_conflict(call: &Call, from: &ResolvedPath, to: &ResolvedPath) -> Result<Option<&'static str>, Error> {
    let Some(source) = call.fs.try_status(&call.ctx, from).await? else { return Ok(None) };
    if let (ResolvedPath::In(_, from), ResolvedPath::In(_, to)) = (from, to)
        && source.is_directory
        && to.strip_prefix(&from[..]).is_some_and(|rest| rest.starts_with(b"/"))
    {
        return Ok(Some("the destination is inside the source"));
    }
    let target = call.fs.try_status(&call.ctx, to).await?;
    let types_differ = target.is_some_and(|target| target.is_directory != source.is_directory);
    Ok(types_differ.then_some("one is a file and the other is a directory"))
}

pub async fn delete(call: &Call, request: DeleteRequest) -> HdfsResult<Bool> {
    let DeleteRequest { src, recursive } = request;
    let location = call.resolve_for_write("delete", &src).await?;
    let deleted = call.fs.delete(&call.ctx, &location, recursive).await;
    Ok(Bool { result: deleted.map_err(|error| HdfsError::with_path(error, &src))? })
}

pub async fn concat(call: &Call, request: ConcatRequest) -> HdfsResult<Void> {
    let ConcatRequest { trg, srcs } = request;
    // ORDER: reserve memory before checking inode IDs, because the check could become stale during the wait.
    let _memory = call.gateway.memory.reserve(COPY_MEMORY).await?;
    let target = call.resolve_for_write("concat", &trg).await?;
    let mut sources = Vec::new();
    for source in &srcs {
        sources.push(call.resolve_for_write("concat", source).await?);
    }
    let Err(error) = call.fs.concat(&call.ctx, &target, &sources).await else { return Ok(Void {}) };
    let mut subject = &trg;
    if matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::NotAFile) {
        for (name, source) in srcs.iter().zip(&sources) {
            if call.fs.try_status(&call.ctx, source).await?.is_none_or(|status| status.is_directory) {
                subject = name;
                break;
            }
        }
    }
    Err(HdfsError::with_path(error, subject)
        .replace(Exception::IllegalArgument, Exception::HadoopIllegalArgument)
        .replace(Exception::AlreadyBeingCreated, Exception::HadoopIllegalArgument))
}

/// Truncates a file synchronously, so the client never has to wait for block recovery.
pub async fn truncate(call: &Call, request: TruncateRequest) -> HdfsResult<Bool> {
    let TruncateRequest { src, new_length, .. } = request;
    // ORDER: reserve memory before checking the inode ID, because the check could become stale during the wait.
    let _memory = call.gateway.memory.reserve(COPY_MEMORY).await?;
    let location = call.resolve_for_write("truncate", &src).await?;
    let result = call.fs.truncate(&call.ctx, &location, new_length).await;
    result.map(|()| Bool { result: true }).map_err(|error| {
        HdfsError::with_path(error, &src).replace(Exception::IllegalArgument, Exception::HadoopIllegalArgument)
    })
}

async fn set(call: &Call, path: &str, operation: &str, set: SetAttributes) -> HdfsResult<Void> {
    let location = call.resolve_for_write(operation, path).await?;
    let changed = call.fs.set_attributes(&call.ctx, &location, set).await;
    changed.map(|()| Void {}).map_err(|error| HdfsError::with_path(error, path))
}

pub async fn set_permission(call: &Call, request: SetPermissionRequest) -> HdfsResult<Void> {
    let mode = Some(request.permission.perm & MODE_MASK);
    set(call, &request.src, "set permission for", SetAttributes { mode, ..SetAttributes::default() }).await
}

pub async fn set_owner(call: &Call, request: SetOwnerRequest) -> HdfsResult<Void> {
    let non_empty = |name: Option<String>| name.filter(|name| !name.is_empty());
    let owner = non_empty(request.username);
    let group = non_empty(request.groupname);
    set(call, &request.src, "set owner for", SetAttributes { owner, group, ..SetAttributes::default() }).await
}

pub async fn set_times(call: &Call, request: SetTimesRequest) -> HdfsResult<Void> {
    let if_set = |time: u64| (time != u64::MAX).then_some(time);
    let modified_ms = if_set(request.mtime);
    let accessed_ms = if_set(request.atime);
    set(call, &request.src, "set times for", SetAttributes { modified_ms, accessed_ms, ..SetAttributes::default() })
        .await
}
