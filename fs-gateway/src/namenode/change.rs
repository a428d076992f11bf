//! Handlers that modify the namespace or a file's metadata, and `concat` and `truncate`.

use ozone_client::proto::om::v1::SetAttributes;
use ozone_common::ErrorCode;

use super::Call;
use super::admin::STORAGE_POLICY;
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::{
    Bool, ConcatRequest, DeleteRequest, MkdirsRequest, RenameRequest, SetOwnerRequest, SetPermissionRequest,
    SetReplicationRequest, SetStoragePolicyRequest, SetTimesRequest, Src, TruncateRequest, Void,
};
use crate::state::STREAM;

/// The permission bits that Hadoop supports.
const MODE: u32 = 0o1777;
/// Memory in bytes that copying a file needs: one read stream and one write stream, reserved in one step.
const COPY: u64 = 2 * STREAM;

pub async fn make_directories(call: &Call, request: MkdirsRequest) -> Answer<Bool> {
    let MkdirsRequest { src, masked, create_parent } = request;
    let place = call.place_to("create directory", &src).await?;
    let made = call.fs.make_directory(&call.ctx, &place, masked.perm & MODE, !create_parent).await;
    match made {
        Ok(()) => Ok(Bool { result: true }),
        Err(error) if error.code == ErrorCode::NotADirectory && call.fs.look(&call.ctx, &place).await?.is_some() => {
            Err(Fault::new(Exception::FileAlreadyExists, format!("Path is not a directory: {src}")))
        }
        Err(error) => Err(Fault::at(error, &src)),
    }
}

/// Handles the legacy `rename` method, which returns `false` instead of an exception if the rename is not possible.
pub async fn rename(call: &Call, request: RenameRequest) -> Answer<Bool> {
    let (from, to) = (call.place_to("rename", &request.src).await?, call.checked_place(&request.dst).await?);
    let moved =
        call.fs.move_to(&call.ctx, &from, &to, call.id).await.map_err(|error| Fault::at(error, &request.src))?;
    if let Some(place) = &moved {
        call.gateway.renamed(&from, place);
    }
    Ok(Bool { result: moved.is_some() })
}

/// Handles `rename2`, which throws an exception if the rename is not possible.
pub async fn rename_strictly(call: &Call, request: RenameRequest) -> Answer<Void> {
    let RenameRequest { src, dst, overwrite_dest } = request;
    let (from, to) = (call.place_to("rename", &src).await?, call.checked_place(&dst).await?);
    if from == to {
        call.status(&from, &src).await?;
        let text = format!("The source {src} and destination {dst} are the same");
        return Err(Fault::new(Exception::FileAlreadyExists, text));
    }
    let renamed = call.fs.rename(&call.ctx, &from, &to, overwrite_dest.unwrap_or(false), call.id).await;
    renamed.map(|()| call.gateway.renamed(&from, &to)).map(|()| Void {}).map_err(|error| match error.code {
        ErrorCode::KeyNotFound => Fault::new(Exception::FileNotFound, format!("rename source {src} is not found.")),
        ErrorCode::DirectoryNotFound => {
            Fault::new(Exception::FileNotFound, format!("rename destination parent of {dst} not found."))
        }
        ErrorCode::DirectoryNotEmpty => {
            Fault::new(Exception::Io, format!("rename destination directory is not empty: {dst}"))
        }
        ErrorCode::NotAFile | ErrorCode::InvalidArgument => Fault::new(Exception::Io, error.message),
        _ => Fault::at(error, &dst),
    })
}

pub async fn delete(call: &Call, request: DeleteRequest) -> Answer<Bool> {
    let DeleteRequest { src, recursive } = request;
    let place = call.place_to("delete", &src).await?;
    let deleted = call.fs.delete(&call.ctx, &place, recursive).await;
    Ok(Bool { result: deleted.map_err(|error| Fault::at(error, &src))? })
}

pub async fn concat(call: &Call, request: ConcatRequest) -> Answer<Void> {
    let ConcatRequest { trg, srcs } = request;
    // ORDER: reserve memory before checking inode IDs, because the check could become stale during the wait.
    let _memory = call.gateway.memory.reserve(COPY).await?;
    let target = call.place_to("concat", &trg).await?;
    let mut sources = Vec::new();
    for source in &srcs {
        sources.push(call.checked_place(source).await?);
    }
    let joined = call.fs.concat(&call.ctx, &target, &sources).await;
    joined.map(|()| Void {}).map_err(|error| Fault::at(error, &trg))
}

/// Truncates a file synchronously, so the client never has to wait for block recovery.
pub async fn truncate(call: &Call, request: TruncateRequest) -> Answer<Bool> {
    let TruncateRequest { src, new_length, .. } = request;
    // ORDER: reserve memory before checking the inode ID, because the check could become stale during the wait.
    let _memory = call.gateway.memory.reserve(COPY).await?;
    let place = call.place_to("truncate", &src).await?;
    let cut = call.fs.truncate(&call.ctx, &place, new_length).await;
    cut.map(|()| Bool { result: true }).map_err(|error| Fault::at(error, &src))
}

async fn set(call: &Call, path: &str, what: &str, set: SetAttributes) -> Answer<Void> {
    let place = call.place_to(what, path).await?;
    let changed = call.fs.set_attributes(&call.ctx, &place, set).await;
    changed.map(|()| Void {}).map_err(|error| Fault::at(error, path))
}

pub async fn set_permission(call: &Call, request: SetPermissionRequest) -> Answer<Void> {
    let mode = Some(request.permission.perm & MODE);
    set(call, &request.src, "set permission for", SetAttributes { mode, ..SetAttributes::default() }).await
}

pub async fn set_owner(call: &Call, request: SetOwnerRequest) -> Answer<Void> {
    let named = |name: Option<String>| name.filter(|name| !name.is_empty());
    let (owner, group) = (named(request.username), named(request.groupname));
    set(call, &request.src, "set owner for", SetAttributes { owner, group, ..SetAttributes::default() }).await
}

pub async fn set_times(call: &Call, request: SetTimesRequest) -> Answer<Void> {
    let told = |time: u64| (time != u64::MAX).then_some(time);
    let (modified_ms, accessed_ms) = (told(request.mtime), told(request.atime));
    set(call, &request.src, "set times for", SetAttributes { modified_ms, accessed_ms, ..SetAttributes::default() })
        .await
}

/// Changes nothing, because the bucket determines the replication. Like HDFS, returns whether the path is a file.
pub async fn set_replication(call: &Call, request: SetReplicationRequest) -> Answer<Bool> {
    let place = call.place_to("set replication for", &request.src).await?;
    let status = call.fs.look(&call.ctx, &place).await?;
    Ok(Bool { result: status.is_some_and(|status| !status.is_directory) })
}

pub async fn set_storage_policy(call: &Call, request: SetStoragePolicyRequest) -> Answer<Void> {
    let place = call.place_to("set storage policy for", &request.src).await?;
    call.status(&place, &request.src).await?;
    match request.policy_name.eq_ignore_ascii_case(STORAGE_POLICY) {
        true => Ok(Void {}),
        false => {
            let text = format!(
                "Cannot find a block policy with the name {}: the bucket determines the storage type",
                request.policy_name
            );
            Err(Fault::new(Exception::Io, text))
        }
    }
}

pub async fn unset_storage_policy(call: &Call, request: Src) -> Answer<Void> {
    let place = call.place_to("unset storage policy for", &request.src).await?;
    call.status(&place, &request.src).await?;
    Ok(Void {})
}
